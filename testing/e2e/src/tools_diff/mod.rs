//! The suite `tools-diff`: runs the same command lines with Go's tools and ours, and compares the results.
//!
//! A scenario is a list of command lines and the servers they need. It runs twice from a fresh start on the same ports,
//! first with the tools of etcd 3.7.5 (and etcd-defrag 0.42), then with Dolmen's; the servers are Go etcd 3.7.5 both
//! times. Because names, ports and the order of lines are the same, so are member ids, revisions and hashes; what
//! varies between runs (times, lease ids, file sizes) is masked, see [`mask`]. `--control` uses Go's tools on both sides,
//! to prove that the masks are sufficient.
//!
//! The comparison includes all of stdout, the exit code, and the lines of stderr that begin with `Error:`; in scenarios
//! without a server all of stderr, because usage messages go there. Intended differences are in the table with their
//! reason ([`Line::kept`]); one that no longer exists is an error, too. Of a help text, only the interface is
//! compared, see [`prose`].
//!
//! The table consists of `offline` (help, mistakes, completion), `environment`, `concurrency`, `mirrors`, `kv`, `txn`,
//! `lease`, `watch`, `cluster`, `auth`, `utl`, `defrag`. etcd-defrag is in no module that this repository pins, so the
//! original has to be given with `--defrag PATH`; without it, its lines are skipped.

mod auth;
mod cluster;
mod concurrency;
mod defrag;
mod environment;
mod kv;
mod lease;
mod line;
mod mask;
mod mirrors;
mod offline;
mod play;
mod prose;
mod txn;
mod utl;
mod watch;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dolmen_harness::resolver;

use crate::go::{self, GoBinary};
use crate::options;
use crate::run::{self, Result};
use crate::runner::{self, Test};

use line::{Line, Scenario, Tool};
use play::{Outcome, Tools};

fn scenarios() -> Vec<Scenario> {
    let mut all = offline::scenarios();
    all.extend([environment::scenario(), concurrency::scenario(), mirrors::scenario()]);
    all.extend(kv::scenarios());
    all.extend(txn::scenarios());
    all.extend(lease::scenarios());
    all.extend(watch::scenarios());
    all.extend(cluster::scenarios());
    all.extend(auth::scenarios());
    all.extend(utl::scenarios());
    all.extend(defrag::scenarios());
    all
}

/// The results of a scenario's lines.
#[derive(Default)]
struct Tally {
    lines: usize,
    equal: usize,
    kept: usize,
    /// Number of lines by tool for which Go's program is missing.
    not_compared: BTreeMap<&'static str, usize>,
    faults: Vec<String>,
}

/// Programs that a script starts in the background ignore SIGINT, and so do their child processes, but here tools are
/// stopped by it. Signals with a handler in this process have the default action in its children.
fn obey_interrupts() -> Result {
    let always = Arc::new(AtomicBool::new(true));
    let done = signal_hook::flag::register_conditional_default(signal_hook::consts::SIGINT, always);
    done.map(|_| ()).map_err(|error| format!("SIGINT: {error}"))
}

pub fn tests() -> impl Iterator<Item = Test> {
    scenarios().into_iter().map(|scenario| {
        let name = format!("tools-diff::{}", scenario.name.replace(',', "").replace(' ', "-"));
        Test::measuring(name, move |dolmen| compare(&scenario, dolmen)).in_ci()
    })
}

fn compare(scenario: &Scenario, dolmen: &Path) -> Result<String> {
    obey_interrupts()?;
    resolver::start()?;
    let (go, ours) = tools(dolmen)?;
    let Tally { lines, equal, kept, not_compared, faults } =
        judge(scenario, &play::play(scenario, &go)?, &play::play(scenario, &ours)?);
    if lines == 0 {
        return runner::skip("no command line has a program to compare with; see --defrag");
    }
    for (tool, count) in not_compared {
        run::skip(tool, &format!("{count} command lines have no program to compare with; see --defrag"));
    }
    if !faults.is_empty() {
        return Err(format!("{} unlisted differences:\n{}", faults.len(), faults.join("\n")));
    }
    Ok(format!("{lines} command lines, {equal} equal, {kept} kept on purpose"))
}

