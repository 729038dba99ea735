//! The copies of etcd's files that imports leave in `member.etcd`: their sizes, and their removal on request.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dolmen_datadir::Imported;
use dolmen_env::{Disk, RealDisk};
use dolmen_node::Layout;
use dolmen_types::error_chain;

use crate::config::Config;

/// How many folders deep etcd's files are in a copy.
const DEPTH: usize = 2;

/// Call this once the member serves. Removes all copies with `--keep-imported=false`, and otherwise only `own`, which this
/// member has written itself.
pub fn remove_unwanted(config: &Config, disk: &dyn Disk, layout: &Layout, own: Option<&Imported>) {
    let only = match (config.keep_imported, own) {
        (Some(false), _) => None,
        (_, Some(own)) => Some(own),
        (_, None) => return,
    };
    match dolmen_datadir::remove_imported(disk, layout, only) {
        Ok(gone) => {
            for path in gone {
                tracing::info!(path = %path.display(), "removed the files of the etcd that was imported");
            }
        }
        Err(error) => {
            tracing::warn!(error = error_chain(&error), "cannot remove the files of the etcd that was imported");
        }
    }
}

/// The bytes that each copy takes on disk, by its absolute path. What cannot be read is left out.
pub fn sizes(config: &Config) -> BTreeMap<String, u64> {
    let layout = Layout::new(&config.data_dir, config.wal_dir.as_deref());
    let copies = dolmen_datadir::imported_copies(&RealDisk, &layout).unwrap_or_default();
    let absolute = copies.into_iter().map(|path| std::path::absolute(&path).unwrap_or(path));
    absolute.map(|path| (path.display().to_string(), disk_usage(&path, DEPTH))).collect()
}

fn disk_usage(path: &Path, depth: usize) -> u64 {
    let Ok(metadata) = path.symlink_metadata() else { return 0 };
    if !metadata.is_dir() || depth == 0 {
        return metadata.blocks() * 512;
    }
    path.read_dir().into_iter().flatten().flatten().map(|entry| disk_usage(&entry.path(), depth - 1)).sum()
}
