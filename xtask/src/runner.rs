//! Selects and runs the Rust tests.
//!
//! With cargo-nextest, each test has its own process and a time limit (`.config/nextest.toml`). Without it, `cargo test`
//! runs the same tests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::builds::Packages;
use crate::run::{self, Result};
use crate::{builds, plan};

/// The test program that starts servers.
const PROCESS_TESTS: &str = "--test=outside";
/// Its modules that [`quick`] runs.
const QUICK_MODULES: [&str; 3] = ["compat::", "released::", "starts::"];

/// Most tests wait for sockets, disks or timers.
const TESTS_PER_CORE: usize = 2;

/// Runs the tests of the product that neither [`slow`] nor [`needing_go`] runs.
pub fn quick() -> Result {
    let programs = integration_programs();
    let mut targets = vec!["--lib", "--bins"];
    targets.extend(programs.iter().map(String::as_str).filter(|program| *program != PROCESS_TESTS));
    plan::all([tests(Packages::Product, &targets, &[]), tests(Packages::Product, &[PROCESS_TESTS], &QUICK_MODULES)])
}

/// Runs the process tests that [`quick`] leaves out.
pub fn slow() -> Result {
    tests(Packages::Product, &[PROCESS_TESTS], QUICK_MODULES.map(|module| ["--skip", module]).as_flattened())
}

/// Runs the tests that are marked as needing Go.
pub fn needing_go() -> Result {
    tests(Packages::Product, &["--tests"], &["--ignored"])
}

/// Runs the unit tests of the programs that scenarios and measurements run.
pub fn of_scenario_programs() -> Result {
    tests(Packages::ScenarioPrograms, &[], &[])
}

/// Runs the tests of the crate in the folder `name`. `filters` are arguments of a test program.
pub fn one(name: &str, filters: &[String]) -> Result {
    let folder = packages().find(|folder| folder.ends_with(name));
    let folder = folder.ok_or_else(|| format!("unknown crate {name:?}: name a folder of crates/ or testing/"))?;
    let package = match name {
        "server" => "dolmen".to_owned(),
        "xtask" => name.to_owned(),
        _ => format!("dolmen-{name}"),
    };
    let unit = if folder.join("src/lib.rs").is_file() { "--lib".to_owned() } else { format!("--bin={package}") };
    let before = run::Tally::now();
    let mut cargo = builds::test_of(&package, &unit)?;
    run::run(cargo.arg("--no-fail-fast").args(programs_of(&folder)).arg("--").args(filters))?;
    if run::Tally::now() == before { Err(format!("no test of {package} matches {filters:?}")) } else { Ok(()) }
}

/// `--test=NAME` for each integration test program of the workspace. Cargo cannot select all but one.
fn integration_programs() -> BTreeSet<String> {
    packages().flat_map(|package| programs_of(&package)).collect()
}

fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

fn packages() -> impl Iterator<Item = PathBuf> {
    let root = run::root();
    let folders = entries(root.join("crates")).chain(entries(root.join("testing"))).chain([root.join("xtask")]);
    folders.filter(|folder| folder.join("Cargo.toml").is_file())
}

/// `--test=NAME` for each integration test program of the package in this folder.
pub fn programs_of(package: &Path) -> Vec<String> {
    let is_program = |path: &PathBuf| path.extension().is_some_and(|it| it == "rs") || path.join("main.rs").is_file();
    let programs = entries(package.join("tests")).filter(is_program);
    programs.filter_map(|path| Some(format!("--test={}", path.file_stem()?.display()))).collect()
}

/// The argument of a test program that says how many tests run at once.
pub fn test_threads() -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("--test-threads={}", cores * TESTS_PER_CORE)
}

/// Runs and counts tests. `targets` are arguments of Cargo, and `filters` of a test program.
fn tests(packages: Packages, targets: &[&str], filters: &[&str]) -> Result {
    let threads = test_threads();
    if run::text(&mut run::cargo(["nextest", "--version"])).is_err() {
        return run::run(builds::test(packages)?.args(targets).args(["--", &threads]).args(filters));
    }
    // Its place does not depend on Cargo's target folder.
    let report = run::root().join("target/nextest/default/junit.xml");
    let _absent = std::fs::remove_file(&report);
    let mut nextest = builds::nextest(packages)?;
    nextest.args(["--profile=default", &threads]).args(targets).arg("--").args(filters);
    let ended = run::watch(&mut nextest, None, &mut |line| println!("{line}"))?;
    let outcome = ended.ok(&nextest).map_err(|_| "`cargo nextest run` failed".to_owned());
    plan::all([outcome, count(&report)])
}

fn count(report: &Path) -> Result {
    let text = run::read(report)?;
    for (name, outcome) in outcomes(&text) {
        match outcome {
            Outcome::Passed => run::count(1, 0),
            Outcome::Failed => {
                println!("{name}: FAILED");
                run::count(0, 1);
            }
            Outcome::Skipped(why) => run::skip(name, why),
        }
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome<'a> {
    Passed,
    Failed,
    Skipped(&'a str),
}

/// The tests in a JUnit report of nextest. Their output is escaped, so it has no `<`.
fn outcomes(report: &str) -> impl Iterator<Item = (&str, Outcome<'_>)> {
    report.split("<testcase name=\"").skip(1).filter_map(|case| case.split_once('"')).map(|(name, body)| {
        let reason = body.split_once(run::SKIP_MARKER).and_then(|(_, rest)| rest.split(['\n', '<']).next());
        let failed = body.contains("<failure") || body.contains("<error");
        (name, if failed { Outcome::Failed } else { reason.map_or(Outcome::Passed, Outcome::Skipped) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_could_not_run_has_not_passed() {
        let report = format!(
            r#"<testsuite name="a"><testcase name="x::good" time="1"><system-out>&lt;failure</system-out></testcase>
            <testcase name="hung"><failure type="test timeout"/></testcase>
            <testcase name="root"><system-err>{}needs root</system-err></testcase></testsuite>"#,
            run::SKIP_MARKER
        );
        let expected =
            [("x::good", Outcome::Passed), ("hung", Outcome::Failed), ("root", Outcome::Skipped("needs root"))];
        assert_eq!(outcomes(&report).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn programs_are_found_as_files_and_as_folders() {
        let programs = integration_programs();
        assert!(programs.contains(PROCESS_TESTS) && programs.contains("--test=seeds"), "{programs:?}");
        assert!(!programs.contains("--test=data"), "{programs:?}");
    }
}
