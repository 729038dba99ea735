//! Handles temporary shortages of descriptors and memory, which are not disk errors.
//!
//! A call that fails because no descriptor was available has had no effect, so it can be repeated. Most descriptors are
//! used by clients, which come and go. So the call is repeated for a while; after that, the error says which limit to
//! change.

#![allow(clippy::disallowed_methods, reason = "only the real disk waits, on the calling thread")]

use std::io;
use std::time::Duration;

use rustix::io::Errno;

/// Time between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of attempts, five seconds in total: nothing else is written in that time, and a member that waits
/// longer is of no use to its cluster.
const TRIES: u32 = 100;

/// Whether an error means a shortage of descriptors or memory, rather than a disk error.
pub fn is_shortage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Shortage>())
        || errno(error).is_some_and(|errno| remedy(errno).is_some())
}

fn errno(error: &io::Error) -> Option<Errno> {
    error.raw_os_error().map(Errno::from_raw_os_error)
}

fn remedy(errno: Errno) -> Option<&'static str> {
    match errno {
        Errno::MFILE => {
            Some("raise this process's limit of open files (ulimit -n, LimitNOFILE=), or reduce client connections")
        }
        Errno::NFILE => Some("raise the system's limit of open files (sysctl fs.file-max)"),
        Errno::NOMEM => Some("give this process more memory, or raise the mapping limit (sysctl vm.max_map_count)"),
        _ => None,
    }
}

/// The error after the last attempt.
#[derive(Debug)]
struct Shortage {
    source: io::Error,
    remedy: &'static str,
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let waited = PAUSE * TRIES;
        write!(
            f,
            "{}, after retrying for {} s; this is not a disk failure: {}",
            self.source,
            waited.as_secs(),
            self.remedy
        )
    }
}

impl std::error::Error for Shortage {}

/// Makes a call that needs a descriptor or memory, and repeats it while none is available.
pub(crate) fn retry_on_shortage<T>(call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    retry_on_shortage_with(call, std::thread::sleep)
}

fn retry_on_shortage_with<T>(
    mut call: impl FnMut() -> io::Result<T>,
    mut pause: impl FnMut(Duration),
) -> io::Result<T> {
    for _ in 0..TRIES {
        match call() {
            Err(error) if is_shortage(&error) => pause(PAUSE),
            result => return result,
        }
    }
    call().map_err(|source| match errno(&source).and_then(remedy) {
        Some(remedy) => io::Error::new(source.kind(), Shortage { source, remedy }),
        None => source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shortages_are_retried_and_then_reported() {
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM] {
            let failure = || Err::<u32, _>(io::Error::from(errno));
            let (mut left, mut pauses) = (3, 0);
            let done = retry_on_shortage_with(
                || {
                    left -= 1;
                    if left > 0 { failure() } else { Ok(7) }
                },
                |_| pauses += 1,
            );
            assert_eq!((done.unwrap(), pauses), (7, 2));
            let mut waited = Duration::ZERO;
            let error = retry_on_shortage_with(failure, |pause| waited += pause).unwrap_err();
            assert_eq!(waited, Duration::from_secs(5));
            assert!(is_shortage(&error) && error.to_string().contains("this is not a disk failure"), "{error}");
        }
        for errno in [Errno::IO, Errno::NOSPC, Errno::ACCESS, Errno::NOENT] {
            let mut calls = 0;
            let error = retry_on_shortage_with(
                || {
                    calls += 1;
                    Err::<(), _>(io::Error::from(errno))
                },
                |_| panic!("it does not pass"),
            );
            assert!(calls == 1 && !is_shortage(&error.unwrap_err()));
        }
    }
}
