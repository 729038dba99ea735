//! Prepares a member for being stopped: checks that the others can continue without it, and moves leadership away.

use std::time::Instant;

use dolmen_client::{Config, Error, pb};
use dolmen_types::quorum::{self, Voter};

use super::leader::{LeaderError, Progress, best_successor, find_leader, voter_progress, within};

/// Number of entries that a member may lag behind and still confirm writes without delay.
const MAX_LAG: u64 = 1000;

/// A member that is safe to stop.
#[derive(Debug)]
pub struct Drained {
    pub member: pb::Member,
    /// If the member was the leader: the id of the new one, and the response to the transfer.
    pub transfer: Option<(u64, pb::MoveLeaderResponse)>,
}

/// Why a member was not drained.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    #[error(transparent)]
    Leader(#[from] LeaderError),
    #[error(transparent)]
    Request(#[from] Error),
    /// `members`: those that exist.
    #[error("no member is called {name}")]
    NotFound { name: String, members: Vec<pb::Member> },
    #[error("member {id:x} ({name}) is not safe to stop: {reason}")]
    Unsafe { id: u64, name: String, reason: UnsafeToStop },
    /// `not_asked`: why the members whose answers are lacking were not asked.
    #[error("cannot tell whether member {id:x} ({name}) is safe to stop")]
    Unknown { id: u64, name: String, not_asked: Vec<Error> },
    #[error("no other voting member answers")]
    NoSuccessor,
}

/// Drains the member called `name`, or else the one with `id`.
///
/// # Errors
/// Nothing was changed, unless the request for the transfer itself failed.
pub async fn drain(config: &Config, name: &str, id: Option<u64>, deadline: Instant) -> Result<Drained, DrainError> {
    let (leader, leader_id) = find_leader(config, deadline, true).await?;
    // Linearizable, so a response proves that there is a majority.
    let members = within(&leader, deadline).member_list(true).await?.members;
    let Some(member) = find(&members, name, id).cloned() else {
        return Err(DrainError::NotFound { name: name.to_owned(), members });
    };
    let others = voter_progress(config, &members, member.id, deadline.saturating_duration_since(Instant::now())).await;
    if let Err(reason) = may_stop(&members, &member, &others.progress) {
        if !others.not_asked.is_empty() {
            return Err(DrainError::Unknown { id: member.id, name: member.name, not_asked: others.not_asked });
        }
        return Err(DrainError::Unsafe { id: member.id, name: member.name, reason });
    }
    let mut transfer = None;
    if member.id == leader_id {
        let successor = best_successor(&others.progress).ok_or(DrainError::NoSuccessor)?;
        transfer = Some((successor, within(&leader, deadline).move_leader(successor).await?));
    }
    Ok(Drained { member, transfer })
}

fn find<'m>(members: &'m [pb::Member], name: &str, id: Option<u64>) -> Option<&'m pb::Member> {
    members.iter().find(|member| member.name == name).or_else(|| members.iter().find(|member| Some(member.id) == id))
}

/// Why a member must keep running.
#[derive(Debug, thiserror::Error)]
pub enum UnsafeToStop {
    #[error("it is the only voting member")]
    OnlyVoter,
    /// `missing`: the voters that do not answer, have a stalled WAL sync, or lag behind.
    #[error("writes need {majority} voting members, and {ready} would be left{}", describe(.missing))]
    NoQuorum { majority: usize, ready: usize, missing: Vec<pb::Member> },
}

fn describe(missing: &[pb::Member]) -> String {
    let names: Vec<String> = missing.iter().map(|voter| format!("{:x} ({})", voter.id, voter.name)).collect();
    if names.is_empty() {
        String::new()
    } else {
        format!("; {} does not answer, cannot sync its log, or lags behind", names.join(", "))
    }
}

/// Checks whether the cluster can continue without `member`. `others`: the other voting members that respond.
///
/// # Errors
/// The reason why not.
fn may_stop(members: &[pb::Member], member: &pb::Member, others: &[Progress]) -> Result<(), UnsafeToStop> {
    if member.is_learner {
        return Ok(());
    }
    let voters: Vec<&pb::Member> = members.iter().filter(|member| !member.is_learner).collect();
    if voters.len() == 1 {
        return Err(UnsafeToStop::OnlyVoter);
    }
    let newest = others.iter().map(|reach| reach.index).max().unwrap_or(0);
    let evidence = |voter: &&pb::Member| {
        let progress = others.iter().find(|progress| progress.id == voter.id);
        Voter { is_reachable: progress.is_some(), is_stalled: progress.is_some_and(|it| it.index + MAX_LAG < newest) }
    };
    if quorum::can_sync(voters.iter().map(evidence)) {
        return Ok(());
    }
    let majority = quorum::majority(voters.len());
    let (ready, missing): (Vec<_>, Vec<_>) =
        voters.into_iter().filter(|voter| voter.id != member.id).partition(|voter| evidence(voter).can_sync());
    Err(UnsafeToStop::NoQuorum { majority, ready: ready.len(), missing: missing.into_iter().cloned().collect() })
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
        let others: Vec<Progress> =
            indexes.iter().map(|(id, index)| Progress { id: *id, applied: *index, index: *index }).collect();
        may_stop(members, &members[id as usize - 1], &others).map_err(|error| error.to_string())
    }

    #[test]
    fn a_name_takes_precedence_over_an_id() {
        let mut all = members(3, 0);
        all[0].name = "3".into();
        let found = |name, id| find(&all, name, id).map(|member| member.id);
        assert_eq!([found("m2", None), found("3", Some(3)), found("2", Some(2))], [Some(2), Some(1), Some(2)]);
        assert_eq!(found("nobody", None), None);
    }

    #[test]
    fn a_member_may_stop_while_the_others_are_a_majority() {
        let three = members(3, 1);
        assert_eq!(judged(&three, 1, &[(2, 90_000), (3, 90_100)]), Ok(()));
        assert_eq!(judged(&three, 4, &[]), Ok(()), "a learner is missed by nobody");
        let lags = judged(&three, 1, &[(2, 90_000), (3, 5)]).unwrap_err();
        assert_eq!(
            lags,
            "writes need 2 voting members, and 1 would be left; 3 (m3) does not answer, cannot sync its log, or lags behind"
        );
        assert!(judged(&three, 2, &[(1, 7)]).unwrap_err().contains("3 (m3)"));
        assert_eq!(judged(&members(1, 1), 1, &[]).unwrap_err(), "it is the only voting member");
        let two = judged(&members(2, 0), 1, &[(2, 7)]).unwrap_err();
        assert_eq!(two, "writes need 2 voting members, and 1 would be left");
    }
}
