//! Reads the member id and the membership from the oldest WAL file. A damaged file is read up to the damage. The format
//! is in `docs/internals/formats/wal.md`.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use dolmen_proto::etcdserverpb::Metadata;
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use dolmen_proto::walpb::Record;
use prost::Message;

use super::data::ListedMember;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const MAX_BYTES: u64 = 64 << 20;

/// The id of the member that wrote the WAL file.
pub fn owner(file: &Path) -> Option<u64> {
    let record = records(file)?.take(2).find(|record| record.r#type == METADATA)?;
    Some(Metadata::decode(record.data).ok()?.node_id)
}

/// The members that the entries in the WAL file add and do not remove.
pub fn members(file: &Path) -> Vec<ListedMember> {
    let entries = records(file).into_iter().flatten().filter(|record| record.r#type == ENTRY);
    let entries = entries.filter_map(|record| Entry::decode(record.data).ok());
    let mut members: Vec<ListedMember> = Vec::new();
    for entry in entries.filter(|entry| entry.r#type == EntryType::EntryConfChange as i32) {
        let Ok(change) = ConfChange::decode(entry.data) else { break };
        // A promotion has no URLs.
        let added = serde_json::from_slice::<ListedMember>(&change.context).ok().filter(|it| !it.peer_urls.is_empty());
        if added.is_some() || change.r#type == ConfChangeType::ConfChangeRemoveNode as i32 {
            members.retain(|member| member.id != change.node_id);
        }
        members.extend(added);
    }
    members
}

fn records(file: &Path) -> Option<impl Iterator<Item = Record>> {
    let mut file = BufReader::new(File::open(file).ok()?.take(MAX_BYTES));
    Some(std::iter::from_fn(move || {
        let mut header = [0; 8];
        file.read_exact(&mut header).ok()?;
        // The last byte only says how much padding follows.
        header[7] = 0;
        let length = Some(u64::from_le_bytes(header)).filter(|length| (1..MAX_BYTES).contains(length))? as usize;
        let mut record = vec![0; length.next_multiple_of(8)];
        file.read_exact(&mut record).ok()?;
        Record::decode(Bytes::from(record).slice(..length)).ok()
    }))
}
