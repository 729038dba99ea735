//! Limits the number of connections of a port, and decides which ones must close when it is full.
//!
//! File descriptors are a server's scarcest resource, and storage and peers need them too: clients must not be
//! able to use them up. So [`Shares`] divides the system's limit, and each port has a [`ConnectionLimit`] for its share.
//! When a limit is reached, connections without an open stream are asked to close, those idle for longest
//! first; their clients simply reconnect. When every connection has a stream, new ones are refused.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Notify;

/// More descriptors than this are not needed.
const MAX_DESCRIPTORS: u64 = 1 << 20;
/// Maximum number of client connections, regardless of the descriptors: each also needs memory.
const MAX_CLIENTS: u64 = 100_000;
/// Maximum number of peer connections. A member has three or four from each of the others.
const MAX_PEERS: u64 = 4096;
/// Maximum number of descriptors reserved for files and for the member's own outgoing connections.
const MAX_RESERVED: u64 = 4096;
/// At the limit, one in this many connections is asked to close at once, so that the search for idle connections costs
/// little per connection.
const EVICTION_DIVISOR: usize = 16;
/// A connection that was asked to close is dropped when it has had no stream for this long.
pub const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// How long a new connection waits for others to close.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
/// After a search that found no idle connection, the next search is at least this much later.
const SEARCH_INTERVAL_MILLIS: u64 = 100;

/// Raises the limit of open files as far as the system allows, and returns the new limit.
pub fn raise_descriptors() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let (soft, hard) = (limit.current.unwrap_or(u64::MAX), limit.maximum.unwrap_or(u64::MAX));
    let wanted = hard.min(MAX_DESCRIPTORS);
    if soft < wanted && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: limit.maximum }).is_ok() {
        return wanted;
    }
    soft
}

/// Maximum number of connections for clients and for peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    pub clients: usize,
    pub peers: usize,
}

impl Shares {
    /// Divides `descriptors`; the rest is for storage and for the member's own outgoing connections.
    pub fn of(descriptors: u64) -> Self {
        let reserved = (descriptors / 4).clamp(128, MAX_RESERVED).min(descriptors / 2);
        let peers = (descriptors / 8).clamp(16, MAX_PEERS);
        let clients = descriptors.saturating_sub(reserved + peers).clamp(16, MAX_CLIENTS);
        let size = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        Self { clients: size(clients), peers: size(peers) }
    }
}

/// The connections of one port, or of several ports that share a limit.
pub struct ConnectionLimit {
    capacity: usize,
    created: Instant,
    state: Mutex<State>,
    /// Notified when a connection has closed.
    freed: Notify,
    evicted: AtomicU64,
    refused: AtomicU64,
}

#[derive(Default)]
struct State {
    connections: HashMap<u64, Arc<ConnectionState>>,
    next: u64,
    /// Until this time (in milliseconds since `created`) a search would find no idle connection.
    searched_until: u64,
}

struct ConnectionState {
    /// Copied from the [`ConnectionLimit`], so that streams do not access memory shared by all cores.
    created: Instant,
    /// Number of open streams.
    open: AtomicU32,
    /// When the connection became idle, in milliseconds since `created`.
    idle_since: AtomicU64,
    closing: AtomicBool,
    /// Whether it has had a stream.
    used: AtomicBool,
    close_signal: Notify,
}

