//! The archive: writes all revisions committed since the last time to each repository of `--backup-repo`, so that
//! losing the whole cluster loses at most `--backup-rpo`, and any revision can be restored.
//!
//! The leader does this, and also another member if a repository is a local directory, to which no other member writes.
//! Each reads revisions from its store, including compacted ones, and continues where the repository ends, whichever
//! member wrote that. Two members archiving at the same time do no harm: duplicates count once.
//!
//! Clients are not affected. While a repository is unreachable the lag grows (`dolmen_archive_lag_seconds`), and what
//! is missing is written later if the store still has it (`--history-keep`). Otherwise a new base backup is made and
//! the archive continues from there: the revisions in between cannot be restored, which is reported as an error.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dolmen_api::ExtraMetrics;
use dolmen_api::prometheus::{Page, Type};
use dolmen_backup::{Archive, Catalog, Checkpoint, Error, Extent, Policy};
use dolmen_machine::TimelineId;
use dolmen_proto::dolmen::v1::BackupArchive;
use dolmen_types::error_chain;
use parking_lot::{Mutex, MutexGuard};

use super::backup::{Backups, Pinned, RepositoryWorker, WorkerError, on_normal_thread};

/// A follower checks whether another member archives to the directory once in this many rounds.
const OWNER_CHECK_ROUNDS: u64 = 6;
/// How often a follower checks whether it has become the leader.
const LEADER_POLL: Duration = Duration::from_millis(100);
/// How long a member that stops waits for its last revisions to be archived.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The part of [`FLUSH_TIMEOUT`] spent waiting for a quorum to confirm that this member is up to date.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a member that does not archive waits to learn where the archive ends.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum time between two base backups that the archive requests, unless it could continue from the first one.
const BASE_REQUEST_INTERVAL: Duration = Duration::from_secs(300);
/// The longest pause after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The state of the archive in one repository.
#[derive(Default)]
pub(super) struct Archiving {
    /// Present while this member archives and knows where the repository ends. Locked during access to the repository,
    /// which may hang, so requests must not wait for it.
    archive: Mutex<Option<Archive>>,
    state: Mutex<State>,
}

#[derive(Clone, Default)]
struct State {
    /// The repository contains everything up to this time, or this member did not archive before. `None`: it does not
    /// archive.
    synced: Option<Instant>,
    /// When a base backup was last requested.
    asked: Option<Instant>,
    /// What the current writer has archived.
    checkpoint: Option<Checkpoint>,
    revision: i64,
    /// The last archived revision that this member saw while it was not archiving itself.
    found: i64,
    written_bytes: u64,
    failures: u64,
    /// The error of the last attempt.
    error: String,
}

/// Archives until the member stops, independently for each repository.
pub fn start(backups: &Backups) {
    if !backups.rpo.is_zero() {
        for worker in &backups.workers {
            tokio::spawn(run_worker(worker.clone(), backups.rpo));
        }
    }
}

/// Archives what this member has applied, before it stops. Followers do so, too, unless the leader is known to be
/// archiving.
pub async fn flush(backups: &Backups) {
    let flush = async |worker: Arc<RepositoryWorker>| {
        let asked = worker.clone();
        let known = on_normal_thread(move || asked.initial_catalog()).await?;
        let patience = if worker.node.status().leader.is_some() { CONFIRM_TIMEOUT } else { Duration::ZERO };
        let pinned = match tokio::time::timeout(patience, worker.pinned()).await {
            Ok(Ok(pinned)) => pinned,
            Ok(Err(_)) | Err(_) => worker.pinned_as_applied().await?,
        };
        on_normal_thread(move || {
            // During a rotation of encryption keys, a member with the old keys must not write after a member with the
            // new ones.
            if known.as_ref().is_some_and(|known| worker.repository().is_ok_and(|it| !it.has_same_recipients(known))) {
                return Err(WorkerError::OtherRecipients);
            }
            let flushed = match worker.archive(&pinned, known.as_ref(), true) {
                // A new base backup is needed, for example after a purge.
                Err(Error::NeedsBase { .. }) => worker.write_if_ahead(&pinned),
                archived => archived,
            };
            Ok(flushed?)
        })
        .await
    };
    // Finding the end of an archive in a large bucket takes a follower longer than it may wait.
    let is_covered = |worker: &RepositoryWorker| {
        let status = worker.node.status();
        let follows = status.leader.is_some() && !status.is_leader() && worker.archiving.report().is_none();
        follows && worker.archived_by_leader().is_some()
    };
    let workers = backups.workers.iter().filter(|worker| !backups.rpo.is_zero() && !is_covered(worker));
    let start =
        |worker: &Arc<RepositoryWorker>| tokio::spawn(tokio::time::timeout(FLUSH_TIMEOUT, flush(worker.clone())));
    for (worker, flushed) in workers.map(|worker| (worker, start(worker))).collect::<Vec<_>>() {
        let error = match flushed.await {
            Ok(Ok(Ok(()))) => continue,
            Ok(Ok(Err(error))) => error_chain(&error),
            Ok(Err(_)) | Err(_) => "timed out".to_owned(),
        };
        tracing::warn!(repository = worker.url(), error, "the last revisions may not be archived");
    }
}

