//! `downgrade`: prepares the cluster for members of an older release.

use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure};
use dolmen_proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::connect::{self, Limit};
use crate::tool::CLUSTER_MAINTENANCE;

/// The command `downgrade`.
pub static COMMAND: Command = Command {
    usage: "downgrade <TARGET_VERSION>",
    short: "Prepare a cluster for an older etcd release",
    group: CLUSTER_MAINTENANCE,
    commands: &[&VALIDATE, &ENABLE, &CANCEL],
    ..Command::NEW
};

static VALIDATE: Command = Command {
    usage: "validate <TARGET_VERSION>",
    short: "Check whether the cluster can be downgraded to a version",
    run: Some(validate),
    ..Command::NEW
};

static ENABLE: Command = Command {
    usage: "enable <TARGET_VERSION>",
    short: "Begin a downgrade, so that members can run the older version",
    run: Some(enable),
    ..Command::NEW
};

static CANCEL: Command =
    Command { usage: "cancel", short: "Abort a downgrade that has begun", run: Some(cancel), ..Command::NEW };

fn validate(call: &Call) -> Result<(), Failure> {
    ask(call, DowngradeAction::Validate, "validate", target_version(call)?)
}

fn enable(call: &Call) -> Result<(), Failure> {
    ask(call, DowngradeAction::Enable, "enable", target_version(call)?)
}

fn cancel(call: &Call) -> Result<(), Failure> {
    ask(call, DowngradeAction::Cancel, "cancel", String::new())
}

fn target_version(call: &Call) -> Result<String, Failure> {
    match call.args() {
        [] => Err(Failure::bad_args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::bad_args("target version not provided")),
        [version] => Ok(version.clone()),
        _ => Err(Failure::bad_args("too many arguments")),
    }
}

fn ask(call: &Call, action: DowngradeAction, verb: &str, version: String) -> Result<(), Failure> {
    connect::run(call, Limit::Command, async |link| {
        let response = link.client.downgrade(action, version).await.map_err(|e| hints::failure(&e))?;
        link.printer.downgrade(verb, &response)
    })
}
