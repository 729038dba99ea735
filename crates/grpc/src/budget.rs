//! Limits the memory held by all requests and responses in flight. Beyond the limit further ones get
//! `ResourceExhausted`, so that many clients with large requests and slow connections get errors instead of exhausting
//! the member's memory.
//!
//! Counted are messages being received or served, what long reads have gathered, and responses until the connection has
//! taken them. While requests are being refused, clients that have not read their responses for a while lose their
//! connections ([`Budget::under_pressure`]). Small messages are not counted: their number is bounded, and counting costs time.
//! Watches have their own limits (`dolmen_watch`); when half of that is used, the same clients are disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_proto::Code;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::status::Status;

/// The budget is exhausted. A request may get this after it has been applied, if there is no memory for its
/// response.
pub const IN_FLIGHT_EXHAUSTED: Status = Status::new(
    Code::ResourceExhausted,
    "etcdserver: requests and responses in flight have reached the memory limit; retry later, or request less data \
     (if this was a write, it may have been applied)",
)
.because(dolmen_net::Reason::Memory);
/// Messages with fewer bytes do not count against the memory budget.
const SMALL: usize = 16 * 1024;
/// Assumed when neither the system nor the control group reports the memory size.
const UNKNOWN_MEMORY: u64 = 4 << 30;

/// A limit on the bytes held by requests and responses in flight. See the module documentation.
pub struct Budget {
    limit: u64,
    used: AtomicU64,
    refused: AtomicU64,
    /// Notified when something is refused, here or by the limit for watches.
    under_pressure: Notify,
    last_pressure: Mutex<Option<Instant>>,
}

/// A reservation of bytes in the memory budget, released when dropped.
pub struct Hold {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Budget {
    /// `limit`: bytes; 0 means a quarter of the available memory.
    pub fn new(limit: u64) -> Arc<Self> {
        let limit = if limit == 0 { Self::default_limit() } else { limit };
        Arc::new(Self {
            limit,
            used: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            under_pressure: Notify::new(),
            last_pressure: Mutex::default(),
        })
    }

    /// A quarter of the available memory, in bytes.
    pub fn default_limit() -> u64 {
        memory().unwrap_or(UNKNOWN_MEMORY) / 4
    }

    /// Bytes currently held.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Number of refusals.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Returns at the next refusal: connections that hold much memory and make no progress should then be closed.
    pub async fn under_pressure(&self) {
        self.under_pressure.notified().await;
    }

    fn refuse(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
        self.signal_pressure();
    }

    /// Makes [`Budget::under_pressure`] return, at most once a second.
    pub fn signal_pressure(&self) {
        let mut last = self.last_pressure.lock();
        if last.is_none_or(|last| last.elapsed() >= Duration::from_secs(1)) {
            *last = Some(Instant::now());
            self.under_pressure.notify_waiters();
        }
    }

    /// An empty memory reservation, to be grown with [`Hold::set`].
    #[inline]
    pub fn hold(self: &Arc<Self>) -> Hold {
        Hold { budget: self.clone(), bytes: 0 }
    }

    /// Checks that there is room for a message of `len` bytes, without taking it.
    ///
    /// # Errors
    /// The budget is exhausted.
    #[inline]
    pub fn check(self: &Arc<Self>, len: usize) -> Result<(), Status> {
        if len < SMALL { Ok(()) } else { self.hold().set(len) }
    }

