//! Rate limit for frames that are cheap to send and could be used to flood the server.

use std::time::Instant;

/// The burst size, and the refill rate per second. Counted are empty frames, and resets of streams that never became a
/// call. Resetting a call is free: the call is dropped, so it costs no more than one that completes.
pub const FRAME_BUDGET: (u32, u32) = (10_000, 1_000);

/// A token bucket: how many more empty frames and early stream resets a connection may send.
#[derive(Debug)]
pub struct FrameBudget {
    left: u32,
    since: Instant,
}

impl FrameBudget {
    /// Starts with the full allowance.
    pub fn new(now: Instant) -> Self {
        Self { left: FRAME_BUDGET.0, since: now }
    }

    /// Allows one more frame for a call that was started, so that a busy client may cancel in proportion.
    #[inline]
    pub fn earn(&mut self) {
        self.left = (self.left + 1).min(FRAME_BUDGET.0);
    }

    /// Counts one frame; false when it exceeds the allowance. The clock is read only when the initial allowance is used
    /// up.
    pub fn spend(&mut self, now: impl FnOnce() -> Instant) -> bool {
        if self.left == 0 {
            let now = now();
            let seconds = now.saturating_duration_since(self.since).as_secs();
            self.left = u32::try_from(seconds).unwrap_or(u32::MAX).saturating_mul(FRAME_BUDGET.1).min(FRAME_BUDGET.0);
            self.since = now;
        }
        match self.left.checked_sub(1) {
            Some(left) => {
                self.left = left;
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_budget_runs_out_and_refills_over_time() {
        let begin = Instant::now();
        let mut budget = FrameBudget::new(begin);
        let mut borne = |at: u64| {
            let now = begin + Duration::from_secs(at);
            (0..30_000).take_while(|_| budget.spend(|| now)).count()
        };
        assert_eq!(borne(0), 10_000);
        assert_eq!(borne(0), 0);
        assert_eq!(borne(3), 3_000);
        assert_eq!(borne(3), 0);
        assert_eq!(borne(3_000), 10_000);
    }
}
