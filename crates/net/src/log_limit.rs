//! Limits the rate of log lines that clients can cause.

use std::time::{Duration, Instant};

/// Maximum number of lines per second; the next line contains the number of omitted ones.
const LINES_PER_SECOND: u32 = 20;

/// Counts the lines written and omitted in the current second.
#[derive(Debug, Default)]
pub struct LogLimit {
    second: Option<Instant>,
    written: u32,
    left_out: u64,
}

impl LogLimit {
    /// Number of lines omitted before this one; `None` when this one must be omitted, too.
    pub fn next(&mut self, now: Instant) -> Option<u64> {
        if self.second.is_none_or(|began| now.duration_since(began) >= Duration::from_secs(1)) {
            self.second = Some(now);
            self.written = 0;
        }
        if self.written == LINES_PER_SECOND {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_rejections_does_not_flood_the_log() {
        let mut limit = LogLimit::default();
        let begin = Instant::now();
        let written = (0..1000).filter_map(|_| limit.next(begin)).count();
        assert_eq!(written, LINES_PER_SECOND as usize);
        assert_eq!(limit.next(begin + Duration::from_secs(1)), Some(980), "the next line tells of the others");
        assert_eq!(limit.next(begin + Duration::from_secs(1)), Some(0));
    }
}
