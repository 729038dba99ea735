//! Reports damaged records found by reads.
//!
//! The client gets `DataLoss`, with the hint that other members may still have the data. The operator gets one log line
//! per record, with file, offset, revision and key. `/health` reports the first record that cannot be read; records
//! that have been repaired or compacted are forgotten at the next check. The repair service waits for
//! [`Damage::wait_for_new`].

use std::collections::BTreeMap;
use std::error::Error;

use dolmen_mvcc::{RangeError, Reader};
use dolmen_node::metrics::Counter;
use dolmen_types::{Revision, error_chain};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::status::{Code, Status};

/// Number of records remembered. Further ones are still counted and reported to clients.
const MAX_RECORDS: usize = 64;

/// The known damaged records. See the module documentation.
#[derive(Default)]
pub struct Damage {
    /// Number of reads that found a damaged record.
    pub reads: Counter,
    /// Descriptions of the damage, by revision.
    records: Mutex<BTreeMap<Revision, String>>,
    /// Notified when a record is added.
    added: Notify,
}

impl Damage {
    /// The status for a failed read. Damage is recorded.
    pub fn status(&self, reader: &Reader, error: RangeError) -> Status {
        let revision = match &error {
            RangeError::Compacted => return crate::status::COMPACTED,
            RangeError::FutureRevision => return crate::status::FUTURE_REVISION,
            RangeError::Lost(revision) => Some(*revision),
            RangeError::Log(error) => record(error),
        };
        self.note(reader, revision, error_chain(&error))
    }

