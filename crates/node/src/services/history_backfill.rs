//! Copies the history for a member that started from a snapshot and therefore has none.
//!
//! Such a member is recognised, even after a restart, by not knowing the time of its oldest revision. A [`Transfer`] requests
//! the records superseded by compactions page by page, oldest first. The store writes one batch of them, at the rate of its
//! other rewrites, while the next one arrives. When all are there, with the times and purges, the history is extended at
//! once: any record may have been alive at its first revision. Before that, every purge is repeated, because a source may
//! have sent records before it purged them.
//!
//! A record has the same revision on every member, so a transfer can continue with any of them. The result then reaches as
//! far as all its sources did. After each batch, the store saves a [`BackfillProgress`], from which the transfer continues
//! after a restart.

mod page;
mod sources;

use std::time::Duration;

use dolmen_env::Mono;
use dolmen_machine::{Backfill, BackfillProgress, Past};
use dolmen_mvcc::RangeError;
use dolmen_proto::dolmen::v1::{Moment, PastPage, Purge};
use dolmen_revlog::NewRecord;
use dolmen_types::{MemberId, Revision};

pub use self::page::{SourceError, page};
use self::sources::Sources;
pub use self::sources::Survey;
use super::history_size::{self, SizeCheck};
use crate::shared::Handle;

/// Maximum number of records in a batch for the store.
const MAX_BATCH_RECORDS: usize = 1 << 16;
/// Time limit for finding a source again. The size limit of the history is not enforced during a transfer.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(600);
/// Pause between attempts to find one.
const SOURCE_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for the store to take the end of a transfer that it does not know as running.
const EXTEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for checking whether the store has done that, or has written a batch.
const POLL: Duration = Duration::from_millis(10);

/// Whether a member has never had the history before `floor`, which is the first revision of its own.
fn is_needed(node: &Handle, floor: i64) -> bool {
    // There is no history before revision 1, and a member that applied its oldest revision itself knows that
    // revision's time.
    floor > 1 && !node.times().reach(floor)
}

/// Whether a member's store can take the history before `floor`.
fn is_possible(node: &Handle, floor: i64) -> bool {
    // Objects were classified as routine (dropped first, like Events) from the versions in this store. Copying
    // earlier versions could contradict that classification.
    node.history_share() > 0 && node.reader().sizes().routine_to <= floor
}

/// Why a transfer has not extended the history.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The transfer has not begun.
    #[error("no member that answers has a longer history")]
    NothingToCopy,
    #[error("no member has the missing history any more")]
    SourcesGone,
    #[error("no member has sent the missing history for ten minutes")]
    SourcesSilent,
    #[error("the disk is nearly full")]
    NoSpace,
    #[error("the store has changed meanwhile, or its disk is full")]
    NotExtended,
    #[error("cannot read the store")]
    Store(#[from] RangeError),
}

/// The result of the last [`Action`].
pub enum Input {
    /// The transfer begins, or the action has no result.
    Continue,
    Survey(Survey),
    Page(Result<PastPage, String>),
}

/// What the caller of [`Transfer::step`] does.
pub enum Action {
    /// Pass this to the node.
    Send(Backfill),
    /// Ask all other members for their summaries.
    Survey,
    /// Ask a member for a [`page()`].
    Fetch {
        source: MemberId,
        from: Revision,
        to: i64,
    },
    /// Report that a source has failed. The transfer goes on.
    Interrupted {
        source: MemberId,
        error: SourceError,
    },
    Sleep(Duration),
    /// The transfer is over. On success, this is the first revision of the history.
    Done(Result<i64, TransferError>),
}

enum Stage {
    /// The first source is chosen. The store knows nothing of the transfer yet.
    Begin,
    /// The saved progress is compared with the store.
    Resume,
    Copy,
    /// Records arrive uncompressed. As long as compression can keep them within the limit, the transfer waits for it.
    Compress(SizeCheck),
    /// The store repeats the purges, and extends its history.
    Extend {
        since: Mono,
    },
}

/// A batch that the store writes.
struct Writing {
    /// The revision after its last page.
    end: Revision,
    bytes: usize,
}

/// A copy of the other members' history. It fails if the oldest history of this member is dropped meanwhile.
pub struct Transfer {
    stage: Stage,
    progress: BackfillProgress,
    /// The size limit of the history, until compression has failed to keep it.
    limit: Option<u64>,
    max_batch_bytes: usize,
    sources: Sources,
    source: Option<MemberId>,
    /// Since when sources have failed, and whether to pause before the next survey.
    failing_since: Option<Mono>,
    must_pause: bool,
    /// The next page.
    next: Revision,
    batch: Vec<NewRecord>,
    /// The size of the payloads in the batch.
    batch_bytes: usize,
    writing: Option<Writing>,
    /// The count of [`dolmen_mvcc::Reader::backfill`] once the store has taken all batches so far.
    sent: u64,
    /// A source that has applied this entry knows all purges that this member has missed.
    applied_index: u64,
    times: Vec<Moment>,
    purges: Vec<Purge>,
    /// Reported once the store has been told that the transfer has ended.
    error: Option<TransferError>,
}