fn label(scenario: &Scenario, line: &Line) -> String {
    format!("{}: {}", scenario.name, line.shown())
}

/// The tools of both sides.
fn tools(dolmen: &Path) -> Result<(Tools, Tools)> {
    let known = run::target().join("judges/etcd-defrag");
    let defrag = options::DEFRAG.get().or_else(|| known.is_file().then_some(known));
    let [etcd, etcdctl, etcdutl] = [GoBinary::Etcd37.build()?, GoBinary::Etcdctl.build()?, GoBinary::Etcdutl.build()?];
    let certificates = go::module_dir("go.etcd.io/etcd/tests/v3")?.join("fixtures");
    let go = Tools { side: "Go", etcd, etcdctl, etcdutl, defrag, certificates, judges: None };
    if options::CONTROL.is_set() {
        let again = Tools { side: "Go again", judges: None, ..go.clone() };
        return Ok((go, again));
    }
    // A folder contains a program per tool, possibly not for all.
    let program = |tool: Tool| if dolmen.is_dir() { dolmen.join(tool.name()) } else { dolmen.to_owned() };
    let ours = Tools {
        side: "ours",
        etcdctl: program(Tool::Ctl),
        etcdutl: program(Tool::Utl),
        // Without the original there is nothing to compare with.
        defrag: go.defrag.is_some().then(|| program(Tool::Defrag)),
        judges: Some(Box::new(go.clone())),
        ..go.clone()
    };
    Ok((go, ours))
}

/// Compares the results of both sides for the lines of a scenario.
fn judge(scenario: &Scenario, go: &[Outcome], ours: &[Outcome]) -> Tally {
    let mut tally = Tally::default();
    for ((line, go), ours) in scenario.lines.iter().zip(go).zip(ours).filter(|((line, _), _)| line.compared) {
        if go.absent || ours.absent {
            *tally.not_compared.entry(line.tool.name()).or_default() += 1;
            continue;
        }
        tally.lines += 1;
        if options::VERBOSE.is_set() {
            println!("{}\n{}", label(scenario, line), go.shown());
        }
        match (go == ours, line.reason) {
            (true, None) => tally.equal += 1,
            (true, Some(_)) if options::CONTROL.is_set() => tally.kept += 1,
            (false, Some(_)) => tally.kept += 1,
            (true, Some(reason)) => {
                tally.faults.push(format!("{}\n  is kept on purpose ({reason}), and equal", label(scenario, line)));
            }
            (false, None) => {
                tally.faults.push(format!("{}\n{}", label(scenario, line), difference(go, ours)));
            }
        }
    }
    tally
}

/// Shows the results of both sides where they differ.
fn difference(go: &Outcome, ours: &Outcome) -> String {
    let mut text = String::new();
    for (name, go, ours) in
        [("exit", &go.code, &ours.code), ("stdout", &go.stdout, &ours.stdout), ("stderr", &go.stderr, &ours.stderr)]
    {
        if go != ours {
            text.push_str(&format!("  {name}\n{}{}", indented("- ", go), indented("+ ", ours)));
        }
    }
    text
}

/// Prefixes lines with a sign, and truncates long output.
fn indented(sign: &str, text: &str) -> String {
    const MOST: usize = 40;
    let mut shown: String = text.lines().take(MOST).map(|line| format!("    {sign}{line}\n")).collect();
    if text.lines().count() > MOST {
        shown.push_str(&format!("    {sign}... {} lines more\n", text.lines().count() - MOST));
    }
    if !text.is_empty() && !text.ends_with('\n') {
        shown.push_str(&format!("    {sign}(no line feed at the end)\n"));
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_large_and_well_formed() {
        let all = scenarios();
        let lines = all.iter().flat_map(|scenario| &scenario.lines).filter(|line| line.compared).count();
        assert!(lines >= 600, "only {lines} command lines");
        let mut names: Vec<&str> = all.iter().map(|scenario| scenario.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all.len(), "two scenarios have one name");
        for (scenario, line) in all.iter().flat_map(|scenario| scenario.lines.iter().map(move |line| (scenario, line)))
        {
            assert!(line.split().is_ok(), "{}: {:?}", label(scenario, line), line.split());
        }
    }
}
