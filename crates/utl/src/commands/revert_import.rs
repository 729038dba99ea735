//! `revert-import`: puts etcd's files back in the place of Dolmen's. Go's tool has no such command.

use std::path::Path;

use dolmen_cli::plan::{self, PLAN};
use dolmen_cli::{Args, Call, Command, Failure, Flag, print, shell};
use dolmen_datadir::{EtcdCopy, RevertOptions, revert};
use dolmen_env::RealDisk;

use super::datadir::with_causes;
use super::export::{DATA_DIR, WAL_DIR, given, layout, print_replaced, warn_of_root_files};
use super::failed;

pub(super) static COMMAND: Command = Command {
    usage: "revert-import",
    short: "Go back to the files that etcd had before the migration",
    long: "Replaces the files of a stopped Dolmen member by those that the migration has kept in member.etcd.\n\
           This loses all writes since then; `export --in-place` keeps them. Dolmen's files move to member.dolmen.\n\
           Stop all members first, and revert all of them: one with an older log must not return to a running cluster.",
    own: true,
    flags: &[
        DATA_DIR,
        WAL_DIR,
        Flag::text("copy", "", "Name of the folder with etcd's files, such as member.etcd-2, if there are several"),
        PLAN,
        Flag::boolean("apply", "Replace the files; without this flag, only print the plan"),
    ],
    args: Args::None,
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    plan::check(call)?;
    let options = RevertOptions { layout: layout(call), copy: given(call, "copy") };
    if !call.boolean("apply") {
        let EtcdCopy { files } = EtcdCopy::find(&RealDisk, &options).map_err(|error| failed(with_causes(&error)))?;
        let shown = |dir: &Path| shell::quote(&dir.to_string_lossy());
        print(format!(
            "etcd would continue from its database in {} and its log in {}, without any write since the migration.\n\
             Nothing was changed. Stop all members, and then repeat this command on each with --apply.\n",
            shown(&files.snap()),
            shown(&files.wal)
        ));
        return Ok(());
    }
    let reverted = revert(&options);
    warn_of_root_files(&options.layout);
    print_replaced(&reverted.map_err(|error| failed(with_causes(&error)))?);
    Ok(())
}
