//! Runs a cluster with clients and faults in a machine whose time and randomness depend only on a seed.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::machine::{self, Architecture, Machine};
use crate::go;
use crate::run::{self, Result, Scratch};

/// What the guest prints; see `testing/interop/cmd/vm/guest` and `testing/labs/vm/init.sh`.
const VIOLATION: &str = "VIOLATION";
const FINISHED: &str = " finished\n";
const RESULTS: &str = "=== results\n";
const END: &str = "=== end\n";

/// The same in each run. The clock may jump back by years.
const START: &str = "base=2030-01-01T00:00:00,clock=vm";

pub struct Explorer {
    machine: Machine,
    judge: PathBuf,
    is_verbose: bool,
}

impl Explorer {
    pub fn new(server: &Path, scratch: &Scratch, is_verbose: bool) -> Result<Self> {
        let architecture = Architecture::of(server)?;
        let (files, judge) = (scratch.dir.join("files"), scratch.dir.join("judge"));
        run::make_dir(&files.join("bin"))?;
        run::place(server, &files.join("bin/dolmen"))?;
        run::place(&machine::scripts().join("init.sh"), &files.join("init"))?;
        let build = |package: &str, program: &Path| {
            let mut go = go::command(&run::root().join("testing/interop"));
            go.args(["build", "-ldflags=-s", "-o"]).arg(program).arg(package);
            go
        };
        run::run(build("./cmd/vm/guest", &files.join("bin/guest")).env("GOARCH", architecture.name()))?;
        run::run(&mut build("./cmd/vm/judge", &judge))?;
        let machine = Machine::new(architecture, &files)?;
        println!("a seed repeats with {}", machine.identity()?);
        Ok(Self { machine, judge, is_verbose })
    }

    /// Returns all that the machine has printed, which includes every log and history with its times. If qemu
    /// fails, that is the last line.
    pub fn play(&self, seed: u64) -> String {
        // An instruction takes 1, 2 or 4 ns, and the clock skips the time in which the processor is idle.
        // Only while it records does qemu keep its own threads from racing; without that, a busy host changes some runs.
        let clock = format!("shift={},sleep=off,rr=record,rrfile=/dev/null", seed % 3);
        let options = ["-icount", &clock, "-seed", &seed.to_string(), "-rtc", START];
        let (mut console, mut is_shown) = (String::new(), self.is_verbose);
        let ended = self.machine.boot(&format!("seed={seed}"), &options, &mut |line| {
            is_shown &= line != RESULTS.trim_end();
            if is_shown {
                println!("{line}");
            }
            console.extend([line, "\n"]);
        });
        console + &ended.err().unwrap_or_default()
    }

    /// Unpacks the results of [`Self::play`] into `folder`, and returns a summary if they pass.
    pub fn judge(&self, console: &str, folder: &Path) -> Result<String> {
        let (steps, rest) = console.split_once(RESULTS).unwrap_or((console, ""));
        run::make_dir(folder)?;
        run::write(&folder.join("steps.txt"), steps)?;
        if let Some((archive, _)) = rest.split_once(END) {
            run::write(&folder.join("archive"), archive)?;
            run::text(
                Command::new("sh").args(["-c", "base64 -d archive | tar -xzm && rm archive"]).current_dir(folder),
            )?;
        }
        check_steps(steps)?;
        Ok(run::text(Command::new(&self.judge).arg(folder))?.trim().to_owned())
    }
}

fn check_steps(steps: &str) -> Result {
    match steps.lines().find(|line| line.contains(VIOLATION)) {
        Some(first) => Err(first.to_owned()),
        None if steps.contains(FINISHED) => Ok(()),
        None => Err(format!("the run has not finished: {}", steps.trim_end().lines().last().unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_run_without_a_violation_passes() {
        assert_eq!(check_steps("   1.000 kill: m1\n  50.000 finished\n"), Ok(()));
        assert_eq!(check_steps("VIOLATION at 2: a\nVIOLATION at 3: b\n 4 finished\n"), Err("VIOLATION at 2: a".into()));
        assert!(check_steps("   1.000 kill: m1\nKernel panic\n").is_err());
        assert!(check_steps("").is_err());
    }
}
