//! Compares this member's state with that of the others.
//!
//! Three things are compared every few seconds. First, the running hash over applied entries, at an index that other
//! members have reached as well: this is cheap and covers leases and members, but only works between Dolmen members
//! whose hashes began at the same index. Second, the revision at such an index, which finds members that apply the same
//! entries to different data. Third, `HashKV`, at the same revision and compact revision: this covers stored keys and
//! works with every member, including Go members, but reads the whole index, so it may take at most a hundredth of the
//! time, except to confirm a difference.
//!
//! Members of another timeline refuse these requests, so they are never compared: see [`super::timeline`].
//!
//! ```text
//!   all members agree                    nothing happens
//!   a majority agrees with this member   the log names the others
//!   a majority differs                   this member transfers leadership, and stops serving keys
//!   there is no majority                 all members report CORRUPT
//! ```
//!
//! A majority is one of the voters. Learners are compared, but do not count.
//!
//! This service writes nothing: no log entry, no cluster alarm, and it does not replace any member's data.

use std::time::{Duration, Instant};

use dolmen_api::ExtraMetrics;
use dolmen_api::prometheus::Type;
use dolmen_mvcc::HashKv;
use dolmen_node::{Agreement, ChainPoint, Handle};
use dolmen_transport::ext::{CHAIN_PATH, ChainReport, PeerPoint};
use dolmen_types::{Index, MemberId};
use tokio::sync::{mpsc, oneshot};

use super::Services;
use crate::peers::requests::Word;

/// Pause between two comparisons.
const INTERVAL: Duration = Duration::from_secs(2);
/// `HashKV` may take one part in this many of this member's time, including the hashes that the others ask it for.
const HASH_SHARE: u32 = 100;
/// A difference counts after being seen this many times in a row.
const SEEN: u32 = 2;

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// No member differs; the number of members compared.
    Same(usize),
    /// These members differ from a majority that includes this one.
    Others(Vec<MemberId>),
    /// This member differs from a majority, which consists of these.
    Outvoted(Vec<MemberId>),
    Split(Vec<MemberId>),
}

impl Outcome {
    fn differs(&self) -> bool {
        !matches!(self, Self::Same(_))
    }
}

/// What is compared, in the order of the findings.
#[derive(Clone, Copy)]
enum Subject {
    Entries,
    Revisions,
    Keys,
}

/// Compares states until the member stops.
pub async fn keep(services: Services) {
    // Each comparison has its own pace: `HashKV` may take a minute, which the running hashes must not wait for.
    let (found, outcomes) = mpsc::channel(1);
    let entries = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            for outcome in compare_chains(&services).await {
                let _outvoted = found.send(outcome).await;
            }
        }
    };
    let keys = async {
        let mut hashes = Hashes { due: Instant::now(), agreed: None, differed: false };
        loop {
            tokio::time::sleep(INTERVAL).await;
            let _outvoted = found.send((Subject::Keys, hashes.compare(&services).await)).await;
        }
    };
    tokio::select! {
        () = until_outvoted(&services, outcomes) => {}
        () = entries => {}
        () = keys => {}
    }
    while services.node.agreement() == Agreement::Outvoted {
        tokio::time::sleep(INTERVAL).await;
        // This member may have been elected since.
        services.hand_over(&services.others().iter().map(|(id, _)| *id).collect::<Vec<_>>()).await;
    }
}

/// Acts on the results of all comparisons. Being outvoted is final: no later result lets the member serve again.
async fn until_outvoted(services: &Services, mut outcomes: mpsc::Receiver<(Subject, Option<Outcome>)>) {
    let mut findings = ["applied entries", "revision", "keys and values"].map(Finding::of);
    while !services.node.agreement().is_fenced()
        && let Some((subject, outcome)) = outcomes.recv().await
    {
        let finding = &mut findings[subject as usize];
        if finding.note(outcome) {
            finding.report(services).await;
        }
        if findings.iter().all(|finding| !finding.outcome.differs()) {
            services.node.set_agreement(Agreement::Agrees);
        }
    }
}