/// The revision up to which every repository has what this cluster committed; `i64::MAX` without an archive. For a
/// repository that is unreachable, what was last known counts.
pub async fn archived(backups: &Backups) -> i64 {
    let mut lowest = i64::MAX;
    for worker in backups.workers.iter().filter(|_| !backups.rpo.is_zero()) {
        if let Some(revision) = worker.archived_by_leader() {
            worker.archiving.state.lock().found = revision;
        } else if worker.archiving.report().is_none_or(|archive| archive.revision == 0) {
            let read = async {
                // Just after a start, it is not known yet which backups are this cluster's.
                let own = loop {
                    match worker.generation() {
                        Some(own) => break own,
                        None => tokio::time::sleep(LEADER_POLL).await,
                    }
                };
                let asked = worker.clone();
                on_normal_thread(move || Ok::<_, WorkerError>(asked.known()?.of_generation(own).newest_revision()))
                    .await
            };
            if let Ok(Ok(revision)) = tokio::time::timeout(READ_TIMEOUT, read).await {
                worker.archiving.state.lock().found = revision;
            }
        }
        let state = worker.archiving.state.lock();
        lowest = lowest.min(state.revision.max(state.found));
    }
    lowest
}

async fn run_worker(worker: Arc<RepositoryWorker>, rpo: Duration) {
    // The remaining third of the RPO is for writing, and for an election if the leader fails just before its next
    // round.
    let wait = rpo * 2 / 3;
    let is_folder = dolmen_backup::folder(worker.url()).is_some();
    // Whether only this member archives to the directory, as far as it knows, and the revision at the last check.
    let (mut own, mut seen, mut leads) = (false, None, false);
    for turn in 0..=u64::MAX {
        // A new leader archives immediately, because the previous leader's last round may have been long ago.
        let has_failed = worker.archiving.report().is_some_and(|archive| !archive.error.is_empty());
        let until = Instant::now() + if has_failed { wait.min(RETRY_INTERVAL) } else { wait };
        while Instant::now() < until && (leads || !worker.node.leads_backups()) {
            tokio::time::sleep(LEADER_POLL.min(until.saturating_duration_since(Instant::now()))).await;
        }
        leads = worker.node.leads_backups();
        if leads {
            // A former leader continues until it sees that another member archives here.
            own = is_folder;
        } else if is_folder && turn.is_multiple_of(OWNER_CHECK_ROUNDS) {
            let (asked, before) = (worker.clone(), seen.replace(worker.node.revision()));
            // If the repository is unreachable, the last result remains valid.
            own = on_normal_thread(move || asked.is_only_archiver(before)).await.unwrap_or(own);
        }
        if !own && !leads {
            worker.archiving.deactivate();
            continue;
        }
        worker.archiving.state.lock().synced.get_or_insert_with(Instant::now);
        // Errors have been reported.
        let _logged = archive_round(&worker).await;
    }
}

