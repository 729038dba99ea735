//! Lints and runs the tests in `testing/loom`, which is not in the workspace.

use std::process::Command;

use crate::run::{self, Result};

pub const MANIFEST: &str = "testing/loom/Cargo.toml";

pub fn check() -> Result {
    run::run(cargo("clippy").args(["--all-targets", "--", "-D", "warnings"]))?;
    run::run(&mut cargo("test"))
}

fn cargo(subcommand: &str) -> Command {
    let mut cargo = run::cargo([subcommand, "-q", "--locked", "--manifest-path", MANIFEST]);
    cargo.arg("--target-dir").arg(run::target().join("loom"));
    cargo
}
