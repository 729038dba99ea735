//! Runs etcd's own test suites against Dolmen, and compares the results with committed lists.
//!
//! `tests/common` with Dolmen as `etcd` and Go's tools tests the server; `tests/common` and `tests/e2e` with Go's
//! `etcd` and Dolmen as `etcdctl` and `etcdutl` test the tools; `tests/e2e` with Dolmen as all three tests the
//! combination that users have.
//!
//! Each test function runs separately, so that one that hangs only costs its own time. Only test paths without subtests
//! count, such as `TestKVPut/NoTLS`. The list says which may fail and why; the run fails if an unlisted one fails, and
//! also if a listed one passes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::draw::{self, Draw};
use crate::go::{self, GoBinary};
use crate::in_memory::InMemory;
use crate::options;
use crate::run::{self, Result, Scratch};
use crate::runner::Test;

/// The forms of clusters to test.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Forms {
    /// Only Dolmen members: without TLS, and with TLS from files and self-signed.
    OneRelease,
    /// Also clusters with a minority and with a quorum of Go etcd 3.6.18.
    Mixed,
}

/// Time limit for a test function. The longest takes four minutes with Go's binaries on two cores.
const LIMIT: Duration = Duration::from_secs(480);

/// Time for a test function that hangs to print its stacks.
const GRACE: Duration = Duration::from_secs(20);

const NOTHING_RAN: &str = "nothing ran, apart from skips and expected failures";

/// It allows a put and its event 150 ms beside large reads. One slow sync of the disk fails it, also with Go's etcd, so
/// its members keep their data in memory.
const WITHOUT_DISK: &str = "TestWatchDelayForEvent";

/// The test functions of the quick run: those that are short with Go's binaries and need no missing feature.
const QUICK: &[&str] = &[
    "TestKVPut",
    "TestKVGet",
    "TestTxnSucc",
    "TestTxnFail",
    "TestLeaseGrantTimeToLive",
    "TestLeaseGrantRevoke",
    "TestCompact",
    "TestEndpointHashKV",
    "TestStatus",
    "TestMemberList",
    "TestWatch",
    "TestSnapshotWithNoAuth",
];

/// Prefixes of the functions in `tests/e2e` that test the tools.
const TOOL_FUNCTIONS: [&str; 4] = ["TestCtlV3", "TestUtl", "TestMakeMirror", "TestAuthority"];

/// The part of them in the quick run: short ones that together cover most commands.
const QUICK_TOOL_FUNCTIONS: &[&str] = &[
    "TestCtlV3GetFormat",
    "TestCtlV3GetRev",
    "TestCtlV3GetKeysOnly",
    "TestCtlV3PutIgnoreLease",
    "TestCtlV3PutTimeout",
    "TestCtlV3WatchNoTLS",
    "TestCtlV3WatchInteractiveNoTLS",
    "TestCtlV3LeaseKeepAliveNoTLS",
    "TestCtlV3Lock",
    "TestCtlV3Elect",
    "TestCtlV3MakeMirror",
    "TestCtlV3MemberListWithHex",
    "TestCtlV3AuthCertCN",
    "TestCtlV3SnapshotCorrupt",
    "TestCtlV3SnapshotStatusBeforeRestore",
    "TestCtlV3CompletionBash",
    "TestCtlV3Version",
];

/// The parts of the mixed run, as named by the tests.
const MIXED: [&str; 2] = ["MinorityLastVersion", "QuorumLastVersion"];

/// Most functions start no mixed cluster, so every draw of a mixed run begins with this one, which does.
const ON_MIXED_CLUSTERS: &str = "TestKVPut";

/// A test suite with the binaries to test.
struct Suite<'a> {
    /// Folder of the package in the module `tests`.
    package: &'static str,
    judge: GoBinary,
    /// Binaries by the names that the suite uses.
    binaries: Vec<(&'static str, PathBuf)>,
    /// Name of the committed list in `testing/interop`.
    list: &'static str,
    forms: Forms,
    /// Only test a single member without TLS.
    minimal: bool,
    wanted: &'a dyn Fn(&str) -> bool,
    draw: Draw,
    /// Whether everything in the list is part of the run.
    whole: bool,
}

