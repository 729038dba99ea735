//! Makes the history smaller, on behalf of the service that keeps it within its size.

use std::sync::mpsc::SyncSender;

use dolmen_revlog::Thinned;

use crate::Machine;

/// A way to make the history smaller.
pub enum Shrink {
    /// Drops these records, and sends their size in bytes. The channel must have capacity for that message.
    Thin(Vec<Thinned>, SyncSender<u64>),
    /// Like `Thin`, for the records of routine objects.
    DropRoutine(Vec<Thinned>, SyncSender<u64>),
    /// Drops this many bytes of the oldest records.
    DropOldest(u64),
}

impl Machine {
    /// Executes a step; see [`dolmen_revlog::Log::thin_history`] and [`dolmen_revlog::Log::drop_oldest_history`].
    pub fn shrink_history(&mut self, step: Shrink) {
        match step {
            Shrink::Thin(records, freed) => {
                // The service may have stopped waiting.
                let _sent = freed.try_send(self.store.log().thin_history(&records));
            }
            Shrink::DropRoutine(records, freed) => {
                let _sent = freed.try_send(self.store.log().drop_routine_history(&records));
            }
            Shrink::DropOldest(bytes) => self.store.log().drop_oldest_history(bytes),
        }
    }
}
