//! The flag `--plan`. `restore` acts unless it is given; the commands that act only with `--apply` accept it too, so
//! that it is always a safe way to try a command.

use crate::{Call, Failure, Flag};

/// For a command that also has `--apply`. The command must call [`check`].
pub const PLAN: Flag = Flag::boolean("plan", "Only show what would be done, and ask nothing");

/// Refuses `--plan` together with a flag that makes changes.
pub fn check(call: &Call) -> Result<(), Failure> {
    let acting = if call.boolean("apply") { Some("apply") } else { call.changed("continue").then_some("continue") };
    match acting.filter(|_| call.boolean("plan")) {
        Some(flag) => Err(Failure::bad_args(format!("--plan cannot be combined with --{flag}"))
            .hint("to make the changes, leave out --plan")),
        None => Ok(()),
    }
}
