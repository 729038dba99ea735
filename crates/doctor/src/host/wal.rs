//! Reads the member id and the membership from the oldest WAL file. A damaged file is read up to the damage.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use dolmen_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use dolmen_wal::{Piece, scan_segment, segment_number};
use prost::Message;

use super::data::ListedMember;

/// The owner is in the second record.
const HEAD_BYTES: u64 = 4096;
const MAX_BYTES: u64 = 64 << 20;
/// How much of a file is searched for the members with which a cluster began.
const FIRST_ENTRIES_BYTES: u64 = 1 << 20;

/// The id of the member that wrote the WAL file.
pub fn owner(file: &Path) -> Option<u64> {
    let mut owner = None;
    scan(file, HEAD_BYTES, |piece| {
        if let Piece::Metadata(metadata) = piece {
            owner = Some(metadata.node_id.get());
        }
    });
    owner
}

/// The members that the entries in the WAL file add and do not remove.
pub fn members(file: &Path) -> Vec<ListedMember> {
    members_within(file, MAX_BYTES)
}

/// As [`members`], from the first entries only.
pub fn first_members(file: &Path) -> Vec<ListedMember> {
    members_within(file, FIRST_ENTRIES_BYTES)
}

fn members_within(file: &Path, limit: u64) -> Vec<ListedMember> {
    let mut members: Vec<ListedMember> = Vec::new();
    scan(file, limit, |piece| {
        let Some(change) = membership_change(&piece) else { return };
        // A promotion has no URLs.
        let added = serde_json::from_slice::<ListedMember>(&change.context).ok().filter(|it| !it.peer_urls.is_empty());
        if added.is_some() || change.r#type == ConfChangeType::ConfChangeRemoveNode as i32 {
            members.retain(|member| member.id != change.node_id);
        }
        members.extend(added);
    });
    members
}

fn membership_change(piece: &Piece<'_>) -> Option<ConfChange> {
    let Piece::Entry { data, .. } = piece else { return None };
    let entry = Entry::decode(*data).ok().filter(|entry| entry.r#type == EntryType::EntryConfChange as i32)?;
    ConfChange::decode(entry.data).ok()
}

/// Visits what comes before any damage in the first `limit` bytes, if the file can be read.
fn scan(file: &Path, limit: u64, mut visit: impl FnMut(Piece<'_>)) {
    let Some(number) = file.file_name().and_then(|name| segment_number(name.to_str()?)) else { return };
    let mut bytes = Vec::new();
    // The bytes before an error are kept.
    let _partial = File::open(file).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    let mut is_damaged = false;
    scan_segment(&bytes, number, &mut |piece| {
        is_damaged |= matches!(piece, Piece::Damage { .. });
        if !is_damaged {
            visit(piece);
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dolmen_env::RealDisk;
    use dolmen_types::MemberId;
    use dolmen_wal::{Metadata, Wal, WalOptions};

    use super::*;

    fn addition(id: u64) -> Entry {
        let context = format!(r#"{{"id":{id},"peerURLs":["http://m{id}:2380"]}}"#).into();
        let data = ConfChange { node_id: id, context, ..ConfChange::default() }.encode_to_vec().into();
        Entry { index: id, term: 1, r#type: EntryType::EntryConfChange as i32, data }
    }

    #[test]
    fn a_record_with_a_wrong_checksum_names_no_peer() {
        let folder = tempfile::tempdir().unwrap();
        let (dir, node_id) = (folder.path().join("wal"), MemberId::new(2).unwrap());
        let (metadata, options) = (Metadata { node_id, cluster_id: 9 }, WalOptions { segment_bytes: 1 << 16 });
        let mut wal = Wal::create(Arc::new(RealDisk), dir.as_path(), metadata, options).unwrap();
        wal.append(None, &[1, 2, 3].map(addition)).unwrap();
        wal.close().unwrap();
        let file = dir.join("0000000000000000-0000000000000000.wal");
        let ids = || members(&file).iter().map(|member| member.id).collect::<Vec<_>>();
        assert_eq!((owner(&file), ids()), (Some(2), vec![1, 2, 3]));

        let mut bytes = std::fs::read(&file).unwrap();
        let host = bytes.windows(7).position(|window| window == b"m2:2380").unwrap();
        bytes[host] = b'x';
        std::fs::write(&file, bytes).unwrap();
        assert_eq!((owner(&file), ids()), (Some(2), vec![1]));
    }
}
