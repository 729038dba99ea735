//! The rules for the waits and for the comparison, and the differences that are allowed.

use super::record::{LEADERLESS_LIMIT, Run, SLOWDOWN_LIMIT};
use super::site::LAST_CLIENT_PORT;
use super::{Fault, json};
use crate::run::Result;

/// Without a quorum, one of Dolmen's own commands that fails says one of these.
const CAUSES: [&str; 2] = ["no leader", "quorum"];

/// The path of a difference in the exit code.
const EXIT_CODE: &str = "exit code";
/// The path of a difference in the time that a command takes.
const WAIT: &str = "wait";

/// A difference from the last release that is intended.
struct Allowed {
    /// The beginning of the lines.
    line: &'static str,
    /// [`EXIT_CODE`], [`WAIT`], or the beginning of the path of a field.
    path: &'static str,
    /// A part of the old value.
    was: &'static str,
    /// Empty for all.
    faults: &'static [Fault],
    reason: &'static str,
}

const CORRUPT: &[Fault] = &[Fault::Corrupt, Fault::Divergent];
const UNVERIFIED: &str = "0.6.0 could verify no advertised URL while its endpoint reported CORRUPT";

const ALLOWED: &[Allowed] = &[
    Allowed { line: "backup drill", path: WAIT, was: "", faults: &[], reason: "its time is that of the disk" },
    Allowed { line: "ctl member drain", path: EXIT_CODE, was: "exit 1", faults: &[Fault::Corrupt], reason: UNVERIFIED },
    Allowed { line: "doctor", path: ".findings", was: "\"unknown\"", faults: CORRUPT, reason: UNVERIFIED },
    Allowed {
        line: "history purge",
        path: EXIT_CODE,
        was: "exit 1",
        faults: &[Fault::NoSpace, Fault::Divergent],
        reason: "0.6.0 could not commit a purge under NOSPACE, or through an endpoint that reported CORRUPT",
    },
    Allowed { line: "rescue", path: ".verified", was: "false", faults: CORRUPT, reason: UNVERIFIED },
];

/// What was found on the clusters with one fault.
pub struct Verdict {
    fault: Fault,
    failures: Vec<String>,
    checked: usize,
    compared: usize,
    with_json: usize,
    improved: usize,
    allowed: usize,
}

impl Verdict {
    pub fn new(fault: Fault) -> Self {
        Self { fault, failures: Vec::new(), checked: 0, compared: 0, with_json: 0, improved: 0, allowed: 0 }
    }

    /// Applies the rules that need no comparison to runs of the program under test.
    pub fn check(&mut self, runs: &[Run]) {
        for run in runs {
            self.checked += 1;
            if let Some(rule) = self.broken_rule(run) {
                self.failures.push(format!("{}: {rule}\n{}", name(run), shown("new", run)));
            }
        }
    }

