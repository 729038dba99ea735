//! Commit notices: appends without entries, by which a leader only tells a follower how far the log is committed.
//!
//! While one proposal follows another, the next append says the same a moment later. So a notice waits for it for a short
//! time ([`MAX_BATCH_DELAY_NANOS`]), which spares each follower two wake-ups and a message for every write of a single
//! busy caller. It does not wait if callers of that follower need it: those whose proposals it has forwarded, or whose
//! reads have just been confirmed. Delayed notices are as safe as delayed messages.

use std::collections::BTreeMap;

use dolmen_env::Mono;
use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::Index;

use super::context::MAX_BATCH_DELAY_NANOS;

#[derive(Default)]
pub(super) struct Notices {
    /// At most one notice per follower: the newest.
    held: BTreeMap<u64, Message>,
    /// The latest time at which the held notices are sent.
    due: Option<Mono>,
    /// For each follower, the newest entry that it has forwarded and does not know to be committed.
    awaited: BTreeMap<u64, Index>,
    /// When the last batch was appended.
    appended: Mono,
    /// Whether that batch came soon after the previous one. If not, notices are not delayed.
    is_dense: bool,
}

impl Notices {
    /// Records an append that ends at `last`, with proposals that these followers have forwarded.
    pub(super) fn appended(&mut self, now: Mono, last: Index, forwarders: &[u64]) {
        self.is_dense = now.since(self.appended) < MAX_BATCH_DELAY_NANOS;
        self.appended = now;
        self.awaited.extend(forwarders.iter().map(|follower| (*follower, last)));
    }

    /// Forgets everything when leadership is lost.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Holds a message if it is a notice that can wait. Otherwise, adds it to `out`.
    pub(super) fn pass(&mut self, message: Message, now: Mono, out: &mut Vec<Message>) {
        let to = message.to;
        let is_append = message.r#type == MessageType::MsgApp as i32;
        if is_append || message.r#type == MessageType::MsgReadIndexResp as i32 {
            let held = self.held.remove(&to);
            if self.held.is_empty() {
                self.due = None;
            }
            out.extend(held.filter(|_| !is_append));
        }
        if is_append {
            let awaited = self.awaited.get(&to).copied();
            if awaited.is_some_and(|index| index.get() <= message.commit) {
                self.awaited.remove(&to);
            }
            if message.entries.is_empty() && awaited.is_none() && self.is_dense {
                self.due.get_or_insert(Mono(now.0 + MAX_BATCH_DELAY_NANOS));
                self.held.insert(to, message);
                return;
            }
        }
        out.push(message);
    }

    /// Adds the notices to `out` that have waited long enough.
    pub(super) fn release(&mut self, now: Mono, out: &mut Vec<Message>) {
        if self.due.is_some_and(|due| due <= now) {
            self.due = None;
            out.extend(std::mem::take(&mut self.held).into_values());
        }
    }

    /// When a notice is due, even if no input arrives.
    pub(super) fn wake_at(&self) -> Option<Mono> {
        self.due
    }
}