impl ConnectionLimit {
    /// Creates a limit of `capacity` connections, at least one.
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity: capacity.max(1),
            created: Instant::now(),
            state: Mutex::default(),
            freed: Notify::new(),
            evicted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        })
    }

    /// Number of connections.
    pub fn len(&self) -> usize {
        self.state.lock().connections.len()
    }

    /// Whether there are no connections.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Maximum number of connections.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Total number of idle connections that were asked to close.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Total number of new connections that were refused because no other was idle.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Admits a new connection. If the limit is reached, this waits for idle connections to close; `None` when there
    /// are none.
    pub async fn admit(self: &Arc<Self>) -> Option<Permit> {
        if let Some(permit) = self.take() {
            return Some(permit);
        }
        if !self.evict_idle() {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let permit = tokio::time::timeout(ADMISSION_TIMEOUT, async {
            loop {
                let freed = self.freed.notified();
                if let Some(permit) = self.take() {
                    return permit;
                }
                freed.await;
            }
        });
        let permit = permit.await.ok();
        if permit.is_none() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        permit
    }

    fn take(self: &Arc<Self>) -> Option<Permit> {
        let mut state = self.state.lock();
        if state.connections.len() >= self.capacity {
            return None;
        }
        let connection = Arc::new(ConnectionState {
            created: self.created,
            open: AtomicU32::new(0),
            idle_since: AtomicU64::new(millis_since(self.created)),
            closing: AtomicBool::new(false),
            used: AtomicBool::new(false),
            close_signal: Notify::new(),
        });
        let id = state.next;
        state.next += 1;
        state.connections.insert(id, Arc::clone(&connection));
        Some(Permit { limit: Arc::clone(self), id, connection })
    }

    /// Asks the connections that have been idle for longest to close. False when there are none, or when a search just
    /// before found none.
    pub(crate) fn evict_idle(&self) -> bool {
        let now = millis_since(self.created);
        let mut state = self.state.lock();
        if now < state.searched_until {
            return false;
        }
        let mut idle = Vec::new();
        for connection in state.connections.values().filter(|connection| connection.open.load(Ordering::Relaxed) == 0) {
            // A connection that is already closing frees a permit too.
            if connection.closing.load(Ordering::Relaxed) {
                return true;
            }
            idle.push((connection.idle_since.load(Ordering::Relaxed), connection));
        }
        let count = (self.capacity / EVICTION_DIVISOR).max(1).min(idle.len());
        if count == 0 {
            state.searched_until = now + SEARCH_INTERVAL_MILLIS;
            return false;
        }
        idle.select_nth_unstable_by_key(count - 1, |(since, _)| *since);
        for (_, connection) in &idle[..count] {
            connection.closing.store(true, Ordering::Relaxed);
            connection.close_signal.notify_one();
        }
        self.evicted.fetch_add(count as u64, Ordering::Relaxed);
        true
    }
}

