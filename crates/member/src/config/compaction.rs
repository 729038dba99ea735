//! The schedule of `--auto-compaction-mode` and `--auto-compaction-retention`, with etcd's timing. It has no clock.
//!
//! ```text
//! periodic, retention D   looks every D/10, or 6 minutes when D is longer than an hour
//!                         first after D, then every D or every hour: to the revision of D ago
//! revision, retention N   looks every 5 minutes: to the current revision - N
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use dolmen_cli::golang::{format_duration, parse_duration, parse_int};

const HOUR: Duration = Duration::from_secs(3600);
/// Number of checks in one period.
const CHECKS_PER_PERIOD: u32 = 10;
/// Interval between checks in the mode `revision`.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Decides when to compact, and up to which revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    Periodic(Periodic),
    /// Keeps `retention` revisions; `last` is the revision of the last compaction.
    Revision {
        retention: i64,
        last: i64,
    },
}

/// Compacts to the revision of one period ago.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Periodic {
    pub period: Duration,
    /// The revisions at the checks of the last period; the first is the revision of one period ago.
    revisions: VecDeque<i64>,
    /// Revision and time of the last compaction; initially that of the start.
    last: (i64, Duration),
    /// The first compaction has been attempted: from then on, at most an hour passes between two.
    began: bool,
}

impl Schedule {
    /// Parses the two flags; `None` for a retention of 0, which disables compaction. So does an empty mode, as in etcd
    /// 3.5, and a negative time, with which etcd would compact continuously.
    ///
    /// # Errors
    /// etcd's message.
    pub fn parse(mode: &str, retention: &str) -> Result<Option<Self>, String> {
        let retention = if retention.is_empty() { "0" } else { retention };
        let whole = parse_int(retention, 10).ok().filter(|number| *number >= 0);
        let periodic = match mode {
            "periodic" => true,
            "revision" => false,
            "" => {
                tracing::warn!("automatic compaction is off, because --auto-compaction-mode is empty");
                return Ok(None);
            }
            other => return Err(format!("unknown auto-compaction-mode {other:?}")),
        };
        let retention = match whole {
            Some(hours) if periodic => hours.wrapping_mul(HOUR.as_nanos() as i64),
            Some(revisions) => revisions,
            // As in etcd, a duration given in the mode `revision` counts as a number of nanoseconds.
            None => parse_duration(retention).map_err(|error| format!("error parsing CompactionRetention: {error}"))?,
        };
        let Ok(nanos) = u64::try_from(retention) else {
            let retention = format_duration(retention);
            tracing::warn!(retention, "automatic compaction is off, because --auto-compaction-retention is negative");
            return Ok(None);
        };
        Ok((retention != 0).then(|| {
            if periodic {
                Self::Periodic(Periodic::new(Duration::from_nanos(nanos)))
            } else {
                Self::Revision { retention, last: 0 }
            }
        }))
    }

    /// Interval between checks.
    pub fn interval(&self) -> Duration {
        match self {
            Self::Periodic(periodic) => periodic.interval(),
            Self::Revision { .. } => REVISION_INTERVAL,
        }
    }

    /// Records the revision at the beginning of an interval.
    pub fn note(&mut self, revision: i64) {
        if let Self::Periodic(periodic) = self {
            periodic.note(revision);
        }
    }

    /// At the end of an interval: the revision to compact to, if a compaction is due. `now` is the time since the
    /// start.
    pub fn due(&mut self, now: Duration, revision: i64) -> Option<i64> {
        match self {
            Self::Periodic(periodic) => periodic.due(now),
            Self::Revision { retention, last } => {
                let target = revision - *retention;
                (target > 0 && target != *last).then_some(target)
            }
        }
    }

    /// Records a successful compaction.
    pub fn done(&mut self, now: Duration, revision: i64) {
        match self {
            Self::Periodic(periodic) => periodic.last = (revision, now),
            Self::Revision { last, .. } => *last = revision,
        }
    }
}

impl Periodic {
    fn new(period: Duration) -> Self {
        Self { period, revisions: VecDeque::new(), last: (0, Duration::ZERO), began: false }
    }

    fn interval(&self) -> Duration {
        self.period.min(HOUR) / CHECKS_PER_PERIOD
    }