impl Transfer {
    /// The transfer that was interrupted, or else a new one if the member lacks history and can take it. `limit`: the
    /// configured size of the history, in bytes.
    pub fn new(node: &Handle, limit: u64, max_batch_bytes: usize) -> Option<Self> {
        let to = node.reader().history_floor();
        let (stage, progress) = match node.backfill_progress() {
            Some(saved) => (Stage::Resume, saved),
            None if is_needed(node, to) && is_possible(node, to) => {
                (Stage::Begin, BackfillProgress { to, ..BackfillProgress::default() })
            }
            None => return None,
        };
        Some(Self {
            stage,
            progress,
            limit: Some(limit),
            max_batch_bytes,
            sources: Sources::default(),
            source: None,
            failing_since: None,
            must_pause: false,
            next: progress.next,
            batch: Vec::new(),
            batch_bytes: 0,
            writing: None,
            sent: node.reader().backfill().0,
            applied_index: node.status().applied.get(),
            times: Vec::new(),
            purges: Vec::new(),
            error: None,
        })
    }

    /// The revision at which the history will begin, according to the sources so far.
    pub fn floor(&self) -> i64 {
        self.progress.floor
    }

    /// Takes the result of the last action, and returns the next one. It reads the store, so it belongs on a background
    /// thread.
    pub fn step(&mut self, node: &Handle, now: Mono, input: Input) -> Action {
        let action = match input {
            Input::Continue => self.advance(node, now),
            Input::Survey(survey) => self.choose_source(node, now, &survey),
            Input::Page(page) => self.receive(node, now, page),
        };
        action.unwrap_or_else(|error| {
            if matches!(self.stage, Stage::Begin) {
                return Action::Done(Err(error));
            }
            self.error = Some(error);
            self.end(now)
        })
    }

    fn advance(&mut self, node: &Handle, now: Mono) -> Result<Action, TransferError> {
        match &mut self.stage {
            Stage::Begin => Ok(Action::Survey),
            Stage::Resume => self.resume(node),
            Stage::Copy => self.copy(node, now),
            Stage::Compress(check) => {
                let Some(fits) = check.step(node, now) else { return Ok(Action::Sleep(history_size::INTERVAL)) };
                (self.stage, self.limit) = (Stage::Copy, self.limit.filter(|_| fits));
                self.copy(node, now)
            }
            Stage::Extend { since } => {
                // Repeating the purges takes a pass over the store for each.
                let is_repeating = node.backfill_progress().is_some();
                match self.error.take() {
                    Some(error) => Ok(Action::Done(Err(error))),
                    None if node.reader().history_floor() < self.progress.to => {
                        Ok(Action::Done(Ok(self.progress.floor)))
                    }
                    None if is_repeating && node.history_share() == 0 => Err(TransferError::NoSpace),
                    None if is_repeating || elapsed(*since, now) < EXTEND_TIMEOUT => Ok(Action::Sleep(POLL)),
                    None => Err(TransferError::NotExtended),
                }
            }
        }
    }

    /// Continues after the saved records if the store still has exactly those, and otherwise starts over.
    fn resume(&mut self, node: &Handle) -> Result<Action, TransferError> {
        self.stage = Stage::Copy;
        if node.reader().checksum_of_revisions(0, Revision::default(), self.next)? == self.progress.checksum {
            return Ok(Action::Survey);
        }
        self.next = Revision::default();
        self.progress = BackfillProgress { next: self.next, bytes: 0, checksum: 0, ..self.progress };
        Ok(Action::Send(Backfill::Begin(Box::new(self.progress))))
    }

    fn choose_source(&mut self, node: &Handle, now: Mono, survey: &Survey) -> Result<Action, TransferError> {
        let (to, is_first) = (self.progress.to, matches!(self.stage, Stage::Begin));
        // An earlier release does not say whether it is behind, so the source's own list may lack the last purges.
        survey.summaries.iter().for_each(|(_, summary)| page::add_purges(&mut self.purges, summary));
        let (source, summary) = match self.sources.choose(survey, to) {
            Some(chosen) => chosen,
            None if is_first => return Err(TransferError::NothingToCopy),
            None if survey.has_nothing_before(to) => return Err(TransferError::SourcesGone),
            None => return self.copy(node, now),
        };
        self.source = Some(*source);
        self.note_extent(summary);
        if !is_first {
            return self.copy(node, now);
        }
        self.stage = Stage::Copy;
        Ok(Action::Send(Backfill::Begin(Box::new(self.progress))))
    }

