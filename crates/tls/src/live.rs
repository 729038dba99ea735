//! Values loaded from files that may change while the program runs: renewed certificates, replaced authorities, new
//! revocation lists.
//!
//! Callers get the value from [`Live::current`], which checks the files at most once a second. If they cannot be used,
//! for example because they are half-written or missing, the previous value stays in use, the log reports it once, and
//! each later check tries again. Links are followed to the actual file, so that replacing a whole directory, as
//! Kubernetes does, is noticed as well.

use std::error::Error;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dolmen_types::error_chain;
use parking_lot::{Mutex, RwLock};

/// Minimum time between two checks of the files.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A value, and the function that creates it from files.
pub struct Live<T> {
    /// Name of the value in the log.
    what: &'static str,
    paths: Vec<PathBuf>,
    make: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    value: RwLock<Arc<T>>,
    last_check: Mutex<LastCheck>,
}

/// The last check of the files.
struct LastCheck {
    at: Instant,
    /// State of the files from which the value was created.
    stamps: Vec<Stamp>,
    /// State of files that could not be used.
    refused: Option<Vec<Stamp>>,
}

/// Identifies a state of a file: device, inode, length, and the times when content and inode changed. `None` when it
/// cannot be read.
type Stamp = Option<[u64; 7]>;

fn stamp(path: &PathBuf) -> Stamp {
    let file = std::fs::metadata(path).ok()?;
    let times = [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()].map(i64::cast_unsigned);
    let [mtime, mtime_nanos, ctime, ctime_nanos] = times;
    Some([file.dev(), file.ino(), file.len(), mtime, mtime_nanos, ctime, ctime_nanos])
}

fn stamps(paths: &[PathBuf]) -> Vec<Stamp> {
    paths.iter().map(stamp).collect()
}

impl<T> Live<T> {
    /// Creates the value, and again whenever one of `paths` has changed.
    ///
    /// # Errors
    /// The value cannot be created.
    pub fn new<E: Error + 'static>(
        what: &'static str,
        paths: Vec<PathBuf>,
        make: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        // Read first: a change while the files are being read is noticed at the next check.
        let last_check = LastCheck { at: Instant::now(), stamps: stamps(&paths), refused: None };
        let value = RwLock::new(Arc::new(make()?));
        let make = Box::new(move || make().map_err(|error| error_chain(&error)));
        Ok(Self { what, paths, make, value, last_check: Mutex::new(last_check) })
    }

    /// A value that never changes.
    pub fn fixed(value: T) -> Self {
        let last_check = LastCheck { at: Instant::now(), stamps: Vec::new(), refused: None };
        let make = Box::new(|| Err("a fixed value has no file to reload".to_owned()));
        Self {
            what: "",
            paths: Vec::new(),
            make,
            value: RwLock::new(Arc::new(value)),
            last_check: Mutex::new(last_check),
        }
    }

    /// The current value, according to the files as of at most a second ago.
    pub fn current(&self) -> Arc<T> {
        // While another thread checks the files, the previous value is good enough.
        if !self.paths.is_empty()
            && let Some(mut last_check) = self.last_check.try_lock()
            && last_check.at.elapsed() >= RELOAD_INTERVAL
        {
            self.reload_if_changed(&mut last_check);
        }
        Arc::clone(&self.value.read())
    }

    /// The first of the files; `None` for a fixed value.
    pub fn path(&self) -> Option<&Path> {
        self.paths.first().map(PathBuf::as_path)
    }

    fn reload_if_changed(&self, last_check: &mut LastCheck) {
        last_check.at = Instant::now();
        let found = stamps(&self.paths);
        if found == last_check.stamps {
            return;
        }
        match (self.make)() {
            Ok(value) => {
                *self.value.write() = Arc::new(value);
                last_check.stamps = found;
                last_check.refused = None;
                tracing::info!(files = ?self.paths, "{} changed; reloaded and in force for new connections", self.what);
            }
            Err(error) if last_check.refused.as_ref() != Some(&found) => {
                let files = &self.paths;
                tracing::warn!(
                    security = true,
                    ?files,
                    error,
                    "{} changed and cannot be used; keeping the previous version",
                    self.what
                );
                last_check.refused = Some(found);
            }
            Err(_) => {}
        }
    }
}

impl<T> fmt::Debug for Live<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live").field("what", &self.what).field("paths", &self.paths).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits for the next check.
    fn next(live: &Live<u32>) -> u32 {
        std::thread::sleep(RELOAD_INTERVAL);
        *live.current()
    }

    #[test]
    fn files_are_followed_through_links_and_bad_ones_change_nothing() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        let write = |name: &str, text: &str| std::fs::write(at(name), text).expect("a file");
        let link = |to: &str| {
            std::os::unix::fs::symlink(at(to), at("new")).expect("a link");
            std::fs::rename(at("new"), at("data")).expect("swapped");
        };
        for folder in ["one", "two"] {
            std::fs::create_dir(at(folder)).expect("a folder");
        }
        write("one/value", "1");
        write("two/value", "2");
        link("one");
        let (path, made) = (at("data/value"), Arc::new(Mutex::new(0)));
        let make = {
            let (path, made) = (path.clone(), Arc::clone(&made));
            move || {
                *made.lock() += 1;
                std::fs::read_to_string(&path).unwrap_or_default().parse::<u32>()
            }
        };
        let live = Live::new("the value", vec![path], make).expect("a number");
        assert_eq!((*live.current(), next(&live), *made.lock()), (1, 1, 1), "unchanged files are not read");
        link("two");
        assert_eq!(*live.current(), 1, "looked at a moment ago");
        assert_eq!(next(&live), 2, "swapped as a whole");
        write("two/value", "");
        assert_eq!(next(&live), 2, "half written");
        std::fs::remove_file(at("two/value")).expect("removed");
        assert_eq!(next(&live), 2, "gone");
        write("two/value", "3");
        assert_eq!(next(&live), 3);
    }
}
