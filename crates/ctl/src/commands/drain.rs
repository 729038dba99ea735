//! `member drain`: prepares a member for being stopped, or reports why it is not safe. It only uses requests that etcd
//! supports, so it works with any member.

use std::time::Instant;

use dolmen_cli::{Call, Command, Failure, escape, golang};
use dolmen_client::Client;
use dolmen_proto::etcdserverpb as pb;

use crate::commands::member::list_members;
use crate::commands::move_leader::{Reach, farthest, find_leader, reaches, within};
use crate::connect::{self, Options};
use crate::hints;
use crate::output::say;

/// The command `member drain`.
pub static COMMAND: Command = Command {
    usage: "drain <member name or ID>",
    short: "Hands leadership over, if the member leads, and says whether it is safe to stop",
    long: "Hands leadership over, if the member leads, and says whether it is safe to stop: whether the other voting members\n\
           answer, keep up, and are a majority. Otherwise it changes nothing, says why, and exits with 1.\n",
    // Hidden, because etcdctl does not have it and the help texts are compared.
    hidden: true,
    run: Some(run),
    ..Command::NEW
};

/// Number of entries that a member may lag behind and still confirm writes without delay.
const MAX_LAG: u64 = 1000;

fn run(call: &Call) -> Result<(), Failure> {
    let [word] = call.args() else { return Err(Failure::bad_args("member drain command needs 1 argument")) };
    connect::block_on(async {
        let options = Options::read(call).await?;
        let deadline = Instant::now() + options.command_timeout;
        let (leader, leader_id) = find_leader(&options, deadline, true).await?;
        // Linearizable, so a response proves that there is a majority.
        let members = within(&leader, deadline).member_list(true).await.map_err(|e| hints::failure(&e))?.members;
        let Some(member) = named(&members, word) else {
            return Err(list_members(Failure::error(format!("no member is called {word}")), &members));
        };
        let others = reaches(&options, &members, member.id, deadline.saturating_duration_since(Instant::now())).await;
        may_stop(&members, member, &others).map_err(|why| {
            Failure::error(format!("member {:x} ({}) is not safe to stop: {why}", member.id, member.name))
        })?;
        if member.id == leader_id {
            hand_over(&options, &leader, leader_id, &others, deadline).await?;
        }
        say(format_args!("Member {:x} ({}) is safe to stop", member.id, escape::name(&member.name)))
    })
}

/// Finds a member by its name, or by its id in hexadecimal.
fn named<'m>(members: &'m [pb::Member], word: &str) -> Option<&'m pb::Member> {
    let id = golang::parse_uint(word, 16).ok();
    members.iter().find(|member| member.name == word).or_else(|| members.iter().find(|member| Some(member.id) == id))
}

async fn hand_over(
    options: &Options,
    leader: &Client,
    leader_id: u64,
    others: &[Reach],
    deadline: Instant,
) -> Result<(), Failure> {
    let target_id = farthest(others).ok_or_else(|| Failure::error("no other voting member answers"))?;
    let moved = within(leader, deadline).move_leader(target_id).await.map_err(|e| hints::failure(&e))?;
    options.printer.move_leader(leader_id, target_id, &moved)
}

/// Checks whether the cluster can continue without `member`. `others`: the other voting members that respond.
///
/// # Errors
/// The reason why not.
fn may_stop(members: &[pb::Member], member: &pb::Member, others: &[Reach]) -> Result<(), String> {
    if member.is_learner {
        return Ok(());
    }
    let voters: Vec<&pb::Member> = members.iter().filter(|member| !member.is_learner).collect();
    if voters.len() == 1 {
        return Err("it is the only voting member".into());
    }
    let newest = others.iter().map(|reach| reach.index).max().unwrap_or(0);
    let well = |id: u64| others.iter().any(|reach| reach.id == id && reach.index + MAX_LAG >= newest);
    let majority = voters.len() / 2 + 1;
    let (ready, missing): (Vec<_>, Vec<_>) =
        voters.into_iter().filter(|voter| voter.id != member.id).partition(|voter| well(voter.id));
    if ready.len() >= majority {
        return Ok(());
    }
    let missing: Vec<String> = missing.iter().map(|voter| format!("{:x} ({})", voter.id, voter.name)).collect();
    let ready = ready.len();
    Err(match &missing[..] {
        [] => format!("writes need {majority} voting members, and {ready} would be left"),
        missing => format!(
            "writes need {majority} voting members, and {ready} would be left; {} does not answer or lags behind",
            missing.join(", ")
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(voters: u64, learners: u64) -> Vec<pb::Member> {
        let member = |id| pb::Member { id, name: format!("m{id}"), is_learner: id > voters, ..Default::default() };
        (1..=voters + learners).map(member).collect()
    }

    /// Whether `id` may stop if the members in `indexes` respond.
    fn judged(members: &[pb::Member], id: u64, indexes: &[(u64, u64)]) -> Result<(), String> {
        let others: Vec<Reach> =
            indexes.iter().map(|(id, index)| Reach { id: *id, applied: *index, index: *index }).collect();
        may_stop(members, &members[id as usize - 1], &others)
    }

    #[test]
    fn a_member_may_stop_while_the_others_are_a_majority() {
        let three = members(3, 1);
        assert_eq!(judged(&three, 1, &[(2, 90_000), (3, 90_100)]), Ok(()));
        assert_eq!(judged(&three, 4, &[]), Ok(()), "a learner is missed by nobody");
        let lags = judged(&three, 1, &[(2, 90_000), (3, 5)]).unwrap_err();
        assert_eq!(lags, "writes need 2 voting members, and 1 would be left; 3 (m3) does not answer or lags behind");
        assert!(judged(&three, 2, &[(1, 7)]).unwrap_err().contains("3 (m3)"));
        assert_eq!(judged(&members(1, 1), 1, &[]).unwrap_err(), "it is the only voting member");
        let two = judged(&members(2, 0), 1, &[(2, 7)]).unwrap_err();
        assert_eq!(two, "writes need 2 voting members, and 1 would be left");
    }

    #[test]
    fn members_go_by_name_or_id() {
        let mut all = members(3, 0);
        all[0].name = "3".into();
        let id = |word| named(&all, word).map(|member| member.id);
        assert_eq!((id("m2"), id("3"), id("2"), id("nobody")), (Some(2), Some(1), Some(2), None));
    }
}
