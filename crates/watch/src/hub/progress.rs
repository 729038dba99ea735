//! Progress responses: on request for a whole stream, and periodically for watchers that asked for them.
//!
//! Both name the notified revision. While revisions wait to be distributed, some watchers are already beyond it: they were
//! created later, have caught up from the store, or were the first to get the next revision. Clients resume after a
//! progress response, so such a watcher gets none until the notified revision has reached it.

use bytes::Bytes;

use super::{Hub, NO_WATCHER, Stream, StreamId};
use crate::head::HeadFields;
use crate::outbox::Shared;

impl Stream {
    /// Whether the stream has watchers, and all of them are synced.
    fn is_synced(&self) -> bool {
        !self.watchers.is_empty() && self.behind == 0
    }
}

impl Hub {
    /// Answers a progress request once the revision that readers see now has been distributed, if every watcher of the
    /// stream is synced and has started. Otherwise, without watchers, or when the outbox is full, it sends nothing:
    /// clients ask again.
    pub fn progress(&mut self, stream: StreamId) {
        let Some(&at) = self.ids.get(&stream) else { return };
        let revision = self.revision;
        let state = self.stream_mut(at);
        if state.is_synced() && state.progress_asked.replace(revision).is_none() {
            self.progress_requests.insert((revision, stream));
        }
        self.answer_progress_requests();
        self.answered(stream);
    }

    /// Records that all events up to `main` were passed to the synced watchers.
    pub(crate) fn set_notified(&mut self, main: i64) {
        self.notified = self.notified.max(main);
        self.answer_progress_requests();
    }

    fn answer_progress_requests(&mut self) {
        let notified = self.notified;
        while let Some(&(_, stream)) = self.progress_requests.first().filter(|(revision, _)| *revision <= notified) {
            self.progress_requests.pop_first();
            let Some(&at) = self.ids.get(&stream) else { continue };
            let state = self.stream_mut(at);
            let Some(asked) = state.progress_asked else { continue };
            while state.early.first().is_some_and(|(start, _)| *start <= notified) {
                state.early.pop_first();
            }
            let may_answer = state.is_synced() && state.early.is_empty() && state.announced <= notified;
            // A later request, or a later header, has to wait for its own revision.
            let awaited = asked.max(state.announced);
            if awaited > notified {
                self.progress_requests.insert((awaited, stream));
            } else {
                state.progress_asked = None;
            }
            if may_answer {
                self.send_progress(at, vec![NO_WATCHER]);
            }
        }
    }

    /// Queues the streams whose periodic progress is due.
    pub(super) fn schedule_progress(&mut self) {
        while let Some(&(at, stream)) = self.progress.first().filter(|(at, _)| *at <= self.now) {
            self.progress.remove(&(at, stream));
            let again = self.after_interval();
            let Some(&at) = self.ids.get(&stream) else { continue };
            self.stream_mut(at).progress_at = again;
            self.progress.insert((again, stream));
            self.sending_progress.push_back((stream, i64::MIN));
        }
    }

    /// Sends progress to some watchers that asked for it. `false` when there are none.
    pub(super) fn send_some_progress(&mut self, left: &mut usize) -> bool {
        let Some((stream, from)) = self.sending_progress.pop_front() else { return false };
        let Some(&at) = self.ids.get(&stream) else { return true };
        let some: Vec<(i64, u32)> =
            self.stream(at).watchers.range(from..).take(*left).map(|(id, slot)| (*id, *slot)).collect();
        if let Some((last, _)) = some.last()
            && some.len() == *left
            && *last < i64::MAX
        {
            self.sending_progress.push_front((stream, last + 1));
        }
        *left -= some.len();
        let notified = self.notified;
        let mut told = Vec::new();
        for (id, slot) in some {
            let watcher = self.watcher_mut(slot);
            let quiet = std::mem::replace(&mut watcher.quiet, true);
            // Everything up to the notified revision was sent and nothing beyond it, and the watcher has started.
            let due = watcher.is_synced() && watcher.next <= notified + 1 && watcher.start_revision <= notified;
            if watcher.progress_notify && quiet && due {
                told.push(id);
            }
        }
        if !told.is_empty() {
            self.send_progress(at, told);
        }
        true
    }

    fn send_progress(&mut self, at: u32, ids: Vec<i64>) {
        let head = HeadFields { revision: self.notified, ..self.head() };
        let outbox = &self.stream(at).outbox;
        if outbox.push_optional(Shared { head, tail: Bytes::new(), events: 0, fragment_ends: Vec::new(), ids }) {
            let address = outbox.address();
            self.wakeups.push(address);
        }
    }
}
