//! The bars that a run must meet.

use std::time::Duration;

pub const WRITE_P99: Duration = Duration::from_millis(50);
/// For events and for progress.
pub const DELAY_P99: Duration = Duration::from_millis(100);
pub const SLOWEST: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bar {
    WriteP99,
    EventP99,
    ProgressP99,
    Slowest,
    CancelledWatches,
    MissedEvents,
    Errors,
}

impl Bar {
    /// The field of the report that has this bar's figure.
    pub fn name(self) -> &'static str {
        match self {
            Self::WriteP99 => "write_p99_ms",
            Self::EventP99 => "event_p99_ms",
            Self::ProgressP99 => "progress_p99_ms",
            Self::Slowest => "slowest_ms",
            Self::CancelledWatches => "cancelled_watches",
            Self::MissedEvents => "missed_events",
            Self::Errors => "errors",
        }
    }
}

/// How many of a number of operations were slower than their bar.
#[derive(Clone, Copy, Debug, Default)]
pub struct Share {
    pub slow: u64,
    pub of: u64,
}

impl Share {
    fn exceeds_a_percent(self) -> bool {
        self.slow * 100 > self.of
    }
}

/// What a run is judged by. During a run, the shares are of all operations that it will have, so a bar that is missed
/// then would be missed at the end too.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub writes: Share,
    pub events: Share,
    pub progress: Share,
    pub slowest: Duration,
    pub cancelled_watches: u64,
    pub missed_events: u64,
    pub errors: u64,
}

impl Counts {
    /// The first bar that is missed; `None` if the run passes.
    pub fn first_missed(&self) -> Option<Bar> {
        let bars = [
            (Bar::WriteP99, self.writes.exceeds_a_percent()),
            (Bar::EventP99, self.events.exceeds_a_percent()),
            (Bar::ProgressP99, self.progress.exceeds_a_percent()),
            (Bar::Slowest, self.slowest > SLOWEST),
            (Bar::CancelledWatches, self.cancelled_watches > 0),
            (Bar::MissedEvents, self.missed_events > 0),
            (Bar::Errors, self.errors > 0),
        ];
        bars.into_iter().find_map(|(bar, missed)| missed.then_some(bar))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bar_alone_fails_a_run() {
        let (within, beyond) = (Share { slow: 10, of: 1_000 }, Share { slow: 11, of: 1_000 });
        let good = Counts { writes: within, events: within, progress: within, slowest: SLOWEST, ..Counts::default() };
        assert_eq!(good.first_missed(), None);
        for (counts, bar) in [
            (Counts { writes: beyond, errors: 1, ..good }, Bar::WriteP99),
            (Counts { events: beyond, ..good }, Bar::EventP99),
            (Counts { progress: beyond, ..good }, Bar::ProgressP99),
            (Counts { slowest: SLOWEST + Duration::from_millis(1), ..good }, Bar::Slowest),
            (Counts { cancelled_watches: 1, ..good }, Bar::CancelledWatches),
            (Counts { missed_events: 1, ..good }, Bar::MissedEvents),
            (Counts { errors: 1, ..good }, Bar::Errors),
        ] {
            assert_eq!(counts.first_missed(), Some(bar));
        }
    }
}
