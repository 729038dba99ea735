//! Frees the space of removed files in parts.
//!
//! A file system that is mounted with `discard` tells the disk about every freed block, and syncs of other files wait
//! meanwhile: about 50 ms for a log segment. Parts with pauses between them let the syncs of the log through.

#![allow(clippy::disallowed_methods, reason = "only the real disk waits, on the calling thread")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use crate::file_system::{EXT4, XFS, is_on};

/// Number of bytes that are freed at a time.
const PART: u64 = 2 << 20;
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// The magic numbers of ext4 and XFS, where a file lease (`F_SETLEASE`) proves that nobody maps a file. On overlayfs it
/// does not.
const FILE_SYSTEMS: [u32; 2] = [EXT4, XFS];
/// fcntl(2); `libc` lacks it.
const F_SETSIG: libc::c_int = 10;

/// See [`crate::DiskFile::free_part`].
pub(crate) fn free_part(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    if metadata.len() <= PART || metadata.nlink() > 0 || !is_only_handle(file) {
        return Ok(false);
    }
    let begin = Instant::now();
    file.set_len(metadata.len() - PART)?;
    // With a journal, blocks are discarded when it is committed.
    rustix::fs::fdatasync(file)?;
    std::thread::sleep(begin.elapsed().min(LONGEST_PAUSE));
    Ok(true)
}

/// Whether it is certain that no process, this one included, has the file open or mapped otherwise. Only then does the
/// kernel grant a write lease.
fn is_only_handle(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take an integer.
    #[allow(unsafe_code)]
    let control = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 };
    is_on(file, &FILE_SYSTEMS)
        // When a leased file is opened, which is possible through /proc, the lease holder gets a signal. The default,
        // SIGIO, would end the process.
        && control(F_SETSIG, libc::SIGURG)
        && control(libc::F_SETLEASE, libc::F_WRLCK)
        && control(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, OpenMode, RealDisk};

    #[test]
    fn a_file_shrinks_only_when_nobody_else_can_read_it() {
        let dir = std::env::temp_dir().join(format!("dolmen-env-freeing-{}", std::process::id()));
        RealDisk.create_dir_all(&dir).unwrap();
        let (path, link) = (dir.join("file"), dir.join("link"));
        let file = RealDisk.open(&path, OpenMode::Truncate).unwrap();
        file.set_len(3 * PART).unwrap();
        let stays = |why: &str| assert!(!file.free_part() && file.len().unwrap() == 3 * PART, "{why}");
        stays("it has its name");
        RealDisk.link(&path, &link).unwrap();
        RealDisk.remove_file(&path).unwrap();
        stays("it has another name");
        let reader = RealDisk.open(&link, OpenMode::Read).unwrap();
        RealDisk.remove_file(&link).unwrap();
        stays("it is open");
        let mapping = reader.map(3 * PART).unwrap();
        drop(reader);
        stays("it is mapped");
        drop(mapping);

        let expected = if is_on(&File::open(&dir).unwrap(), &FILE_SYSTEMS) { &[2 * PART, PART][..] } else { &[] };
        // Another test's child process holds the reader's descriptor until it executes its program.
        let (begin, mut lengths) = (Instant::now(), Vec::new());
        loop {
            lengths.extend(std::iter::from_fn(|| file.free_part().then(|| file.len().unwrap())));
            if lengths.len() >= expected.len() || begin.elapsed() > Duration::from_secs(10) {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(lengths, expected);
        RealDisk.remove_dir_all(&dir).unwrap();
    }
}
