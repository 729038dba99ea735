//! What a scan finds in a damaged store, and what it admits to be missing.

use crate::common;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use common::{batch, dir, put, small, sync};
use dolmen_env::{Disk, Mono, SimDisk};
use dolmen_revlog::{FoundPayload, FoundRecord, Log, Remains, ScanVisitor, scan};
use dolmen_types::Revision;

const LAST: i64 = 120;

/// The files of a store with one put in each revision from 2 to [`LAST`].
#[derive(Clone, Default)]
struct Files {
    by_name: BTreeMap<String, Vec<u8>>,
    whole: BTreeSet<i64>,
    lost: BTreeSet<i64>,
}

fn value(main: i64) -> Vec<u8> {
    format!("the value of revision {main:03}, and of no other").into_bytes()
}

impl Files {
    fn new() -> Self {
        let disk = SimDisk::new(1);
        let (mut log, _) = Log::open(Arc::new(disk.clone()), &dir(), small()).unwrap();
        for main in 2..=LAST {
            log.append(batch(main as u64, vec![put(main, 0, &format!("k{main}"), &value(main))]));
            sync(&mut log, Mono(0));
        }
        let file = |name: String| (name.clone(), disk.read(&dir().join(name)).unwrap().to_vec());
        Self { by_name: disk.read_dir(&dir()).unwrap().into_iter().map(file).collect(), ..Self::default() }
    }

    /// The file that has the value of a revision, and the offset in it.
    fn place(&self, main: i64) -> (String, usize) {
        let value = value(main);
        let offset = |bytes: &[u8]| bytes.windows(value.len()).position(|window| window == value);
        self.by_name.iter().find_map(|(name, bytes)| Some((name.clone(), offset(bytes)?))).expect("a value")
    }

    /// Returns the name of the damaged file.
    fn damage_value(&mut self, main: i64) -> String {
        let (name, at) = self.place(main);
        self.by_name.get_mut(&name).unwrap()[at] ^= 1;
        name
    }

    fn scan(&mut self) -> Remains {
        scan(&self.by_name.keys().cloned().collect::<Vec<_>>(), self).expect("this release's files")
    }

    /// The revisions that the scan has not found whole.
    fn missing(&self) -> Vec<i64> {
        (2..=LAST).filter(|main| !self.whole.contains(main)).collect()
    }
}

impl ScanVisitor for Files {
    fn read(&mut self, name: &str) -> Bytes {
        self.by_name.get(name).cloned().unwrap_or_default().into()
    }

    fn record(&mut self, record: FoundRecord) {
        let found = if matches!(record.payload, FoundPayload::Lost) { &mut self.lost } else { &mut self.whole };
        found.insert(record.meta.rev.main);
    }
}

fn is_in_gap(remains: &Remains, main: i64) -> bool {
    remains.gaps.iter().any(|gap| gap.contains(&Revision::new(main, 0)))
}

#[test]
fn an_intact_store_is_found_whole() {
    let mut files = Files::new();
    let remains = files.scan();
    assert_eq!(files.missing(), []);
    assert_eq!((remains.gaps, remains.damaged_files), (vec![], vec![]));
    let last = remains.last_batch.expect("a batch");
    assert_eq!((last.revision, last.position.index.get(), last.is_superseded), (Some(LAST), LAST as u64, false));
}

#[test]
fn a_footer_names_the_record_that_is_damaged() {
    let mut files = Files::new();
    let name = files.damage_value(50);
    let remains = files.scan();
    assert_eq!((files.missing(), files.lost), (vec![50], BTreeSet::from([50])));
    assert_eq!((remains.gaps, remains.damaged_files), (vec![], vec![name]));
}

#[test]
fn without_a_footer_only_records_with_a_matching_checksum_count() {
    let mut files = Files::new();
    let name = files.damage_value(50);
    let bytes = files.by_name.get_mut(&name).unwrap();
    bytes.truncate(bytes.len() - 40);
    let remains = files.scan();
    assert_eq!(files.missing(), [50]);
    assert!(is_in_gap(&remains, 50) && !is_in_gap(&remains, 2) && !is_in_gap(&remains, LAST));
    assert_eq!(remains.damaged_files, [name]);
}

#[test]
fn without_a_manifest_all_but_the_active_file_is_a_gap() {
    let mut files = Files::new();
    files.by_name.remove("MANIFEST").expect("a manifest");
    let (active, _) = files.place(LAST);
    let first_active = (2..=LAST).find(|main| files.place(*main).0 == active).expect("a record");
    let gaps = [Revision::default()..=Revision::end_of(first_active - 1)];
    let mut whole = files.clone();
    assert_eq!(whole.scan().gaps, gaps);
    assert_eq!(whole.missing(), []);

    files.by_name.remove(&files.place(first_active - 1).0);
    assert_eq!(files.scan().gaps, gaps);
    assert!(files.missing().contains(&(first_active - 1)));
}

#[test]
fn damage_in_the_active_file_ends_the_whole_batches() {
    let mut files = Files::new();
    let (active, _) = files.place(LAST);
    assert_eq!(files.damage_value(LAST - 1), active);
    let remains = files.scan();
    assert_eq!(files.missing(), [LAST - 1]);
    assert!(is_in_gap(&remains, LAST - 1));
    let last = remains.last_batch.expect("a batch");
    assert_eq!((last.revision, last.is_superseded), (Some(LAST - 2), true));
    assert_eq!(remains.damaged_files, [active]);
}