/// They run alone, because many of their functions have short timeouts.
pub fn tests() -> [Test; 4] {
    [
        Test::new("common", |server| run_common(server, Forms::OneRelease)).in_ci().alone(),
        Test::new("mixed", |server| run_common(server, Forms::Mixed)).alone(),
        Test::new("e2e", run_e2e).in_shared_network(),
        Test::new("tools", |server| run_tools((!options::CONTROL.is_set()).then_some(server))).in_shared_network(),
    ]
}

/// Runs `tests/common` against `server`, with Go's tools.
fn run_common(server: &Path, forms: Forms) -> Result {
    let quick = options::QUICK.is_set();
    let only: Option<String> = options::RUN.get();
    let draw = Draw::of_sample();
    let mut binaries = vec![
        ("etcd", server.to_owned()),
        ("etcdctl", GoBinary::Etcdctl.build()?),
        ("etcdutl", GoBinary::Etcdutl.build()?),
    ];
    if forms == Forms::Mixed {
        binaries.push(("etcd-last-release", GoBinary::Etcd36.build()?));
    }
    Suite {
        package: "common",
        judge: GoBinary::CommonTest,
        binaries,
        list: "common-expected.txt",
        forms,
        minimal: quick,
        wanted: &|function| match &only {
            Some(part) => function.contains(part),
            None => !quick || QUICK.contains(&function),
        },
        draw,
        whole: !quick && only.is_none() && draw.count.is_none(),
    }
    .run()
}

/// Runs `tests/e2e` with `dolmen` as server and tools, and Go etcd 3.6.18 as the last release.
fn run_e2e(dolmen: &Path) -> Result {
    let only: Option<String> = options::RUN.get();
    let draw = Draw::of_sample();
    let mut binaries: Vec<_> = ["etcd", "etcdctl", "etcdutl"].map(|name| (name, dolmen.to_owned())).into();
    binaries.push(("etcd-last-release", GoBinary::Etcd36.build()?));
    Suite {
        package: "e2e",
        judge: GoBinary::E2eTest,
        binaries,
        list: "e2e-expected.txt",
        forms: Forms::OneRelease,
        minimal: false,
        wanted: &|function| only.as_ref().is_none_or(|part| function.contains(part)),
        draw,
        whole: only.is_none() && draw.count.is_none(),
    }
    .run()
}

