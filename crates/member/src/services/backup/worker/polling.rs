//! Decides when to survey a repository, which lists all of it.
//!
//! A bucket is monitored by the leader, and the others survey it when the leader has. A member monitors a repository itself
//! if the leader does not, or if it is a directory, which may be on its own disk.

use std::time::{Duration, Instant};

use dolmen_backup::{Finding, Monitor};
use dolmen_env::RealClock;

use super::RepositoryWorker;

/// Where surveys (full listings of the repository) run on a timer, the pause is this many times what the last one took,
/// up to a limit.
const PAUSE_FACTOR: u32 = 100;
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// The pause between two checks of the archive since the newest base backup, as a multiple of the RPO.
const ARCHIVE_FACTOR: u32 = 30;

#[derive(Default)]
pub(super) struct Polling {
    /// `None` until a survey has found a base backup, and after one has failed.
    pub(super) monitor: Option<Monitor>,
    next_survey: Option<Instant>,
    last_round: Option<Instant>,
    last_archive_check: Option<Instant>,
    /// When the leader had last listed the repository, as known when this member last listed it.
    leader_survey: Option<u64>,
}

impl Polling {
    /// Drops the monitor, and returns the missing objects that this member was responsible for reporting.
    pub(super) fn begin_survey(&mut self) -> Vec<Finding> {
        self.monitor.take().filter(|_| self.leader_survey.is_none()).map(|last| last.missing).unwrap_or_default()
    }

    /// The state after a survey. `repeat`: when it began, if the next one runs on a timer.
    pub(super) fn after_survey(monitor: Option<Monitor>, leader_survey: Option<u64>, repeat: Option<Instant>) -> Self {
        let now = Instant::now();
        let next_survey = repeat.map(|begin| now + MAX_PAUSE.min(PAUSE_FACTOR * begin.elapsed()));
        Self { monitor, next_survey, last_round: Some(now), last_archive_check: Some(now), leader_survey }
    }
}

/// Whether a pause is over; the next one then begins.
fn has_passed(last: &mut Option<Instant>, pause: Duration) -> bool {
    let has_passed = last.is_none_or(|last| last.elapsed() >= pause);
    if has_passed {
        *last = Some(Instant::now());
    }
    has_passed
}

impl RepositoryWorker {
    pub(super) fn leader_survey(&self) -> Option<u64> {
        self.shared_report()?.survey
    }

    /// Polls the repository if that is this member's job. Errors are left to the survey, which reports them.
    pub(super) fn is_survey_due(&self) -> bool {
        let polling = &mut *self.polling.lock();
        let Some(monitor) = &mut polling.monitor else { return true };
        if let Some(survey) = self.leader_survey() {
            return polling.leader_survey != Some(survey);
        }
        let inherits_repair = polling.leader_survey.is_some() && !monitor.missing.is_empty();
        if inherits_repair || polling.next_survey.is_some_and(|next| next <= Instant::now()) {
            return true;
        }
        let is_bucket = dolmen_backup::folder(&self.url).is_none();
        if is_bucket && !has_passed(&mut polling.last_round, self.policy.bucket_pause(RealClock::unix_millis())) {
            return false;
        }
        let pause = if is_bucket { MAX_PAUSE } else { self.rpo * ARCHIVE_FACTOR };
        let checkpoint = self.archiving.checkpoint().filter(|_| has_passed(&mut polling.last_archive_check, pause));
        monitor.has_changed().unwrap_or(true) || checkpoint.is_some_and(|it| !monitor.reaches(&it).unwrap_or(false))
    }
}
