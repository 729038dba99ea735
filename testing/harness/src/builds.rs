//! The one build that the Rust tests and the process scenarios share.
//!
//! Every command uses the profile `dev` and selects packages that turn on all features of the workspace, so Cargo resolves the
//! same features and compiles nothing twice. The dependencies are optimized. The workspace's own crates have assertions
//! and overflow checks, and compile incrementally unless `CARGO_INCREMENTAL` is 0.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::{self, Result};

/// The packages without a library. Together they turn on every feature that the workspace does.
const PROGRAMS: &[&str] = &["dolmen", "dolmen-bench", "dolmen-fuzz", "dolmen-load", "xtask"];

/// The example that the Go tests of bbolt files run. Selecting an example also turns on the dev-dependencies' features.
pub const BOLT: &str = "bolt";

/// `cargo test` for one test program. `target` is `--lib`, `--bin=NAME` or `--test=NAME`.
pub fn test_of(package: &str, target: &str) -> Command {
    let mut cargo = run::cargo(["test"]);
    select(&mut cargo, &[package]).arg(target);
    cargo
}

/// Selects these packages, and those without a library that turn on the features of the whole workspace.
pub fn select<'c>(cargo: &'c mut Command, packages: &[&str]) -> &'c mut Command {
    cargo.args(PROGRAMS.iter().chain(packages).map(|name| format!("--package={name}")))
}

/// Copies the third-party crates of the shared build to `artifacts`, the folder `debug` in another tree's target folder.
/// Cargo then compiles only those that differ. Building in the shared folder instead would replace its programs. The
/// workspace's crates stay behind: Cargo judges them by the times of their files, so it could take one tree's for the other's.
///
/// # Errors
/// A file cannot be copied.
pub fn copy_dependencies(artifacts: &Path) -> Result {
    // Cargo has a folder for each package there.
    let packages = path("build").read_dir().into_iter().flatten().flatten();
    let third_party = packages.filter(|package| !package.file_name().to_string_lossy().contains("dolmen"));
    let wanted: Vec<PathBuf> = third_party.map(|package| package.path()).collect();
    let copy = artifacts.join("build");
    run::make_dir(&copy)?;
    // A command line has a limited length.
    wanted.chunks(500).try_for_each(|paths| run::run(Command::new("cp").arg("-a").args(paths).arg(&copy)))
}

/// A call of Cargo in the sources of an earlier commit. The compiler may have lints that this commit does not pass.
pub fn cargo_of_earlier(sources: &Path, arguments: &[&str]) -> Command {
    let mut cargo = run::cargo(arguments);
    cargo.current_dir(sources).env("RUSTFLAGS", "--cap-lints=allow");
    cargo
}

/// What Cargo prints with `--message-format=json`.
pub fn cargo_messages(output: &[u8]) -> impl Iterator<Item = serde_json::Value> {
    output.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
}

/// Builds programs of the workspace, and [`BOLT`]; [`path`] finds them.
///
/// # Errors
/// The build fails.
pub fn programs(names: &[&str]) -> Result {
    let binaries = names.iter().map(|name| format!("--bin={name}"));
    run::run(run::cargo(["build", "-q", "--workspace", "--example", BOLT]).args(binaries))
}

/// Builds one program, and returns its path.
///
/// # Errors
/// The build fails.
pub fn program(name: &str) -> Result<PathBuf> {
    programs(&[name]).map(|()| path(name))
}

/// The path of a program that [`programs`] has built.
pub fn path(name: &str) -> PathBuf {
    let folder = run::target().join("debug");
    if name == BOLT { folder.join("examples").join(name) } else { folder.join(name) }
}

/// Builds a program in the profile `release`, for measurements, and returns its path.
///
/// # Errors
/// The build fails.
pub fn release(package: &str) -> Result<PathBuf> {
    run::run(&mut run::cargo(["build", "-q", "--release", "-p", package]))?;
    Ok(run::target().join("release").join(package))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_cargo_test_and_the_tests_of_one_crate_compile_no_dependency_again() {
        let features = |selection: Vec<String>| {
            let mut tree = run::cargo(["tree", "--prefix=none", "--format={p} {f};"]);
            run::text(tree.args(selection)).expect("cargo tree").replace(" (*)", "")
        };
        let all = features(vec!["--workspace".into()]);
        for selection in [PROGRAMS.iter().map(|name| format!("--package={name}")).collect(), Vec::new()] {
            let some = features(selection);
            let other: Vec<&str> = some.lines().filter(|line| !all.contains(line)).collect();
            assert!(other.is_empty(), "add a dev-dependency to dolmen that turns on the missing features of {other:?}");
        }
    }
}
