//! A time of day by which the history ages no faster than the monotonic clock runs.
//!
//! It is the monotonic time plus the lowest offset that the time of day has had from it during the retention time. So a step
//! forward counts only when everything from before it is that old anyway. It does count then, because a clock that was
//! behind at the start would otherwise keep the history for ever.

use std::collections::VecDeque;

use dolmen_env::Mono;

/// Number of periods into which the retention time is divided. A step counts up to one period late.
const PERIODS: u64 = 64;

#[derive(Default)]
pub(super) struct SteadyClock {
    /// The recent periods, oldest first: the monotonic time at which each ends, and its lowest offset, in milliseconds.
    periods: VecDeque<(u64, i64)>,
}

impl SteadyClock {
    /// Takes the time of day, and returns it without the forward steps of the last `keep_millis`.
    pub(super) fn time(&mut self, now: Mono, unix_millis: u64, keep_millis: u64) -> u64 {
        let now = now.0 / 1_000_000;
        let offset = unix_millis.wrapping_sub(now).cast_signed();
        while self.periods.pop_front_if(|(end, _)| end.saturating_add(keep_millis) <= now).is_some() {}
        match self.periods.back_mut() {
            Some((end, lowest)) if now < *end => *lowest = offset.min(*lowest),
            _ => self.periods.push_back((now + keep_millis.div_ceil(PERIODS), offset)),
        }
        now.saturating_add_signed(self.periods.iter().fold(offset, |lowest, (_, offset)| lowest.min(*offset)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: u64 = 6400;

    #[test]
    fn a_step_forward_counts_once_it_has_lasted_for_the_retention_time() {
        let mut clock = SteadyClock::default();
        let mut offset_at = |now: u64, offset: u64| clock.time(Mono(now * 1_000_000), now + offset, KEEP) - now;
        assert_eq!(offset_at(0, 500), 500);
        assert!((1..KEEP).all(|now| offset_at(now, 1 << 40) == 500));
        assert_eq!(offset_at(KEEP, 400), 400, "a step back counts at once");
        assert!((KEEP + 1..2 * KEEP).all(|now| offset_at(now, 1 << 40) == 400));
        assert_eq!(offset_at(2 * KEEP + KEEP / PERIODS, 1 << 40), 1 << 40);
    }

    #[test]
    fn a_drifting_clock_needs_bounded_memory() {
        for keep in [0, 1, KEEP, u64::MAX] {
            let mut clock = SteadyClock::default();
            for now in 0..3 * KEEP {
                assert!(clock.time(Mono(now * 1_000_000), 2 * now, keep) <= 2 * now);
                assert!(clock.periods.len() as u64 <= PERIODS + 2);
            }
        }
    }
}
