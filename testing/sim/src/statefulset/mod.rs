//! Simulates the pods of a StatefulSet that manage their own membership.
//!
//! Real: raft, and the decisions of `dolmen-statefulset`. Simulated: what the server does around them (`pod`, `round`,
//! `member`), Kubernetes (`kubernetes`), an operator who follows the printed remedies (`operator`), and `faults`. Every wait
//! of the server is an event of its own, so observations are stale and steps interleave. There is no store and no WAL, which
//! keeps a seed at a few milliseconds.
//!
//! `checks` holds the guarantees, each with its exceptions. A *calm* seed has no faults, only scaling and restarts, and must
//! also keep its quorum. At the end the faults stop: the voters must become the ordinals below the replica count, and a write
//! must succeed.

mod checks;
mod faults;
mod kubernetes;
mod member;
mod mutants;
mod operator;
mod pod;
mod round;
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use mutants::Mutant;
use world::World;

use crate::{Failure, Options, Report, panicked};

/// How often each kind of event has happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters(pub BTreeMap<&'static str, u64>);

impl AddAssign<&Self> for Counters {
    fn add_assign(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }
}

impl fmt::Display for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(|(name, count)| format!("{count:>10} {name}")).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// Runs one seed to the end.
pub fn run(seed: u64, options: &Options<Mutant>) -> Report<Counters> {
    let mut world = World::new(seed, options);
    let result = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| Err(panicked(&*panic)));
    let virtual_nanos = world.queue.now;
    let failure = result.err().map(|what| Failure { what, at: virtual_nanos, last: world.trace.last() });
    Report {
        seed,
        failure,
        trace: world.trace.hash(),
        events: world.trace.events,
        virtual_nanos,
        stats: world.counters,
    }
}
