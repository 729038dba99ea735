//! Finds the log entry that made a base's revision.
//!
//! The log does not have revisions, and a record does not have its entry's index. But the entry that wrote the base's
//! last value has the same key and value, and only deletions came after it.

use std::collections::HashSet;

use bytes::Bytes;
use dolmen_proto::etcdserverpb::PutRequest;
use dolmen_proto::mvccpb::KeyValue;

use crate::Error;
use crate::base::Base;
use crate::log::{Log, LoggedEntry};
use crate::records::{Condition, Record, RecordId, Records};
use crate::request::{Kind, Request};
use crate::stored::StoredState;

/// So many of the last values are looked for, and then ever fewer of the earlier ones.
const DENSE_SAMPLES: usize = 16;
/// A deleted key's last value is looked for among so many records.
const MAX_LOOK_BACK: usize = 10_000;
/// The puts of so many keys do not all fail.
const TELLING_KEYS: usize = 3;

/// Where a base's keys stand in the log.
pub(crate) enum Anchor {
    At {
        /// The entry that wrote the last value.
        put: u64,
        /// The entry that made the base's revision, or one between that and `put`.
        last: u64,
    },
    /// After its last entry.
    BeyondLog,
    /// The last values, of these keys, are damaged: the log goes on with other values of the same keys and lengths.
    Damaged(Vec<Bytes>),
}

/// `None` if the log does not show it.
pub(crate) fn find(records: &Records, base: &Base<'_>, log: &Log) -> Result<Option<Anchor>, Error> {
    let Some(at) = base.earlier.iter().rposition(|id| !records[*id].is_tombstone) else { return Ok(None) };
    let last_put = &records[base.earlier[at]];
    // A compaction may have removed later values.
    if last_put.is_marker() || base.state.compact > Some(last_put.main) {
        return Ok(None);
    }
    let mut put = None;
    if base.state.revision == Some(base.revision) {
        // The tables say where the base stands, so an earlier entry with the same value is just an earlier write.
        // Before lost entries, it may be the only one that is left.
        let stored = records.key_value(base.earlier[at])?;
        put = first_write(log, log.run_up_to(base.state.position.index.get()).iter().rev(), |it| it.may_put(&stored))?;
    }
    let put = match put {
        Some(put) => put,
        None => match align(records, &base.earlier[..=at], log)? {
            Some(Anchor::At { put, .. }) => put,
            other => return Ok(other),
        },
    };
    let mut last = put;
    let deletions = base.earlier[at..].chunk_by(|one, next| records[*one].main == records[*next].main).skip(1);
    for deletion in deletions {
        let deleted = records[deletion[0]];
        let is_its_value = |record: &&Record| record.key == deleted.key && record.main < deleted.main;
        let value = base.earlier.iter().rev().take(MAX_LOOK_BACK).map(|id| &records[*id]).find(is_its_value);
        let lease = value.map(|record| record.lease);
        let Some(next) = next_deletion(log, last, &records.key(deletion[0])?, lease)? else { break };
        last = next;
    }
    Ok(Some(Anchor::At { put, last }))
}

/// Whether the log has puts up to the state's position, but has written none of the state's last values.
pub(crate) fn is_foreign(records: &Records, state: &StoredState, log: &Log) -> Result<bool, Error> {
    let Some(revision) = state.revision else { return Ok(false) };
    let earlier = &state.records[..state.records.partition_point(|id| records[*id].main <= revision)];
    let last_put = earlier.iter().map(|id| &records[*id]).rfind(|record| !record.is_tombstone);
    let end = log.entries.last().filter(|_| !log.has_torn_end).map_or(u64::MAX, |last| last.index);
    let applied = log.run_up_to(state.position.index.get().min(end));
    // A compaction may have removed the values of the log's puts, and damage those entries.
    if last_put.is_none_or(|put| put.is_marker() || state.compact > Some(put.main))
        || applied.first().map(|first| first.index) != log.entries.first().map(|first| first.index)
    {
        return Ok(false);
    }
    // An old top page makes a tree end long before the file's last records.
    let samples = [samples(records, earlier)?, samples(records, &state.records[earlier.len()..])?].concat();
    let mut keys = HashSet::new();
    let is_from_restore = log.is_from_restore();
    for logged in applied.iter().rev().filter(|logged| logged.kind == Kind::Keys) {
        let request = log.request(logged)?;
        if samples.iter().any(|sample| request.may_put(sample)) {
            return Ok(false);
        }
        // The log of a restore may be so short that all its comparisons have failed.
        if keys.len() < TELLING_KEYS && (request.conditions.is_empty() || !is_from_restore) {
            keys.extend(request.puts.iter().map(|put| records.key_id(&put.key)));
        }
    }
    Ok(keys.len() >= TELLING_KEYS)
}