/// Writes new revisions, or makes a base backup if the archive cannot continue otherwise.
async fn archive_round(worker: &Arc<RepositoryWorker>) -> Result<(), WorkerError> {
    let begun = Instant::now();
    // Checked before the repository is read, so that a first base backup that finishes later is not reported as
    // missing.
    let is_early = worker.awaits_first_base();
    let asked = worker.clone();
    let pinned = async {
        let known = on_normal_thread(move || asked.initial_catalog()).await?;
        Ok((known, worker.pinned().await?))
    };
    let (known, pinned) = pinned.await.inspect_err(|error: &WorkerError| worker.report_archive_failure(error))?;
    let writing = worker.clone();
    let outcome = on_normal_thread(move || {
        // Only a new writer may have to compare the keys with those in the repository.
        pinned.release_index(known.is_some());
        Ok::<_, WorkerError>(writing.archive(&pinned, known.as_ref(), false))
    })
    .await?;
    if worker.record_attempt(outcome, begun, is_early) { worker.clone().make_if_idle().await } else { Ok(()) }
}

impl RepositoryWorker {
    /// The archive's state, with an error if it is behind: an attempt that hangs never fails.
    pub(super) fn archive_status(&self) -> Option<BackupArchive> {
        let mut archive = self.archiving.report()?;
        if archive.error.is_empty() && Policy::is_behind(Duration::from_secs(archive.lag.unsigned_abs()), self.rpo) {
            archive.error = format!(
                "the changes of the last {}s cannot be restored yet; check that the repository answers, and how fast",
                archive.lag
            );
        }
        Some(archive)
    }

    /// Records the result of an attempt. `is_early`: it began before the first base backup. Returns true if a new base
    /// is needed.
    fn record_attempt(&self, outcome: Result<(), Error>, begun: Instant, is_early: bool) -> bool {
        let mut state = self.archiving.state.lock();
        let Err(error) = outcome else {
            state.synced = Some(begun);
            state.error.clear();
            return false;
        };
        let needs_base = matches!(error, Error::NeedsBase { .. });
        if needs_base && (is_early || self.awaits_first_base()) {
            return false;
        }
        // If the last base backup did not help, another one right away will not either.
        let ask = needs_base && state.asked.is_none_or(|asked| asked.elapsed() > BASE_REQUEST_INTERVAL);
        if ask {
            state.asked = Some(begun);
        }
        // A shadow reports its own gaps, so they are not reported again here.
        let is_expected = ask && self.node.reader().missed().last().is_some_and(|gap| gap.before > state.revision);
        drop(state);
        if !is_expected {
            self.report_archive_failure(&error.into());
        }
        ask
    }

    /// Reports why an attempt failed.
    fn report_archive_failure(&self, error: &WorkerError) {
        let error = error_chain(error);
        tracing::error!(repository = self.url(), error, "the archive lags; clients are served as before");
        let mut state = self.archiving.state.lock();
        state.failures += 1;
        state.error = error;
    }

    /// Whether no other member archives here. `before`: the revision at the last check.
    fn is_only_archiver(&self, before: Option<i64>) -> Result<bool, WorkerError> {
        let repository = self.repository()?;
        if let Some(archive) = &*self.archiving.archive.lock() {
            return Ok(archive.is_alone(&repository)?);
        }
        let Some(before) = before else { return Ok(false) };
        let Some(own) = self.generation() else { return Ok(false) };
        Ok(repository.catalog_within(Extent::RECENT)?.of_generation(own).newest_revision() < before)
    }

    /// The content of the repository, if this member does not know yet where it ends.
    fn initial_catalog(&self) -> Result<Option<Catalog>, WorkerError> {
        if self.writer(self.timeline().map(|timeline| timeline.id)).is_some() {
            return Ok(None);
        }
        self.known().map(Some)
    }

