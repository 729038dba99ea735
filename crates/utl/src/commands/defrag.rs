//! `defrag`: reclaims the free space of a data directory.

use std::path::Path;
use std::time::Instant;

use dolmen_bolt::BoltReader;
use dolmen_cli::progress::Bar;
use dolmen_cli::zap::{Field, Level};
use dolmen_cli::{Call, Command, Failure, Flag, golang, humanize};

use super::datadir::with_causes;
use super::{LOG, failed};
use crate::defrag::{Rewrite, Sizes, sizes, temporary_beside};
use crate::files::{self, Lock};

pub(crate) static COMMAND: Command = Command {
    usage: "defrag",
    short: "Free the unused space of a stopped member",
    flags: &[Flag::text("data-dir", "", "Data directory of the stopped member (required)").required().dir()],
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    let data_dir = call.text("data-dir");
    defrag(data_dir, call.duration("timeout"))
        .map_err(|why| failed(format_args!("Failed to defragment etcd data[{data_dir}] ({why})")))
}

fn defrag(data_dir: &str, timeout_ns: i64) -> Result<(), String> {
    let path = files::database_of(data_dir);
    if !Path::new(&path).exists() && dolmen_datadir::is_member(Path::new(data_dir)) {
        return defrag_member(data_dir);
    }
    files::must_exist(&path)?;
    let start = Instant::now();
    let file = files::open(&path, Lock::Exclusive, timeout_ns)?;
    let reader = BoltReader::open(&file).map_err(|error| error.to_string())?;
    let before = sizes(&reader).map_err(|error| error.to_string())?;
    LOG.log(
        Level::Info,
        "backend/backend.go:532",
        "defragmenting",
        &[
            ("path", Field::text(&path)),
            ("current-db-size-bytes", Field::uint(before.size)),
            ("current-db-size", Field::text(&humanize::bytes(before.size))),
            ("current-db-size-in-use-bytes", Field::uint(before.in_use)),
            ("current-db-size-in-use", Field::text(&humanize::bytes(before.in_use))),
        ],
    );
    let bar = Bar::bytes("defragmenting", Some(before.in_use));
    let target = Path::new(&path);
    let rewrite = Rewrite { reader: &reader, mode: 0o600, sync: true };
    let outcome = rewrite.run(&temporary_beside(target), target, &|done, total| {
        bar.set_total(total);
        bar.set(done);
    });
    bar.finish();
    let after = outcome.map_err(|error| golang::io_text(&error))?;
    finished(&path, before, Sizes { size: after, in_use: after }, start);
    Ok(())
}

/// Defragments the store of a Dolmen member.
fn defrag_member(data_dir: &str) -> Result<(), String> {
    let start = Instant::now();
    let outcome = dolmen_datadir::defragment(Path::new(data_dir));
    super::export::warn_of_root_files(&dolmen_datadir::Layout::new(Path::new(data_dir), None));
    let (before, after) = outcome.map_err(|error| with_causes(&error))?;
    let [before, after] = [before, after].map(|sizes| Sizes { size: sizes.total_bytes, in_use: sizes.live_bytes });
    finished(data_dir, before, after, start);
    Ok(())
}

fn finished(path: &str, before: Sizes, after: Sizes, start: Instant) {
    let difference = |now: u64, then: u64| Field::int(now as i64 - then as i64);
    let took = golang::format_duration(i64::try_from(start.elapsed().as_nanos()).unwrap_or(i64::MAX));
    LOG.log(
        Level::Info,
        "backend/backend.go:602",
        "finished defragmenting directory",
        &[
            ("path", Field::text(path)),
            ("current-db-size-bytes-diff", difference(after.size, before.size)),
            ("current-db-size-bytes", Field::uint(after.size)),
            ("current-db-size", Field::text(&humanize::bytes(after.size))),
            ("current-db-size-in-use-bytes-diff", difference(after.in_use, before.in_use)),
            ("current-db-size-in-use-bytes", Field::uint(after.in_use)),
            ("current-db-size-in-use", Field::text(&humanize::bytes(after.in_use))),
            ("took", Field::text(&took)),
        ],
    );
}
