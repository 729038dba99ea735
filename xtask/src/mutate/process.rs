//! Runs one test within limits on its CPU time, its memory and its time by the clock.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::run::{self, Result};

/// A mutant may allocate without end. No test needs this much.
const MEMORY_LIMIT_BYTES: u64 = 3 << 30;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    pub cpu: Duration,
    pub clock: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    /// It has exceeded its CPU time or its memory.
    RanAway,
    /// It has exceeded its time by the clock, which a busy machine can also cause.
    Stalled,
}

/// Runs a program until it ends or exceeds a limit.
pub fn run(command: &mut Command, limit: Times) -> Result<(Outcome, Times)> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    let begin = Instant::now();
    let mut child = run::spawn(command)?;
    let (exceeded, used) = loop {
        std::thread::sleep(POLL_INTERVAL);
        let state = State::of(child.id()).ok_or("cannot read the state of a test from /proc")?;
        let used = Times { cpu: state.cpu, clock: begin.elapsed() };
        if state.has_ended {
            break (None, used);
        } else if used.cpu > limit.cpu || state.resident_bytes > MEMORY_LIMIT_BYTES {
            break (Some(Outcome::RanAway), used);
        } else if used.clock > limit.clock {
            break (Some(Outcome::Stalled), used);
        }
    };
    // The child keeps its id until it is waited for, so the group is still its own.
    let _empty = kill_process_group(Pid::from_child(&child), Signal::KILL);
    let status = child.wait().map_err(|error| error.to_string())?;
    Ok((exceeded.unwrap_or(if status.success() { Outcome::Passed } else { Outcome::Failed }), used))
}

struct State {
    has_ended: bool,
    cpu: Duration,
    resident_bytes: u64,
}

impl State {
    fn of(id: u32) -> Option<Self> {
        let text = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        // proc(5) counts from 1, and the first two fields end at the parenthesis.
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            has_ended: *fields.first()? == "Z",
            cpu: Duration::from_millis((field(14)? + field(15)?) * 1000 / rustix::param::clock_ticks_per_second()),
            resident_bytes: field(24)? * rustix::param::page_size() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computing_too_long_differs_from_waiting_too_long() {
        let (short, long) = (Duration::from_millis(100), Duration::from_secs(120));
        let outcome = |script, cpu, clock| {
            run(Command::new("sh").args(["-c", script]), Times { cpu, clock }).map(|(outcome, _)| outcome)
        };
        assert_eq!(outcome("true", long, long), Ok(Outcome::Passed));
        assert_eq!(outcome("false", long, long), Ok(Outcome::Failed));
        assert_eq!(outcome("while :; do :; done", short, long), Ok(Outcome::RanAway));
        assert_eq!(outcome("sleep 60", long, short), Ok(Outcome::Stalled));
    }
}