/// The last result of one of the comparisons.
struct Finding {
    what: &'static str,
    outcome: Outcome,
    /// The number of times in a row that it has been the result.
    times: u32,
}

impl Finding {
    fn of(what: &'static str) -> Self {
        Self { what, outcome: Outcome::Same(0), times: 0 }
    }

    /// Records a result; returns true when a difference starts to count.
    fn note(&mut self, outcome: Option<Outcome>) -> bool {
        let Some(outcome) = outcome else { return false };
        self.times = if outcome == self.outcome { self.times.saturating_add(1) } else { 1 };
        self.outcome = outcome;
        self.times == SEEN && self.outcome.differs()
    }

    async fn report(&self, services: &Services) {
        let what = self.what;
        let shown = |ids: &[MemberId]| ids.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
        match &self.outcome {
            Outcome::Same(_) => {}
            Outcome::Others(ids) => tracing::error!(
                what,
                members = shown(ids),
                "found data inconsistency with peers: CORRUPT: these members differ from the majority, which this member \
                 belongs to"
            ),
            Outcome::Outvoted(ids) => {
                tracing::error!(
                    what,
                    majority = shown(ids),
                    remedy = "keep a copy of its data directory, remove this member from the cluster, and add it again",
                    "found data inconsistency with peers: CORRUPT: this member differs from the majority, and serves no \
                     keys any more"
                );
                services.hand_over(ids).await;
                services.node.set_agreement(Agreement::Outvoted);
            }
            Outcome::Split(ids) => {
                tracing::error!(
                    what,
                    members = shown(ids),
                    remedy = "compare the members with etcdctl endpoint hashkv, and keep the one whose data is right",
                    "found data inconsistency with peers: CORRUPT: members differ, and there is no majority"
                );
                services.node.set_agreement(Agreement::Split);
            }
        }
    }
}

/// Compares the running hashes, and the revisions.
async fn compare_chains(services: &Services) -> [(Subject, Option<Outcome>); 2] {
    let points = |reply: Word| reply.decode::<ChainReport>().unwrap_or_default().points;
    let theirs: Vec<_> =
        services.ask_others(CHAIN_PATH).await.into_iter().map(|(id, reply)| (id, points(reply))).collect();
    // Read after the others have responded: this member has most likely applied what they had by then.
    let (own, voters) = (services.node.chain(), Voters::of(services));
    let hashes = |own: &ChainPoint, theirs: &PeerPoint| (theirs.from == own.from).then_some(theirs.value);
    [
        (Subject::Entries, compare_points(&voters, &own, &theirs, |own| own.value, hashes)),
        (Subject::Revisions, compare_points(&voters, &own, &theirs, |own| own.revision, |_, theirs| theirs.revision)),
    ]
}

/// Compares one value at the newest index at which most other members have it. `peer_value` gets two points of the same index.
fn compare_points<T: Copy + Eq>(
    voters: &Voters,
    own: &[ChainPoint],
    theirs: &[(MemberId, Vec<PeerPoint>)],
    own_value: impl Fn(&ChainPoint) -> T,
    peer_value: impl Fn(&ChainPoint, &PeerPoint) -> Option<T>,
) -> Option<Outcome> {
    let votes = |own: &ChainPoint| -> Vec<(MemberId, T)> {
        let vote = |(id, points): &(MemberId, Vec<PeerPoint>)| {
            Some((*id, peer_value(own, points.iter().find(|point| point.index == own.index)?)?))
        };
        theirs.iter().filter_map(vote).collect()
    };
    let (point, votes) = own.iter().map(|point| (point, votes(point))).rev().max_by_key(|(_, votes)| votes.len())?;
    judge(voters, own_value(point), &votes)
}

