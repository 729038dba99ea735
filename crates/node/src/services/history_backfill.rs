//! Copies the history for a member that started from a snapshot and therefore has none, from the member that has most
//! of it.
//!
//! Such a member is recognised, even after a restart, by not knowing the time of its oldest revision. A [`Transfer`] requests
//! the records superseded by compactions page by page, and the store adds them alongside its other work. When all are there,
//! the history is extended at once.

use std::time::Duration;

use dolmen_env::Mono;
use dolmen_machine::{Backfill, Past};
use dolmen_mvcc::{RangeError, Reader};
use dolmen_proto::dolmen::v1::{Moment, PastPage, PastRecord, Purge};
use dolmen_revlog::{Deaths, NewRecord};
use dolmen_types::Revision;

use super::history_size::{self, SizeCheck};
use crate::shared::Handle;

/// Maximum rate in bytes per second.
const MAX_RATE: u64 = 32 << 20;
/// Maximum number of records in a batch for the store.
const MAX_BATCH_RECORDS: usize = 1 << 16;
/// Time limit for the store to write a batch, which never happens on a full disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
/// Time limit for the store to extend its history after the last batch.
const EXTEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for checking whether the store has done either.
const POLL: Duration = Duration::from_millis(20);

/// Whether a member has never had the history before `floor`, which is the first revision of its own.
pub fn is_needed(node: &Handle, floor: i64) -> bool {
    // There is no history before revision 1, and a member that applied its oldest revision itself knows that
    // revision's time.
    floor > 1 && !node.times().reach(floor)
}

/// Whether a member's store can take the history before `floor`.
pub fn is_possible(node: &Handle, floor: i64) -> bool {
    // Objects were classified as routine (dropped first, like Events) from the versions in this store. Copying
    // earlier versions could contradict that classification.
    node.history_share() > 0 && node.reader().sizes().routine_to <= floor
}

/// The member with the longest history and its first revision, if that is before `floor`. Of equals, the first.
pub fn choose_source<M>(pages: Vec<(M, PastPage)>, floor: i64) -> Option<(M, i64)> {
    // A member that has compacted less would send records that are not superseded there yet, so it is not suitable.
    let able = pages.into_iter().filter(|(_, page)| oldest(page) < floor && page.compact_revision >= floor);
    able.map(|(member, page)| (member, oldest(&page))).min_by_key(|(_, floor)| *floor)
}

/// The first revision of a member's history, thinned out or not.
fn oldest(page: &PastPage) -> i64 {
    [page.routine_from, page.thinned_from].into_iter().find(|from| *from > 0).unwrap_or(page.floor)
}

/// The source's answer to [`Action::Fetch`], with about `bytes` of payloads. It has no records if `to` is 0.
///
/// # Errors
/// The store is damaged.
pub fn page(node: &Handle, from: Revision, to: i64, bytes: usize) -> Result<PastPage, RangeError> {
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
        purges: node.purges().list(),
    })
}

/// Why a transfer has not extended the history.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// The caller's reason for having no page.
    #[error("{0}")]
    Fetch(String),
    #[error("the source member has restarted, and has yet to repeat its last compaction")]
    SourceRestarted,
    #[error("the source member has since dropped the missing history")]
    SourceDropped,
    #[error("the source member sent an invalid record at revision {0}")]
    InvalidRecord(i64),
    #[error("the disk is nearly full")]
    NoSpace,
    #[error("timed out writing the copied history: is the disk full?")]
    NotWritten,
    #[error("the store has changed meanwhile, or its disk is full")]
    NotExtended,
}

/// The result of the last [`Action`].
pub enum Input {
    /// The transfer begins, or the action has no result.
    Continue,
    Page(Result<PastPage, String>),
    Deaths(Deaths),
}

/// What the caller of [`Transfer::step`] does.
pub enum Action {
    /// Pass this to the node.
    Send(Backfill),
    /// Ask the source for a [`page`].
    Fetch {
        from: Revision,
        to: i64,
    },
    Sleep(Duration),
    /// Call [`Reader::deaths`].
    FindDeaths {
        floor: i64,
    },
    /// The transfer is over. On success, this is the first revision of the history.
    Done(Result<i64, TransferError>),
}

