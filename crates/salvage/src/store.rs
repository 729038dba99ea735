//! Reads Dolmen's store.

use std::path::Path;

use bytes::Bytes;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_revlog::{FoundPayload, FoundRecord, LastBatch, ScanVisitor, Table};
use dolmen_types::Revision;
use prost::Message;

use crate::files::{Place, read_segment};
use crate::log::Log;
use crate::records::{Condition, Record, RecordId, Records};
use crate::report::Program;
use crate::stored::{Evidence, Later, StoredState};
use crate::{Error, Progress, Step};

/// Reads the store in `dir`, which has the files `names`.
pub(crate) fn read(
    dir: &Path,
    names: &[String],
    read_log: &dyn Fn() -> Result<Log, Error>,
    progress: Progress<'_>,
) -> Result<Evidence, Error> {
    let segments = names.iter().filter(|name| name.ends_with(".seg"));
    let total_bytes = segments.filter_map(|name| dir.join(name).metadata().ok()).map(|found| found.len()).sum();
    let mut reader =
        Reader { dir, records: Records::default(), file: 0, failure: None, done_bytes: 0, total_bytes, progress };
    let remains = dolmen_revlog::scan(names, &mut reader).map_err(Error::Newer)?;
    if let Some(failure) = reader.failure {
        return Err(failure);
    }
    let records = reader.records;
    let mut ordered: Vec<RecordId> = (0..records.next_id()).collect();
    ordered.sort_by_key(|id| (records[*id].revision(), records[*id].condition));
    ordered.dedup_by_key(|id| records[*id].revision());

    let after = |revision: &Revision| Revision::new(revision.main, revision.sub.saturating_add(1));
    let mut state = StoredState {
        records: ordered,
        gaps: remains.gaps.iter().map(|gap| *gap.start()..after(gap.end())).collect(),
        compact: remains.compact,
        doubtful_tables: Table::ALL.to_vec(),
        later: Later::Certain,
        may_be_pruned_later: true,
        ..StoredState::default()
    };
    if let Some(LastBatch { tables, position, revision, is_superseded, .. }) = remains.last_batch {
        state.tables = tables;
        state.doubtful_tables.clear();
        state.position = position;
        state.revision = revision;
        state.is_verified = true;
        state.later = if is_superseded { Later::Certain } else { Later::No };
        state.may_be_pruned_later = is_superseded;
    }
    Ok(Evidence {
        program: Program::Dolmen,
        records,
        has_users: state.tables.len(Table::AuthUsers) > 0,
        states: vec![state],
        log: read_log()?,
        matches_checksum: false,
        losses: Vec::new(),
        damaged_files: remains.damaged_files.iter().map(|name| dir.join(name)).collect(),
        used_copy: None,
    })
}

struct Reader<'a> {
    dir: &'a Path,
    records: Records,
    /// The file that was read last.
    file: u32,
    failure: Option<Error>,
    done_bytes: u64,
    total_bytes: u64,
    progress: Progress<'a>,
}

impl ScanVisitor for Reader<'_> {
    fn read(&mut self, name: &str) -> Bytes {
        let path = self.dir.join(name);
        self.file = self.records.files.add_closed(&path);
        let read =
            (self.progress)(Step::ReadData, self.done_bytes, self.total_bytes).and_then(|()| read_segment(&path));
        let bytes = read.unwrap_or_else(|error| {
            self.failure = Some(error);
            Bytes::new()
        });
        self.done_bytes = self.total_bytes.min(self.done_bytes + bytes.len() as u64);
        bytes
    }

    fn record(&mut self, FoundRecord { meta, payload }: FoundRecord) {
        let mut condition = Condition::Intact;
        let payload = match payload {
            FoundPayload::At(offset) => Place { file: self.file, offset, len: meta.len },
            FoundPayload::Decompressed(bytes) => self.records.files.keep(bytes),
            FoundPayload::Lost => {
                // A tombstone never had more than its key.
                if !meta.tombstone {
                    condition = Condition::Lost;
                }
                let key_only = KeyValue { key: meta.key.clone(), ..KeyValue::default() };
                self.records.files.keep(key_only.encode_to_vec().into())
            }
        };
        self.records.all.push(Record {
            key: self.records.key_id(&meta.key),
            main: meta.rev.main,
            sub: meta.rev.sub as u32,
            lease: meta.lease,
            payload,
            is_tombstone: meta.tombstone,
            is_object: false,
            condition,
        });
    }
}
