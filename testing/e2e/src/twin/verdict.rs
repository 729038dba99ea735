//! Decides whether Dolmen is worse than etcd in a cell.

use super::cell::{ABANDONED_TTLS, Cell, END, EVENT_AT, Event, FAULT_AT};
use super::figures::Figures;
use super::retries::Run;
use crate::run::Result;

/// An election begins after a random 1 to 2 s, and a split vote costs up to 2 s more.
pub const PAUSE_MARGIN_SECONDS: f64 = 3.0;
/// The share of a run's calls that falls into such a pause, rounded up.
pub const FAILURE_MARGIN_POINTS: f64 = 8.0;
/// A new leader restarts the leases, so they vary as the pause does. Seeing their end takes up to a second.
pub const LEASE_MARGIN_SECONDS: f64 = 4.0;
/// One of the operator's calls may hang for 5 s during such a pause.
pub const EVENT_MARGIN_SECONDS: f64 = 8.0;
/// So may a call of the lock's holder.
pub const LOCK_MARGIN_SECONDS: f64 = 8.0;
/// A watch that lags by more is frozen. No election or catch-up takes that long.
pub const WATCH_MARGIN_SECONDS: f64 = 8.0;
/// A run in which the machine held up the client for this long is invalid.
const MAX_CLIENT_PAUSE_SECONDS: f64 = 1.0;

/// A way in which Dolmen is known to be worse.
pub struct Exception {
    /// A pattern for [`Cell::matches`].
    pub cells: &'static str,
    /// The only measures that may be worse.
    pub measures: &'static [&'static str],
    /// Whether Dolmen's figures are within what the reason explains.
    explains: fn(&Figures) -> bool,
    pub reason: &'static str,
}

/// A leader whose disk hangs hands over after the request timeout and an election timeout.
const HANDOVER_AT: f64 = FAULT_AT + 8.0;

pub const EXCEPTIONS: &[Exception] = &[
    Exception {
        cells: "hung-disk/leader",
        measures: &["late expiry"],
        explains: |dolmen| {
            (0..2).all(|at| dolmen.lifetimes[at] <= HANDOVER_AT + f64::from(ABANDONED_TTLS[at]) + LEASE_MARGIN_SECONDS)
        },
        reason: "a trade-off. etcd's leader stops working and is replaced within 2 s. Dolmen's keeps serving,\n  \
        and hands over after 8 s, so that a merely slow disk moves no leadership. The new leader restarts the leases \
        that much later.\n  They must end within their TTL and the margin after those 8 s.",
    },
    Exception {
        cells: "cut-link/follower/rolling-restart",
        measures: &["failed calls", "late expiry"],
        explains: |dolmen| {
            dolmen.failed_calls <= 100.0 / 3.0 * (END - EVENT_AT) / (END - FAULT_AT)
                && only_the_event_restarts_leases(dolmen)
        },
        reason: "the same outcome, sooner. On both sides the leader's\n  \
        restart elects a follower that cannot reach the other one, and the rolling restart stops there. etcd takes 7 s \
        to stop each member,\n  and so gets there 15 s later. At most a third of the calls after the event may fail.",
    },
    Exception {
        cells: "full-disk/follower/move-leader",
        measures: &["late expiry"],
        explains: only_the_event_restarts_leases,
        reason: "etcd's member has exited, so leadership cannot move to it.\n  \
        Dolmen's still serves and takes over, which restarts the leases as in `none/leader/move-leader`.",
    },
    Exception {
        cells: "full-disk/leader/replace-faulty",
        measures: &["late expiry"],
        explains: only_the_event_restarts_leases,
        reason: "etcd's leader exits at the fault. Dolmen's leads until it is\n  \
        removed, which restarts the leases as in `none/leader/replace-faulty`.",
    },
    Exception {
        cells: "very-slow-disk/leader/replace-faulty",
        measures: &["late expiry"],
        explains: only_the_event_restarts_leases,
        reason: "the same, where etcd's leader loses an election at the fault.",
    },
];

fn only_the_event_restarts_leases(dolmen: &Figures) -> bool {
    dolmen.lifetimes[0] < EVENT_AT
        && dolmen.lifetimes[1] <= EVENT_AT + f64::from(ABANDONED_TTLS[1]) + LEASE_MARGIN_SECONDS
}

