//! Opens and locks database files.

use std::cell::{Cell, RefCell};
use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_bolt::ReadAt;
use dolmen_cli::Failure;
use dolmen_cli::golang::path_error;
use dolmen_cli::shell::Suggestion;

/// Interval between attempts to take a lock, as in bbolt.
const LOCK_RETRY: Duration = Duration::from_millis(50);

/// Fails when the file does not exist or is not accessible.
pub(crate) fn must_exist(path: &str) -> Result<std::fs::Metadata, String> {
    std::fs::metadata(path).map_err(|error| path_error("stat", path, &error))
}

/// Adds advice to a failure if `path` is the `member/snap/db` of a Dolmen member, which has no such file.
pub(crate) fn explain_missing_database(path: &str, failure: Failure) -> Failure {
    let path = Path::new(path);
    let data_dir = path.ancestors().nth(3).filter(|_| path.ends_with("member/snap/db") && !path.exists());
    let Some(data_dir) = data_dir.filter(|data_dir| data_dir.join("member/store").is_dir()) else { return failure };
    let data_dir = if data_dir.as_os_str().is_empty() { Path::new(".") } else { data_dir };
    let data_dir = data_dir.to_string_lossy();
    let rescue = Suggestion::here("dolmen rescue").arg(&data_dir);
    let export = Suggestion::here("etcdutl export").flag("data-dir", &data_dir).flag("to", "exported.etcd");
    failure.hint(format!(
        "Dolmen has no member/snap/db: use `{rescue}` to continue with this member alone, or `{export}` to write an \
         etcd data directory that has one"
    ))
}

/// Access that remains possible for other processes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    /// Others may read.
    Shared,
    /// No access for others.
    Exclusive,
}

/// Opens a database and locks it like bbolt, so that no server can write to it.
///
/// `timeout_ns`: how long to wait for the lock; 0 for no limit. When it expires, the error is bbolt's `timeout`.
pub fn open(path: &str, lock: Lock, timeout_ns: i64) -> Result<File, String> {
    let mut options = OpenOptions::new();
    options.read(true).write(lock == Lock::Exclusive);
    let file = options.open(path).map_err(|error| path_error("open", path, &error))?;
    if file.metadata().is_ok_and(|metadata| metadata.is_dir()) {
        return Err(format!("read {path}: is a directory"));
    }
    take_lock(&file, lock, timeout_ns).map_err(|error| match error {
        None => "timeout".to_owned(),
        Some(error) => path_error("flock", path, &error),
    })?;
    // etcd replaces its database by a rename, and then releases the lock of the old file.
    let inode = |metadata: io::Result<Metadata>| metadata.map(|metadata| (metadata.dev(), metadata.ino())).ok();
    if inode(file.metadata()) != inode(std::fs::metadata(path)) {
        return Err(format!("{path} was replaced while waiting for its lock: stop the server that uses it"));
    }
    Ok(file)
}

fn take_lock(file: &File, lock: Lock, timeout_ns: i64) -> Result<(), Option<io::Error>> {
    let timeout = Duration::from_nanos(timeout_ns.unsigned_abs());
    let start = Instant::now();
    loop {
        let outcome = match lock {
            Lock::Shared => file.try_lock_shared(),
            Lock::Exclusive => file.try_lock(),
        };
        match outcome {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(error)) => return Err(Some(error)),
            Err(TryLockError::WouldBlock) if timeout_ns != 0 && start.elapsed() + LOCK_RETRY > timeout => {
                return Err(None);
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY),
        }
    }
}

/// The first `len` bytes of a file, such as a snapshot without its trailer.
#[derive(Clone, Copy)]
pub(crate) struct Body<'f> {
    pub file: &'f File,
    pub len: u64,
}

impl ReadAt for Body<'_> {
    fn byte_len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn bytes_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        if offset.checked_add(len as u64).is_none_or(|end| end > self.len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.file.bytes_at(offset, len)
    }
}

