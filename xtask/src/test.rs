//! `cargo xtask test`: the checks that need only Rust and a C compiler, and no root.

use crate::builds::Packages;
use crate::plan::{self, BUILD, Need, Stage};
use crate::run::{self, Result};
use crate::{builds, loom, runner, tidy};

pub const STAGES: &[Stage] = &[
    Stage {
        name: "format",
        what: "rustfmt",
        needs: &[Need::Program("rustfmt", "run `rustup component add rustfmt`")],
        run: format,
    },
    Stage { name: "tidy", what: "crate dependencies, leftovers, stale documents", needs: &[], run: || tidy::run(&[]) },
    Stage {
        name: BUILD,
        what: "compile the tests",
        needs: &[],
        run: || run::run(builds::test(Packages::Product)?.args(["-q", "--tests", "--no-run"])),
    },
    Stage {
        name: "tests",
        what: "unit, script and model tests, short simulator runs, server starts, compatibility with releases",
        needs: &[Need::Build],
        run: runner::quick,
    },
    Stage {
        name: "doctests",
        what: "the examples in the API documentation",
        needs: &[Need::Build],
        run: || run::run(builds::test(Packages::Product)?.args(["-q", "--doc"])),
    },
];

fn format() -> Result {
    plan::all([
        run::run(&mut run::cargo(["fmt", "--all", "--check"])),
        run::run(&mut run::cargo(["fmt", "--check", "--manifest-path", "tools/codegen/Cargo.toml"])),
        run::run(&mut run::cargo(["fmt", "--check", "--manifest-path", loom::MANIFEST])),
    ])
}
