//! The store as read by the watch hub.

use std::ops::ControlFlow;

use bytes::Bytes;
use dolmen_mvcc::RangeError;
use dolmen_watch::{Event, HistoryError, Scan, Scanned};

/// A range of revisions to read for watchers that are far behind, outside the node's thread, because it may only be on
/// disk.
pub struct HistoryJob {
    scan: Scan,
    history: History,
}

impl HistoryJob {
    pub(crate) fn new(scan: Scan, history: History) -> Self {
        Self { scan, history: History { may_wait: true, ..history } }
    }

    /// Reads the revisions; pass the result to the node as [`crate::Input::Scanned`].
    pub fn run(self) -> Scanned {
        self.scan.run(&self.history)
    }
}

/// Reads history for watchers that are behind, and previous values for those that want them.
#[derive(Clone)]
pub(crate) struct History {
    reader: dolmen_mvcc::Reader,
    /// Whether reads may wait for the disk. On the node's thread they may not.
    may_wait: bool,
}

impl History {
    pub(crate) fn new(reader: dolmen_mvcc::Reader) -> Self {
        Self { reader, may_wait: false }
    }
}

/// Converts a change of the key space to a watch event.
pub(crate) fn event(change: dolmen_mvcc::Change) -> Event {
    Event {
        rev: change.rev,
        tombstone: change.tombstone,
        key: change.key,
        payload: change.payload,
        create: change.create,
    }
}

impl dolmen_watch::History for History {
    fn current(&self) -> i64 {
        self.reader.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.reader.compact_revision().unwrap_or(0)
    }

    fn scan(&self, from: i64, to: i64, visit: &mut dyn FnMut(Event) -> ControlFlow<()>) -> Result<(), HistoryError> {
        self.reader.history(from, to, visit).map_err(|error| match error {
            RangeError::Compacted => HistoryError::Compacted { from },
            other => HistoryError::Failed(Box::new(other)),
        })
    }

    fn previous(&self, key: &Bytes, mod_revision: i64) -> Result<Option<Bytes>, HistoryError> {
        self.reader.prev_payload(key, mod_revision, !self.may_wait).map_err(|error| match error {
            error if error.is_cold() => HistoryError::Cold,
            RangeError::Log(dolmen_revlog::Error::Record { .. }) => HistoryError::Damaged,
            other => HistoryError::Failed(Box::new(other)),
        })
    }
}
