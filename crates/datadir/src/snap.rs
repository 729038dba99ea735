//! etcd's small files beside the database, `<term>-<index>.snap`, from which raft starts.
//!
//! The file is a `snappb.Snapshot`: a CRC-32C, and the data, a `raftpb.Snapshot`. That in turn contains the membership
//! in the format of etcd's version 2 store, as JSON. 3.5 uses this membership, 3.6 has to be able to read it, and 3.7
//! ignores it.

use std::io;
use std::path::Path;

use bytes::Bytes;
use dolmen_env::{Disk, OpenMode};
use dolmen_proto::{raftpb, snappb};
use dolmen_types::LogPosition;
use prost::Message;

pub(crate) fn file_name(position: LogPosition) -> String {
    format!("{:016x}-{:016x}.snap", position.term.get(), position.index.get())
}

/// Writes the file for `metadata` into `dir`; its content is durable on return, but not its name.
pub(crate) fn write(disk: &dyn Disk, dir: &Path, metadata: raftpb::SnapshotMetadata, store: Bytes) -> io::Result<()> {
    let path = dir.join(file_name(metadata.position()));
    let data = raftpb::Snapshot { data: store, metadata: Some(metadata) }.encode_to_vec();
    let bytes = snappb::Snapshot { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec();
    let file = disk.open(&path, OpenMode::Truncate)?;
    file.write_all_at(&bytes, 0)?;
    file.sync_data()
}

/// Reads the file for a position; `None` when it does not exist or is damaged.
pub(crate) fn read(disk: &dyn Disk, dir: &Path, position: LogPosition) -> io::Result<Option<raftpb::Snapshot>> {
    let bytes = match disk.read(&dir.join(file_name(position))) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(outer) = snappb::Snapshot::decode(&bytes[..]) else { return Ok(None) };
    if outer.data.is_empty() || crc32c::crc32c(&outer.data) != outer.crc {
        return Ok(None);
    }
    Ok(raftpb::Snapshot::decode(outer.data).ok())
}

#[cfg(test)]
mod tests {
    use dolmen_env::SimDisk;

    use super::*;

    #[test]
    fn a_snapshot_file_round_trips_unless_it_is_damaged() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/snap");
        disk.create_dir_all(dir).unwrap();
        let metadata = raftpb::SnapshotMetadata { index: 5, term: 2, conf_state: None };
        let store = "store".into();
        write(&disk, dir, metadata, store).unwrap();
        let found = read(&disk, dir, LogPosition::new(5, 2)).unwrap().unwrap();
        assert_eq!(found.data, "store");
        assert_eq!(found.metadata.unwrap().index, 5);
        assert!(read(&disk, dir, LogPosition::new(6, 2)).unwrap().is_none(), "another one's name");

        let path = dir.join(file_name(LogPosition::new(5, 2)));
        let mut bytes = disk.read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        disk.open(&path, OpenMode::Truncate).unwrap().write_all_at(&bytes, 0).unwrap();
        assert!(read(&disk, dir, LogPosition::new(5, 2)).unwrap().is_none(), "a flipped bit");
    }
}
