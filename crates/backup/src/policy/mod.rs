//! Decides when a member makes a base, runs a drill, or may prune. It has no clock: times are arguments, in milliseconds
//! since 1970.

pub(crate) mod retention;
pub(crate) mod schedule;

use std::time::Duration;

use crate::format::manifest::Base;
use crate::policy::retention::Retention;
use crate::policy::schedule::Schedule;

/// The longest pause between two checks whether something is due.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause between two checks of a bucket.
const BUCKET_INTERVAL: Duration = Duration::from_secs(40);
/// The longest pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// A gap between two bases up to this is no sign of a wrong clock: a base can take longer than a short interval.
const TOLERATED_GAP: Duration = Duration::from_secs(2 * 3600);

/// What a member does with a repository on its own.
#[derive(Clone, Debug)]
pub struct Policy {
    pub bases: Schedule,
    /// `None`: drills run only on request.
    pub drills: Option<Schedule>,
    pub retention: Retention,
}

impl Policy {
    /// The pause before the next check. `failed`: the last one ended with an error.
    pub fn pause(&self, now_ms: u64, failed: bool) -> Duration {
        let interval = self.bases.interval(now_ms);
        if failed { RETRY_INTERVAL.min(interval) } else { POLL_INTERVAL.min(interval / 10) }
    }

    /// The pause between two rounds of a [`crate::Monitor`] in a bucket, where each request is charged.
    pub fn bucket_pause(&self, now_ms: u64) -> Duration {
        BUCKET_INTERVAL.min(self.bases.interval(now_ms) / 10)
    }

    /// Whether to make a base. `newest_ms`: the time of the newest one, whichever member made it.
    pub fn is_base_due(&self, newest_ms: Option<u64>, now_ms: u64, is_leader: bool) -> bool {
        newest_ms.is_none_or(|newest_ms| self.bases.is_due(newest_ms, now_ms, is_leader))
    }

    /// Whether to run a drill. Only the leader does, and not for encrypted backups, because members have no key.
    pub fn is_drill_due(&self, newest: Option<&Base>, last_drill_ms: u64, now_ms: u64, is_leader: bool) -> bool {
        is_leader
            && newest.is_some_and(|base| !base.is_encrypted())
            && self.drills.as_ref().is_some_and(|drills| drills.is_due(last_drill_ms, now_ms, true))
    }

    /// Whether to prune after making a base at `now_ms`.
    ///
    /// If the clock were days ahead for a moment, the backups of these days would be removed. If they have really
    /// passed, the next base confirms that.
    pub fn may_prune(&self, previous_base_ms: Option<u64>, now_ms: u64) -> bool {
        let usual_ms = TOLERATED_GAP.max(2 * self.bases.interval(now_ms)).as_millis() as u64;
        previous_base_ms.is_none_or(|previous_ms| now_ms <= previous_ms.saturating_add(usual_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn every(seconds: u64) -> Policy {
        let retention = "daily=3".parse().expect("a rule");
        Policy { bases: Schedule::Every(Duration::from_secs(seconds)), drills: None, retention }
    }

    #[test]
    fn the_leader_makes_a_base_before_the_others() {
        let due = |newest, is_leader| every(3600).is_base_due(newest, 2 * HOUR_MS + 1, is_leader);
        assert_eq!([due(None, false), due(Some(HOUR_MS), true), due(Some(HOUR_MS), false)], [true, true, false]);
    }

    #[test]
    fn short_intervals_shorten_the_pauses() {
        let pauses = |seconds| [false, true].map(|failed| every(seconds).pause(0, failed).as_secs());
        assert_eq!([pauses(3600), pauses(20)], [[10, 300], [2, 20]]);
    }

    #[test]
    fn nothing_is_pruned_right_after_a_jump_of_the_clock() {
        let may = |hours| every(3600).may_prune(Some(HOUR_MS), hours * HOUR_MS);
        assert_eq!([may(3), may(4)], [true, false]);
    }

    #[test]
    fn bases_that_take_several_intervals_are_pruned() {
        let may = |minutes: u64| every(60).may_prune(Some(HOUR_MS), HOUR_MS + minutes * 60_000);
        assert_eq!([may(10), may(120), may(121)], [true, true, false]);
    }
}
