//! Searches the files of a member's store for purged values.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;

use dolmen_env::Disk as _;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_types::Revision;
use prost::Message;

use crate::model::Purged;
use crate::world::World;

/// The first byte of an encoded `KeyValue`.
const KEY_TAG: u8 = 0x0a;
/// So many bytes after its key identify a version: its revisions, and the beginning of its value.
const IDENTIFYING_BYTES: usize = 32;

impl World {
    /// Checks that no file has values of the purges that a member reports as done.
    pub(crate) fn check_done_purges(&mut self, node: usize) -> Result<(), String> {
        let Some(own) = self.witness(node) else { return Ok(()) };
        let done: Vec<Purged> = own.purges().list().iter().filter(|purge| purge.done).map(Purged::of).collect();
        self.stats.searched_stores += u64::from(!done.is_empty());
        let stale = self.members[node].running.as_ref().map_or(&[][..], |running| &running.stale_snapshot_files);
        let found = self.find_purged(node, &done, stale);
        found.map_or(Ok(()), |found| Err(format!("{found}, although the purge is done")))
    }

    /// Remembers the new files of a snapshot at `index`, if the member has applied that. Such a snapshot can be older than
    /// a purge, and arrive at any time after it. Only the end of the run demands that its files are gone.
    pub(crate) fn note_stale_snapshot(&mut self, node: usize, index: u64, files_before: &[PathBuf]) {
        let files = self.members[node].files();
        if let Some(running) = self.members[node].running.as_mut().filter(|running| index <= running.seen.get()) {
            running.stale_snapshot_files.extend(files.into_iter().filter(|file| !files_before.contains(file)));
        }
    }

    /// Says where a member's store still has a value of these purges, apart from the files `ignored`.
    pub(crate) fn find_purged(&self, node: usize, purges: &[Purged], ignored: &[PathBuf]) -> Option<String> {
        let (own, member) = (self.witness(node)?, &self.members[node]);
        let last = purges.iter().map(|purge| purge.revision).max()?;
        let found = |place: &str, kv: &KeyValue| {
            format!("{place} of n{node} has the purged {:?} of revision {}", kv.key, kv.mod_revision)
        };
        let (reader, mut wanted) = (own.reader(), BTreeMap::new());
        for main in self.model.compacted_revisions().take_while(|main| *main < last) {
            for (sub, change) in (0..).zip(self.model.changes(main)) {
                let is_purged = |kv: &&KeyValue| purges.iter().any(|purge| self.model.is_purged(purge, kv));
                let Some(kv) = change.kv.as_ref().filter(is_purged) else { continue };
                // The bytes of a compressed record cannot be recognized.
                if reader.payload(Revision::new(main, sub)).is_ok_and(|payload| payload.is_some()) {
                    return Some(found("the store", kv));
                }
                let mut bytes = kv.encode_to_vec();
                bytes.truncate(kv.key.len() + IDENTIFYING_BYTES);
                wanted.insert(bytes, kv);
            }
        }
        let store = member.layout.store();
        let is_searched = |file: &PathBuf| !wanted.is_empty() && file.starts_with(&store) && !ignored.contains(file);
        let mut files = member.files().into_iter().filter(is_searched);
        files.find_map(|file| Some(found(&file.to_string_lossy(), search(&member.disk.read(&file).ok()?, &wanted)?)))
    }
}

/// The first of the wanted versions whose bytes occur in a file.
fn search<'m>(file: &[u8], wanted: &BTreeMap<Vec<u8>, &'m KeyValue>) -> Option<&'m KeyValue> {
    (0..file.len()).filter(|at| file[*at] == KEY_TAG).find_map(|at| {
        let rest = &file[at..];
        let (bytes, kv) = wanted.range::<[u8], _>((Bound::Unbounded, Bound::Included(rest))).next_back()?;
        rest.starts_with(bytes).then_some(*kv)
    })
}
