//! Selects and runs the Rust tests.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::run::{self, Result, Tally};
use crate::{builds, nextest};

/// The test program that has the slow tests with real servers. Plain `cargo test` leaves it out.
pub const PROCESS_TESTS: &str = "--test=outside";

/// Most tests wait for sockets, disks or timers.
const TESTS_PER_CORE: usize = 2;
/// `cargo test` has no time limit for a test. If it takes longer than this with its build, it hangs.
const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// Runs plain `cargo test`. `filters` are arguments of a test program.
pub fn quick(filters: &[String]) -> Result {
    let mut cargo = run::cargo(["test", "--no-fail-fast", "--", &test_threads()]);
    cargo_test(cargo.args(filters), Some(TIME_LIMIT))
}

/// Runs [`PROCESS_TESTS`], also those that need Go.
pub fn slow() -> Result {
    under_nextest(&[PROCESS_TESTS, "--run-ignored=all"])
}

/// Runs the tests that plain `cargo test` ignores because they need Go.
pub fn needing_go() -> Result {
    under_nextest(&["--tests", "--run-ignored=only"])
}

/// Runs the tests of the packages outside `crates`, which plain `cargo test` leaves out.
pub fn of_tools() -> Result {
    let tools = packages().filter(|folder| !folder.starts_with(run::root().join("crates")));
    // That of loom is a workspace of its own.
    let tools = tools.filter(|folder| !folder.join("Cargo.lock").exists());
    let filters: Vec<String> = tools.map(|folder| format!("package({})", package_in(&folder))).collect();
    under_nextest(&["--workspace", "--tests", "--filterset", &filters.join(" | ")])
}

/// Runs the tests of the crate in the folder `name`. `filters` are arguments of a test program.
pub fn one(name: &str, filters: &[String]) -> Result {
    let folder = packages().find(|folder| folder.ends_with(name));
    let folder = folder.ok_or_else(|| format!("unknown crate {name:?}: name a folder of crates/ or testing/"))?;
    let package = package_in(&folder);
    let unit = if folder.join("src/lib.rs").is_file() { "--lib".to_owned() } else { format!("--bin={package}") };
    let mut cargo = builds::test_of(&package, &unit);
    cargo_test(cargo.arg("--no-fail-fast").args(programs_of(&folder)).arg("--").args(filters), None)
}

/// Runs and counts a call of `cargo test`, which by itself also succeeds if it selects nothing.
pub fn cargo_test(cargo: &mut Command, limit: Option<Duration>) -> Result {
    let before = Tally::now();
    run::run_within(cargo, limit)?;
    if Tally::now().since(before).passed == 0 { Err(format!("`{}` ran no test", run::shown(cargo))) } else { Ok(()) }
}

fn under_nextest(arguments: &[&str]) -> Result {
    nextest::run(run::cargo(["nextest", "run", &test_threads()]).args(arguments), nextest::RUST_TESTS, &[])
}

fn package_in(folder: &Path) -> String {
    match &*folder.file_name().unwrap_or_default().to_string_lossy() {
        "server" => "dolmen".to_owned(),
        "xtask" => "xtask".to_owned(),
        name => format!("dolmen-{name}"),
    }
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn programs_are_found_as_files_and_as_folders() {
        let programs: BTreeSet<String> = packages().flat_map(|package| programs_of(&package)).collect();
        assert!(programs.contains(PROCESS_TESTS) && programs.contains("--test=seeds"), "{programs:?}");
        assert!(!programs.contains("--test=data"), "{programs:?}");
    }
}
