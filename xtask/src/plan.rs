//! A list of named stages and how it is run: `test`, `ci` and `nightly` are such lists.
//!
//! A failed stage does not end the run, so that one run shows all failures. A stage that cannot run here is reported as
//! skipped, with the reason.

use std::process::{Command, ExitCode};
use std::time::Instant;

use crate::go;
use crate::run::{self, Result, Tally};

/// The name of the stage that [`Need::Build`] refers to.
pub const BUILD: &str = "build";

/// One step of a plan.
pub struct Stage {
    /// Selects the stage on the command line.
    pub name: &'static str,
    pub what: &'static str,
    pub needs: &'static [Need],
    pub run: fn() -> Result,
}

/// What a stage cannot run without.
pub enum Need {
    /// The plan's stage [`BUILD`], which runs even if it is not selected.
    Build,
    Go,
    /// A program that answers `--version`, and where to get it.
    Program(&'static str, &'static str),
    /// Anything else; the error says what is missing.
    Other(fn() -> Result),
}

impl Need {
    fn check(&self, built: bool) -> Result {
        match self {
            Need::Build if built => Ok(()),
            Need::Build => Err("the build failed".into()),
            Need::Go => go::check(),
            Need::Program(name, remedy) => match run::text(Command::new(name).arg("--version")) {
                Ok(_) => Ok(()),
                Err(_) => Err(format!("{name} is missing: {remedy}")),
            },
            Need::Other(check) => check(),
        }
    }
}

/// Runs the stages that `arguments` name, or all of them, and ends with a summary whose last line is
/// `N passed, N failed, N skipped`. `--list` prints the stages.
pub fn run(command: &str, stages: &[Stage], arguments: &[String]) -> ExitCode {
    if arguments == ["--list"] {
        stages.iter().for_each(|stage| println!("{:14} {}", stage.name, stage.what));
        return ExitCode::SUCCESS;
    }
    let selected = match select(stages, arguments) {
        Ok(selected) => selected,
        Err(why) => {
            eprintln!("xtask {command}: {why}");
            return ExitCode::from(2);
        }
    };
    let begin = Instant::now();
    let (mut summary, mut built) = (String::new(), false);
    for stage in selected {
        let (before, begin) = (Tally::now(), Instant::now());
        let (succeeded, note) = run_stage(stage, built);
        built |= succeeded && stage.name == BUILD;
        let (seconds, tally) = (begin.elapsed().as_secs_f64(), Tally::now().since(before));
        summary.push_str(&format!("{:14} {seconds:6.0} s  {tally}{note}\n", stage.name));
    }
    let total = Tally::now();
    println!("\n{summary}\nxtask {command} took {:.0} s\n{total}", begin.elapsed().as_secs_f64());
    run::flush();
    if total.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The named stages in the order of the plan, with the build if one of them needs it; all stages if none is named.
fn select<'a>(stages: &'a [Stage], names: &[String]) -> Result<Vec<&'a Stage>> {
    if let Some(unknown) = names.iter().find(|name| !stages.iter().any(|stage| stage.name == *name)) {
        let known: Vec<&str> = stages.iter().map(|stage| stage.name).collect();
        return Err(format!("unknown stage {unknown:?}: expected {}", known.join(", ")));
    }
    let named = |stage: &Stage| names.is_empty() || names.iter().any(|name| name == stage.name);
    let mut needs = stages.iter().filter(|stage| named(stage)).flat_map(|stage| stage.needs);
    let build = needs.any(|need| matches!(need, Need::Build));
    Ok(stages.iter().filter(|stage| named(stage) || build && stage.name == BUILD).collect())
}

/// Runs and counts a stage. Returns whether it succeeded, and a note for the summary.
fn run_stage(stage: &Stage, built: bool) -> (bool, String) {
    if let Err(why) = stage.needs.iter().try_for_each(|need| need.check(built)) {
        println!();
        run::skip(stage.name, &why);
        return (false, format!("  SKIPPED: {why}"));
    }
    let before = Tally::now();
    let outcome = run::stage(stage.name, stage.run);
    let counted = Tally::now().since(before);
    match outcome {
        Ok(()) => {
            // A stage without tests of its own, such as the formatter, is one check.
            run::count(u64::from(counted == Tally::default()), 0);
            (true, String::new())
        }
        Err(why) => {
            println!("{why}");
            run::count(0, u64::from(counted.failed == 0));
            (false, format!("  FAILED: {}", why.lines().next().unwrap_or_default()))
        }
    }
}

/// Runs all steps, even after one has failed, and returns all errors.
pub fn all(outcomes: impl IntoIterator<Item = Result>) -> Result {
    let errors: Vec<String> = outcomes.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAGES: &[Stage] = &[
        Stage { name: "lint", what: "", needs: &[], run: || Ok(()) },
        Stage { name: BUILD, what: "", needs: &[], run: || Err("no compiler".into()) },
        Stage { name: "suite", what: "", needs: &[Need::Build], run: || panic!("it must not run") },
    ];

    #[test]
    fn a_selected_stage_brings_its_build() {
        let selected = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            select(STAGES, &names).map(|stages| stages.iter().map(|stage| stage.name).collect::<Vec<_>>())
        };
        assert_eq!(selected(&[]), Ok(vec!["lint", BUILD, "suite"]));
        assert_eq!(selected(&["lint"]), Ok(vec!["lint"]));
        assert_eq!(selected(&["suite"]), Ok(vec![BUILD, "suite"]));
        assert_eq!(selected(&["suit"]), Err("unknown stage \"suit\": expected lint, build, suite".into()));
    }

    #[test]
    fn a_stage_that_cannot_run_is_skipped_and_not_passed() {
        let before = Tally::now();
        let succeeded: Vec<bool> = STAGES.iter().map(|stage| run_stage(stage, false).0).collect();
        assert_eq!(succeeded, [true, false, false]);
        assert_eq!(Tally::now().since(before), Tally { passed: 1, failed: 1, skipped: 1 });
    }
}