fn millis_since(begin: Instant) -> u64 {
    u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl ConnectionState {
    fn touch(&self) {
        self.idle_since.store(millis_since(self.created), Ordering::Relaxed);
    }
}

/// One connection's slot under the connection limit, which is released on drop.
pub struct Permit {
    limit: Arc<ConnectionLimit>,
    id: u64,
    connection: Arc<ConnectionState>,
}

impl Permit {
    /// Marks a stream as open until the returned value is dropped.
    pub fn open(&self) -> OpenStream {
        self.connection.open.fetch_add(1, Ordering::Relaxed);
        if !self.connection.used.load(Ordering::Relaxed) {
            self.connection.used.store(true, Ordering::Relaxed);
        }
        OpenStream(Arc::clone(&self.connection))
    }

    /// Whether no stream is open.
    pub fn is_idle(&self) -> bool {
        self.connection.open.load(Ordering::Relaxed) == 0
    }

    /// Restarts the connection's idle time.
    pub fn touch(&self) {
        self.connection.touch();
    }

    /// Asks the connection to close, as an eviction does.
    pub fn request_close(&self) {
        self.connection.closing.store(true, Ordering::Relaxed);
        self.connection.close_signal.notify_one();
    }

    /// Waits until the connection is asked to close. Requests already begun may be finished.
    pub async fn close_requested(&self) {
        self.connection.close_signal.notified().await;
    }

    /// For a connection that was asked to close: waits until it has had no stream for [`CLOSE_GRACE`]. Returns at
    /// once if it never had one, because thousands of unused connections might otherwise delay a client with a request.
    pub async fn close_grace_elapsed(&self) {
        if !self.connection.used.load(Ordering::Relaxed) {
            return;
        }
        loop {
            tokio::time::sleep(CLOSE_GRACE).await;
            if self.is_idle() {
                return;
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limit.state.lock().connections.remove(&self.id);
        self.limit.freed.notify_one();
    }
}

/// Marks a stream as open; see [`Permit::open`].
pub struct OpenStream(Arc<ConnectionState>);

impl OpenStream {
    /// Keeps the stream marked as open until the response body is sent or dropped.
    pub fn during<B>(self, body: B) -> Held<B> {
        Held { body, _open: self }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        if self.0.open.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.touch();
        }
    }
}

/// A response body that keeps its stream marked as open.
pub struct Held<B> {
    body: B,
    _open: OpenStream,
}

impl<B: Body + Unpin> Body for Held<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_and_peers_keep_their_share_of_any_limit() {
        for limit in [64, 100, 256, 1024, 4096, 20_000, 1 << 20] {
            let Shares { clients, peers } = Shares::of(limit);
            assert!(clients >= 16 && peers >= 16, "{limit}");
            let left = limit - (clients + peers) as u64;
            assert!(left >= (limit / 4).min(MAX_RESERVED), "{limit} leaves {left}");
        }
        assert_eq!(Shares::of(1024), Shares { clients: 640, peers: 128 });
        assert_eq!(Shares::of(1 << 20), Shares { clients: 100_000, peers: 4096 });
    }

    #[tokio::test]
    async fn idle_connections_are_evicted_and_busy_ones_stay() {
        let limit = ConnectionLimit::new(2);
        let (busy, idle) = (limit.admit().await.expect("room"), limit.admit().await.expect("room"));
        let stream = busy.open();
        let leaves = tokio::spawn(async move { idle.close_requested().await });
        let third = limit.admit().await.expect("the idle one left");
        leaves.await.expect("left");
        assert_eq!((limit.len(), limit.evicted(), limit.refused()), (2, 1, 0));

        let other = third.open();
        assert!(limit.admit().await.is_none(), "all have streams");
        assert_eq!(limit.refused(), 1);
        drop((stream, other));
        drop(third);
        assert!(limit.admit().await.is_some());
    }

    #[tokio::test]
    async fn unused_connections_close_at_once_and_used_ones_get_a_grace_period() {
        let limit = ConnectionLimit::new(2);
        let (stranger, client) = (limit.take().expect("room"), limit.take().expect("room"));
        drop(client.open());
        stranger.close_grace_elapsed().await;
        let left = tokio::time::timeout(CLOSE_GRACE / 4, client.close_grace_elapsed()).await;
        assert!(left.is_err(), "it may be about to ask for something");
    }

    #[tokio::test]
    async fn the_longest_idle_connections_are_evicted_first() {
        let limit = ConnectionLimit::new(3);
        let permits = [limit.take().expect("room"), limit.take().expect("room"), limit.take().expect("room")];
        for (at, since) in [30, 10, 20].into_iter().enumerate() {
            permits[at].connection.idle_since.store(since, Ordering::Relaxed);
        }
        assert!(limit.evict_idle());
        let closing = permits.each_ref().map(|permit| permit.connection.closing.load(Ordering::Relaxed));
        assert_eq!(closing, [false, true, false]);
        assert!(limit.evict_idle(), "one is on its way out");
        assert_eq!(limit.evicted(), 1);
        let _stream = permits[1].open();
        assert!(limit.evict_idle(), "it has begun something and stays: another has to go");
        assert_eq!(limit.evicted(), 2);
    }

    #[tokio::test]
    async fn a_failed_search_for_idle_connections_is_not_repeated_at_once() {
        let limit = ConnectionLimit::new(1);
        let permit = limit.take().expect("room");
        let stream = permit.open();
        assert!(!limit.evict_idle());
        drop(stream);
        assert!(!limit.evict_idle(), "looked for a moment ago");
        limit.state.lock().searched_until = 0;
        assert!(limit.evict_idle());
    }
}
