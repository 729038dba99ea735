//! `compaction`: drops the history up to a revision.

use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure, Flag, golang};

use crate::connect::{self, Limit};
use crate::output::say;
use crate::tool::KV;

/// The command `compaction`.
pub static COMMAND: Command = Command {
    usage: "compaction [options] <revision>",
    short: "Discard the versions of keys that were superseded up to a revision",
    group: KV,
    flags: &[Flag::boolean("physical", "Return only when the member has finished the compaction")],
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    let [revision] = call.args() else { return Err(Failure::bad_args("compaction command needs 1 argument")) };
    let revision = golang::parse_int(revision, 10).map_err(Failure::error)?;
    let physical = call.boolean("physical");
    connect::run(call, Limit::Command, async |link| {
        link.client.compact(revision, physical).await.map_err(|e| hints::failure(&e))?;
        say(format_args!("compacted revision {revision}"))
    })
}