/// The comparison of `HashKV`.
struct Hashes {
    /// The earliest time for the next one.
    due: Instant,
    /// The revision and compact revision at which all members last agreed.
    agreed: Option<(i64, Option<i64>)>,
    /// Whether the last result was a difference.
    differed: bool,
}

impl Hashes {
    /// Compares `HashKV` at this member's revision or an earlier one, if enough time has passed since the last one.
    async fn compare(&mut self, services: &Services) -> Option<Outcome> {
        if Instant::now() < self.due || services.others().is_empty() {
            return None;
        }
        let reader = services.node.reader();
        let stands = (reader.revision(), reader.compact_revision());
        if self.agreed == Some(stands) {
            return None;
        }
        let now = Instant::now();
        let (own, round) = hash(services, 0).await;
        // A hash that fails on a damaged record has read the store up to there, so it counts too.
        self.due = now + HASH_SHARE * round;
        let mut own = own?;
        let mut answers = services.hashes_of_others(own.hash_revision, round).await;
        let is_behind =
            |answer: &Result<HashKv, String>| answer.as_ref().is_err_and(|why| why.contains("future revision"));
        if 2 * answers.iter().filter(|(_, answer)| is_behind(answer)).count() > answers.len() {
            // If this member's data is ahead, they may never reach its revision. Compare at one that they have.
            self.due += 2 * HASH_SHARE * round;
            let newest = services.hashes_of_others(0, round).await;
            let common = newest.into_iter().filter_map(|(_, answer)| Some(answer.ok()?.hash_revision)).min()?;
            own = hash(services, common).await.0?;
            answers = services.hashes_of_others(common, round).await;
        }
        let same = |theirs: &HashKv| {
            theirs.compact_revision == own.compact_revision && theirs.hash_revision == own.hash_revision
        };
        let others = answers.len();
        let votes: Vec<(MemberId, u32)> = answers
            .into_iter()
            .filter_map(|(id, answer)| answer.ok().filter(same).map(|theirs| (id, theirs.hash)))
            .collect();
        let outcome = judge(&Voters::of(services), own.hash, &votes)?;
        if outcome.differs() && !self.differed {
            // The pause is minutes for a large store, in which a member that is wrong would go on serving.
            self.due = now;
        }
        self.differed = outcome.differs();
        let all = outcome == Outcome::Same(others);
        self.agreed = (all && own.hash_revision == stands.0).then_some(stands);
        Some(outcome)
    }
}

/// This member's `HashKV` at a revision (0: the newest), and the time that a round of comparisons takes.
async fn hash(services: &Services, revision: i64) -> (Option<HashKv>, Duration) {
    let (_turn, reader) = (services.heavy_turn().await, services.node.reader());
    let begin = Instant::now();
    let (tell, told) = oneshot::channel();
    // A thread of the runtime's pool could not get its priority back. Without a thread, this round has no result.
    let _started = std::thread::Builder::new().name("compare".into()).spawn(move || {
        dolmen_env::lower_priority();
        let _unheard = tell.send(reader.hash_kv(revision));
    });
    let hash = told.await.ok().and_then(Result::ok);
    // Each member asks all the others, so each makes as many hashes as there are members, one after the other.
    (hash, begin.elapsed() * (services.others().len() as u32 + 1))
}

/// The members that make a majority.
struct Voters {
    others: Vec<MemberId>,
    includes_own: bool,
}

impl Voters {
    fn of(services: &Services) -> Self {
        let (members, own) = (services.node.members(), services.node.status().member_id);
        let voters = members.members.iter().filter(|(_, member)| !member.is_learner).map(|(id, _)| *id);
        let (own, others): (Vec<_>, _) = voters.partition(|id| *id == own);
        Self { others, includes_own: !own.is_empty() }
    }
}

