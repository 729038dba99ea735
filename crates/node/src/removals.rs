//! The `close` thread: frees the space of large files without delaying the log.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, TryRecvError};

use dolmen_env::{Disk, DiskFile, OpenMode};
use dolmen_wal::Released;

/// Number of files that may wait to be freed in parts. Beyond it the smallest are freed at once, so that they cannot fill
/// the disk.
const MAX_WAITING: usize = 6;

/// Files that are no longer needed and slow to free.
pub(crate) enum Gone {
    Segment(Released),
    /// A removed file of the store.
    Store(Box<dyn DiskFile>),
    /// The file of a received snapshot.
    Snapshot(PathBuf),
}

impl Gone {
    /// The last handle of the file, which has no name any more.
    fn into_file(self, disk: &dyn Disk) -> Option<Box<dyn DiskFile>> {
        match self {
            Self::Segment(segment) => segment.into_file(),
            Self::Store(file) => Some(file),
            Self::Snapshot(path) => {
                let file = disk.open(&path, OpenMode::ReadWrite).ok();
                // If this fails, the file is removed at the next start.
                disk.remove_file(&path).ok().and(file)
            }
        }
    }
}

/// Frees files, the smallest first, until the queue is closed. While the disk `has_room`, it frees them in parts.
pub(crate) fn free_files(queue: &Receiver<Gone>, disk: &dyn Disk, has_room: impl Fn() -> bool) {
    let mut waiting: Vec<Box<dyn DiskFile>> = Vec::new();
    loop {
        let next = if waiting.is_empty() { queue.recv().map_err(TryRecvError::from) } else { queue.try_recv() };
        match next {
            Ok(gone) => {
                waiting.extend(gone.into_file(disk));
                waiting.sort_by_cached_key(|file| std::cmp::Reverse(file.len().unwrap_or(0)));
                waiting.truncate(MAX_WAITING);
            }
            Err(TryRecvError::Empty) => drop(waiting.pop_if(|file| !(has_room() && file.free_part()))),
            Err(TryRecvError::Disconnected) => return,
        }
    }
}
