//! `move-leader`: transfers leadership to another member, given by id or name, or chosen automatically.

use std::time::Instant;

use dolmen_admin::cluster::leader::{Unready, successor};
use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure, Flag};
use dolmen_client::{Client, Error};

use crate::commands::member::{MEMBER_LOOKUP_TIMEOUT, MemberArg, list_members, with_members};
use crate::connect::{self, Limit, Link, Options};
use crate::tool::CLUSTER_MAINTENANCE;

/// The command `move-leader`.
pub static COMMAND: Command = Command {
    usage: "move-leader <transferee-member-id>",
    short: "Make another member the leader",
    group: CLUSTER_MAINTENANCE,
    flags: &[Flag::boolean("auto", "Choose the voting member that lags least behind the leader").hidden()],
    run: Some(run),
    ..Command::NEW
};

const BAD_TRANSFEREE: &str = "etcdserver: bad leader transferee";

fn run(call: &Call) -> Result<(), Failure> {
    // `None`: the voter that lags least.
    let target = match call.args() {
        [] if call.boolean("auto") => None,
        [word] if !call.boolean("auto") => Some(MemberArg::new(word, Failure::bad_args)),
        _ if call.boolean("auto") => return Err(Failure::bad_args("move-leader --auto takes no argument")),
        _ => return Err(Failure::bad_args("move-leader command needs 1 argument")),
    };
    if target.is_none() {
        // etcdctl has no --auto, and the search for the members reports its own errors.
        crate::warnings::show(false);
    }
    connect::block_on(async {
        let options = match Options::read(call).await {
            Ok(options) => options,
            // An invalid id is reported before any mistake in the flags.
            Err(error) => return Err(target.and_then(|member| member.id.err()).unwrap_or(error)),
        };
        let Some(member) = target else { return move_to_best(options.link(Limit::Command).await?).await };
        let deadline = Instant::now() + options.command_timeout;
        let target = match options.connect().await {
            // A short timeout, so that an invalid argument is reported quickly if no member responds.
            Ok(client) => member.find(&within(&client, deadline.min(Instant::now() + MEMBER_LOOKUP_TIMEOUT))).await?,
            Err(_) => member.id?,
        };
        let (leader, leader_id) = leader_among_endpoints(&options, deadline).await?;
        match within(&leader, deadline).move_leader(target).await {
            Ok(response) => options.printer.move_leader(leader_id, target, &response),
            Err(e) => Err(refused(&leader, &e).await),
        }
    })
}

/// The client with the time left until `deadline` as limit for its next call, because one limit applies to the whole
/// command.
fn within(client: &Client, deadline: Instant) -> Client {
    client.with_timeout(Some(deadline.saturating_duration_since(Instant::now())))
}

/// A client of the first endpoint that leads, and its id. As in etcdctl, an endpoint that fails ends the search.
async fn leader_among_endpoints(options: &Options, deadline: Instant) -> Result<(Client, u64), Failure> {
    for endpoint in &options.endpoints {
        let client = Options { endpoints: vec![endpoint.clone()], ..options.clone() }.connect().await?;
        let status = within(&client, deadline).status().await.map_err(|error| hints::failure(&error))?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok((client, status.leader));
        }
    }
    Err(no_leader_at(options))
}

async fn refused(client: &Client, error: &Error) -> Failure {
    let failure = hints::failure(error);
    if error.is(BAD_TRANSFEREE) { with_members(client, failure).await } else { failure }
}

/// etcdctl's error and exit code for a leader that was not found.
pub(crate) fn no_leader_at(options: &Options) -> Failure {
    Failure::bad_args(format!("no leader endpoint given at [{}]", options.endpoints.join(" ")))
}

/// Adds a hint for each voter that cannot be relied on.
pub(crate) fn with_reasons(failure: Failure, unready: &[(String, Unready)]) -> Failure {
    let failure = unready.iter().map(|(name, why)| format!("{name}: {why}")).fold(failure, Failure::hint);
    match unready.iter().any(|(_, why)| matches!(why, Unready::Unknown(_))) {
        true => failure.hint("give each member's address in --endpoints, or run this command in the cluster's network"),
        false => failure,
    }
}

/// `--auto`: moves leadership to the voting member that lags least.
async fn move_to_best(link: Link) -> Result<(), Failure> {
    let (view, limit) = (link.view().await?, link.options.command_timeout);
    if let Some(error) = &view.list_error {
        return Err(hints::failure(error));
    }
    let leader = view.leader().and_then(|id| view.member(id)).ok_or_else(|| no_leader_at(&link.options))?;
    let server = leader.verified().map_err(|absence| {
        with_reasons(Failure::error("the leader cannot be asked"), &[(leader.name(), Unready::Unknown(absence))])
    })?;
    let target = successor(&view, server.id(), limit).await.map_err(|unready| {
        let members: Vec<_> = view.members.iter().map(|member| member.listed.clone()).collect();
        list_members(with_reasons(Failure::error("no other voting member answers"), &unready), &members)
    })?;
    match server.client.move_leader(target).await {
        Ok(response) => link.printer.move_leader(server.id(), target, &response),
        Err(error) => Err(refused(&server.client, &error).await),
    }
}
