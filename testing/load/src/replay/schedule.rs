//! What happens when. Each kind of step repeats at even intervals, and the schedule merges them in the order of time.

use std::time::Duration;

use super::objects::Stage;
use super::rates::Rates;

/// After this time, every kind of step but compaction is at its rate.
pub const WARM_UP: Duration = Duration::from_secs(4);
/// Time of the first compaction mark.
const FIRST_MARK_SECONDS: f64 = 5.0;

/// A kind of step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    RenewLease,
    UpdateNode,
    /// Writes this stage of a pod: of a new one up to [`Stage::Running`], and after that of the oldest.
    PutPod(Stage),
    DeletePod,
    /// Creates the nth event of a new pod.
    Event(usize),
    Get,
    CacheRead,
    PeriodicCacheRead,
    List,
    /// Marks the current revision, and compacts to the previous mark.
    Compact,
}

/// The nth step of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub kind: Kind,
    pub number: u64,
}

/// Seconds from the creation of a new pod to each step of its lifecycle. The writes of one pod are a second apart, so
/// that none waits for another in a run that passes. The odd fractions keep the kinds from falling on the same instants.
const LIFECYCLE: [(Kind, f64); 11] = [
    (Kind::PutPod(Stage::Created), 0.0),
    (Kind::PutPod(Stage::Bound), 1.013_7),
    (Kind::PutPod(Stage::Starting), 2.047_3),
    (Kind::PutPod(Stage::Running), 3.081_9),
    (Kind::PutPod(Stage::Terminating), 0.355_1),
    (Kind::PutPod(Stage::Terminated), 1.428_3),
    (Kind::DeletePod, 2.566_4),
    (Kind::Event(0), 1.170_9),
    (Kind::Event(1), 2.292_8),
    (Kind::Event(2), 2.634_6),
    (Kind::Event(3), 2.919_2),
];

struct Series {
    next: Step,
    next_seconds: f64,
    first_seconds: f64,
    per_second: f64,
}

/// All steps with their times since the start, without end.
pub struct Schedule(Vec<Series>);

impl Schedule {
    pub fn new(rates: &Rates, compact_every: Duration) -> Self {
        let others = [
            (Kind::RenewLease, 0.000_3, rates.leases),
            (Kind::UpdateNode, 0.021_1, rates.node_updates),
            (Kind::Get, 0.043_4, rates.gets),
            (Kind::CacheRead, 0.507_7, rates.cache_reads),
            (Kind::PeriodicCacheRead, 0.731_3, rates.periodic_cache_reads),
            (Kind::List, 0.863_9, rates.lists),
            (Kind::Compact, FIRST_MARK_SECONDS, 1.0 / compact_every.as_secs_f64()),
        ];
        let all = LIFECYCLE.into_iter().map(|(kind, first)| (kind, first, rates.lifecycles)).chain(others);
        let series = all.filter(|(_, _, per_second)| *per_second > 0.0).map(|(kind, first_seconds, per_second)| {
            Series { next: Step { kind, number: 0 }, next_seconds: first_seconds, first_seconds, per_second }
        });
        Self(series.collect())
    }
}

impl Iterator for Schedule {
    type Item = (Duration, Step);

    fn next(&mut self) -> Option<Self::Item> {
        let series = self.0.iter_mut().min_by(|a, b| a.next_seconds.total_cmp(&b.next_seconds))?;
        let item = (Duration::from_secs_f64(series.next_seconds), series.next);
        series.next.number += 1;
        series.next_seconds = series.first_seconds + series.next.number as f64 / series.per_second;
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(rates: &Rates, compact_every: u64, seconds: u64) -> Vec<(Duration, Step)> {
        Schedule::new(rates, Duration::from_secs(compact_every)).take_while(|(at, _)| at.as_secs() < seconds).collect()
    }

    #[test]
    fn steps_come_in_order_and_at_their_rates() {
        let rates = Rates::of(1_000);
        let steps = steps(&rates, 30, 75);
        assert!(steps.is_sorted_by_key(|(at, _)| *at));
        let per_second = |wanted: fn(Kind) -> bool| {
            steps.iter().filter(|(at, step)| *at >= WARM_UP && wanted(step.kind)).count() as f64 / 71.0
        };
        let writes = per_second(|kind| {
            matches!(kind, Kind::RenewLease | Kind::UpdateNode | Kind::PutPod(_) | Kind::DeletePod | Kind::Event(_))
        });
        assert!((writes - rates.writes()).abs() < 0.2, "{writes}");
        assert!((per_second(|kind| kind == Kind::Get) - 100.0).abs() < 0.1);
        let marks = steps.iter().filter(|(_, step)| step.kind == Kind::Compact).map(|(at, _)| at.as_secs_f64().round());
        assert_eq!(marks.collect::<Vec<_>>(), [5.0, 35.0, 65.0]);
    }

    #[test]
    fn idle_nodes_only_renew_and_report() {
        let steps = steps(&Rates::idle(10), 300, 900);
        let count = |kind| steps.iter().filter(|(_, step)| step.kind == kind).count();
        assert_eq!([Kind::RenewLease, Kind::UpdateNode, Kind::Compact].map(count), [900, 30, 3]);
        assert_eq!(steps.len(), 933);
    }
}
