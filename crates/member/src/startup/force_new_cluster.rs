//! The check before a member drops all others from its cluster: `--force-new-cluster` and `dolmen rescue`.

use std::time::{Duration, Instant};

use dolmen_machine::Member;
use dolmen_node::first_start::{Answer, Roster};
use dolmen_transport::PeerClient;
use dolmen_types::MemberId;

use super::poll::{MAX_PAUSE, NoAnswer, PolledMember, ask_all};
use crate::process::failure::Failure;

/// How long to wait for members that are being restarted together with one that is to continue alone.
const RESTART_GRACE: Duration = Duration::from_secs(3);

/// The way to run a copy beside its original.
const BRANCH: &str =
    "To run a copy beside them, make a separate cluster from it: `dolmen branch --data-dir DATA_DIR --to NEW_DIR`";

/// Refuses to continue alone while the cluster has a quorum, or would have one with this member: that would create a second
/// cluster with the same id, and lose the writes that this member has missed. `--force-new-cluster` would do so too if it is
/// still set at a restart. `marked`: `dolmen rescue` has requested it, or a start with the flag was interrupted, and the log
/// may contain a part of what is written then.
pub async fn check(
    client: &PeerClient,
    own: dolmen_node::Identity,
    known: &[Member],
    marked: bool,
) -> Result<(), Failure> {
    let others: Vec<&Member> = known.iter().filter(|member| member.id != own.member_id).collect();
    let asked: Vec<PolledMember> =
        others.iter().map(|member| PolledMember::new(&member.name, &member.peer_urls)).collect();
    let until = Instant::now() + RESTART_GRACE;
    let running = loop {
        let is_last = Instant::now() >= until;
        let found = ask_all(client, &asked, None, true).await;
        let runs = |found: &Result<Answer, NoAnswer>| match found {
            // A serving cluster with another id may be this one after a restore.
            Ok(Answer::Running(roster)) => roster.confirmed || roster.cluster_id == own.cluster_id,
            Ok(Answer::Newcomer { .. }) => false,
            // A member that is still starting may turn out to have no data, so it only counts in the last round.
            Err(error) => is_last && *error == NoAnswer::Starting,
        };
        let running: Vec<&Member> =
            others.iter().zip(&found).filter(|(_, found)| runs(found)).map(|(member, _)| *member).collect();
        let serves = found.iter().any(|found| matches!(found, Ok(Answer::Running(roster)) if roster.confirmed));
        if serves || completes_quorum(own.member_id, known, &running) {
            break running;
        }
        if is_last || others.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(MAX_PAUSE).await;
    };
    let what = if marked { "this member was told to go on alone, which is" } else { "--force-new-cluster is" };
    let remedy = match running_original(client, own, known).await {
        Some(original) => format!(
            "This data directory is a copy: its member runs as {}, and must not run twice. {BRANCH}. To put the copy in \
             their place, stop all members first",
            shown(original)
        ),
        None if marked => {
            "If this member has the data to keep, stop them first. Only if they have the data to keep, remove \
                           this member there, and start it again with an empty data directory"
                .to_owned()
        }
        None => format!(
            "If this member has the data to keep, stop them first. If they have it, start this member without the flag, \
             unless its data directory is a copy: then remove the member there, and add it again with an empty data \
             directory. {BRANCH}"
        ),
    };
    let running: Vec<String> = running.into_iter().map(shown).collect();
    Err(Failure::of_bootstrap(format!(
        "{what} for a cluster that has lost its quorum, but enough members are running ({}). {remedy}",
        running.join("; ")
    )))
}

fn shown(member: &Member) -> String {
    format!("{} at {}", member.name, member.peer_urls.join(","))
}

/// This member, if another process already runs as it. This process only answers that it is starting.
async fn running_original<'a>(
    client: &PeerClient,
    own: dolmen_node::Identity,
    known: &'a [Member],
) -> Option<&'a Member> {
    let member = known.iter().find(|member| member.id == own.member_id)?;
    let found = ask_all(client, &[PolledMember::new(&member.name, &member.peer_urls)], None, false).await;
    let is_original = |roster: &Roster| roster.cluster_id == own.cluster_id && roster.from == Some(own.member_id);
    matches!(&found[..], [Ok(Answer::Running(roster))] if is_original(roster)).then_some(member)
}

/// Whether `own` and the other members that are `running` are a majority of the voters.
fn completes_quorum(own: MemberId, known: &[Member], running: &[&Member]) -> bool {
    let voters = || known.iter().filter(|member| !member.is_learner);
    let others = voters().filter(|voter| running.contains(voter)).count();
    others > 0 && 2 * (others + voters().filter(|voter| voter.id == own).count()) > voters().count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(id: u64) -> Member {
        Member::new(MemberId::new(id).expect("not 0"), vec![format!("http://h:{id}")])
    }

    #[test]
    fn a_quorum_counts_this_member_and_no_learner() {
        let quorum = |voters: u64, running: &[usize]| {
            let known: Vec<Member> = (1..=5).map(|id| Member { is_learner: id > voters, ..named(id) }).collect();
            completes_quorum(known[0].id, &known, &running.iter().map(|id| &known[id - 1]).collect::<Vec<_>>())
        };
        assert!(quorum(3, &[2]) && quorum(2, &[2]) && quorum(5, &[2, 3]));
        assert!(!quorum(3, &[]) && !quorum(3, &[4, 5]) && !quorum(5, &[2]) && !quorum(1, &[2]));
    }
}
