//! The object store of a repository in a directory. [`LocalFileSystem`] reads, lists and deletes. Writing is done here,
//! because that library leaves the modes of new files to the umask.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use crate::access::Access;

#[derive(Debug)]
pub(crate) struct Directory {
    files: LocalFileSystem,
    access: Access,
}

impl Directory {
    /// Opens an existing directory.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        let files = LocalFileSystem::new_with_prefix(root).map_err(io::Error::other)?;
        Ok(Self { files: files.with_fsync(true), access: Access::of(root)? })
    }

    fn unsupported(&self, operation: &str) -> Error {
        Error::NotImplemented { operation: operation.into(), implementer: self.to_string() }
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for Directory {
    async fn put_opts(&self, name: &Name, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let replace = match options.mode {
            PutMode::Overwrite => true,
            PutMode::Create => false,
            PutMode::Update(_) => return Err(self.unsupported("conditional update")),
        };
        let (path, access) = (self.files.path_to_filesystem(name)?, self.access);
        let write = move || match write(access, &path, &payload, replace) {
            Ok(true) => Ok(PutResult { e_tag: None, version: None, extensions: http::Extensions::new() }),
            Ok(false) => Err(Error::AlreadyExists { path: path.display().to_string(), source: "file exists".into() }),
            Err(error) => Err(Error::Generic {
                store: "LocalFileSystem",
                source: format!("cannot write {}: {error}", path.display()).into(),
            }),
        };
        tokio::task::spawn_blocking(write).await?
    }

    async fn put_multipart_opts(&self, _: &Name, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        Err(self.unsupported("multipart upload"))
    }

    async fn get_opts(&self, name: &Name, options: GetOptions) -> Result<GetResult> {
        self.files.get_opts(name, options).await
    }

    fn delete_stream(&self, names: BoxStream<'static, Result<Name>>) -> BoxStream<'static, Result<Name>> {
        self.files.delete_stream(names)
    }

    fn list(&self, prefix: Option<&Name>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.files.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Name>) -> Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Name, _: &Name, _: CopyOptions) -> Result<()> {
        Err(self.unsupported("copy"))
    }
}

/// Writes a file atomically; durable on return. Returns false if it exists and is not to be replaced.
fn write(access: Access, path: &Path, payload: &PutPayload, replace: bool) -> io::Result<bool> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    access.create_dir_all(parent)?;
    let (mut file, temporary) = create_temporary(access, path)?;
    let synced = payload.iter().try_for_each(|part| file.write_all(part)).and_then(|()| file.sync_all());
    // Some network file systems only upload a file when it is closed.
    drop(file);
    let named =
        synced.and_then(|()| if replace { fs::rename(&temporary, path) } else { fs::hard_link(&temporary, path) });
    if named.is_err() || !replace {
        let _listings_skip_it = fs::remove_file(&temporary);
    }
    match named {
        Ok(()) => File::open(parent)?.sync_all().map(|()| true),
        Err(error) if !replace && error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates `<path>#<number>`, a name that [`LocalFileSystem`] leaves out of listings.
fn create_temporary(access: Access, path: &Path) -> io::Result<(File, PathBuf)> {
    for number in 1..=u32::MAX {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!("#{number}"));
        match access.create_file(temporary.as_ref()) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return Ok((created?, temporary.into())),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}