    /// Keeps both the store and the source busy.
    fn copy(&mut self, node: &Handle, now: Mono) -> Result<Action, TransferError> {
        let to = self.progress.to;
        if node.history_share() == 0 {
            return Err(TransferError::NoSpace);
        }
        if node.reader().history_floor() != to || !is_possible(node, to) {
            return Err(TransferError::NotExtended);
        }
        let (taken, waiting) = node.reader().backfill();
        if let Some(written) = self.writing.take_if(|_| taken >= self.sent && waiting == 0) {
            return self.save(node, now, &written);
        }
        let is_full = self.batch_bytes > self.max_batch_bytes || self.batch.len() >= MAX_BATCH_RECORDS;
        if !is_full && !self.has_all_records() {
            return self.fetch(now, self.next, to);
        }
        match &self.writing {
            // Purges come first, and may take long.
            Some(_) => Ok(Action::Sleep(POLL)),
            // The times and purges come last, in a summary, so that a restart does not have to keep them.
            None if self.batch.is_empty() => self.fetch(now, Revision::default(), 0),
            None => Ok(self.write()),
        }
    }

    fn has_all_records(&self) -> bool {
        self.next.main > self.progress.to
    }

    /// Requests a page, or looks for a source if there is none.
    fn fetch(&mut self, now: Mono, from: Revision, to: i64) -> Result<Action, TransferError> {
        if let Some(source) = self.source {
            return Ok(Action::Fetch { source, from, to });
        }
        if elapsed(*self.failing_since.get_or_insert(now), now) >= SOURCE_TIMEOUT {
            return Err(TransferError::SourcesSilent);
        }
        let action = if self.must_pause { Action::Sleep(SOURCE_PAUSE) } else { Action::Survey };
        self.must_pause = !self.must_pause;
        Ok(action)
    }

    fn receive(&mut self, node: &Handle, now: Mono, page: Result<PastPage, String>) -> Result<Action, TransferError> {
        let (source, is_summary) = (self.source.expect("a page was requested"), self.has_all_records());
        let added = page.map_err(SourceError::Fetch).and_then(|page| {
            page::check(&page, self.progress.to)?;
            page::check_purges(&page, self.progress.to, self.applied_index)?;
            if is_summary {
                self.note_extent(&page);
                self.times = page.times;
                return Ok(());
            }
            self.add_records(page)
        });
        if let Err(error) = added {
            self.source = None;
            // A purge ends by itself, so it is no reason to settle for a shorter history.
            if error != SourceError::Purging {
                self.sources.note_failure(source);
            }
            return Ok(Action::Interrupted { source, error });
        }
        self.sources.note_success(source);
        (self.failing_since, self.must_pause) = (None, false);
        if is_summary { Ok(self.end(now)) } else { self.copy(node, now) }
    }

    fn add_records(&mut self, mut page: PastPage) -> Result<(), SourceError> {
        let end = Revision::new(self.progress.to + 1, 0);
        let next = if page.next_main > 0 { Revision::new(page.next_main, page.next_sub).min(end) } else { end };
        let records = page::take(std::mem::take(&mut page.records), self.next, next)?;
        self.note_extent(&page);
        self.next = next;
        self.batch_bytes += records.iter().map(|record| record.payload.len()).sum::<usize>();
        self.batch.extend(records);
        Ok(())
    }

    /// Limits what the copy will claim to what the sender of a page has.
    fn note_extent(&mut self, page: &PastPage) {
        let progress = &mut self.progress;
        progress.floor = progress.floor.max(page::oldest(page));
        progress.thinned_to = progress.thinned_to.max(if page.thinned_from > 0 { page.floor } else { 0 });
        progress.routine_to = progress.routine_to.max(if page.routine_from > 0 { page.thinned_from } else { 0 });
        page::add_purges(&mut self.purges, page);
    }

    fn write(&mut self) -> Action {
        self.writing = Some(Writing { end: self.next, bytes: std::mem::take(&mut self.batch_bytes) });
        self.sent += self.batch.len() as u64;
        self.batch.reverse();
        Action::Send(Backfill::Records(std::mem::take(&mut self.batch)))
    }

    fn save(&mut self, node: &Handle, now: Mono, written: &Writing) -> Result<Action, TransferError> {
        let progress = &mut self.progress;
        progress.checksum = node.reader().checksum_of_revisions(progress.checksum, progress.next, written.end)?;
        progress.next = written.end;
        progress.bytes += written.bytes as u64;
        if let Some(limit) = self.limit {
            self.stage = Stage::Compress(SizeCheck::new(node, limit, now));
        }
        Ok(Action::Send(Backfill::Save(Box::new(self.progress))))
    }

    fn end(&mut self, now: Mono) -> Action {
        self.stage = Stage::Extend { since: now };
        let (times, purges) = (std::mem::take(&mut self.times), std::mem::take(&mut self.purges));
        let past = Past { progress: self.progress, is_complete: self.error.is_none(), times, purges };
        Action::Send(Backfill::End(Box::new(past)))
    }
}

fn elapsed(since: Mono, now: Mono) -> Duration {
    Duration::from_nanos(now.since(since))
}
