//! When a disk answers a request.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// A disk that stalls answers nothing during the last [`STALL`] of each such period.
const STALL_PERIOD: Duration = Duration::from_secs(10);
const STALL: Duration = Duration::from_secs(2);
/// The throughput of a disk with a delay, as that of a small cloud volume.
const BYTES_PER_SECOND: f64 = 125e6;

/// How slow a disk is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Delay {
    /// The time of each read and write.
    millis: u64,
    /// Whether a request begins only after the previous one has ended.
    is_serial: bool,
    stalls: bool,
}

impl Delay {
    pub const NONE: Self = Self::parallel(0);

    pub const fn parallel(millis: u64) -> Self {
        Self { millis, is_serial: false, stalls: false }
    }

    pub const fn serial(millis: u64) -> Self {
        Self { is_serial: true, ..Self::parallel(millis) }
    }

    pub const fn with_stalls(self) -> Self {
        Self { stalls: true, ..self }
    }
}

impl std::fmt::Display for Delay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ms", self.millis)?;
        if self.is_serial {
            write!(f, ", one at a time")?;
        }
        if self.stalls {
            write!(f, ", and a stall of {STALL:?} every {STALL_PERIOD:?}")?;
        }
        Ok(())
    }
}

/// Computes the times of the answers, which never decrease.
pub struct Schedule {
    delay: Delay,
    start: Instant,
    /// When the disk can begin the next request.
    free_at: Instant,
}

impl Schedule {
    pub fn new(delay: Delay, now: Instant) -> Self {
        Self { delay, start: now, free_at: now }
    }

    /// When to answer a request for `bytes` that arrives `now`.
    pub fn answer_at(&mut self, now: Instant, bytes: usize) -> Instant {
        if self.delay.millis == 0 {
            return now;
        }
        let mut begin = now.max(self.free_at);
        let into_period = Duration::from_nanos(((begin - self.start).as_nanos() % STALL_PERIOD.as_nanos()) as u64);
        if self.delay.stalls && STALL_PERIOD - into_period <= STALL {
            begin += STALL_PERIOD - into_period;
        }
        let transferred = begin + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
        let answer = transferred + Duration::from_millis(self.delay.millis);
        self.free_at = if self.delay.is_serial { answer } else { transferred };
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(delay: Delay, arrivals: [u64; 3]) -> [u128; 3] {
        let start = Instant::now();
        let mut schedule = Schedule::new(delay, start);
        arrivals.map(|millis| (schedule.answer_at(start + Duration::from_millis(millis), 4096) - start).as_millis())
    }

    #[test]
    fn only_a_serial_disk_makes_requests_wait_for_each_other() {
        assert_eq!(answers(Delay::parallel(8), [0, 1, 30]), [8, 9, 38]);
        assert_eq!(answers(Delay::serial(8), [0, 1, 30]), [8, 16, 38]);
    }

    #[test]
    fn requests_share_the_throughput() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Delay::parallel(2), start);
        assert_eq!([1_010_000, 4096].map(|bytes| (schedule.answer_at(start, bytes) - start).as_millis()), [10, 10]);
    }

    #[test]
    fn a_stall_holds_requests_until_its_end() {
        assert_eq!(answers(Delay::parallel(2).with_stalls(), [7_999, 8_000, 19_999]), [8_001, 10_002, 20_002]);
        assert_eq!(answers(Delay::parallel(2), [7_999, 8_000, 19_999]), [8_001, 8_002, 20_001]);
    }
}
