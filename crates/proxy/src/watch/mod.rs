//! Watches: the watchers of clients, served from fewer watchers in the cluster.
//!
//! A **stream** is one `Watch` call of a client, with a bounded queue of responses. A **watcher** on it is a cursor: its
//! **next** revision, below which all its events have been queued. A **feed** is one watcher upstream, and has a next
//! revision too. Each watcher is attached to one feed. Feeds with the same token share a **call** upstream: see `mux`.
//!
//! ```text
//!            create           same token, request and member, both current
//! client ──> own feed ─────────────────────────────────────────────────────> shared feed
//!               ^                                                                │
//!               └── from the next revision: the queue was full, and has room ────┘
//! ```
//!
//! # Why it is correct
//!
//! * **No event is missed.** A feed's next revision is never above that of one of its watchers: watchers move only to a
//!   feed that is not ahead of theirs, and every new or reopened feed starts at or below the next revisions of its watchers.
//! * **None is repeated or reordered.** A watcher gets only events from its next revision on, in the feed's order, and
//!   whole revisions at a time: a feed joins fragments first.
//! * **Permissions and compaction are the cluster's decision.** Every watcher begins on a feed of its own, with the
//!   client's token and start revision. It is merged only once that feed is current, so it has had any such error by then.
//! * **A client may resume after any header.** That of events names the last of them, whatever the member has sent.
//! * **Progress is never ahead of events.** It names a watcher's next revision minus one, and goes through the same queue.
//!   Feeds that catch up do so on other calls, and delay no progress of current ones. A client's request is answered
//!   when each of its watchers has heard from its feed. One response covers the stream if a revision is true for all its
//!   watchers and takes none back; otherwise each watcher gets its own.
//! * **A slow client holds up nobody.** Feeds are always read. When a queue is full, the stream's watchers move to a feed
//!   that is opened once there is room again; until then they cost only their cursors.
//! * **A lost member is replaced.** So is one that fails its health checks. Its feeds reopen on another endpoint, from the
//!   progress that each call requests every second. If that is refused, because the token has expired or
//!   lost its permission, the streams end with `Unavailable` and the reason, and clients resume as after a lost connection.
//!   Streams that require a leader end with `no leader` when no endpoint takes the feed for five seconds.
//!   Only feeds of the same member are merged, so a member that is cut off or behind delays nobody who reached another one.
//!
//! `hub`, `mux` and `call` decide all this without I/O. `task` and `stream` drive them from either side, through `Watches`.

mod call;
mod hub;
mod mux;
mod queue;
mod stream;
mod task;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::hub::Stats;
use self::hub::{Hub, StreamId};
use self::mux::{Action, CallId, Mux};
use self::queue::Memory;
use self::task::Task;
use crate::upstream::Upstream;

/// All watches of a proxy.
pub struct Watches {
    upstream: Arc<Upstream>,
    memory: Memory,
    state: Mutex<State>,
}

struct State {
    mux: Mux,
    calls: HashMap<CallId, Task>,
    /// Notified when a stream has responses.
    streams: HashMap<StreamId, Arc<Notify>>,
}

impl Watches {
    pub fn new(upstream: Arc<Upstream>) -> Arc<Self> {
        let memory = Memory::default();
        let state = State { mux: Mux::new(memory.clone()), calls: HashMap::new(), streams: HashMap::new() };
        Arc::new(Self { upstream, memory, state: Mutex::new(state) })
    }

    pub fn stats(&self) -> Stats {
        self.state.lock().mux.stats()
    }

    /// Calls the hub, and carries out its effects.
    fn with<T>(self: &Arc<Self>, call: impl FnOnce(&mut Hub) -> T) -> T {
        self.with_mux(|mux| call(&mut mux.hub))
    }

    /// Calls the multiplexer, and carries out its actions.
    fn with_mux<T>(self: &Arc<Self>, call: impl FnOnce(&mut Mux) -> T) -> T {
        let mut state = self.state.lock();
        let output = call(&mut state.mux);
        for action in state.mux.actions() {
            match action {
                Action::Open(call, metadata, pause) => {
                    state.calls.insert(call, Task::spawn(self.clone(), call, metadata, pause));
                }
                Action::Send(call) => state.calls.get(&call).into_iter().for_each(Task::wake),
                Action::Close(call) => drop(state.calls.remove(&call)),
                Action::Wake(stream) => state.streams.get(&stream).into_iter().for_each(|wake| wake.notify_one()),
            }
        }
        if self.memory.is_short() {
            // Closes the connections of clients that have read nothing for a while.
            self.upstream.budget.signal_pressure();
        }
        output
    }
}
