//! Compares stored values with those in the log, which have checksums. Nothing else shows damage inside a value.

use std::collections::{HashMap, HashSet};

use dolmen_proto::mvccpb::KeyValue;
use prost::Message;

use crate::Error;
use crate::files::SECTOR_BYTES;
use crate::log::{Log, LoggedEntry};
use crate::records::{Condition, KeyId, RecordId, Records};
use crate::request::Kind;

/// A stored value is compared with a logged one of the same key and length that begins with the same bytes.
const PREFIX_BYTES: usize = 16;
/// Fewer bytes of a sector say nothing about it.
const TELLING_BYTES: usize = 8;
/// Two values that have fewer bytes in common may just have the same header.
const MIN_EQUAL_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct LoggedValues {
    keys: HashSet<KeyId>,
    /// The checksum of each value.
    values: HashSet<(KeyId, u32)>,
    /// The last applied entry for each key, length and checksum of a prefix.
    similar: HashMap<(KeyId, usize, u32), LoggedEntry>,
}

fn prefix(value: &[u8]) -> u32 {
    crc32c::crc32c(&value[..value.len().min(PREFIX_BYTES)])
}

impl LoggedValues {
    /// `applied`: the index of the database; 0 if it is unknown.
    pub(super) fn of(log: &Log, records: &Records, applied: u64) -> Result<Self, Error> {
        let mut logged = Self::default();
        for entry in log.entries.iter().filter(|entry| entry.kind == Kind::Keys) {
            for put in log.request(entry)?.puts {
                let key = records.key_id(&put.key);
                logged.keys.insert(key);
                logged.values.insert((key, crc32c::crc32c(&put.value)));
                if put.value.len() > MIN_EQUAL_BYTES && (entry.index <= applied || applied == 0) {
                    logged.similar.insert((key, put.value.len(), prefix(&put.value)), *entry);
                }
            }
        }
        Ok(logged)
    }

    /// Marks each record that no entry has written, but that differs from one only by whole sectors.
    pub(super) fn compare(&self, records: &mut Records, log: &Log) -> Result<(), Error> {
        for id in 0..records.next_id() {
            let record = records[id];
            if record.is_tombstone || record.condition == Condition::Lost || !self.keys.contains(&record.key) {
                continue;
            }
            let payload = records.payload(id)?;
            let stored = KeyValue::decode(payload.clone()).unwrap_or_default();
            if self.values.contains(&(record.key, crc32c::crc32c(&stored.value))) {
                records.all[id as usize].condition = Condition::Intact;
                continue;
            }
            let Some(entry) = self.similar.get(&(record.key, stored.value.len(), prefix(&stored.value))) else {
                continue;
            };
            let offset = record.payload.offset as usize + (stored.value.as_ptr().addr() - payload.as_ptr().addr());
            let mut puts = log.request(entry)?.puts.into_iter();
            let put = puts.find(|put| put.key == stored.key && put.value.len() == stored.value.len());
            if let Some(put) = put.filter(|put| differs_by_sectors(&stored.value, &put.value, offset)) {
                // The logged value is the better guess, but may belong to another revision.
                let place = records.files.keep(KeyValue { value: put.value, ..stored }.encode_to_vec().into());
                let record = &mut records.all[id as usize];
                record.payload = place;
                record.condition = Condition::Suspect;
            }
        }
        Ok(())
    }

    /// Of records after the log's first entry, leaves out the values that no entry has, and if there are any, all
    /// deletions.
    pub(super) fn without_foreign(&self, records: &Records, ids: Vec<RecordId>) -> Result<Vec<RecordId>, Error> {
        let mut own = Vec::new();
        for id in ids.iter().filter(|id| !records[**id].is_tombstone) {
            if self.values.contains(&(records[*id].key, crc32c::crc32c(&records.key_value(*id)?.value))) {
                own.push(*id);
            }
        }
        let has_foreign = own.len() < ids.iter().filter(|id| !records[**id].is_tombstone).count();
        Ok(if has_foreign { own } else { ids })
    }
}

/// Whether each sector's share of two values is either equal, or different from its first bytes on. `offset`: that of
/// the stored one in its file.
fn differs_by_sectors(stored: &[u8], logged: &[u8], offset: usize) -> bool {
    let first_bytes = (SECTOR_BYTES - offset % SECTOR_BYTES).min(stored.len());
    let is_replaced = |stored: &[u8], logged: &[u8]| {
        let differences = |len: usize| stored.iter().zip(logged).take(len).filter(|(one, other)| one != other).count();
        [stored.len().min(TELLING_BYTES), stored.len()].into_iter().all(|len| differences(len) * 2 > len)
    };
    let sectors = stored[first_bytes..].chunks(SECTOR_BYTES).zip(logged[first_bytes..].chunks(SECTOR_BYTES));
    let (equal, others): (Vec<_>, Vec<_>) = sectors.partition(|(stored, logged)| stored == logged);
    stored[..first_bytes] == logged[..first_bytes]
        && first_bytes + equal.iter().map(|(stored, _)| stored.len()).sum::<usize>() >= MIN_EQUAL_BYTES
        && others.into_iter().all(|(stored, logged)| is_replaced(stored, logged))
}
