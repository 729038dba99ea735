//! Writes an etcd member's directory from lists of requests.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::{BoltReader, BoltWriter, Edit, PagePlan};
use dolmen_env::{Mono, RealDisk, SimDisk};
use dolmen_machine::{Config, Machine};
use dolmen_proto::raftpb::{Entry, HardState};
use dolmen_proto::walpb::Snapshot;
use dolmen_salvage::{Error, Options, Report, Source};
use dolmen_types::MemberId;
use dolmen_wal::{Metadata, Wal, WalOptions};
use prost::Message;
use tempfile::TempDir;

use crate::requests::Request;

/// Entries of one term, the first at `index`. There are no founders, so the log alone is never used.
pub fn entries(index: u64, term: u64, requests: &[Request]) -> Vec<Entry> {
    let entry =
        |(request, index): (&Request, u64)| Entry { index, term, data: request.encode_to_vec().into(), r#type: 0 };
    requests.iter().zip(index..).map(entry).collect()
}

/// The database of a member that has applied `stored`.
pub fn database_of(stored: &[Request]) -> Vec<u8> {
    let mut machine = Machine::open(Arc::new(SimDisk::new(1)), Path::new("/store"), Config::default()).unwrap();
    for entry in entries(1, 2, stored) {
        machine.apply(&entry, Mono::default()).unwrap();
    }
    machine.commit();
    let source = machine.snapshot_source().unwrap();
    BoltWriter::new(Vec::new()).write(&PagePlan::new(&source).unwrap(), &source).unwrap()
}

/// Commits a transaction with these changes. The tree before it stays whole.
pub fn commit(database: &mut Vec<u8>, change: impl FnOnce(&mut Edit<'_, Bytes>)) {
    let reader = BoltReader::open(Bytes::from(database.clone())).unwrap();
    let mut edit = reader.edit().unwrap();
    change(&mut edit);
    let patch = edit.finish().unwrap();
    database.resize(patch.len as usize, 0);
    for (offset, bytes) in [(patch.offset, patch.pages.clone()), patch.commit()] {
        database[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
    }
}

pub struct Member {
    pub dir: TempDir,
}

impl Member {
    /// A member whose database has applied `stored`, and whose log has committed `logged`.
    pub fn new(stored: &[Request], logged: &[Request]) -> Self {
        Self::with_log(stored, &[(entries(1, 2, logged), logged.len() as u64)])
    }

    /// `appends`: entries, each list followed by a hard state with their term and this commit index.
    pub fn with_log(stored: &[Request], appends: &[(Vec<Entry>, u64)]) -> Self {
        Self::with_snapshot_record(stored, appends, None)
    }

    /// The same, with a snapshot record of this index after the first list.
    pub fn with_snapshot_record(stored: &[Request], appends: &[(Vec<Entry>, u64)], mut index: Option<u64>) -> Self {
        let member = Self { dir: tempfile::tempdir().unwrap() };
        fs::create_dir_all(member.path("snap")).unwrap();
        fs::write(member.database(), database_of(stored)).unwrap();

        let metadata = Metadata { node_id: MemberId::new(7).unwrap(), cluster_id: 9 };
        let options = WalOptions { segment_bytes: 1 << 18 };
        let mut wal = Wal::create(Arc::new(RealDisk), &member.path("wal"), metadata, options).unwrap();
        let mut term = 0;
        for (entries, commit) in appends {
            term = entries.last().map_or(term, |last| last.term);
            wal.append(Some(&HardState { term, vote: 0, commit: *commit }), entries).unwrap();
            if let Some(index) = index.take() {
                wal.append_snapshot(&Snapshot { index, term, conf_state: None }).unwrap();
            }
            wal.sync().unwrap();
        }
        wal.close().unwrap();
        member
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("member").join(name)
    }

    pub fn database(&self) -> PathBuf {
        self.path("snap/db")
    }

    pub fn segment(&self) -> PathBuf {
        self.path("wal/0000000000000000-0000000000000000.wal")
    }

    /// The report and the snapshot.
    pub fn salvage_with(&self, wal_dir: Option<&Path>) -> Result<(Report, Bytes), Error> {
        let options = Options { temp_dir: self.dir.path(), root_password: None, progress: &|_, _, _| Ok(()) };
        let mut snapshot = Vec::new();
        let report = dolmen_salvage::salvage(&Source::directory(self.dir.path(), wal_dir)?, &options, &mut snapshot)?;
        Ok((report, snapshot.into()))
    }

    pub fn salvage(&self) -> Report {
        self.salvage_with(None).unwrap().0
    }
}

/// The offset of the first occurrence of `text`.
pub fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

/// Changes a file's content.
pub fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}