    /// Locks the writer, and drops it if it began in another timeline.
    fn writer(&self, timeline: Option<TimelineId>) -> MutexGuard<'_, Option<Archive>> {
        let mut held = self.archiving.archive.lock();
        held.take_if(|archive| archive.timeline() != timeline);
        held
    }

    /// Reports that archived revisions cannot be reached. The next round continues at the current end of the
    /// repository, and writes what was lost as far as the store still has it.
    pub(super) fn archive_again(&self, lost: &Checkpoint) {
        let what = format!("changes up to revision {} were archived, and cannot be reached any more", lost.revision);
        self.report_archive_failure(&Error::Damaged { object: "the archive".into(), what }.into());
        self.archiving.reset_writer();
    }

    /// Writes the revisions between the newest base backup and a new one that is about to be made from `pinned`. An
    /// archive that starts later continues from the newest base and would omit them. `known`: the content of the
    /// repository before the store was pinned.
    pub(super) fn archive_before_base(&self, pinned: &Pinned, known: &Catalog) {
        // An error will be reported by the archive itself, or by the base backup written to the same repository.
        let _tried = self.archive(pinned, Some(known), false);
    }

    fn archive(&self, pinned: &Pinned, known: Option<&Catalog>, is_stopping: bool) -> Result<(), Error> {
        let live = self.live(pinned);
        let mut held = self.writer(live.timeline.map(|timeline| timeline.id));
        if !is_stopping && held.as_ref().is_some_and(|archive| archive.is_up_to_date(live.source)) {
            return Ok(());
        }
        let repository = if held.is_some() { self.known_repository()? } else { self.repository()? };
        let mut archive = match held.take() {
            Some(archive) => archive,
            None => {
                let ended =
                    || Error::NeedsBase { why: "a concurrent attempt found that a new base backup is needed".into() };
                let archive = Archive::open(&repository, known.ok_or_else(ended)?, &live)?;
                self.archiving.state.lock().asked = None;
                archive
            }
        };
        if is_stopping {
            archive.before_stop();
        }
        let time_ms = self.time_for(pinned, archive.newest());
        let written = archive.write(&repository, &live, &|revision| self.node.times().time_of(revision), time_ms);
        let mut state = self.archiving.state.lock();
        state.revision = archive.revision();
        // If a base backup is needed, start again: another member may have written what is missing here. A member that
        // does not archive keeps no state.
        if state.synced.is_some() && !matches!(written, Err(Error::NeedsBase { .. })) {
            *held = Some(archive);
        }
        state.checkpoint = held.as_ref().map(Archive::checkpoint);
        state.written_bytes += written?.bytes;
        Ok(())
    }
}

impl Archiving {
    /// Stops archiving, because another member does it or there is no leader.
    fn deactivate(&self) {
        let mut state = self.state.lock();
        (state.synced, state.checkpoint) = (None, None);
        state.error.clear();
        drop(state);
        if let Some(mut archive) = self.archive.try_lock() {
            archive.take();
        }
    }

    /// Makes the next write read the end of the archive from the repository again. Waits for a write in progress.
    pub(super) fn reset_writer(&self) {
        self.archive.lock().take();
        self.state.lock().checkpoint = None;
    }

    /// What this member has archived. Does not wait for a write in progress.
    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        self.state.lock().checkpoint.clone()
    }

    /// The state to report; `None`: this member does not archive.
    pub(super) fn report(&self) -> Option<BackupArchive> {
        let State { synced, revision, failures, error, .. } = self.state.lock().clone();
        let lag = synced?.elapsed().as_secs() as i64;
        Some(BackupArchive { revision, lag, failures: failures as i64, error })
    }
}

/// The metric families of the archive.
pub fn families(backups: Arc<Backups>) -> ExtraMetrics {
    type Value = fn(&State) -> f64;
    const FAMILIES: [(&str, Type, &str, Value); 4] = [
        (
            "dolmen_archive_lag_seconds",
            Type::Gauge,
            "Upper bound on the age of the oldest unarchived change; 0 where this member does not archive.",
            |state| state.synced.map_or(0.0, |synced| synced.elapsed().as_secs_f64()),
        ),
        ("dolmen_archive_last_revision", Type::Gauge, "The last revision that this member has archived.", |state| {
            state.revision as f64
        }),
        ("dolmen_archive_written_bytes_total", Type::Counter, "Bytes that this member has archived.", |state| {
            state.written_bytes as f64
        }),
        (
            "dolmen_archive_failures_total",
            Type::Counter,
            "Failed attempts of this member to archive changes.",
            |state| state.failures as f64,
        ),
    ];
    Box::new(move |page: &mut Page| {
        for (name, kind, help, value) in FAMILIES {
            page.family(name, kind, help);
            for worker in &backups.workers {
                page.sample(name, &[("repository", worker.url())], value(&worker.archiving.state.lock()));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn deactivating_does_not_wait_for_a_hung_repository() {
        let archiving = Archiving::default();
        let at_work = archiving.archive.lock();
        let (sender, receiver) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                archiving.deactivate();
                sender.send(())
            });
            let deactivated = receiver.recv_timeout(Duration::from_secs(10));
            drop(at_work);
            deactivated.expect("it waits for the one that is at work");
        });
    }
}
