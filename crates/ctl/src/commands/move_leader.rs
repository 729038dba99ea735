//! `move-leader`: transfers leadership to another member, given by id or name, or chosen automatically.

use std::time::Instant;

use dolmen_admin::cluster::leader::{self, LeaderError, best_successor, voter_progress, within};
use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure, Flag};
use dolmen_client::{Client, Error};

use crate::commands::member::{MEMBER_LOOKUP_TIMEOUT, MemberArg, list_members, with_members};
use crate::connect::{self, Options};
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
    connect::block_on(async {
        let options = match Options::read(call).await {
            Ok(options) => options,
            // An invalid id is reported before any mistake in the flags.
            Err(error) => return Err(target.and_then(|member| member.id.err()).unwrap_or(error)),
        };
        let deadline = Instant::now() + options.command_timeout;
        let target = match target {
            Some(member) => Some(match options.connect().await {
                // A short timeout, so that an invalid argument is reported quickly if no member responds.
                Ok(client) => {
                    member.find(&within(&client, deadline.min(Instant::now() + MEMBER_LOOKUP_TIMEOUT))).await?
                }
                Err(_) => member.id?,
            }),
            None => None,
        };
        let found = leader::find_leader(&options.config()?, deadline, target.is_none()).await;
        let (leader, leader_id) = found.map_err(|error| leader_failure(&error))?;
        let target = match target {
            Some(id) => id,
            None => choose(&options, deadline, &leader, leader_id).await?,
        };
        match within(&leader, deadline).move_leader(target).await {
            Ok(response) => options.printer.move_leader(leader_id, target, &response),
            Err(e) => Err(refused(&leader, &e).await),
        }
    })
}

async fn refused(client: &Client, error: &Error) -> Failure {
    let failure = hints::failure(error);
    if error.is(BAD_TRANSFEREE) { with_members(client, failure).await } else { failure }
}

/// etcdctl's error and exit code for a leader that was not found.
pub(crate) fn leader_failure(error: &LeaderError) -> Failure {
    match error {
        LeaderError::Connect(error) => hints::failure_with(2, error, ""),
        LeaderError::Request(error) => hints::failure(error),
        LeaderError::NotFound(_) => Failure::bad_args(error),
    }
}

/// The voting member that lags least behind the leader.
async fn choose(options: &Options, deadline: Instant, leader: &Client, leader_id: u64) -> Result<u64, Failure> {
    let members = within(leader, deadline).member_list(true).await.map_err(|e| hints::failure(&e))?.members;
    let limit = deadline.saturating_duration_since(Instant::now());
    let voters = voter_progress(&options.config()?, &members, leader_id, limit).await;
    match (best_successor(&voters.progress), voters.not_asked.first()) {
        (Some(id), _) => Ok(id),
        (None, Some(error)) => Err(list_members(Failure::error(error), &members)),
        (None, None) => Err(list_members(Failure::error("no other voting member answers"), &members)),
    }
}