    /// Like [`Damage::status`], for a read error somewhere in the source chain of `error`.
    pub fn status_from_chain(&self, reader: &Reader, error: &(dyn Error + 'static)) -> Option<Status> {
        let mut below = Some(error);
        while let Some(error) = below {
            // An I/O error does not report the error it wraps as its source.
            let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
            let inner = inner.map(|inner| inner as &(dyn Error + 'static));
            let revision = match error.downcast_ref::<RangeError>() {
                Some(RangeError::Lost(revision)) => Some(*revision),
                _ => error.downcast_ref::<dolmen_revlog::Error>().and_then(record),
            };
            if revision.is_some() {
                return Some(self.note(reader, revision, error_chain(error)));
            }
            below = inner.or_else(|| error.source());
        }
        None
    }

    fn note(&self, reader: &Reader, revision: Option<Revision>, what: String) -> Status {
        self.reads.add(1);
        let Some(revision) = revision else {
            tracing::error!(error = what.as_str(), "the store cannot be read");
            return Status::new(
                Code::DataLoss,
                "etcdserver: the store of this member cannot be read; ask another member",
            );
        };
        let text = format!(
            "etcdserver: the record of revision {}.{} is damaged on this member; ask another member",
            revision.main, revision.sub
        );
        self.found(reader, revision, what);
        Status::owned(Code::DataLoss, text)
    }

    /// Records a damaged record, whether a read or another check found it.
    pub fn found(&self, reader: &Reader, revision: Revision, what: String) {
        let mut records = self.records.lock();
        if records.len() < MAX_RECORDS && !records.contains_key(&revision) {
            records.insert(revision, what.clone());
            drop(records);
            self.added.notify_one();
            report(reader.clone(), revision, what);
        }
    }

    /// Returns when a record has been found since the last call. Only one caller may wait at a time.
    pub async fn wait_for_new(&self) {
        self.added.notified().await;
    }

    /// The known damaged records, some of which may have been repaired since.
    pub fn records(&self) -> Vec<Revision> {
        self.records.lock().keys().copied().collect()
    }

    /// Forgets a record that has been repaired or is gone.
    pub fn mark_repaired(&self, revision: Revision) {
        if self.records.lock().remove(&revision).is_some() {
            tracing::info!(
                main = revision.main,
                sub = revision.sub,
                "a damaged record is well again: it was repaired or removed"
            );
        }
    }

    /// Sets the explanation of what can be done about a record. Returns false if it is unchanged, or the record unknown.
    pub fn explain(&self, revision: Revision, what: &str) -> bool {
        let mut records = self.records.lock();
        match records.get_mut(&revision) {
            Some(said) if said != what => {
                what.clone_into(said);
                true
            }
            _ => false,
        }
    }

    /// Why this member is unhealthy; `None` if no known record is still damaged.
    pub fn reason(&self, reader: &Reader) -> Option<String> {
        loop {
            let (revision, what) = self.records.lock().first_key_value().map(|(at, what)| (*at, what.clone()))?;
            match reader.payload(revision) {
                Ok(_) => self.mark_repaired(revision),
                Err(_) => return Some(format!("DATA LOSS: {what}")),
            }
        }
    }

    /// Number of known damaged records.
    pub fn known(&self) -> usize {
        self.records.lock().len()
    }
}

fn record(error: &dolmen_revlog::Error) -> Option<Revision> {
    if let dolmen_revlog::Error::Record { revision, .. } = error { Some(*revision) } else { None }
}

/// Logs which record is damaged. Finding its key takes a walk through the index, which does not delay the caller.
fn report(reader: Reader, revision: Revision, what: String) {
    let log_damage = move || {
        let key = reader.key_of(revision).map(|key| key.escape_ascii().to_string());
        let (main, sub) = (revision.main, revision.sub);
        tracing::error!(key, main, sub, error = what.as_str(), "a record of the store is damaged");
    };
    if let Err(error) = std::thread::Builder::new().name("damage".into()).spawn(log_damage) {
        tracing::error!(error = %error, main = revision.main, sub = revision.sub, "a record of the store is damaged");
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use dolmen_env::SimDisk;
    use dolmen_mvcc::Store;
    use dolmen_revlog::{Log, Options};

    use super::*;

    fn damaged(main: i64) -> RangeError {
        RangeError::Log(dolmen_revlog::Error::Record {
            file: PathBuf::from("7.seg"),
            offset: 99,
            revision: Revision::new(main, 0),
        })
    }

    #[test]
    fn damage_is_reported_and_tracked_until_the_record_is_readable() {
        let disk = Arc::new(SimDisk::new(1));
        let options = Options { segment_bytes: 1 << 20, ..Options::default() };
        let (log, recovered) = Log::open(disk, &PathBuf::from("/store"), options).unwrap();
        let (store, _) = Store::open(log, recovered).unwrap();
        let (reader, damage) = (store.reader(), Damage::default());
        let status = damage.status(&reader, damaged(5));
        assert_eq!((status.code, damage.known(), damage.reads.get()), (Code::DataLoss, 1, 1));
        assert!(status.message.contains("revision 5.0"), "{status}");
        assert_eq!(damage.status(&reader, RangeError::Compacted), crate::status::COMPACTED);

        // The nesting that occurs in snapshots: wrapped in an I/O error, which the writer wraps again.
        let below = std::io::Error::other(std::io::Error::other(damaged(6)));
        assert_eq!(damage.status_from_chain(&reader, &below).map(|status| status.code), Some(Code::DataLoss));
        assert_eq!(damage.status_from_chain(&reader, &std::io::Error::other("the caller has gone")), None);
        assert_eq!((damage.known(), damage.reads.get()), (2, 2));

        // This store has neither record, so both are forgotten.
        assert_eq!((damage.reason(&reader), damage.known()), (None, 0));
    }

    #[test]
    fn tracked_damaged_records_are_bounded() {
        let disk = Arc::new(SimDisk::new(1));
        let options = Options { segment_bytes: 1 << 20, ..Options::default() };
        let (log, recovered) = Log::open(disk, &PathBuf::from("/store"), options).unwrap();
        let (store, _) = Store::open(log, recovered).unwrap();
        let (reader, damage) = (store.reader(), Damage::default());
        for main in 0..1000 {
            assert_eq!(damage.status(&reader, damaged(main)).code, Code::DataLoss);
        }
        assert_eq!((damage.known(), damage.reads.get()), (MAX_RECORDS, 1000));
    }
}