/// Interprets the hashes of other members (`votes`); `None` if there are none.
fn judge<T: Copy + Eq>(voters: &Voters, own: T, votes: &[(MemberId, T)]) -> Option<Outcome> {
    if votes.is_empty() {
        return None;
    }
    let with = |value: T| {
        votes
            .iter()
            .filter(|vote| vote.1 == value && voters.others.contains(&vote.0))
            .map(|vote| vote.0)
            .collect::<Vec<_>>()
    };
    let differing: Vec<(MemberId, T)> = votes.iter().copied().filter(|vote| vote.1 != own).collect();
    let own_vote = usize::from(voters.includes_own);
    let majority = |count: usize| count > (voters.others.len() + own_vote) / 2;
    Some(if differing.is_empty() {
        Outcome::Same(votes.len())
    } else if majority(own_vote + with(own).len()) {
        Outcome::Others(differing.into_iter().map(|vote| vote.0).collect())
    } else if let Some((_, value)) = differing.iter().find(|(_, value)| majority(with(*value).len())) {
        Outcome::Outvoted(with(*value))
    } else {
        Outcome::Split(differing.into_iter().map(|vote| vote.0).collect())
    })
}

/// The metric for the agreement of this member's state with the others.
pub fn families(node: Handle) -> ExtraMetrics {
    Box::new(move |page| {
        let help = "Whether this member agrees with the others: 0 yes, 1 they differ without a majority, 2 it is outvoted, 3 a rescue has superseded it.";
        page.single("dolmen_divergence", Type::Gauge, help, f64::from(node.agreement() as u8));
    })
}

/// This member's running hashes up to an index.
pub fn report(node: &Handle, last: Index) -> ChainReport {
    let points = node.chain().into_iter().filter(|point| point.index <= last);
    let point = |ChainPoint { index, term, from, value, revision }| PeerPoint {
        index,
        term,
        from,
        value,
        revision: Some(revision),
    };
    ChainReport { points: points.map(point).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named<const N: usize>(ids: [u64; N]) -> Vec<MemberId> {
        ids.into_iter().filter_map(MemberId::new).collect()
    }

    /// Interprets votes given as pairs of id and hash.
    fn judged(members: usize, own: u32, votes: &[(u64, u32)]) -> Option<Outcome> {
        let votes: Vec<_> = votes.iter().filter_map(|(id, vote)| Some((MemberId::new(*id)?, *vote))).collect();
        judge(&voters(members), own, &votes)
    }

    /// This member and those with ids from 2 on.
    fn voters(members: usize) -> Voters {
        Voters { others: (2..=members as u64).filter_map(MemberId::new).collect(), includes_own: true }
    }

    #[test]
    fn learners_are_judged_but_do_not_count() {
        assert_eq!(judged(3, 8, &[(2, 7), (3, 7), (8, 8), (9, 8)]), Some(Outcome::Outvoted(named([2, 3]))));
        assert_eq!(judged(1, 7, &[(8, 8), (9, 8)]), Some(Outcome::Others(named([8, 9]))));
        let as_learner = Voters { includes_own: false, ..voters(2) };
        assert_eq!(judge(&as_learner, 8, &[(named([2])[0], 7)]), Some(Outcome::Outvoted(named([2]))));
    }

    #[test]
    fn the_majority_is_of_all_members_and_not_of_those_that_answer() {
        assert_eq!(judged(3, 7, &[]), None);
        assert_eq!(judged(3, 7, &[(2, 7)]), Some(Outcome::Same(1)));
        assert_eq!(judged(3, 7, &[(2, 7), (3, 8)]), Some(Outcome::Others(named([3]))));
        assert_eq!(judged(3, 8, &[(2, 7), (3, 7)]), Some(Outcome::Outvoted(named([2, 3]))));
        // One member is down and two differ: there is no majority.
        assert_eq!(judged(3, 8, &[(2, 7)]), Some(Outcome::Split(named([2]))));
        assert_eq!(judged(3, 1, &[(2, 2), (3, 3)]), Some(Outcome::Split(named([2, 3]))));
        assert_eq!(judged(5, 8, &[(2, 7), (3, 7), (4, 8)]), Some(Outcome::Split(named([2, 3]))));
    }
}