/// A [`Body`] with read-ahead for sequential access: the pages of a tree are mostly consecutive.
pub(crate) struct ReadAhead<'f> {
    body: Body<'f>,
    /// The last bytes read, with their offset.
    window: RefCell<(u64, Bytes)>,
    /// End of the previous request.
    next: Cell<u64>,
}

/// Number of bytes to read ahead.
const WINDOW: u64 = 128 << 10;

impl<'f> ReadAhead<'f> {
    pub(crate) fn new(body: Body<'f>) -> Self {
        Self { body, window: RefCell::new((0, Bytes::new())), next: Cell::new(u64::MAX) }
    }
}

impl ReadAt for ReadAhead<'_> {
    fn byte_len(&self) -> io::Result<u64> {
        Ok(self.body.len)
    }

    fn bytes_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let (start, bytes) = self.window.borrow().clone();
        let end = start + bytes.len() as u64;
        let wanted_end = offset.saturating_add(len as u64);
        let expected = self.next.replace(wanted_end);
        if start <= offset && wanted_end <= end {
            let from = (offset - start) as usize;
            return Ok(bytes.slice(from..from + len));
        }
        let in_order = offset == expected || offset == end;
        if !in_order || wanted_end > self.body.len || len as u64 >= WINDOW {
            return self.body.bytes_at(offset, len);
        }
        let window = self.body.bytes_at(offset, WINDOW.min(self.body.len - offset) as usize)?;
        let wanted = window.slice(..len);
        self.window.replace((offset, window));
        Ok(wanted)
    }
}

/// `<data-dir>/member/snap/db`, joined as in Go.
pub(crate) fn database_of(data_dir: &str) -> String {
    let joined: std::path::PathBuf = Path::new(data_dir).join("member").join("snap").join("db");
    // Go's Join also removes `.` and duplicate slashes.
    let kept = joined.components().filter(|part| *part != std::path::Component::CurDir);
    kept.collect::<std::path::PathBuf>().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_ahead_gives_the_same_bytes() {
        let path = std::env::temp_dir().join(format!("dolmen-utl-{}-ahead", std::process::id()));
        let bytes: Vec<u8> = (0..400_000_u32).map(|at| (at.wrapping_mul(at) >> 5) as u8).collect();
        std::fs::write(&path, &bytes).expect("a file");
        let file = File::open(&path).expect("is there");
        let ahead = ReadAhead::new(Body { file: &file, len: 399_000 });
        let mut random: u64 = 3;
        let mut at = 0;
        for round in 0..3_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let len = (random >> 40) as usize % [10, 5_000, 200_000][round % 3];
            // Mostly sequential, with some random accesses.
            if random >> 61 == 0 || at >= 399_000 {
                at = (random >> 20) as usize % 399_000;
            }
            match ahead.bytes_at(at as u64, len) {
                Ok(found) => assert_eq!(found[..], bytes[at..at + len]),
                Err(error) => {
                    assert!(at + len > 399_000, "{error}");
                    at = 0;
                }
            }
            at += len;
        }
        std::fs::remove_file(&path).expect("was there");
    }

    #[test]
    fn only_a_dolmen_member_gets_advice_about_its_missing_database() {
        let data_dir = std::env::temp_dir().join(format!("dolmen-utl-{}-member", std::process::id()));
        let explained = || {
            let path = database_of(&data_dir.to_string_lossy());
            format!("{:?}", explain_missing_database(&path, Failure::error("missing")))
        };
        assert!(!explained().contains("rescue"));
        std::fs::create_dir_all(data_dir.join("member/store")).expect("created");
        let advice = explained();
        std::fs::remove_dir_all(&data_dir).expect("was there");
        assert!(advice.contains("rescue ") && advice.contains("--data-dir"), "{advice}");
    }

    #[test]
    fn the_database_of_a_folder_has_gos_path() {
        assert_eq!(database_of("./a//b/"), "a/b/member/snap/db");
    }
}
