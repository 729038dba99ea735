//! The `close` thread: frees the space of large files without delaying the log.

use std::sync::mpsc::{Receiver, TryRecvError};

use dolmen_env::{Disk, DiskFile, OpenMode};
use dolmen_machine::ReceivedSnapshot;
use dolmen_wal::Released;

/// Number of files that may wait to be freed gradually: those of one job of the store, and two others. Beyond it the
/// smallest are freed at once, since each takes a descriptor and its space.
const MAX_WAITING: usize = 34;

/// Files that are no longer needed and slow to free.
pub(crate) enum ObsoleteFile {
    Segment(Released),
    /// A removed file of the store.
    Store(Box<dyn DiskFile>),
    Snapshot(ReceivedSnapshot),
}

impl ObsoleteFile {
    /// The last handle of the file, which has no name any more.
    fn into_file(self, disk: &dyn Disk) -> Option<Box<dyn DiskFile>> {
        match self {
            Self::Segment(segment) => segment.into_file(),
            Self::Store(file) => Some(file),
            // Dropping it frees its index, and makes the store remove its files.
            Self::Snapshot(ReceivedSnapshot::Staged(_)) => None,
            Self::Snapshot(ReceivedSnapshot::File(path)) => {
                let file = disk.open(&path, OpenMode::ReadWrite).ok();
                // If this fails, the file is removed at the next start.
                disk.remove_file(&path).ok().and(file)
            }
        }
    }
}

/// Frees files, the smallest first, until the queue is closed. While the disk `has_free_space`, each file is truncated
/// in small steps.
pub(crate) fn free_files(queue: &Receiver<ObsoleteFile>, disk: &dyn Disk, has_free_space: impl Fn() -> bool) {
    let mut waiting: Vec<Box<dyn DiskFile>> = Vec::new();
    loop {
        let next = if waiting.is_empty() { queue.recv().map_err(TryRecvError::from) } else { queue.try_recv() };
        match next {
            Ok(gone) => {
                waiting.extend(gone.into_file(disk));
                waiting.sort_by_cached_key(|file| std::cmp::Reverse(file.len().unwrap_or(0)));
                waiting.truncate(MAX_WAITING);
            }
            Err(TryRecvError::Empty) => drop(waiting.pop_if(|file| !(has_free_space() && file.free_part()))),
            Err(TryRecvError::Disconnected) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::{Sender, channel};

    use dolmen_env::{Mapping, SimDisk};

    use super::*;

    /// A removed file, which reports how many parts it has left when it is dropped.
    struct Removed {
        parts: AtomicU64,
        dropped: Sender<u64>,
    }

    impl DiskFile for Removed {
        fn len(&self) -> io::Result<u64> {
            Ok(self.parts.load(Ordering::Relaxed))
        }
        fn free_part(&self) -> bool {
            self.parts.fetch_sub(1, Ordering::Relaxed) > 1
        }
        fn read_exact_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn sync_data(&self) -> io::Result<()> {
            unreachable!()
        }
        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn allocate(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn map(&self, _: u64) -> io::Result<Mapping> {
            unreachable!()
        }
    }

    impl Drop for Removed {
        fn drop(&mut self) {
            let _done = self.dropped.send(*self.parts.get_mut());
        }
    }

    /// Removes files of these sizes at once. Returns the sizes of those that were not freed in parts.
    #[allow(clippy::disallowed_methods, reason = "the queue is served by a thread")]
    fn freed_whole(sizes: impl IntoIterator<Item = u64>, has_free_space: bool) -> Vec<u64> {
        let ((gone, queue), (dropped, drops)) = (channel(), channel());
        for parts in sizes {
            gone.send(ObsoleteFile::Store(Box::new(Removed { parts: parts.into(), dropped: dropped.clone() })))
                .unwrap();
        }
        drop(dropped);
        let thread = std::thread::spawn(move || free_files(&queue, &SimDisk::new(1), || has_free_space));
        let whole = drops.iter().filter(|parts| *parts > 0).collect();
        drop(gone);
        thread.join().unwrap();
        whole
    }

    #[test]
    fn the_files_that_a_snapshot_releases_are_freed_in_parts() {
        assert_eq!(freed_whole([32; 32], true), [0_u64; 0]);
    }

    #[test]
    fn beyond_the_limit_the_smallest_are_freed_at_once() {
        assert_eq!(freed_whole(1..=MAX_WAITING as u64 + 2, true), [1, 2]);
    }

    #[test]
    fn files_are_freed_at_once_when_space_is_short() {
        assert_eq!(freed_whole([5, 3], false), [3, 5]);
    }
}
