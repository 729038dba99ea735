//! Derives from the connections to a peer whether its process is alive.
//!
//! When a process dies, its sockets are closed: all streams end within a moment, in both directions, and new connections are
//! refused. This is reported once ([`Presence::refused`]), and again only after another stream has been open. A process that
//! hangs, a network that drops packets, or a peer that replaces one stream by a newer one does not cause this. A firewall
//! that rejects connections does, so the report is only a hint.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Presence {
    state: Mutex<State>,
    /// Notified when the last stream closes, so that a new connection is attempted.
    closed: Notify,
}

#[derive(Default)]
struct State {
    /// Whether the peer runs Dolmen, if known.
    dolmen: Option<bool>,
    /// Number of open streams in both directions.
    open: usize,
    /// Number of those on which the peer sends.
    receiving: usize,
    /// When the last stream closed; `None` if there has been no stream since the end was last reported.
    closed_at: Option<Instant>,
    /// URLs that have refused a connection since then.
    refused: BTreeSet<String>,
}

/// Guard for an open stream.
pub(crate) struct OpenStream<'p> {
    presence: &'p Presence,
    is_receiving: bool,
}

/// The directions in which a stream with a peer is open. Each member dials for the streams that it receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    pub sending: bool,
    pub receiving: bool,
}

impl Presence {
    /// Records whether the peer runs Dolmen; returns true if this has changed.
    pub(crate) fn set_dolmen(&self, dolmen: bool) -> bool {
        self.state.lock().dolmen.replace(dolmen) != Some(dolmen)
    }

    pub(crate) fn stream_count(&self) -> usize {
        self.state.lock().open
    }

    pub(crate) fn streams(&self) -> Streams {
        let state = self.state.lock();
        Streams { sending: state.open > state.receiving, receiving: state.receiving > 0 }
    }

    /// Counts an open stream to the peer until the guard is dropped.
    pub(crate) fn opened(&self) -> OpenStream<'_> {
        self.count(false)
    }

    /// Counts an open stream from the peer until the guard is dropped.
    pub(crate) fn opened_for_receiving(&self) -> OpenStream<'_> {
        self.count(true)
    }

    fn count(&self, is_receiving: bool) -> OpenStream<'_> {
        let mut state = self.state.lock();
        state.open += 1;
        state.receiving += usize::from(is_receiving);
        state.closed_at = None;
        state.refused.clear();
        OpenStream { presence: self, is_receiving }
    }

    /// Waits until the last open stream closes.
    pub(crate) async fn closed(&self) {
        self.closed.notified().await;
    }

    /// Records that a connection to `url`, attempted at `began`, was refused. `urls`: number of the peer's URLs. Returns
    /// true if the process has apparently died.
    pub(crate) fn refused(&self, url: &str, urls: usize, began: Instant) -> bool {
        let mut state = self.state.lock();
        if state.closed_at.is_none_or(|closed| began < closed) {
            return false;
        }
        state.refused.insert(url.to_owned());
        if state.refused.len() < urls {
            return false;
        }
        state.closed_at = None;
        state.dolmen == Some(true)
    }
}

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        let mut state = self.presence.state.lock();
        state.open -= 1;
        state.receiving -= usize::from(self.is_receiving);
        if state.open == 0 {
            state.closed_at = Some(Instant::now());
            drop(state);
            self.presence.closed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_peer_is_reported_once_after_all_streams_close_and_all_urls_refuse() {
        let presence = Presence::default();
        assert!(presence.set_dolmen(true));
        assert!(!presence.set_dolmen(true));
        assert!(!presence.refused("a", 1, Instant::now()), "it was never connected");
        let (first, second) = (presence.opened(), presence.opened());
        drop(first);
        assert!(!presence.refused("a", 1, Instant::now()), "a stream is open");
        let before = Instant::now();
        std::thread::sleep(std::time::Duration::from_millis(2));
        drop(second);
        assert!(!presence.refused("a", 1, before), "it was dialled before the last stream closed");
        assert!(!presence.refused("a", 2, Instant::now()), "there is another way");
        assert!(presence.refused("b", 2, Instant::now()));
        assert!(!presence.refused("b", 2, Instant::now()), "it was told");
        drop(presence.opened());
        assert!(presence.refused("a", 1, Instant::now()), "it was back meanwhile");
        assert!(presence.set_dolmen(false));
        drop(presence.opened());
        assert!(!presence.refused("a", 1, Instant::now()), "a Go member: as before");
    }
}
