//! Finds Kubernetes objects that cannot be decoded. One of them breaks every list of its kind.

use std::collections::HashMap;
use std::sync::LazyLock;

use dolmen_kubernetes::{Decoded, Layout, decode, is_malformed};
use dolmen_proto::mvccpb::KeyValue;

use crate::Error;
use crate::account::{Account, Replacement};
use crate::records::{Condition, KeyId, RecordId, Records};
use crate::report::Reason;

/// The length of the random UUID that an API server gives to each new object.
const UID_BYTES: usize = 36;

/// Whether it is an API server's object in a format that can be checked, and so not an encrypted one.
pub(crate) fn is_object(stored: &KeyValue) -> bool {
    static LAYOUT: LazyLock<Layout> = LazyLock::new(Layout::default);
    dolmen_kubernetes::is_plain_object(&stored.value) && LAYOUT.name(&stored.key).is_some()
}

/// Whether `stored` is the first version of the object `created`. It may be too damaged to be decoded.
pub(crate) fn is_created_by(stored: &KeyValue, created: &[u8]) -> bool {
    if stored.version != 1 || !is_object(stored) {
        return false;
    }
    let Decoded::Object(object) = decode(created) else { return false };
    let uid = object["metadata"]["uid"].as_str().filter(|uid| uid.len() == UID_BYTES);
    uid.is_some_and(|uid| stored.value.windows(UID_BYTES).any(|bytes| bytes == uid.as_bytes()))
}

/// Marks each malformed value that the log does not have too, and replaces it by the last well-formed version, if any.
pub(crate) fn check(records: &Records, result: &mut Account<'_>) -> Result<(), Error> {
    let mut malformed: HashMap<KeyId, (RecordId, Vec<RecordId>)> = HashMap::new();
    for id in result.existing().filter_map(|version| version.record) {
        let record = &records[id];
        if record.is_object && !result.logged.contains(&record.key) {
            let stored = records.key_value(id)?;
            if !result.corrections.contains_key(&stored.key) && is_malformed(&stored.value) {
                malformed.insert(record.key, (id, Vec::new()));
            }
        }
    }
    for id in (0..records.next_id()).filter(|id| records[*id].is_object && records[*id].condition == Condition::Intact)
    {
        if let Some((_, versions)) = malformed.get_mut(&records[id].key) {
            versions.push(id);
        }
    }
    for (id, versions) in malformed.into_values() {
        match last_well_formed(records, id, versions)? {
            Some(earlier) => result.correct(records.key(id)?, Some(Replacement::Stored(earlier)), Reason::Reverted),
            None => result.mark(records.key(id)?, Reason::Malformed),
        }
    }
    Ok(())
}

/// A version from before the key was last created would be another object.
fn last_well_formed(records: &Records, id: RecordId, mut versions: Vec<RecordId>) -> Result<Option<RecordId>, Error> {
    let life = records.key_value(id)?.create_revision..=records[id].main;
    versions.retain(|version| life.contains(&records[*version].main));
    versions.sort_by_key(|version| records[*version].revision());
    for version in versions.into_iter().rev() {
        if !is_malformed(&records.key_value(version)?.value) {
            return Ok(Some(version));
        }
    }
    Ok(None)
}
