//! Finds the backups that a shadow with a new data directory continues, or a cluster that takes over from its shadow.
//!
//! Its raft log and its timeline are new, and an etcd that was restored or founded again can keep its ID. So only the
//! content can tell: something must match, and nothing may contradict.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use dolmen_bolt::Source;
use dolmen_mvcc::KeyValueRef;
use dolmen_types::Revision;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::format::segment::RecordsHash;
use crate::repository::Repository;
use crate::repository::catalog::Catalog;
use crate::timelines::live::Live;

/// The number of newest generations that are compared with the cluster. Each comparison reads a whole backup, so older
/// generations are left to the operator's choice.
const MAX_COMPARED: usize = 3;

/// The cluster that a shadow follows.
pub trait Upstream {
    /// Its records of the revisions from `first` to `last`: position, whether it is a deletion, and the encoded `KeyValue`.
    /// `None` if they are compacted or cannot be read.
    fn changes(&self, first: i64, last: i64) -> Option<Vec<(Revision, bool, Bytes)>>;
}

impl Upstream for Live<'_> {
    fn changes(&self, first: i64, last: i64) -> Option<Vec<(Revision, bool, Bytes)>> {
        let from = Some(Revision::new(first, 0)).filter(|from| !self.has_purged && self.has_all(*from, last))?;
        let records = self.source.changes(from).ok()?.map_while(Result::ok);
        Some(records.take_while(|(revision, ..)| revision.main <= last).collect())
    }
}

/// Whether a comparison shows that a backup belongs to this cluster's history. When results are combined, a later
/// variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    None,
    Matches,
    Contradicts,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct KeyState {
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    checksum: u32,
}

/// The state of each key, indexed by the hash of the key, so that long keys cost no more memory.
type Keys = BTreeMap<[u8; 32], KeyState>;

impl Repository {
    /// The generation whose last state the cluster has been in, if a shadow wrote that generation or `live` is a
    /// shadow's store.
    pub(crate) fn shadowed_generation(&self, catalog: &Catalog, live: &Live<'_>) -> Option<u64> {
        let is_shadow = live.first_copy.is_some();
        let upstream = if is_shadow { live.upstream? } else { live };
        catalog.generations().into_iter().rev().take(MAX_COMPARED).find(|generation| {
            let found = catalog.of_generation(*generation);
            // Backups that cannot be read, such as encrypted ones, must not prevent new ones.
            let of_keys = || self.compare_keys(&found, live).unwrap_or(Evidence::None);
            (is_shadow || found.bases().iter().any(|base| base.missed_until > 0))
                && found.newest_revision() <= live.source.revision()
                && self.compare_last_segment(&found, upstream).max(of_keys()) == Evidence::Matches
        })
    }

    /// Compares the last archived segment with the cluster's records. Uses the hash in the segment's name, so the
    /// segment is not read.
    fn compare_last_segment(&self, catalog: &Catalog, upstream: &dyn Upstream) -> Evidence {
        let mut hash = RecordsHash::new(self.keys.recipients.as_ref());
        let last = catalog.segments().iter().rev().find(|segment| segment.from < segment.end);
        let Some(last) = last.filter(|last| last.end.sub == 0 && hash.is_comparable_to(last)) else {
            return Evidence::None;
        };
        let Some(records) = upstream.changes(last.from.main, last.last()) else { return Evidence::None };
        for (revision, is_deletion, payload) in records.into_iter().filter(|(revision, ..)| *revision >= last.from) {
            let (key, len) = revision.to_bolt_key(is_deletion);
            hash.take(&key[..len], &payload);
        }
        if hash.finish() != last.hash {
            Evidence::Contradicts
        } else if last.last() == catalog.newest_revision() {
            Evidence::Matches
        } else {
            Evidence::None
        }
    }

    fn compare_keys(&self, catalog: &Catalog, live: &Live<'_>) -> Result<Evidence, Error> {
        let point = catalog.complete_latest()?;
        let (saved, _) = self.read_point(&point, &[], &|_| (), |rows, _| keys_of(rows))?;
        Ok(compare_states(&saved, &keys_of(live.source)?, point.revision))
    }
}

/// Whether the `current` keys confirm or contradict that the cluster once had the keys `saved` at `revision`.
fn compare_states(saved: &Keys, current: &Keys, revision: i64) -> Evidence {
    // Old keys also match after a restore of etcd, and the keys that it has lost look deleted.
    let newest = saved.iter().max_by_key(|(_, old)| old.mod_revision);
    let has_newest = newest.and_then(|(key, _)| current.get(key)).is_some_and(|now| now.create_revision <= revision);
    let each = current.iter().map(|(key, now)| compare_key(saved.get(key), now, revision));
    each.max().filter(|evidence| has_newest || *evidence == Evidence::Contradicts).unwrap_or(Evidence::None)
}

/// Whether one key confirms or contradicts a backup of `revision`. `saved`: the key's state in that backup.
fn compare_key(saved: Option<&KeyState>, now: &KeyState, revision: i64) -> Evidence {
    let is_update = |old: &KeyState| {
        old.create_revision == now.create_revision && old.version < now.version && now.mod_revision > revision
    };
    if saved == Some(now) {
        Evidence::Matches
    } else if now.create_revision > revision || saved.is_some_and(is_update) {
        Evidence::None
    } else {
        Evidence::Contradicts
    }
}

/// The keys after the last record.
fn keys_of(source: &dyn Source) -> Result<Keys, Error> {
    let mut keys = Keys::new();
    let walked = source.for_each(b"key", &mut |position, payload| {
        let record = Revision::from_bolt_key(position).zip(KeyValueRef::decode(payload));
        let ((_, is_deletion), kv) = record.ok_or_else(|| io::Error::other("invalid record"))?;
        let KeyValueRef { key, create_revision, mod_revision, version, value, .. } = kv;
        let key: [u8; 32] = Sha256::digest(key).into();
        if is_deletion {
            keys.remove(&key);
        } else {
            keys.insert(key, KeyState { create_revision, mod_revision, version, checksum: crc32c::crc32c(value) });
        }
        Ok(())
    });
    walked.map(|()| keys).map_err(Error::Source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_keys_prove_nothing_without_the_newest() {
        let created = |at| KeyState { create_revision: at, mod_revision: at, version: 1, checksum: 0 };
        let keys = |revisions: &[u8]| revisions.iter().map(|at| ([*at; 32], created(i64::from(*at)))).collect::<Keys>();
        assert_eq!(compare_states(&keys(&[2, 3, 4]), &keys(&[2, 4, 9]), 4), Evidence::Matches);
        assert_eq!(compare_states(&keys(&[2, 3, 4]), &keys(&[2, 3, 9]), 4), Evidence::None);
    }

    #[test]
    fn a_key_must_be_unchanged_updated_or_new() {
        let key =
            |create_revision, mod_revision, version| KeyState { create_revision, mod_revision, version, checksum: 0 };
        let saved = key(2, 5, 3);
        let compare = |now| compare_key(Some(&saved), &now, 10);
        assert_eq!(compare(saved), Evidence::Matches);
        assert_eq!([key(2, 11, 4), key(12, 12, 1)].map(compare), [Evidence::None; 2]);
        let others = [KeyState { checksum: 1, ..saved }, key(2, 4, 2), key(2, 10, 4), key(2, 11, 3), key(3, 11, 4)];
        assert_eq!(others.map(compare), [Evidence::Contradicts; 5]);
        assert_eq!(compare_key(None, &key(10, 11, 2), 10), Evidence::Contradicts);
    }
}