    /// Counts the pieces of a response until the last of them is dropped.
    ///
    /// # Errors
    /// The budget is exhausted.
    #[inline]
    pub fn keep(self: &Arc<Self>, (head, rest): (Bytes, Vec<Bytes>)) -> Result<(Bytes, Vec<Bytes>), Status> {
        let len = head.len() + rest.iter().map(Bytes::len).sum::<usize>();
        if len < SMALL {
            return Ok((head, rest));
        }
        let mut hold = self.hold();
        hold.set(len)?;
        let hold = Arc::new(hold);
        let kept = |piece| Bytes::from_owner(Kept { piece, _hold: hold.clone() });
        Ok((kept(head), rest.into_iter().map(kept).collect()))
    }
}

impl Hold {
    /// Changes the size of this memory reservation to `bytes`.
    ///
    /// # Errors
    /// The reservation would grow and the budget is exhausted; it keeps its old size.
    #[inline]
    pub fn set(&mut self, bytes: usize) -> Result<(), Status> {
        let bytes = if bytes < SMALL { 0 } else { bytes as u64 };
        if bytes > self.bytes {
            let more = bytes - self.bytes;
            if self.budget.used.fetch_add(more, Ordering::Relaxed) + more > self.budget.limit {
                self.budget.used.fetch_sub(more, Ordering::Relaxed);
                self.budget.refuse();
                return Err(IN_FLIGHT_EXHAUSTED);
            }
        } else if bytes < self.bytes {
            self.budget.used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Hold {
    #[inline]
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

struct Kept {
    piece: Bytes,
    _hold: Arc<Hold>,
}

impl AsRef<[u8]> for Kept {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

/// Bytes of memory available to this process: the limit of its control groups, or else the machine's memory.
fn memory() -> Option<u64> {
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let machine = read("/proc/meminfo").and_then(|text| meminfo(&text));
    let group = cgroup_limit(&read("/proc/self/cgroup").unwrap_or_default(), read);
    machine.into_iter().chain(group).min()
}

/// The lowest memory limit of this process's control group and its ancestors, in cgroup v1 or v2. `groups` is the content of
/// `/proc/self/cgroup`. A container may see its own group at the root of the mount, which is therefore always read.
fn cgroup_limit(groups: &str, read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let hierarchies =
        [("", "/sys/fs/cgroup", "memory.max"), ("memory", "/sys/fs/cgroup/memory", "memory.limit_in_bytes")];
    let files = hierarchies.into_iter().flat_map(|(controller, mount, file)| {
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        });
        let own = own.unwrap_or_default().trim_end_matches('/');
        let groups = std::iter::successors(Some(own), |group| Some(group.rsplit_once('/')?.0));
        groups.map(move |group| format!("{mount}{group}/{file}"))
    });
    files.filter_map(|path| read(&path)?.trim().parse().ok()).min()
}

fn meminfo(text: &str) -> Option<u64> {
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_when_the_last_piece_is_dropped() {
        let budget = Budget::new(100_000);
        let mut request = budget.hold();
        request.set(SMALL - 1).unwrap();
        assert_eq!(budget.used(), 0);
        request.set(40_000).unwrap();
        let (head, rest) = budget.keep((Bytes::from(vec![1; 20_000]), vec![Bytes::from(vec![2; 20_000])])).unwrap();
        assert_eq!(budget.used(), 80_000);
        assert_eq!(budget.keep((Bytes::from(vec![1; 20_001]), Vec::new())).unwrap_err(), IN_FLIGHT_EXHAUSTED);
        assert_eq!(request.set(60_001).unwrap_err().code, Code::ResourceExhausted);
        assert_eq!((budget.used(), budget.refused()), (80_000, 2));
        drop((head, request));
        assert_eq!(budget.used(), 40_000);
        assert_eq!(rest[0], vec![2; 20_000]);
        drop(rest);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn memory_is_read_as_the_kernel_writes_it() {
        assert_eq!(meminfo("MemTotal:        8051104 kB\nMemFree: 1 kB\n"), Some(8_051_104 * 1024));
        assert_eq!(meminfo("x"), None);
        assert!(memory().is_some_and(|bytes| bytes > 1 << 20));
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let files = [
            ("/sys/fs/cgroup/a/b/c/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "900\n"),
            ("/sys/fs/cgroup/a/memory.max", "500\n"),
            ("/sys/fs/cgroup/memory/x/y/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/sys/fs/cgroup/memory/x/memory.limit_in_bytes", "700\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "8000\n"),
        ];
        let read = |path: &str| files.iter().find(|(name, _)| *name == path).map(|(_, text)| (*text).to_owned());
        assert_eq!(cgroup_limit("0::/a/b/c\n", read), Some(500));
        assert_eq!(cgroup_limit("5:cpu:/a\n4:memory,hugetlb:/x/y\n0::/\n", read), Some(700));
        assert_eq!(cgroup_limit("4:memory:/docker/1f\n", read), Some(8000), "a container sees its group at the root");
        assert_eq!(cgroup_limit("0::/\n", |_| None), None);
    }
}
