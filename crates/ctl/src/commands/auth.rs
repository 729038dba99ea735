//! `auth`: enables and disables authentication.

use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure};
use dolmen_client::{Client, Error};

use crate::connect::{self, Limit};
use crate::output::say;
use crate::tool::AUTHENTICATION;

/// The command `auth`.
pub static COMMAND: Command = Command {
    usage: "auth <enable or disable>",
    short: "Turn authentication on or off",
    group: AUTHENTICATION,
    commands: &[&ENABLE, &DISABLE, &STATUS],
    ..Command::NEW
};

static ENABLE: Command = Command {
    usage: "enable",
    short: "Require clients to log in; the user root must exist",
    run: Some(enable),
    ..Command::NEW
};

static DISABLE: Command = Command {
    usage: "disable",
    short: "Let every client do everything, without a login",
    run: Some(disable),
    ..Command::NEW
};

static STATUS: Command =
    Command { usage: "status", short: "Show whether authentication is on", run: Some(status), ..Command::NEW };

const ROOT_ROLE_MISSING: &str = "etcdserver: root user does not have root role";
const ROOT: &str = "root";

fn no_arguments(call: &Call) -> Result<(), Failure> {
    if call.args().is_empty() {
        return Ok(());
    }
    let name = call.command().name();
    Err(Failure::bad_args(format!("auth {name} command does not accept any arguments")))
}

fn enable(call: &Call) -> Result<(), Failure> {
    no_arguments(call)?;
    connect::run(call, Limit::Command, async |link| {
        switch_on(&link.client).await.map_err(|e| hints::failure(&e))?;
        say("Authentication Enabled")
    })
}

/// Enables authentication. If the user `root` lacks the role `root`, which the server requires, the role is granted
/// first.
async fn switch_on(client: &Client) -> Result<(), Error> {
    loop {
        match client.auth_enable().await {
            Err(e) if e.is(ROOT_ROLE_MISSING) => {}
            outcome => return outcome.map(drop),
        }
        client.role_add(ROOT).await?;
        client.user_grant_role(ROOT, ROOT).await?;
    }
}

fn disable(call: &Call) -> Result<(), Failure> {
    no_arguments(call)?;
    connect::run(call, Limit::Command, async |link| {
        link.client.auth_disable().await.map_err(|e| hints::failure(&e))?;
        say("Authentication Disabled")
    })
}

fn status(call: &Call) -> Result<(), Failure> {
    no_arguments(call)?;
    connect::run(call, Limit::Command, async |link| {
        let response = link.client.auth_status().await.map_err(|e| hints::failure(&e))?;
        link.printer.auth_status(&response)
    })
}
