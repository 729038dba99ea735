//! Runs tests on one mutant until one of them catches it.

use std::time::Duration;

use super::baseline::Test;
use super::process::{self, Outcome, Times};
use super::programs::Program;
use super::selector;
use super::verdicts::Verdict;
use crate::run::{Result, Scratch};

/// A test is charged its CPU time, or this part of its time by the clock if that is more.
const WAITING_DISCOUNT: u32 = 2;

pub struct Trial<'a> {
    /// The id of the mutant.
    pub id: String,
    /// The programs that have the mutant, if it is not wrapped.
    pub own_build: &'a [Program],
    pub scratch: &'a Scratch,
}

impl Trial<'_> {
    /// Runs `tests`, the cheapest first, and starts none after they have used `budget`. Returns a verdict with its reason.
    pub fn judge(&self, mut tests: Vec<&Test>, budget: Duration) -> Result<(Verdict, String)> {
        tests.sort_by_key(|test| cost(test.times));
        let mut spent = Duration::ZERO;
        for (done, test) in tests.iter().enumerate() {
            if spent > budget {
                return Ok((Verdict::Survived, format!("out of time after {done} of {} tests", tests.len())));
            }
            let (outcome, times) = self.attempt(test, true)?;
            spent += cost(times);
            if is_caught(outcome, |is_mutated| self.attempt(test, is_mutated).map(|(outcome, _)| outcome))? {
                return Ok((Verdict::Caught, format!("{outcome:?} in {} {}", test.program.name, test.name)));
            }
        }
        Ok((Verdict::Survived, format!("passed all {} tests", tests.len())))
    }

    fn attempt(&self, test: &Test, is_mutated: bool) -> Result<(Outcome, Times)> {
        let own = self.own_build.iter().find(|program| is_mutated && program.name == test.program.name);
        let mut command = own.unwrap_or(&test.program).command(&test.name, &self.scratch.tmp());
        command.env(selector::ACTIVE, if is_mutated { &self.id } else { "" });
        let cpu = 5 * test.times.cpu + Duration::from_secs(2);
        // Other trials share its core.
        let clock = super::TRIALS_PER_CORE * 5 * test.times.clock + Duration::from_secs(15);
        let ended = process::run(&mut command, Times { cpu, clock });
        self.scratch.clear();
        ended
    }
}

/// Whether the mutant has caused this outcome. A busy machine fails tests too, so the test must then pass without
/// the mutant, and fail with it once more.
fn is_caught(outcome: Outcome, mut repeat: impl FnMut(bool) -> Result<Outcome>) -> Result<bool> {
    Ok(match outcome {
        Outcome::Passed => false,
        Outcome::RanAway => true,
        Outcome::Failed | Outcome::Stalled => repeat(false)? == Outcome::Passed && repeat(true)? != Outcome::Passed,
    })
}

fn cost(times: Times) -> Duration {
    times.cpu.max(times.clock / WAITING_DISCOUNT)
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Failed, Passed, RanAway, Stalled};
    use super::*;

    #[test]
    fn a_failure_counts_only_if_the_mutant_explains_it() {
        let is_caught =
            |first, without, with| is_caught(first, |is_mutated| Ok(if is_mutated { with } else { without }));
        assert_eq!(is_caught(Failed, Passed, Failed), Ok(true));
        assert_eq!(is_caught(Stalled, Passed, Stalled), Ok(true));
        assert_eq!(is_caught(RanAway, Passed, RanAway), Ok(true));
        assert_eq!(is_caught(Failed, Passed, Passed), Ok(false));
        assert_eq!(is_caught(Stalled, Stalled, Stalled), Ok(false));
        assert_eq!(is_caught(Passed, Passed, Failed), Ok(false));
    }
}
