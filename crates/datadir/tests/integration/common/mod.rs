//! Snapshots, and restores of them on the simulated disk.

#![allow(dead_code, reason = "each test file uses its part")]

pub mod mounts;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_bolt::{BoltReader, BoltWriter, HashingWriter, MemorySource, PagePlan, Source};
use dolmen_datadir::{Refusal, RestoreOptions};
use dolmen_env::{Disk, OpenMode, SimDisk};
use dolmen_proto::walpb::Record;
use dolmen_wal::{Inspected, Wal, WalOptions};
use prost::Message;

/// Segments that fit the simulated disk.
pub const SEGMENT: WalOptions = WalOptions { segment_bytes: 16 << 10 };
/// The peer URL of the only member of a restored cluster.
pub const PEER: &str = "http://localhost:2380";

pub fn disk_of(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// The error of type `E` that has led to a refusal.
pub fn cause<E: Error + 'static, T>(result: &Result<T, Refusal>) -> Option<&E> {
    let problem: &(dyn Error + 'static) = &*result.as_ref().err()?.problem;
    std::iter::successors(Some(problem), |&error| error.source()).find_map(|error| error.downcast_ref())
}

/// Writes a durable file.
pub fn put(disk: &dyn Disk, path: &str, bytes: &[u8]) {
    let file = disk.open(Path::new(path), OpenMode::Truncate).expect("opens");
    file.write_all_at(bytes, 0).expect("writes");
    file.sync_data().expect("syncs");
    disk.sync_dir(Path::new("/")).expect("syncs");
}

/// The file of a source, with a SHA-256 at its end.
pub fn snapshot_of(source: &MemorySource) -> Vec<u8> {
    let plan = PagePlan::new(source).expect("a plan");
    let writer = BoltWriter::new(HashingWriter::new(Vec::new())).write(&plan, source).expect("a file");
    writer.finish().expect("a trailer").0
}

/// A restore of `/s.db` to `/d`.
pub fn options() -> RestoreOptions {
    RestoreOptions {
        snapshot: "/s.db".into(),
        takes_snapshot: false,
        name: "default".into(),
        data_dir: "/d".into(),
        wal_dir: None,
        initial_advertise_peer_urls: vec![PEER.into()],
        initial_cluster: format!("default={PEER}"),
        initial_cluster_token: "etcd-cluster".into(),
        skip_hash_check: false,
        initial_memory_map_size: 0,
        bump_revision: 0,
        mark_compacted: false,
        term: None,
    }
}

/// The content of a database; `None` if the file is missing or invalid.
pub fn content(disk: &dyn Disk, path: &Path) -> Option<MemorySource> {
    let reader = BoltReader::open(Bytes::from(disk.read(path).ok()?)).ok()?;
    reader.check().expect("sound");
    let source = reader.source().expect("a source");
    let mut all = MemorySource::new();
    for name in source.buckets() {
        let pairs = all.entry(name.clone()).or_default();
        let mut take = |key: &[u8], value: &[u8]| {
            pairs.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(())
        };
        source.for_each(&name, &mut take).expect("pairs");
    }
    Some(all)
}

/// Rewrites a log without the fields by which Dolmen's records differ from etcd's, and removes its slots.
pub fn as_written_by_etcd(disk: &dyn Disk, dir: &Path) {
    Wal::remove_slots(disk, dir).expect("a good disk");
    let mut segments = BTreeMap::<u64, Vec<u8>>::new();
    let mut encode = |found: Inspected<'_>| {
        let data = Bytes::copy_from_slice(found.data);
        let record = Record { r#type: found.kind as i64, crc: found.crc, data }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let top_byte = if padding == 0 { 0 } else { 0x80 + padding as u64 };
        let segment = segments.entry(found.seq).or_default();
        segment.extend((record.len() as u64 | top_byte << 56).to_le_bytes());
        segment.extend(record.into_iter().chain(vec![0; padding]));
    };
    dolmen_wal::inspect(disk, dir, &mut encode).expect("a whole log");
    let names = disk.read_dir(dir).expect("a good disk").into_iter().filter(|name| name.ends_with(".wal"));
    for (name, bytes) in names.zip(segments.values()) {
        disk.write_atomic(&dir.join(name), bytes).expect("a good disk");
    }
}
