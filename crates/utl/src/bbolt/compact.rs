//! `compact`: creates a copy without free pages.
//!
//! Go's tool writes the copy in transactions of `--tx-max-size` bytes. Here it is written in one pass and gets its name
//! when it is complete, so the flag is accepted but has no effect. Nested buckets, which etcd does not use, are
//! rejected.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use dolmen_bolt::BoltReader;
use dolmen_cli::golang::io_text;
use dolmen_cli::progress::Bar;
use dolmen_cli::{Call, Failure, print};

use super::file::source;
use super::usage_error;
use crate::defrag::{Rewrite, temporary_beside};
use crate::files::{self, Lock};

pub(super) fn run(call: &Call) -> Result<(), Failure> {
    let target = call.text("output");
    if target.is_empty() {
        return Err(usage_error("output file required"));
    }
    let path = &call.args()[0];
    let metadata = source(path).map_err(usage_error)?;
    // An existing target contains buckets with the same names, on which Go's tool would fail later.
    if std::fs::metadata(target).is_ok_and(|there| there.len() > 0) {
        return Err(usage_error("bucket already exists"));
    }
    if std::fs::metadata(target).is_ok_and(|there| !there.is_file()) {
        return Err(usage_error(format!("{target} is not a regular file")));
    }
    let file = files::open(path, Lock::Shared, call.duration("timeout")).map_err(usage_error)?;
    let reader = BoltReader::open(&file).map_err(|error| match error {
        dolmen_bolt::Error::NoMeta { .. } => usage_error("invalid database"),
        other => usage_error(other),
    })?;
    let bar = Bar::bytes("compacting", None);
    let rewrite =
        Rewrite { reader: &reader, mode: metadata.permissions().mode() & 0o7777, sync: !call.boolean("no-sync") };
    let target = Path::new(target);
    let outcome = rewrite.run(&temporary_beside(target), target, &|done, _| bar.set(done));
    bar.finish();
    let (before, after) = (metadata.len(), outcome.map_err(|error| usage_error(io_text(&error)))?);
    print(format!("{before} -> {after} bytes (gain={:.2}x)\n", before as f64 / after as f64));
    Ok(())
}
