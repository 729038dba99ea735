//! A page of the history: how the source makes it, and what the receiver checks.

use bytes::Bytes;
use dolmen_mvcc::RangeError;
use dolmen_proto::dolmen::v1::{PastPage, PastRecord, Purge};
use dolmen_revlog::NewRecord;
use dolmen_types::Revision;

use crate::shared::Handle;

/// Why a transfer cannot continue with its source.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// The caller's reason for having no page.
    #[error("{0}")]
    Fetch(String),
    #[error("the source member has yet to apply a part of its log")]
    Behind,
    #[error("the source member has yet to finish a purge")]
    Purging,
    #[error("the source member has since dropped the missing history")]
    Dropped,
    #[error("the source member sent an invalid record at revision {0}")]
    InvalidRecord(i64),
}

/// The source's answer to [`super::Action::Fetch`], with about `bytes` of payloads. If `from` and `to` are 0, it is a
/// *summary*, which has all times and no records.
///
/// # Errors
/// The store is damaged.
pub fn page(node: &Handle, from: Revision, to: i64, bytes: usize) -> Result<PastPage, RangeError> {
    // Both are read first, so that the records are no older than they claim.
    let applied_index = node.status().applied.get();
    let purges = node.purges().list();
    let found = node.reader().superseded(from, to, bytes)?;
    let next = found.next.unwrap_or_default();
    let record = |(rev, tombstone, payload): (Revision, bool, _)| PastRecord {
        main: rev.main,
        sub: rev.sub,
        tombstone,
        payload,
    };
    // The last page also includes the times after the missing part.
    let times = node.times().between(from.main, if next.main > 0 { next.main } else { i64::MAX });
    Ok(PastPage {
        compact_revision: found.compact_revision,
        // Releases without history thinning read only this field, so they copy only the complete part of the history.
        floor: found.complete_floor,
        thinned_from: if found.floor < found.complete_floor { found.floor.max(found.routine_to) } else { 0 },
        // Likewise, releases that cannot detect dropped routine objects copy only the part that still has them.
        routine_from: if found.floor < found.routine_to { found.floor } else { 0 },
        records: found.records.into_iter().map(record).collect(),
        next_main: next.main,
        next_sub: next.sub,
        times,
        purges,
        applied_index,
        zstd: Bytes::new(),
    })
}

/// The first revision of a member's history, thinned out or not.
pub(super) fn oldest(page: &PastPage) -> i64 {
    [page.routine_from, page.thinned_from].into_iter().find(|from| *from > 0).unwrap_or(page.floor)
}

/// Checks that the sender of a page can supply history before revision `to`.
pub(super) fn check(page: &PastPage, to: i64) -> Result<(), SourceError> {
    if oldest(page) >= to {
        Err(SourceError::Dropped)
    } else if page.compact_revision < to {
        // It leaves out the records that are not superseded there yet.
        Err(SourceError::Behind)
    } else {
        Ok(())
    }
}

/// Checks that the sender of a page has executed the purges before revision `to`, which it knows once it has applied entry
/// `index`. Repeating a purge is exact only if no other source has removed more of the same keys.
pub(super) fn check_purges(page: &PastPage, to: i64, index: u64) -> Result<(), SourceError> {
    // Earlier releases do not send their index.
    if (1..index).contains(&page.applied_index) {
        Err(SourceError::Behind)
    } else if is_purging(page, to) {
        Err(SourceError::Purging)
    } else {
        Ok(())
    }
}

pub(super) fn is_purging(page: &PastPage, to: i64) -> bool {
    page.purges.iter().any(|purge| !purge.done && purge.revision < to)
}

/// Adds the purges of a page that are not known yet.
pub(super) fn add_purges(known: &mut Vec<Purge>, page: &PastPage) {
    for purge in &page.purges {
        let purge = Purge { done: false, ..purge.clone() };
        if !known.contains(&purge) {
            known.push(purge);
        }
    }
}

/// Converts records after checking that they are in order, from `from` on and before `next`.
pub(super) fn take(records: Vec<PastRecord>, from: Revision, next: Revision) -> Result<Vec<NewRecord>, SourceError> {
    if next <= from {
        return Err(SourceError::InvalidRecord(next.main));
    }
    let (mut least, mut taken) = (from, Vec::with_capacity(records.len()));
    for PastRecord { main, sub, tombstone, payload } in records {
        let rev = Revision::new(main, sub);
        let is_sound = rev >= least && rev < next && u32::try_from(sub).is_ok();
        let record = dolmen_mvcc::record(rev, tombstone, payload).filter(|_| is_sound);
        taken.push(record.ok_or(SourceError::InvalidRecord(main))?);
        least = Revision::new(main, sub + 1);
    }
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_purges(purges: &[(i64, bool)]) -> PastPage {
        let purge = |&(revision, done)| Purge { key: "key".into(), revision, done, ..Purge::default() };
        PastPage { purges: purges.iter().map(purge).collect(), ..PastPage::default() }
    }

    #[test]
    fn a_source_must_have_executed_the_purges_of_the_copied_revisions() {
        assert_eq!(check_purges(&with_purges(&[(9, true), (10, false)]), 10, 5), Ok(()));
        assert_eq!(check_purges(&with_purges(&[(9, false)]), 10, 5), Err(SourceError::Purging));
        let at = |applied_index| check_purges(&PastPage { applied_index, ..PastPage::default() }, 10, 5);
        assert_eq!([0, 4, 5].map(at), [Ok(()), Err(SourceError::Behind), Ok(())]);
    }

    #[test]
    fn a_purge_is_kept_although_the_next_source_does_not_know_it() {
        let mut known = Vec::new();
        for purges in [&[(3, false), (7, true)][..], &[(3, true)], &[]] {
            add_purges(&mut known, &with_purges(purges));
        }
        assert_eq!(known, with_purges(&[(3, false), (7, false)]).purges);
    }

    #[test]
    fn only_records_in_their_order_are_taken() {
        let record =
            |main, sub, payload: &'static [u8]| PastRecord { main, sub, tombstone: true, payload: payload.into() };
        let (from, next) = (Revision::new(5, 1), Revision::new(9, 0));
        let taken = |records: &[PastRecord]| take(records.to_vec(), from, next).map(|taken| taken.len());
        let key = b"\x0a\x01k";
        assert_eq!(taken(&[record(5, 1, key), record(5, 2, key), record(8, 0, key)]), Ok(3));
        for wrong in [
            &[record(5, 0, key)][..],
            &[record(9, 0, key)],
            &[record(7, 0, key), record(7, 0, key)],
            &[record(7, 0, key), record(6, 0, key)],
            &[record(7, 1 << 40, key)],
            &[record(7, 0, b"\x0a\x09k")],
        ] {
            assert!(taken(wrong).is_err(), "{wrong:?}");
        }
    }
}
