//! Writes an image as a tarball in the OCI image layout. It also has the `manifest.json` that Docker before version 25 needs.
//!
//! Layers are not compressed, so their digests are also their ids. A push to a registry compresses them.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::MACHINE;
use super::tree::{self, Content, put};
use crate::run::{self, Result};

const MEDIA_TYPE: &str = "application/vnd.oci.image";

/// Checks the value of `--repository`. Engines disagree about a name without a registry, so it must have one.
pub fn repository(text: &str) -> Result<String> {
    let is_name = |part: &str, signs: &str| {
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        part.starts_with(plain) && part.ends_with(plain) && part.chars().all(|c| plain(c) || signs.contains(c))
    };
    let mut parts = text.split('/');
    let is_registry = |host: &str| is_name(host, ".-:") && (host == "localhost" || host.contains(['.', ':']));
    if parts.next().is_some_and(is_registry) && parts.all(|part| is_name(part, "._-")) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "--repository {text:?}: expected a registry and a path in lower case, as in registry.example.com/dolmen"
    ))
}

/// A file that is named by its SHA-256.
struct Blob {
    hash: String,
    size: u64,
}

impl Blob {
    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.hash)
    }

    /// The fields of a descriptor.
    fn fields(&self, kind: &str) -> String {
        format!(r#""mediaType":"{MEDIA_TYPE}.{kind}","digest":"sha256:{}","size":{}"#, self.hash, self.size)
    }
}

/// An image that grows by layers, and can be written after each.
pub struct Archive {
    folder: PathBuf,
    layers: Vec<Blob>,
}

impl Archive {
    /// `folder` is for the files in the making.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, layers: Vec::new() }
    }

    pub fn add_layer(&mut self, files: &Path) -> Result {
        let layer = self.blob(|to| tree::tar(files, &["."], to))?;
        self.layers.push(layer);
        Ok(())
    }

    /// Writes the image `name:tag` to the file `to`. `settings`: the JSON object `config` of its configuration.
    pub fn write(&self, name: &str, tag: &str, settings: &str, to: &Path) -> Result {
        let layers = |each: fn(&Blob) -> String| self.layers.iter().map(each).collect::<Vec<_>>().join(",");
        let time = format!("--date=@{}", tree::commit_time());
        let created = run::text(Command::new("date").args(["--utc", &time, "+%FT%TZ"]))?;
        let platform = format!(r#""architecture":"{}","os":"linux""#, MACHINE.1);
        let ids = layers(|layer| format!(r#""sha256:{}""#, layer.hash));
        let config = self.text(&format!(
            r#"{{"created":"{}",{platform},"config":{settings},"rootfs":{{"type":"layers","diff_ids":[{ids}]}}}}"#,
            created.trim()
        ))?;
        let manifest = self.text(&format!(
            r#"{{"schemaVersion":2,"mediaType":"{MEDIA_TYPE}.manifest.v1+json","config":{{{}}},"layers":[{}]}}"#,
            config.fields("config.v1+json"),
            layers(|layer| format!("{{{}}}", layer.fields("layer.v1.tar")))
        ))?;
        let names = format!(r#""io.containerd.image.name":"{name}:{tag}","org.opencontainers.image.ref.name":"{tag}""#);
        let entry =
            format!(r#"{},"platform":{{{platform}}},"annotations":{{{names}}}"#, manifest.fields("manifest.v1+json"));
        let index =
            format!(r#"{{"schemaVersion":2,"mediaType":"{MEDIA_TYPE}.index.v1+json","manifests":[{{{entry}}}]}}"#);
        let for_docker = format!(
            r#"[{{"Config":"{}","RepoTags":["{name}:{tag}"],"Layers":[{}]}}]"#,
            config.path(),
            layers(|layer| format!("{:?}", layer.path()))
        );
        put(&self.folder, "oci-layout", Content::Text(r#"{"imageLayoutVersion":"1.0.0"}"#))?;
        put(&self.folder, "index.json", Content::Text(&index))?;
        put(&self.folder, "manifest.json", Content::Text(&for_docker))?;
        tree::tar(&self.folder, &["oci-layout", "index.json", "manifest.json", "blobs"], to)?;
        // The next image shares only the layers.
        [config, manifest].iter().try_for_each(|blob| {
            std::fs::remove_file(self.folder.join(blob.path())).map_err(|error| format!("{}: {error}", blob.path()))
        })
    }

    fn text(&self, text: &str) -> Result<Blob> {
        self.blob(|to| run::write(to, text))
    }

    /// Stores what `fill` writes to the file that it is given.
    fn blob(&self, fill: impl FnOnce(&Path) -> Result) -> Result<Blob> {
        const NEW: &str = "blobs/sha256/new";
        let new = self.folder.join(NEW);
        put(&self.folder, NEW, Content::Text(""))?;
        fill(&new)?;
        let failed = |error: std::io::Error| format!("{}: {error}", new.display());
        let hash = run::text(Command::new("sha256sum").arg(NEW).current_dir(&self.folder))?.chars().take(64).collect();
        let blob = Blob { hash, size: new.metadata().map_err(failed)?.len() };
        std::fs::rename(&new, self.folder.join(blob.path())).map_err(failed)?;
        Ok(blob)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Scratch;

    #[test]
    fn a_repository_names_its_registry() {
        for good in ["localhost/dolmen", "registry.example.com", "10.0.0.1:5000/a/b-c"] {
            assert_eq!(repository(good).as_deref(), Ok(good));
        }
        for bad in ["", "dolmen", "team/dolmen", "a.b/", "a.b/Dolmen", "a.b/c:1", "https://a.b/c", "a.b/c\""] {
            assert!(repository(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_same_files_give_the_same_archive() {
        let scratch = Scratch::new("oci").expect("a folder");
        let archive = |name: &str, order: [&str; 2]| {
            let (files, to) = (scratch.dir.join(name).join("files"), scratch.dir.join(name).join("image.tar"));
            for file in order {
                put(&files, file, Content::Text(file)).expect("a file");
            }
            let mut archive = Archive::new(scratch.dir.join(name).join("archive"));
            archive.add_layer(&files).and_then(|()| archive.write("localhost/a", "1", "{}", &to)).expect("an image");
            std::fs::read(to).expect("an archive")
        };
        assert!(archive("one", ["a/b", "c"]) == archive("two", ["c", "a/b"]));
    }
}