/// Runs `tests/common` and the tool tests of `tests/e2e` with Go's server, and with `tools` as `etcdctl` and `etcdutl`:
/// the binary `dolmen`, or `None` for Go's own as a control.
fn run_tools(tools: Option<&Path>) -> Result {
    let quick = options::QUICK.is_set();
    let only: Option<String> = options::RUN.get();
    let tool = |judge: GoBinary| match tools {
        Some(dolmen) => Ok(dolmen.to_owned()),
        None => judge.build(),
    };
    let binaries = vec![
        ("etcd", GoBinary::Etcd37.build()?),
        ("etcdctl", tool(GoBinary::Etcdctl)?),
        ("etcdutl", tool(GoBinary::Etcdutl)?),
    ];
    let (mut failures, mut idle) = (Vec::new(), 0);
    for (package, judge) in [("e2e", GoBinary::E2eTest), ("common", GoBinary::CommonTest)] {
        let suite = Suite {
            package,
            judge,
            binaries: binaries.clone(),
            list: "tools-expected.txt",
            forms: Forms::OneRelease,
            minimal: true,
            wanted: &|function| match &only {
                Some(part) => function.contains(part),
                None if package == "e2e" && quick => QUICK_TOOL_FUNCTIONS.contains(&function),
                None if package == "e2e" => TOOL_FUNCTIONS.iter().any(|prefix| function.starts_with(prefix)),
                None => !quick || QUICK.contains(&function),
            },
            draw: Draw::of_sample(),
            whole: false,
        };
        match suite.run() {
            // One of the suites may not have this function, but not both.
            Err(why) if only.is_some() && why == NOTHING_RAN => idle += 1,
            outcome => failures.extend(outcome.err()),
        }
    }
    if idle == 2 {
        return Err(NOTHING_RAN.into());
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

impl Suite<'_> {
    fn run(&self) -> Result {
        go::check()?;
        self.judge.build()?;
        let expected = Expected::read(self.list)?;
        let scratch = Scratch::new(self.package)?;
        let bin = scratch.dir.join("bin");
        run::make_dir(&bin)?;
        for (name, path) in &self.binaries {
            run::place(path, &bin.join(name))?;
        }
        // The suite has to run in the folder of its package, next to its fixtures.
        let module = go::module_dir("go.etcd.io/etcd/tests/v3")?;
        let tests = scratch.dir.join("tests");
        run::copy_tree(&module.join(self.package), &tests.join(self.package))?;
        run::copy_tree(&module.join("fixtures"), &tests.join("fixtures"))?;

        if self.package == "e2e" {
            // One test starts a server with a file that is two folders up in etcd's repository.
            let sample = "etcd.conf.yml.sample";
            let repository = go::module_dir_of("testing/interop/benchmark", "go.etcd.io/etcd/v3")?;
            run::write(&scratch.dir.join(sample), &run::read(&repository.join(sample))?)?;
        }

        let mut list = Command::new(self.judge.path());
        list.current_dir(tests.join(self.package))
            .args(["-test.list", "."])
            .arg(format!("--bin-dir={}", bin.display()));
        let listed = run::text(&mut list)?;
        let functions: Vec<&str> = listed.lines().filter(|line| line.starts_with("Test")).collect();
        if let Some(wrong) =
            expected.entries.iter().find(|entry| self.whole && !functions.contains(&entry.path[0].as_str()))
        {
            return Err(format!("testing/interop/{} names {}, which is no function", self.list, wrong.path[0]));
        }
        let mut results = Results::default();
        let mut wanted: Vec<&str> = functions.into_iter().filter(|function| (self.wanted)(function)).collect();
        if self.draw.count.is_some() {
            let is_first = |function: &str| self.forms == Forms::Mixed && function == ON_MIXED_CLUSTERS;
            wanted.sort_by_key(|function| (!is_first(function), draw::rank(self.draw.seed, function)));
        }
        let mut judged = 0;
        for function in wanted {
            let found = self.one(function, &scratch, &bin, &tests, &expected)?;
            judged += usize::from(found.has_verdict(&expected));
            results.0.extend(found.0);
            if self.draw.count.is_some_and(|count| judged == count.get()) {
                break;
            }
        }
        self.report(&results, &expected)
    }

    /// Runs one test function and returns its results.
    fn one(&self, function: &str, scratch: &Scratch, bin: &Path, tests: &Path, expected: &Expected) -> Result<Results> {
        let log = run::target().join("xtask").join(format!("{function}.log"));
        let mut said = Vec::new();
        let begin = std::time::Instant::now();
        let once = |said: &mut Vec<String>| {
            let mut command = Command::new(self.judge.path());
            command.current_dir(tests.join(self.package)).args(["-test.v", "-test.run", &format!("^{function}$")]);
            command.arg(format!("-test.timeout={}s", LIMIT.as_secs())).arg(format!("--bin-dir={}", bin.display()));
            if self.minimal {
                command.env("E2E_TEST_MINIMAL", "true");
            }
            scratch.home(&mut command);
            let memory = (function == WITHOUT_DISK).then(InMemory::new).flatten();
            command.envs(memory.iter().map(|folder| ("TMPDIR", &folder.0)));
            said.clear();
            let limit = Some(LIMIT + GRACE);
            let ended = run::watch(&mut command, limit, &mut |line| said.push(line.to_owned()))?;
            scratch.clear();
            Result::Ok((ended, said.iter().any(|line| line.starts_with("panic: test timed out"))))
        };
        let (mut ended, hung) = once(&mut said)?;
        if hung && expected.judge(function, Outcome::Fail).is_err() {
            // Every call of a tool has its own timeout. The suite waits forever for one that has ended successfully
            // without the expected line, which happened once in about 100,000 calls, and not since its stacks are
            // recorded.
            let stacks = log.with_extension("hung.log");
            run::write(&stacks, &said.join("\n"))?;
            run::repeat(function, &format!("it hung; see {}", stacks.display()));
            (ended, _) = once(&mut said)?;
        }
        let mut found = Results::default();
        said.iter().for_each(|line| found.see(line));
        // The suite also fails on leftover goroutines of tests, without giving processes time to end.
        let untidy = said.iter().any(|line| line.starts_with("Unexpected goroutines running after all test"));
        if ended.code != Some(0) && !found.any(Outcome::Fail) && !untidy {
            // It panicked, hung or could not start, so the results of its subtests are unknown.
            found.0.insert(function.to_owned(), Outcome::Fail);
        }
        let leaves = found.leaves();
        let faults = leaves.iter().filter(|(path, outcome)| expected.judge(path, **outcome).is_err()).count();
        let failed = leaves.values().filter(|outcome| **outcome == Outcome::Fail).count();
        let seconds = begin.elapsed().as_secs_f64();
        println!("{function}: {} results, {failed} failed, {faults} not as expected, {seconds:.0} s", leaves.len());
        if faults > 0 {
            run::write(&log, &said.join("\n"))?;
            println!("  its output: {}", log.display());
        }
        run::flush();
        Ok(found)
    }

    fn report(&self, results: &Results, expected: &Expected) -> Result {
        let leaves = results.leaves();
        let mut faults = Vec::new();
        let mut lines = String::new();
        for (path, outcome) in &leaves {
            lines.push_str(&format!("{outcome:?} {path}\n"));
            match expected.judge(path, *outcome) {
                Ok(()) if *outcome == Outcome::Pass => {}
                Ok(()) if *outcome == Outcome::Skip => {
                    run::skip(&format!("tests/{} {path}", self.package), "etcd's suite skips it");
                }
                // An expected failure proves as little as a test that the suite skips.
                Ok(()) => run::skip(&format!("expected failure of {path}"), &format!("see {}", self.list)),
                Err(why) => faults.push(format!("{path}: {why}")),
            }
        }
        run::write(&run::target().join(format!("xtask/{}-results.txt", self.package)), &lines)?;
        // After a complete run, every entry of the list must have been necessary.
        let used =
            |entry: &&Entry| leaves.iter().any(|(path, outcome)| *outcome == Outcome::Fail && entry.covers(path));
        let idle = expected.entries.iter().filter(|_| self.whole).filter(|entry| !entry.either && !used(entry));
        faults.extend(
            idle.map(|entry| format!("{}: in testing/interop/{}, and did not fail", entry.path.join("/"), self.list)),
        );
        for part in MIXED.iter().filter(|_| self.forms == Forms::Mixed) {
            let of = |outcome| leaves.iter().filter(|(path, o)| path.contains(part) && **o == outcome).count();
            println!(
                "{part}: {} passed, {} failed, {} skipped",
                of(Outcome::Pass),
                of(Outcome::Fail),
                of(Outcome::Skip)
            );
            if of(Outcome::Pass) == 0 && (self.wanted)(ON_MIXED_CLUSTERS) && !self.minimal {
                faults.push(format!("no test has passed on a cluster of the form {part}"));
            }
        }
        let of = |outcome| leaves.values().filter(|found| **found == outcome).count();
        println!(
            "tests/{}: {} passed, {} failed, {} skipped; {} not as expected",
            self.package,
            of(Outcome::Pass),
            of(Outcome::Fail),
            of(Outcome::Skip),
            faults.len()
        );
        if !results.has_verdict(expected) {
            return Err(NOTHING_RAN.into());
        }
        if faults.is_empty() { Ok(()) } else { Err(faults.join("\n")) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Pass,
    Fail,
    Skip,
}

/// The outcomes by test path.
#[derive(Default)]
struct Results(BTreeMap<String, Outcome>);

impl Results {
    /// Whether there is more than skips and expected failures.
    fn has_verdict(&self, expected: &Expected) -> bool {
        self.leaves().iter().any(|(path, outcome)| *outcome == Outcome::Pass || expected.judge(path, *outcome).is_err())
    }

    /// Parses a line like `    --- PASS: TestKVPut/NoTLS (0.53s)`.
    fn see(&mut self, line: &str) {
        // The output of a program may precede it on the same line.
        let Some((_, rest)) = line.split_once("--- ") else { return };
        let Some((word, rest)) = rest.split_once(": ") else { return };
        let outcome = match word {
            "PASS" => Outcome::Pass,
            "FAIL" => Outcome::Fail,
            "SKIP" => Outcome::Skip,
            _ => return,
        };
        let Some((path, time)) = rest.rsplit_once(" (") else { return };
        if path.starts_with("Test") && time.ends_with("s)") {
            self.0.insert(path.to_owned(), outcome);
        }
    }

    fn any(&self, outcome: Outcome) -> bool {
        self.0.values().any(|found| *found == outcome)
    }

    /// The tests without subtests, and those that failed although none of their subtests did.
    fn leaves(&self) -> BTreeMap<String, Outcome> {
        let below = |path: &str| {
            let prefix = format!("{path}/");
            self.0.range(prefix.clone()..).take_while(move |(other, _)| other.starts_with(&prefix))
        };
        let leaf = |(path, outcome): &(&String, &Outcome)| {
            let mut parts = below(path).peekable();
            parts.peek().is_none() || (**outcome == Outcome::Fail && !parts.any(|(_, part)| *part == Outcome::Fail))
        };
        self.0.iter().filter(leaf).map(|(path, outcome)| (path.clone(), *outcome)).collect()
    }
}

/// The committed list of expected failures.
struct Expected {
    /// File name in `testing/interop`.
    list: String,
    entries: Vec<Entry>,
}

struct Entry {
    /// The parts of the path between `/`; `*` matches any part. An entry includes all subtests.
    path: Vec<String>,
    why: String,
    /// The line begins with `?`: the test may also pass.
    either: bool,
}

impl Expected {
    fn read(list: &str) -> Result<Self> {
        Self::parse(list, &run::read(&run::root().join("testing/interop").join(list))?)
    }

    fn parse(list: &str, text: &str) -> Result<Self> {
        let mut entries = Vec::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (rest, either) = match line.strip_prefix('?') {
                Some(rest) => (rest.trim_start(), true),
                None => (line, false),
            };
            let (path, why) = rest
                .split_once("  ")
                .ok_or_else(|| format!("testing/interop/{list}: {line:?} has no reason behind two spaces"))?;
            let path = path.split('/').map(str::to_owned).collect();
            entries.push(Entry { path, why: why.trim().to_owned(), either });
        }
        Ok(Self { list: list.to_owned(), entries })
    }

    fn judge(&self, path: &str, outcome: Outcome) -> Result {
        let entry = self.entries.iter().find(|entry| entry.covers(path));
        match (outcome, entry) {
            (Outcome::Fail, None) => Err("failed".into()),
            // In a mixed cluster, the request may go to a Go member, which supports the feature.
            (Outcome::Pass, Some(_)) if MIXED.iter().any(|part| path.contains(part)) => Ok(()),
            (Outcome::Pass, Some(entry)) if !entry.either => {
                Err(format!("passes, and testing/interop/{} says it cannot: {}", self.list, entry.why))
            }
            _ => Ok(()),
        }
    }
}

impl Entry {
    fn covers(&self, path: &str) -> bool {
        let parts: Vec<&str> = path.split('/').collect();
        parts.len() >= self.path.len() && self.path.iter().zip(parts).all(|(mine, part)| mine == "*" || mine == part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "\
=== RUN   TestA/NoTLS
noise --- PASS: TestC (0.10s)
--- FAIL: TestA (1.00s)
    --- PASS: TestA/NoTLS (0.50s)
    --- FAIL: TestA/TLS_1 (0.50s)
--- FAIL: TestB (0.00s)
    --- PASS: TestB/x (0.00s)
--- SKIP: TestD (0.00s)";

    fn results() -> Results {
        let mut results = Results::default();
        OUTPUT.lines().for_each(|line| results.see(line));
        results
    }

    #[test]
    fn leaves_are_judged() {
        let leaves: Vec<String> = results().leaves().keys().cloned().collect();
        assert_eq!(leaves, ["TestA/NoTLS", "TestA/TLS_1", "TestB", "TestB/x", "TestC", "TestD"]);
    }

    #[test]
    fn both_kinds_of_surprise_are_faults() {
        let expected = Expected::parse("list", "# list\nTestA/*  why\n? TestB  flaky by itself\n").expect("fine");
        assert!(expected.judge("TestA/TLS_1", Outcome::Fail).is_ok());
        assert!(expected.judge("TestA/NoTLS", Outcome::Pass).is_err());
        assert!(expected.judge("TestA/NoTLS/deeper", Outcome::Skip).is_ok());
        assert!(expected.judge("TestA/QuorumLastVersion", Outcome::Pass).is_ok(), "Go's member was asked");
        assert!(expected.judge("TestB", Outcome::Pass).is_ok());
        assert!(expected.judge("TestC", Outcome::Fail).is_err());
        assert!(expected.judge("TestC", Outcome::Pass).is_ok());
        assert!(Expected::parse("list", "TestA no reason").is_err());
    }
}
