//! `export`: converts a Dolmen data directory for etcd. Go's tool has no such command.

use std::path::PathBuf;

use dolmen_cli::{Args, Call, Command, Failure, Flag, note};
use dolmen_datadir::{ExportOptions, export};

use super::datadir::{ProgressReporter, with_causes};
use super::failed;

pub(super) static COMMAND: Command = Command {
    usage: "export",
    short: "Convert a Dolmen data directory into one for etcd",
    long: "Creates a data directory for etcd 3.5 to 3.7 from that of a stopped Dolmen member.\n\
           Member id, cluster id, keys, revisions, leases, users and roles are the same; the source is left as it is.",
    own: true,
    flags: &[
        Flag::text("data-dir", "", "Path to the data directory of a stopped Dolmen member").required().dir(),
        Flag::text("wal-dir", "", "The member's WAL directory, if it is outside the data directory").dir(),
        Flag::text("to", "", "Path to the etcd data directory to create").required().dir(),
        Flag::text(
            "target-version",
            "",
            "Target etcd version: 3.5 to 3.7 (default: the cluster's; 3.6 for a single member)",
        ),
    ],
    args: Args::None,
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    let given = |name: &str| Some(call.text(name).to_owned()).filter(|text| !text.is_empty());
    let options = ExportOptions {
        data_dir: call.text("data-dir").into(),
        wal_dir: given("wal-dir").map(PathBuf::from),
        to: call.text("to").into(),
        target_version: given("target-version"),
    };
    let mut reporter = ProgressReporter::new("exporting", "datadir/export");
    let outcome = export(&options, &mut reporter);
    reporter.finish();
    outcome.map_err(|error| failed(with_causes(&error)))?;
    if options.wal_dir.is_some() {
        note("warning: the exported WAL is inside the data directory, in member/wal: start etcd without --wal-dir");
    }
    Ok(())
}
