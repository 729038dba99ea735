//! `cargo xtask crash`: power loss at every disk call (tests of the log and the store), and kill -9 of running members.
//! `--quick` kills less often and skips the tests, which the workspace's tests include.

use crate::run::{self, Arguments, Result};
use crate::{e2e, plan, runner};

/// Runs `cargo xtask crash`.
pub fn run(arguments: &[String]) -> Result {
    let mut quick = false;
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--quick" => quick = true,
            other => return Err(format!("unknown argument {other}")),
        }
    }
    if !quick {
        run::stage("crash tests of wal and revlog", || {
            plan::all(["wal", "revlog"].map(|name| runner::one(name, &[])))
        })?;
    }
    let kill9 = ["interop", "--suite", "kill9", "--quick"];
    e2e(if quick { &kill9 } else { &kill9[..3] })
}