enum Stage {
    Begin,
    /// The next page is requested, if there is one.
    Fetch,
    /// The store writes a batch.
    Write {
        since: Mono,
    },
    /// Records arrive uncompressed. As long as compression can keep them within the limit, the transfer waits for it.
    Compress(SizeCheck),
    /// The store extends its history to `floor`.
    Extend {
        since: Mono,
        floor: i64,
    },
}

/// The data that accompanies the records.
#[derive(Default)]
struct Copied {
    floor: i64,
    thinned_to: i64,
    routine_to: i64,
    times: Vec<Moment>,
    purges: Vec<Purge>,
}

/// One attempt to copy the history of another member. It fails if the oldest history is dropped meanwhile.
pub struct Transfer {
    stage: Stage,
    reader: Reader,
    /// The first revision of the member's own history.
    to: i64,
    /// The size limit of the history, until compression has failed to keep it.
    limit: Option<u64>,
    max_batch_bytes: usize,
    /// The next page; `None` after the last one.
    next: Option<Revision>,
    copied: Copied,
    batch: Vec<NewRecord>,
    /// The sizes of the payloads in the batch, and in the last page.
    batch_bytes: usize,
    page_bytes: usize,
    /// The count of [`Reader::backfill`] once the store has taken all batches so far.
    sent: u64,
    /// Reported once the store has been told that the transfer has ended.
    error: Option<TransferError>,
}

impl Transfer {
    /// A transfer of the history before revision `to`. `limit`: the configured size of the history, in bytes.
    pub fn new(node: &Handle, to: i64, limit: u64, max_batch_bytes: usize) -> Self {
        let reader = node.reader();
        Self {
            stage: Stage::Begin,
            sent: reader.backfill().0,
            reader,
            to,
            limit: Some(limit),
            max_batch_bytes,
            next: Some(Revision::default()),
            copied: Copied::default(),
            batch: Vec::new(),
            batch_bytes: 0,
            page_bytes: 0,
            error: None,
        }
    }

    /// Takes the result of the last action, and returns the next one.
    pub fn step(&mut self, node: &Handle, now: Mono, input: Input) -> Action {
        let action = match input {
            Input::Continue => self.advance(node, now),
            Input::Page(page) => page.map_err(TransferError::Fetch).and_then(|page| self.add_page(node, now, page)),
            Input::Deaths(deaths) => Ok(self.end(node, now, deaths)),
        };
        action.unwrap_or_else(|error| {
            (self.error, self.copied) = (Some(error), Copied::default());
            Action::FindDeaths { floor: self.to }
        })
    }

    fn advance(&mut self, node: &Handle, now: Mono) -> Result<Action, TransferError> {
        let elapsed = |since: Mono| Duration::from_nanos(now.since(since));
        match self.stage {
            Stage::Begin => {
                self.stage = Stage::Fetch;
                Ok(Action::Send(Backfill::Begin))
            }
            Stage::Fetch => Ok(match self.next {
                Some(from) => Action::Fetch { from, to: self.to },
                None => Action::FindDeaths { floor: self.copied.floor },
            }),
            Stage::Write { .. } if self.is_written() => match self.limit {
                Some(limit) => self.wait_for_compression(node, now, SizeCheck::new(node, limit, now)),
                None => self.pause_after_page(node),
            },
            Stage::Write { since } if elapsed(since) < WRITE_TIMEOUT => Ok(Action::Sleep(POLL)),
            Stage::Write { .. } => Err(TransferError::NotWritten),
            Stage::Compress(check) => self.wait_for_compression(node, now, check),
            Stage::Extend { since, floor } => Ok(match self.error.take() {
                Some(error) => Action::Done(Err(error)),
                None if self.reader.history_floor() < self.to => Action::Done(Ok(floor)),
                None if elapsed(since) < EXTEND_TIMEOUT => Action::Sleep(POLL),
                None => Action::Done(Err(TransferError::NotExtended)),
            }),
        }
    }

