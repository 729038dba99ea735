//! Tells a key that did not exist from one whose value may have been purged. A member leaves both out of a past state.
//!
//! A member lists a purge from the moment at which it is applied, at least until its history begins at the purge's revision.
//! The listing may begin or end during a read.

use bytes::Bytes;
use dolmen_cli::escape;
use dolmen_client::history::{CoverageResponse, Purge};
use dolmen_client::{Client, Code, Error};
use dolmen_types::KeyRange;

use super::beginning;

/// The purges that may have removed values which these keys had at a revision, possibly with duplicates. `coverages` are
/// those of the member before and after the keys were read.
pub fn purges_after<'c>(coverages: &[&'c CoverageResponse], keys: &KeyRange, revision: i64) -> Vec<&'c Purge> {
    let purges = coverages.iter().flat_map(|coverage| &coverage.purges);
    purges.filter(|purge| purge.revision > revision && overlaps(purge, keys)).collect()
}

/// Whether a purge includes any of these keys.
pub fn overlaps(purge: &Purge, keys: &KeyRange) -> bool {
    let purged = KeyRange::parse(purge.key.clone(), purge.range_end.clone());
    keys.contains(purged.start()) || purged.contains(keys.start())
}

/// Confirms that a key which a read has not found did not exist at that revision. Call it after the read.
///
/// # Errors
/// `OutOfRange` if a purge may have removed it; the member does not report its history.
pub async fn confirm_absence(client: &Client, key: &Bytes, revision: i64) -> Result<(), Error> {
    let Some(why) = doubt(&client.history_coverage().await?, key, revision) else { return Ok(()) };
    let text = format!("cannot tell whether {} existed at revision {revision}: {why}", escape::name(key));
    Err(Error::status(Code::OutOfRange, text))
}

/// Why a key that a read has not found may still have existed, according to the coverage after that read.
fn doubt(coverage: &CoverageResponse, key: &Bytes, revision: i64) -> Option<String> {
    let purges = purges_after(&[coverage], &KeyRange::Single(key.clone()), revision);
    if let Some(purged_to) = purges.iter().map(|purge| purge.revision).max() {
        return Some(format!("its history before revision {purged_to} was purged"));
    }
    let first = beginning(coverage).revision;
    (first > revision).then(|| format!("the history now begins at revision {first}"))
}

#[cfg(test)]
mod tests {
    use dolmen_client::history::Moment;

    use super::*;

    /// A history from revision `first` on, with purges of the key `a`.
    fn coverage(first: i64, purges: &[i64]) -> CoverageResponse {
        let purge = |&revision| Purge { key: "a".into(), revision, done: true, ..Purge::default() };
        CoverageResponse {
            first: Some(Moment { revision: first, time: 0 }),
            purges: purges.iter().map(purge).collect(),
            ..CoverageResponse::default()
        }
    }

    #[test]
    fn a_key_is_not_absent_if_its_purge_may_have_been_forgotten() {
        let is_absent = |coverage| doubt(&coverage, &"a".into(), 5).is_none();
        let coverages = [coverage(5, &[]), coverage(1, &[5]), coverage(1, &[8]), coverage(8, &[])];
        assert_eq!(coverages.map(is_absent), [true, true, false, false]);
    }

    #[test]
    fn a_purge_counts_if_it_is_listed_before_or_after_a_read() {
        let purges = |keys: &'static str| {
            let (before, after) = (coverage(1, &[5, 8]), coverage(8, &[9]));
            let found = purges_after(&[&before, &after], &KeyRange::From(keys.into()), 5);
            found.iter().map(|purge| purge.revision).collect::<Vec<_>>()
        };
        assert_eq!((purges("a"), purges("b")), (vec![8, 9], vec![]));
    }
}