    fn broken_rule(&self, run: &Run) -> Option<&'static str> {
        if run.has_hung() {
            return Some("it hangs");
        }
        if self.fault == Fault::None {
            let lacks_json = run.line.text.contains("-w json") && json::values(&run.outcome.stdout).is_empty();
            return (!run.has_succeeded() || lacks_json).then_some("it has no result on a healthy cluster");
        }
        if self.fault.leaves_quorum() || run.line.is_of_etcd {
            return None;
        }
        if run.took > LEADERLESS_LIMIT {
            return Some("it waits too long without a quorum");
        }
        let names_member = || run.line.asks_each && run.outcome.stderr.contains(&format!(":{LAST_CLIENT_PORT}"));
        let has_cause = CAUSES.iter().any(|cause| run.outcome.has(cause)) || names_member();
        (!run.has_succeeded() && !has_cause).then_some("it fails without the cause")
    }

    /// Compares each of `runs` with the same line of `old`. `pair` says which commands ran on which members.
    pub fn compare(&mut self, pair: &str, old: &[Run], runs: &[Run]) {
        for new in runs {
            let is_same = |old: &&Run| old.line.text == new.line.text && old.names_all == new.names_all;
            let old = old.iter().find(is_same).expect("the last release has run every line");
            self.compared += 1;
            if is_improvement(old, new) {
                self.improved += 1;
                println!("improved, {pair}: {}: {} is now {}", name(new), ending(old), ending(new));
                continue;
            }
            self.with_json += usize::from(!json::values(&old.outcome.stdout).is_empty());
            let mut unexpected = Vec::new();
            for json::Difference { path, what } in differences(old, new) {
                match self.reason_for(new, &path, &what) {
                    Some(reason) => {
                        self.allowed += 1;
                        println!("allowed, {pair}: {}: {path}: {what}: {reason}", name(new));
                    }
                    None => unexpected.push(format!("  {path}: {what}\n")),
                }
            }
            if !unexpected.is_empty() {
                // The other fields often have the cause, such as the evidence of doctor's findings.
                println!("differs, {pair}: {}:\nold: {}\nnew: {}", name(new), old.outcome.stdout, new.outcome.stdout);
                let runs = [shown("old", old), shown("new", new)].concat();
                self.failures.push(format!("{}, {pair}:\n{}{runs}", name(new), unexpected.concat()));
            }
        }
    }

    fn reason_for(&self, run: &Run, path: &str, what: &str) -> Option<&'static str> {
        let old = what.split(" is now ").next().unwrap_or_default();
        let applies = |row: &&Allowed| {
            let has_fault = row.faults.is_empty() || row.faults.contains(&self.fault);
            has_fault && run.line.text.starts_with(row.line) && path.starts_with(row.path) && old.contains(row.was)
        };
        ALLOWED.iter().find(applies).map(|row| row.reason)
    }

    pub fn conclude(self) -> Result {
        let Self { fault, failures, checked, compared, with_json, improved, allowed } = self;
        println!(
            "fault {fault:?}: {checked} runs checked, {compared} compared, {with_json} with JSON; \
             {improved} improved, {allowed} allowed differences, {} failures",
            failures.len()
        );
        if failures.is_empty() { Ok(()) } else { Err(format!("\n{}", failures.join("\n"))) }
    }
}

/// Whether the command used to hang and now ends, or used to fail and now succeeds.
fn is_improvement(old: &Run, new: &Run) -> bool {
    if old.has_hung() {
        return !new.has_hung();
    }
    !old.has_succeeded() && new.has_succeeded() && !new.line.is_verdict
}

fn differences(old: &Run, new: &Run) -> Vec<json::Difference> {
    // Any of the endpoints may answer.
    let unstable = [new.line.unstable, if new.names_all { &[".header.member_id"] } else { &[] }].concat();
    let mut found = json::differences(&old.outcome.stdout, &new.outcome.stdout, new.line.row_id, &unstable);
    let what = format!("{} is now {}", ending(old), ending(new));
    if old.outcome.code != new.outcome.code {
        found.push(json::Difference { path: EXIT_CODE.to_owned(), what });
    } else if old.has_succeeded() && new.took > old.took + SLOWDOWN_LIMIT {
        found.push(json::Difference { path: WAIT.to_owned(), what });
    }
    found
}

fn name(run: &Run) -> String {
    format!("`{}` at {}", run.line.text, if run.names_all { "all members" } else { "m0" })
}

fn ending(run: &Run) -> String {
    match run.outcome.code {
        Some(code) if !run.has_hung() => format!("exit {code} after {:.1?}", run.took),
        _ => format!("a kill after {:.1?}", run.took),
    }
}

/// How a run has ended, and its last lines on stderr.
fn shown(release: &str, run: &Run) -> String {
    let lines: Vec<&str> = run.outcome.stderr.lines().collect();
    format!("  {release}: {}: {}\n", ending(run), lines[lines.len().saturating_sub(4)..].join("\n    "))
}