pub struct Outcome {
    pub cell: Cell,
    pub attempt: usize,
    pub dolmen: Figures,
    pub etcd: Figures,
    /// The measures by which Dolmen is worse, exceptions included.
    pub worse: Vec<&'static str>,
}

impl Outcome {
    pub fn new(cell: &Cell, attempt: usize, dolmen: Figures, etcd: Figures) -> Result<Self> {
        let outcome = Self { cell: cell.clone(), attempt, worse: worse(cell.event, &dolmen, &etcd), dolmen, etcd };
        let held_up = outcome.dolmen.client_pause.max(outcome.etcd.client_pause);
        let slowest_kill = outcome.dolmen.slowest_kill.max(outcome.etcd.slowest_kill);
        match outcome.run() {
            Run::Violated => Ok(outcome),
            _ if outcome.etcd.falsely_healthy => {
                Err("the fault had no effect on etcd, so the run proves nothing".to_owned())
            }
            _ if held_up >= MAX_CLIENT_PAUSE_SECONDS => {
                Err(format!("the machine held up the client for {held_up:.1} s; use fewer --jobs"))
            }
            _ if slowest_kill >= PAUSE_MARGIN_SECONDS => {
                Err(format!("the machine took {slowest_kill:.1} s to kill a member; use fewer --jobs"))
            }
            _ => Ok(outcome),
        }
    }

    pub fn run(&self) -> Run {
        if !violations(&self.dolmen, Some(&self.etcd)).is_empty() {
            Run::Violated
        } else if self.passes() {
            Run::Passed
        } else {
            Run::Failed
        }
    }

    pub fn passes(&self) -> bool {
        let excepted = |measure| {
            EXCEPTIONS
                .iter()
                .any(|it| it.measures.contains(&measure) && self.cell.matches(it.cells) && (it.explains)(&self.dolmen))
        };
        self.worse.iter().copied().all(excepted)
    }
}

/// The failures that are never retried. All but a frozen watch show without etcd's figures.
pub fn violations(dolmen: &Figures, etcd: Option<&Figures>) -> Vec<&'static str> {
    let held_up = dolmen.client_pause.max(dolmen.slowest_kill);
    let frozen =
        |(ours, theirs): (f64, f64)| theirs <= WATCH_MARGIN_SECONDS && ours - held_up > theirs + WATCH_MARGIN_SECONDS;
    let measures = [
        ("lost write", dolmen.lost_write),
        ("early expiry", (0..2).any(|lease| dolmen.lifetimes[lease] < f64::from(ABANDONED_TTLS[lease]))),
        ("frozen watch", etcd.is_some_and(|etcd| dolmen.watch_lags.into_iter().zip(etcd.watch_lags).any(frozen))),
        ("falsely healthy", dolmen.falsely_healthy),
        ("panic", dolmen.panicked),
    ];
    measures.into_iter().filter_map(|(name, violated)| violated.then_some(name)).collect()
}