/// The index of the first entry that is such a write.
fn first_write<'a>(
    log: &Log,
    entries: impl Iterator<Item = &'a LoggedEntry>,
    is_wanted: impl Fn(&Request) -> bool,
) -> Result<Option<u64>, Error> {
    for logged in entries.filter(|logged| logged.kind == Kind::Keys) {
        if is_wanted(&log.request(logged)?) {
            return Ok(Some(logged.index));
        }
    }
    Ok(None)
}

/// Whether the entries put values of these keys and lengths, in this order.
fn has_similar_puts(log: &Log, entries: &[LoggedEntry], values: &[KeyValue]) -> Result<bool, Error> {
    let mut entries = entries.iter();
    for stored in values {
        let is_similar = |put: &PutRequest| put.key == stored.key && put.value.len() == stored.value.len();
        if first_write(log, &mut entries, |request| request.puts.iter().any(is_similar))?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Counts forward from the last value that was written only once: a repeated one does not show which entry has made it.
fn align(records: &Records, earlier: &[RecordId], log: &Log) -> Result<Option<Anchor>, Error> {
    let samples = samples(records, earlier)?;
    // For each sample, the first two entries that may have put it.
    let mut matches: Vec<Vec<u64>> = vec![Vec::new(); samples.len()];
    for logged in log.entries.iter().filter(|logged| logged.kind == Kind::Keys) {
        let request = log.request(logged)?;
        for (sample, indexes) in samples.iter().zip(&mut matches) {
            indexes.extend((indexes.len() < 2 && request.may_put(sample)).then_some(logged.index));
        }
    }
    let is_unique = |at: &usize| {
        let is_same = |other: &&KeyValue| other.key == samples[*at].key && other.value == samples[*at].value;
        matches[*at].len() == 1 && samples.iter().filter(is_same).count() == 1
    };
    // If the log lacks the values right before it, it may lack this one too, and have only an earlier write of it.
    let follows_lost_entries = |at: usize| match &matches[..at] {
        [earlier @ .., one, next] => one.is_empty() && next.is_empty() && earlier.iter().any(|it| !it.is_empty()),
        _ => false,
    };
    let Some(unique) = (0..samples.len()).rfind(|at| is_unique(at) && !follows_lost_entries(*at)) else {
        return Ok(None);
    };
    let mut index = matches[unique][0];
    let has_earlier_match = matches[..unique].iter().flatten().any(|earlier| *earlier < index);
    let later = log.after(index);
    let run = later.iter().zip(index + 1..).take_while(|(logged, expected)| logged.index == *expected).count();
    let mut entries = later[..run].iter();
    let mut found = unique + 1;
    while let Some(sample) = samples.get(found)
        && let Some(next) = first_write(log, &mut entries, |it| it.may_put(sample))?
    {
        (found, index) = (found + 1, next);
    }
    // One match among many values may be chance.
    if samples.len() > 1 && !has_earlier_match && found == unique + 1 {
        return Ok(None);
    }
    if found == samples.len() {
        let has_counted_all = samples.len() - unique <= DENSE_SAMPLES;
        return Ok(has_counted_all.then_some(Anchor::At { put: index, last: index }));
    }
    // Sparse samples would find similar puts in any long log with a few busy keys.
    let are_last_few = samples.len() - found < DENSE_SAMPLES;
    if are_last_few && run == later.len() && has_similar_puts(log, log.after(index), &samples[found..])? {
        return Ok(Some(Anchor::Damaged(samples[found..].iter().map(|it| Bytes::copy_from_slice(&it.key)).collect())));
    }
    let is_last_intact = earlier.last().is_some_and(|id| records[*id].condition == Condition::Intact);
    Ok((run == later.len() && is_last_intact).then_some(Anchor::BeyondLog))
}

/// One value for each of some revisions, in order. The last one is that of the last record.
fn samples(records: &Records, earlier: &[RecordId]) -> Result<Vec<KeyValue>, Error> {
    let revisions = earlier.chunk_by(|one, next| records[*one].main == records[*next].main).rev();
    let puts = revisions.filter_map(|ids| ids.iter().rfind(|id| !records[**id].is_tombstone));
    let chosen = puts.enumerate().filter(|(back, _)| *back < DENSE_SAMPLES || back.is_power_of_two());
    let mut samples = chosen.map(|(_, id)| records.key_value(*id)).collect::<Result<Vec<_>, _>>()?;
    samples.reverse();
    Ok(samples)
}

/// The first entry after `index` that may have deleted a key, if none is missing before it. `lease`: that of the key,
/// if it is known.
fn next_deletion(log: &Log, index: u64, key: &[u8], lease: Option<i64>) -> Result<Option<u64>, Error> {
    for (logged, expected) in log.after(index).iter().zip(index + 1..) {
        if logged.index != expected {
            break;
        }
        if matches!(logged.kind, Kind::Keys | Kind::Leases) && log.request(logged)?.may_delete(key, lease) {
            return Ok(Some(expected));
        }
    }
    Ok(None)
}
