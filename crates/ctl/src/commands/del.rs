//! `del`: deletes a key or a range.

use std::time::Duration;

use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure, Flag, complain, golang};
use dolmen_client::Delete;

use super::get::{range, range_end};
use crate::connect::{self, Limit};
use crate::tool::KV;

/// The command `del`.
pub static COMMAND: Command = Command {
    usage: "del [options] <key> [range_end]",
    short: "Delete a key, or the keys from it up to but excluding range_end",
    group: KV,
    flags: &[
        Flag::boolean("prefix", "Delete every key that begins with <key>"),
        Flag::boolean("prev-kv", "Also print what was deleted"),
        Flag::boolean("from-key", "Delete <key> and every key that sorts after it"),
        Flag::boolean("range", "Confirm that range_end is intended, and skip the warning"),
    ],
    run: Some(run),
    ..Command::NEW
};

/// How long a `del` of a range waits so that the user can cancel it, unless `--range` is set.
const RANGE_WARNING_DELAY: Duration = Duration::from_secs(2);

fn run(call: &Call) -> Result<(), Failure> {
    let request = request(call)?;
    connect::run(call, Limit::Command, async |link| {
        let response = request.on(&link.client).await.map_err(|e| hints::failure(&e))?;
        link.printer.del(&response)
    })
}

/// Builds the request from the arguments of a `del`, which may be part of a transaction. For a range without `--range`,
/// prints a warning and waits two seconds.
///
/// # Errors
/// Invalid arguments (exit code 128), in etcdctl's order.
pub fn request(call: &Call) -> Result<Delete, Failure> {
    if call.args().is_empty() || call.args().len() > 2 {
        return Err(Failure::bad_args("del command needs one argument as key and an optional argument as range_end"));
    }
    let (prefix, from_key) = (call.boolean("prefix"), call.boolean("from-key"));
    if prefix && from_key {
        return Err(Failure::bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    let key = call.arg_bytes(0);
    let range_end = range_end(call, prefix || from_key)?;
    if let Some(end) = &range_end
        && !call.boolean("range")
    {
        complain(format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. \
             You can provide `--range` flag to avoid the delay.\n",
            golang::quote_bytes(&key),
            golang::quote_bytes(end)
        ));
        std::thread::sleep(RANGE_WARNING_DELAY);
    }
    let (key, range_end) = range(key, range_end, prefix, from_key);
    Ok(Delete::new(key).range_end(range_end).prev_kv(call.boolean("prev-kv")))
}
