//! Waits for records that decide the outcome of an entry: values that a transaction compares, or that a put keeps.
//!
//! ```text
//!   in memory      read by the node's thread
//!   on disk        another thread reads it; applying pauses meanwhile, but not ticks, messages and the log
//!   damaged        the same, until the record has been repaired from another member; a leader transfers leadership
//!   irreparable    the node stops: immediately if nobody can repair it, or after [`REPAIR_TIMEOUT_NANOS`]
//! ```
//!
//! Nothing of the entry has been executed by then, so other threads read the state before it.

use dolmen_env::Mono;
use dolmen_mvcc::{RangeError, Reader};
use dolmen_types::{Revision, error_chain};

use super::Node;

/// How long a damaged record may take to be repaired. Other members may have to come back first.
const REPAIR_TIMEOUT_NANOS: u64 = 300_000_000_000;
/// Interval for checking whether a damaged record has been repaired.
const RETRY_NANOS: u64 = 500_000_000;

/// A record to read on any thread; pass the result to the node as [`super::Input::RecordRead`].
pub struct RecordJob {
    reader: Reader,
    record: Revision,
}

/// The result of [`RecordJob::run`].
pub struct RecordRead {
    record: Revision,
    /// Why it cannot be read, and whether another member could repair it.
    damage: Option<(RangeError, bool)>,
}

impl RecordJob {
    /// Reads the record, which brings it into memory.
    pub fn run(self) -> RecordRead {
        let damage = self.reader.payload(self.record).err().map(|error| {
            self.reader.note_damaged(&error);
            // A record in the active segment cannot be repaired: the metadata that a repair needs exists only once the
            // segment is sealed, which takes further entries.
            (error, self.reader.lost(self.record).is_some())
        });
        RecordRead { record: self.record, damage }
    }
}

impl RecordRead {
    /// The record, if it is damaged.
    pub fn damaged(&self) -> Option<Revision> {
        self.damage.as_ref().map(|_| self.record)
    }
}

/// The record for which applying waits, if any.
#[derive(Default)]
pub(super) struct Records {
    wait: Option<Wait>,
}

struct Wait {
    record: Revision,
    since: Mono,
    /// When to read it again, if it is damaged; `None` while it is being read.
    retry_at: Option<Mono>,
}

impl Records {
    pub(super) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Ends the wait, because the entry no longer has to be applied.
    pub(super) fn forget(&mut self) {
        self.wait = None;
    }
}

impl Node {
    pub(super) fn wait_for_record(&mut self, record: Revision) {
        self.records.wait = Some(Wait { record, since: self.cx.now, retry_at: None });
        self.read_record(record);
    }

    fn read_record(&mut self, record: Revision) {
        self.cx.effects.record = Some(RecordJob { reader: self.machine.store().reader(), record });
    }

    pub(super) fn record_read(&mut self, RecordRead { record, damage }: RecordRead) {
        // An installed snapshot ends the wait.
        let Some(wait) = self.records.wait.take_if(|wait| wait.record == record) else { return };
        let Some((error, reparable)) = damage else { return };
        let alone = self.machine.membership().members.len() == 1;
        if alone || !reparable || self.cx.now.since(wait.since) > REPAIR_TIMEOUT_NANOS {
            return self.damaged(error_chain(&error));
        }
        self.records.wait = Some(Wait { retry_at: Some(Mono(self.cx.now.0 + RETRY_NANOS)), ..wait });
        self.hand_over("the leader cannot read a damaged record");
    }

    /// Reads a damaged record again when it is time to.
    pub(super) fn retry_record(&mut self) {
        let now = self.cx.now;
        let due = self.records.wait.as_mut().filter(|wait| wait.retry_at.is_some_and(|at| at <= now));
        if let Some(wait) = due {
            wait.retry_at = None;
            let record = wait.record;
            self.read_record(record);
        }
    }
}
