//! `export`: converts a Dolmen data directory for etcd. Go's tool has no such command.

use std::path::{Path, PathBuf};

use dolmen_cli::{Args, Call, Command, Failure, Flag, note, print, shell};
use dolmen_datadir::{ExportOptions, InPlaceOptions, Layout, Replaced, RootFiles, export, export_in_place};

use super::datadir::{ProgressReporter, with_causes};
use super::failed;

pub(super) const DATA_DIR: Flag =
    Flag::text("data-dir", "", "Path to the data directory of a stopped Dolmen member").required().dir();
pub(super) const WAL_DIR: Flag =
    Flag::text("wal-dir", "", "The member's WAL directory, if it is outside the data directory").dir();

pub(super) static COMMAND: Command = Command {
    usage: "export",
    short: "Convert a Dolmen data directory into one for etcd",
    long: "Creates a data directory for etcd 3.5 to 3.7 from that of a stopped Dolmen member.\n\
           Member id, cluster id, keys, revisions, leases, users and roles are the same. With --to, the source is left as it is.\n\
           With --in-place, the export replaces it on the same disks, and Dolmen's files are kept in member.dolmen.",
    own: true,
    flags: &[
        DATA_DIR,
        WAL_DIR,
        Flag::text("to", "", "Path to the etcd data directory to create").dir(),
        Flag::boolean("in-place", "Replace the member's files, so that etcd starts with the same flags"),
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
    match (call.changed("to"), call.boolean("in-place")) {
        (true, false) => to_directory(call),
        (false, true) => in_place(call),
        (false, false) => {
            Err(failed("required flag(s) \"to\" not set").hint("to replace the member's own files, pass --in-place"))
        }
        (true, true) => Err(failed("pass either --to or --in-place")),
    }
}

fn to_directory(call: &Call) -> Result<(), Failure> {
    let options = ExportOptions {
        data_dir: call.text("data-dir").into(),
        wal_dir: given(call, "wal-dir").map(PathBuf::from),
        to: call.text("to").into(),
        target_version: given(call, "target-version"),
    };
    let mut reporter = ProgressReporter::new("exporting", "datadir/export");
    let outcome = export(&options, &mut reporter);
    reporter.finish();
    outcome.map_err(|error| failed(with_causes(&error)))?;
    if options.wal_dir.is_some() {
        note("warning: the exported WAL is inside the data directory, in member/wal: start etcd without --wal-dir");
    }
    if dolmen_datadir::has_attached_disk(&dolmen_env::RealDisk, &layout(call)) {
        note(
            "warning: this member has a mount or a link at member or member/wal: do not rename the export over it, but \
             export with --in-place",
        );
    }
    Ok(())
}

fn in_place(call: &Call) -> Result<(), Failure> {
    let options = InPlaceOptions { layout: layout(call), target_version: given(call, "target-version") };
    let mut reporter = ProgressReporter::new("exporting", "datadir/export");
    let outcome = export_in_place(&options, &mut reporter);
    reporter.finish();
    warn_of_root_files(&options.layout);
    print_replaced(&outcome.map_err(|error| failed(with_causes(&error)))?);
    Ok(())
}

pub(super) fn given(call: &Call, name: &str) -> Option<String> {
    Some(call.text(name).to_owned()).filter(|text| !text.is_empty())
}

/// The member that [`DATA_DIR`] and [`WAL_DIR`] name.
pub(super) fn layout(call: &Call) -> Layout {
    Layout::new(Path::new(call.text("data-dir")), given(call, "wal-dir").as_deref().map(Path::new))
}

pub(super) fn warn_of_root_files(layout: &Layout) {
    if let Some(files) = RootFiles::find(layout) {
        note(format!("Warning: {}", files.advice(&shell::quote)));
    }
}

pub(super) fn print_replaced(replaced: &Replaced) {
    let folders: Vec<String> = replaced.copy.iter().map(|dir| shell::quote(&dir.to_string_lossy())).collect();
    print(format!("The member has etcd's files now. Dolmen's are in {}\n", folders.join(" and ")));
}
