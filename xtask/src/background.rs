//! Runs stages that only compute in a second process, which uses the processor time that waiting scenarios leave.

use std::fs::File;
use std::process::{Child, Command, Stdio};

use crate::plan::{NO_BUILD, SUMMARY};
use crate::run::{self, Result, Scratch, Tally};

/// The second process. Its output is kept in a file, so that it does not mix with that of the other stages.
pub struct Background {
    child: Child,
    scratch: Scratch,
}

impl Background {
    /// Starts `cargo xtask COMMAND STAGES` at the lowest priority. `stages` must not be empty, which would select all.
    pub fn start(command: &str, stages: &[&str]) -> Result<Self> {
        let failed = |error| format!("cannot start the stages {}: {error}", stages.join(", "));
        let scratch = Scratch::new("background")?;
        let output = File::create(scratch.dir.join("output")).map_err(failed)?;
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"]).arg(std::env::current_exe().map_err(failed)?).args([command, NO_BUILD]).args(stages);
        nice.stdin(Stdio::null()).stderr(output.try_clone().map_err(failed)?).stdout(output);
        Ok(Self { child: nice.spawn().map_err(failed)?, scratch })
    }

    /// Waits for the stages, prints their output and counts their results. Returns their lines of the summary.
    pub fn finish(mut self) -> Result<String> {
        self.child.wait().map_err(|error| format!("cannot wait for the stages in the background: {error}"))?;
        let text = run::read(&self.scratch.dir.join("output"))?;
        let Some((log, summary, tally)) = split_output(&text) else {
            print!("{text}");
            return Err("the stages in the background ended without a result".into());
        };
        print!("{log}");
        tally.record();
        Ok(summary.lines().map(|line| format!("{line}  (in the background)\n")).collect())
    }
}

/// Splits what a plan prints into the stages' output, their lines of the summary, and the total.
fn split_output(text: &str) -> Option<(&str, &str, Tally)> {
    let (log, rest) = text.rsplit_once(SUMMARY)?;
    let (summary, end) = rest.rsplit_once("\n\n")?;
    let numbers: Vec<u64> = end.lines().last()?.split(' ').filter_map(|word| word.parse().ok()).collect();
    let [passed, failed, skipped] = numbers.try_into().ok()?;
    Some((log, summary, Tally { passed, failed, skipped }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_output_has_a_result() {
        let tally = Tally { passed: 3, failed: 1, skipped: 2 };
        let text = format!("log{SUMMARY}one\ntwo\n\nxtask ci took 5 s\n{tally}\n");
        assert_eq!(split_output(&text), Some(("log", "one\ntwo", tally)));
        assert_eq!(split_output(&format!("log{SUMMARY}one\n\nxtask ci took 5 s\n")), None);
        assert_eq!(split_output("log"), None);
    }
}