    fn note(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        // With a retention below ten nanoseconds the interval is 0.
        let checks = self.period.as_nanos() / self.interval().as_nanos().max(1);
        if self.revisions.len() as u128 > checks + 1 {
            self.revisions.pop_front();
        }
    }

    fn due(&mut self, now: Duration) -> Option<i64> {
        let target = *self.revisions.front()?;
        let wait = if self.began { self.period.min(HOUR) } else { self.period };
        if now.saturating_sub(self.last.1) < wait || target == self.last.0 {
            return None;
        }
        self.began = true;
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Runs a schedule for a number of intervals with 100 revisions each, and returns the compactions as (interval,
    /// revision). `fails`: intervals in which the compaction fails.
    fn compacted(schedule: &mut Schedule, intervals: u32, fails: &[u32]) -> Vec<(u32, i64)> {
        let mut compacted = Vec::new();
        for interval in 1..=intervals {
            schedule.note(i64::from(interval - 1) * 100 + 1);
            let now = schedule.interval() * interval;
            if let Some(revision) = schedule.due(now, i64::from(interval) * 100 + 1)
                && !fails.contains(&interval)
            {
                schedule.done(now, revision);
                compacted.push((interval, revision));
            }
        }
        compacted
    }

    fn periodic(retention: &str) -> Schedule {
        Schedule::parse("periodic", retention).unwrap().unwrap()
    }

    #[test]
    fn a_period_of_an_hour_or_less_is_kept_between_one_and_two_times() {
        for (retention, interval) in [("1", 6 * MINUTE), ("5m", MINUTE / 2)] {
            let mut schedule = periodic(retention);
            assert_eq!(schedule.interval(), interval);
            assert_eq!(compacted(&mut schedule, 30, &[]), [(10, 1), (20, 901), (30, 1901)]);
        }
    }

    #[test]
    fn a_longer_period_is_compacted_every_hour() {
        let mut schedule = periodic("3h");
        assert_eq!(schedule.interval(), 6 * MINUTE);
        assert_eq!(compacted(&mut schedule, 50, &[]), [(30, 1), (40, 901), (50, 1901)]);
    }

    #[test]
    fn a_failed_compaction_is_retried_and_a_successful_one_is_not_repeated() {
        assert_eq!(compacted(&mut periodic("1h"), 25, &[10, 11]), [(12, 101), (22, 1101)]);
        let mut schedule = periodic("1h");
        schedule.done(Duration::ZERO, 7);
        for interval in 1..100 {
            schedule.note(7);
            assert_eq!(schedule.due(schedule.interval() * interval, 7), None, "nothing has changed since");
        }
    }

    #[test]
    fn revision_mode_keeps_the_configured_number_of_revisions() {
        let mut schedule = Schedule::parse("revision", "250").unwrap().unwrap();
        assert_eq!(schedule.interval(), 5 * MINUTE);
        assert_eq!(compacted(&mut schedule, 5, &[4]), [(3, 51), (5, 251)]);
        assert_eq!(schedule.due(Duration::ZERO, 501), None, "nothing has changed since");
    }

    #[test]
    fn flags_read_as_in_etcd() {
        for (mode, retention) in [("periodic", "0"), ("revision", "0"), ("periodic", ""), ("periodic", "0s")] {
            assert_eq!(Schedule::parse(mode, retention), Ok(None));
        }
        assert_eq!(periodic("2"), periodic("2h"));
        assert_eq!(Schedule::parse("revision", "1us"), Schedule::parse("revision", "1000"));
        for (mode, retention, wanted) in [
            ("period", "1", "unknown auto-compaction-mode \"period\""),
            ("periodic", "x", "error parsing CompactionRetention: time: invalid duration \"x\""),
            ("periodic", "1.5", "error parsing CompactionRetention: time: missing unit in duration \"1.5\""),
        ] {
            assert_eq!(Schedule::parse(mode, retention).unwrap_err(), wanted);
        }
    }

    #[test]
    fn an_empty_mode_or_a_negative_time_switches_compaction_off() {
        for (mode, retention) in [("", ""), ("", "1"), ("periodic", "-1h"), ("revision", "-1s")] {
            assert_eq!(Schedule::parse(mode, retention), Ok(None), "{mode} {retention}");
        }
    }
}
