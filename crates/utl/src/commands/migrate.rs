//! `migrate`: changes the storage version of a data directory.

use dolmen_cli::{Call, Command, Failure, Flag};
use dolmen_datadir::{MigrateOptions, migrate};

use super::datadir::{ProgressReporter, with_causes};
use super::failed;

pub(super) static COMMAND: Command = Command {
    usage: "migrate",
    short: "Convert a data directory to another etcd release's storage version",
    flags: &[
        Flag::text("data-dir", "", "Data directory to convert").required().dir(),
        Flag::text("target-version", "", "Storage version to convert to, as MAJOR.MINOR; 3.5 or newer").required(),
        Flag::boolean("force", "Set the version even if the conversion fails, which is unsafe"),
    ],
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    let options = MigrateOptions {
        data_dir: call.text("data-dir").into(),
        target_version: call.text("target-version").to_owned(),
        force: call.boolean("force"),
    };
    let mut reporter = ProgressReporter::new("migrating", "schema/migration.go");
    let outcome = migrate(&options, &mut reporter);
    reporter.finish();
    outcome.map_err(|error| {
        let text = with_causes(&error);
        if error.is_usage() { Failure::bad_args(text) } else { failed(text) }
    })
}
