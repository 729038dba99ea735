//! Compares this member's state with that of the others; [`dolmen_fence::agreement`] decides.
//!
//! Three things are compared every few seconds. First, the running hash over applied entries, at an index that other
//! members have reached as well: this is cheap and covers leases and members, but only works between Dolmen members
//! whose hashes began at the same index. Second, the revision at such an index, which finds members that apply the same
//! entries to different data. Third, `HashKV`, at the same revision and compact revision: this covers stored keys and
//! works with every member, including etcd members, but reads the whole index, so it may take at most a hundredth of
//! the time, except to confirm a difference.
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
//! Majorities are counted among the voters. Learners are compared, but do not count.
//!
//! This service writes nothing: no log entry, no cluster alarm, and it does not replace any member's data.

use std::time::{Duration, Instant};

use dolmen_api::ExtraMetrics;
use dolmen_api::prometheus::Type;
use dolmen_fence::agreement::{self, Findings, Outcome, SnapshotGuard, Subject};
use dolmen_mvcc::HashKv;
use dolmen_node::{Agreement, Handle};
use dolmen_transport::ext::{CHAIN_PATH, ChainReport};
use dolmen_types::{Index, MemberId};
use tokio::sync::{mpsc, oneshot};

use super::Services;
use crate::peers::requests::NoHash;
use crate::peers::requests::PeerReply;

/// Pause between two comparisons.
const INTERVAL: Duration = Duration::from_secs(2);
/// `HashKV` may use at most 1/`HASH_SHARE` of this member's time, including the hashes that other members request.
const HASH_SHARE: u32 = 100;

/// Compares states until the member stops.
pub async fn run(services: Services) {
    SnapshotGuard::start(&services.node);
    // Each comparison has its own pace: `HashKV` may take a minute, which the running hashes must not wait for.
    let (found, outcomes) = mpsc::channel(1);
    let entries = async {
        let mut guard = SnapshotGuard::default();
        loop {
            tokio::time::sleep(INTERVAL).await;
            for outcome in compare_chains(&services, &mut guard).await {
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
    let mut findings = Findings::default();
    while !services.node.agreement().is_fenced()
        && let Some((subject, outcome)) = outcomes.recv().await
    {
        let Some(outcome) = outcome.and_then(|outcome| findings.note(subject, outcome)) else { continue };
        log(subject, &outcome);
        if let Outcome::Outvoted(majority) = &outcome {
            services.hand_over(majority).await;
        }
        if let Some(agreement) = outcome.agreement() {
            services.node.set_agreement(agreement);
        }
    }
}

fn log(subject: Subject, outcome: &Outcome) {
    let what = match subject {
        Subject::Entries => "applied entries",
        Subject::Revisions => "revision",
        Subject::Keys => "keys and values",
    };
    let shown = |ids: &[MemberId]| ids.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    match outcome {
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
        }
        Outcome::Split(ids) => {
            tracing::error!(
                what,
                members = shown(ids),
                remedy = "compare the members with etcdctl endpoint hashkv, and keep the one whose data is right",
                "found data inconsistency with peers: CORRUPT: members differ, and there is no majority"
            );
        }
    }
}

/// Compares the running hashes, and the revisions.
async fn compare_chains(services: &Services, guard: &mut SnapshotGuard) -> [(Subject, Option<Outcome>); 2] {
    let points = |reply: PeerReply| reply.decode::<ChainReport>().unwrap_or_default().points;
    let theirs: Vec<_> =
        services.ask_others(CHAIN_PATH).await.into_iter().map(|(id, reply)| (id, points(reply))).collect();
    // Read after the others have responded: this member has most likely applied what they had by then.
    guard.update(&services.node, &theirs);
    agreement::compare_chains(&services.node, &theirs)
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
        if 2 * answers.iter().filter(|(_, answer)| *answer == Err(NoHash::Behind)).count() > answers.len() {
            // If this member's data is ahead, they may never reach its revision. Compare at one that they have.
            self.due += 2 * HASH_SHARE * round;
            let newest = services.hashes_of_others(0, round).await;
            let common = newest.into_iter().filter_map(|(_, answer)| Some(answer.ok()?.hash_revision)).min()?;
            own = hash(services, common).await.0?;
            answers = services.hashes_of_others(common, round).await;
        }
        let others = answers.len();
        let theirs: Vec<_> = answers.into_iter().filter_map(|(id, answer)| Some((id, answer.ok()?))).collect();
        let outcome = agreement::compare_hashes(&services.node, &own, &theirs)?;
        if outcome.differs() && !self.differed {
            // The pause is minutes for a large store, in which a member that is wrong would continue serving.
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
    let (sender, receiver) = oneshot::channel();
    // Uses a new thread, because a thread of the runtime's pool could not restore its priority after lowering it. If no
    // thread can be started, this round has no result.
    let _started = std::thread::Builder::new().name("compare".into()).spawn(move || {
        dolmen_env::lower_priority();
        let _receiver_gone = sender.send(reader.hash_kv(revision));
    });
    let hash = receiver.await.ok().and_then(Result::ok);
    // Each member asks all the others, so each makes as many hashes as there are members, one after the other.
    (hash, begin.elapsed() * (services.others().len() as u32 + 1))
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
    ChainReport { points: agreement::points(node, last) }
}