    fn add_page(&mut self, node: &Handle, now: Mono, page: PastPage) -> Result<Action, TransferError> {
        // Its pages then lack records, until it has applied its log again.
        if page.compact_revision < self.to {
            return Err(TransferError::SourceRestarted);
        }
        let copied = &mut self.copied;
        copied.floor = copied.floor.max(oldest(&page));
        copied.thinned_to = copied.thinned_to.max(if page.thinned_from > 0 { page.floor } else { 0 });
        copied.routine_to = copied.routine_to.max(if page.routine_from > 0 { page.thinned_from } else { 0 });
        if copied.floor >= self.to {
            return Err(TransferError::SourceDropped);
        }
        copied.times.extend(page.times);
        copied.purges = page.purges;

        let from = self.next.expect("a page was requested");
        self.next = Some(Revision::new(page.next_main, page.next_sub)).filter(|next| next.main > 0);
        let before = self.batch.len();
        take(page.records, from, self.next.unwrap_or(Revision::new(self.to + 1, 0)), &mut self.batch)?;
        self.page_bytes = self.batch[before..].iter().map(|record| record.payload.len()).sum();
        self.batch_bytes += self.page_bytes;
        if self.next.is_some() && self.batch_bytes < self.max_batch_bytes && self.batch.len() < MAX_BATCH_RECORDS {
            return self.pause_after_page(node);
        }
        self.batch.reverse();
        self.sent += self.batch.len() as u64;
        (self.stage, self.batch_bytes) = (Stage::Write { since: now }, 0);
        Ok(Action::Send(Backfill::Records(std::mem::take(&mut self.batch))))
    }

    fn is_written(&self) -> bool {
        let (taken, waiting) = self.reader.backfill();
        taken >= self.sent && waiting == 0
    }

    fn wait_for_compression(
        &mut self,
        node: &Handle,
        now: Mono,
        mut check: SizeCheck,
    ) -> Result<Action, TransferError> {
        let Some(fits) = check.step(node, now) else {
            self.stage = Stage::Compress(check);
            return Ok(Action::Sleep(history_size::INTERVAL));
        };
        self.limit = self.limit.filter(|_| fits);
        self.pause_after_page(node)
    }

    fn pause_after_page(&mut self, node: &Handle) -> Result<Action, TransferError> {
        if node.history_share() == 0 {
            return Err(TransferError::NoSpace);
        }
        self.stage = Stage::Fetch;
        Ok(Action::Sleep(Duration::from_nanos(self.page_bytes as u64 * 1_000_000_000 / MAX_RATE)))
    }

    fn end(&mut self, node: &Handle, now: Mono, deaths: Deaths) -> Action {
        let Copied { floor, thinned_to, routine_to, times, purges } = std::mem::take(&mut self.copied);
        (self.stage, self.reader) = (Stage::Extend { since: now, floor }, node.reader());
        let floor = self.error.is_none().then_some(floor);
        Action::Send(Backfill::End(Box::new(Past { deaths, floor, thinned_to, routine_to, times, purges })))
    }
}

/// Adds records after checking that they are in order, from `from` on and before `next`.
fn take(
    records: Vec<PastRecord>,
    from: Revision,
    next: Revision,
    batch: &mut Vec<NewRecord>,
) -> Result<(), TransferError> {
    let mut least = from;
    for PastRecord { main, sub, tombstone, payload } in records {
        let rev = Revision::new(main, sub);
        let is_sound = rev >= least && rev < next && u32::try_from(sub).is_ok();
        let record = dolmen_mvcc::record(rev, tombstone, payload).filter(|_| is_sound);
        batch.push(record.ok_or(TransferError::InvalidRecord(main))?);
        least = Revision::new(main, sub + 1);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_in_their_order_are_taken() {
        let record =
            |main, sub, payload: &'static [u8]| PastRecord { main, sub, tombstone: true, payload: payload.into() };
        let (from, next) = (Revision::new(5, 1), Revision::new(9, 0));
        let taken = |records: &[PastRecord]| {
            let mut batch = Vec::new();
            take(records.to_vec(), from, next, &mut batch).map(|()| batch.len())
        };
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