fn worse(event: Event, dolmen: &Figures, etcd: &Figures) -> Vec<&'static str> {
    let exceeds = |figure: &dyn Fn(&Figures) -> f64, margin| figure(dolmen) > figure(etcd) + margin;
    // Restarting the leader restarts the leases that are left, and a quicker rolling restart gets there sooner.
    let restarted = dolmen.event_seconds.filter(|_| event == Event::RollingRestart);
    let due = [0.0, restarted.map_or(0.0, |seconds| EVENT_AT + seconds + f64::from(ABANDONED_TTLS[1]))];
    let late = |lease: usize| dolmen.lifetimes[lease] > etcd.lifetimes[lease].max(due[lease]) + LEASE_MARGIN_SECONDS;
    // A frozen watch blocks etcd's lock too, and chance decides from when on.
    let etcd_delivers = etcd.watch_lags.iter().all(|lag| *lag <= WATCH_MARGIN_SECONDS);
    let measures = [
        ("pause", (0..2).any(|phase| exceeds(&|side| side.pauses[phase], PAUSE_MARGIN_SECONDS))),
        ("failed calls", exceeds(&|side| side.failed_calls, FAILURE_MARGIN_POINTS)),
        ("burst", exceeds(&|side| side.failed_in_burst.unwrap_or(0.0), FAILURE_MARGIN_POINTS)),
        ("late expiry", (0..2).any(late)),
        ("lost leases", dolmen.lost_leases > etcd.lost_leases),
        ("failed probes", exceeds(&|side| side.failed_probes, FAILURE_MARGIN_POINTS)),
        ("lock", etcd_delivers && exceeds(&|side| side.lock_pause, LOCK_MARGIN_SECONDS)),
        ("event", exceeds(&|side| side.event_seconds.unwrap_or(END - EVENT_AT), EVENT_MARGIN_SECONDS)),
    ];
    measures
        .into_iter()
        .filter_map(|(name, worse)| worse.then_some(name))
        .chain(violations(dolmen, Some(etcd)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_and_the_lock_must_advance_wherever_those_of_etcd_do() {
        let side =
            |watch_lags, lock_pause| Figures { watch_lags, lock_pause, lifetimes: [7.0, 19.0], ..Figures::default() };
        let beside = |etcd| worse(Event::Burst, &side([40.0, 0.0, 0.0], 40.0), &etcd);
        assert_eq!(beside(side([1.0, 0.0, 0.0], 1.0)), ["lock", "frozen watch"]);
        assert_eq!(beside(side([0.0, 40.0, 0.0], 20.0)), ["frozen watch"]);
        assert!(beside(side([20.0, 0.0, 0.0], 20.0)).is_empty());
    }

    #[test]
    fn a_busy_machine_excuses_no_violation() {
        let etcd = Figures { lifetimes: [7.0, 19.0], client_pause: 2.0, ..Figures::default() };
        let run = |dolmen| Outcome::new(&crate::twin::cell::all()[0], 1, dolmen, etcd.clone()).map(|it| it.run());
        assert!(run(etcd.clone()).is_err());
        for dolmen in [
            Figures { lost_write: true, ..etcd.clone() },
            Figures { lifetimes: [5.0, 19.0], ..etcd.clone() },
            Figures { watch_lags: [0.0, 0.0, 11.0], ..etcd.clone() },
            Figures { falsely_healthy: true, ..etcd.clone() },
            Figures { panicked: true, ..etcd.clone() },
        ] {
            assert_eq!(run(dolmen), Ok(Run::Violated));
        }
    }

    #[test]
    fn an_exception_is_limited_to_its_cells_its_measure_and_its_bound() {
        let passes = |name, long, lost_leases| {
            let cells = crate::twin::cell::select(name).expect("a cell");
            let etcd = Figures { lifetimes: [11.0, 23.0], ..Figures::default() };
            let dolmen = Figures { lifetimes: [6.0, long], lost_leases, ..Figures::default() };
            Outcome::new(&cells[0], 1, dolmen, etcd).expect("a valid run").passes()
        };
        assert!(passes("hung-disk/leader/burst", 31.0, 0));
        assert!(!passes("hung-disk/leader/burst", 33.0, 0));
        assert!(!passes("hung-disk/leader/burst", 31.0, 1));
        assert!(!passes("hung-disk/follower/burst", 31.0, 0));
    }

    #[test]
    fn only_a_difference_beyond_the_margin_is_worse() {
        let etcd =
            Figures { pauses: [1.0, 20.0], lifetimes: [7.0, 19.0], event_seconds: Some(1.0), ..Figures::default() };
        let rolling = |long| worse(Event::RollingRestart, &Figures { lifetimes: [7.0, long], ..etcd.clone() }, &etcd);
        assert_eq!((rolling(38.0), rolling(39.0)), (vec![], vec!["late expiry"]));
        let worse = |dolmen: &Figures, etcd| worse(Event::Burst, dolmen, etcd);
        assert!(worse(&Figures { pauses: [4.0, 0.0], ..etcd.clone() }, &etcd).is_empty());
        assert_eq!(worse(&Figures { pauses: [4.1, 0.0], ..etcd.clone() }, &etcd), ["pause"]);
        assert_eq!(worse(&Figures { lifetimes: [5.0, 24.0], ..etcd.clone() }, &etcd), ["late expiry", "early expiry"]);
        assert_eq!(worse(&Figures { event_seconds: None, ..etcd.clone() }, &etcd), ["event"]);
    }
}
