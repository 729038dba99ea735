//! Gives the cluster's history an identity, and finds members that belong to another one; [`dolmen_fence::timeline`]
//! decides.
//!
//! The transport keeps members of different timelines apart; this service tells the operator. Every two seconds it asks all
//! other members for their [`TimelineReport`]:
//!
//! ```text
//!   a rescued member has removed members of ours, and we have a quorum   this member stops serving keys
//!   a member is in another timeline                                      log, endpoint status and a metric name both
//!   a member has none, and this one leads                                ours is committed again
//! ```
//!
//! A leader without a timeline commits one, if it is certain that no member has another: at once if it has applied the whole
//! log since the cluster was founded, and otherwise when all members have answered. If one of them has a timeline, the leader
//! commits that one.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use dolmen_api::ExtraMetrics;
use dolmen_api::prometheus::Type;
use dolmen_cli::humanize;
use dolmen_env::RealClock;
pub use dolmen_fence::timeline::report;
use dolmen_fence::timeline::{Action, Reports, leading_term, may_found};
use dolmen_machine::{Origin, Timeline, TimelineId};
use dolmen_node::{Agreement, Handle};
use dolmen_transport::ext::{FIRST_REVISION, TIMELINE_PATH, TimelineReport};
use dolmen_types::{Index, MemberId, TIMELINE_CONFLICT, Term};
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIMEOUT, Services};

/// Pause between two rounds of reports.
const INTERVAL: Duration = Duration::from_secs(2);
/// How often an initial member of a new cluster checks whether it leads.
const FOUNDING_POLL: Duration = Duration::from_millis(5);
/// A conflict that lasts is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

const CONFLICT_REMEDY: &str = "no data was changed. Decide which timeline to keep, and stop the members of the other. If those \
     that remain have no quorum, run `dolmen rescue` on one of them. Then add the stopped members again, with empty data \
     directories";
const SUPERSEDED_REMEDY: &str = "save what was written here since the rescue with `etcdctl snapshot save`, stop this member, and \
     add it to the rescued cluster with an empty data directory. To keep this side instead, stop the rescued cluster and restart \
     this member";

/// Describes a member's timeline, revision and key count for the operator.
fn summary(report: &TimelineReport) -> String {
    let timeline = report.timeline.as_ref().map_or("no timeline".to_owned(), |timeline| {
        let Timeline { id, origin, time, revision, .. } = timeline;
        let event = match origin {
            Origin::Founding => "founded",
            Origin::Restore => "restored",
            Origin::Rescue => "rescued",
            Origin::Upgrade | Origin::Unknown => "founded before",
        };
        let time = jiff::Timestamp::from_second((time / 1000) as i64).unwrap_or_default();
        format!("timeline {id} ({event} {time}, from revision {revision})")
    });
    format!("{timeline} at revision {} with {}", report.revision, humanize::count(report.keys, "key"))
}

/// Runs until the member stops. `founded`: the revision at which the cluster begins, at the first start of a founder.
pub async fn run(services: Services, founded: Option<i64>) {
    let id = TimelineId::from_random(RandomState::new().hash_one(std::process::id()));
    tokio::join!(found(&services, id, founded), compare(&services, id));
}

/// Commits the first timeline without waiting for absent founders, if this member becomes the leader.
async fn found(services: &Services, id: TimelineId, revision: Option<i64>) {
    let Some(revision) = revision else { return };
    let origin = if revision > FIRST_REVISION { Origin::Restore } else { Origin::Founding };
    let node = &services.node;
    let begin = Instant::now();
    while may_found(node) {
        if let Some(term) = confirmed_term(services).await
            && may_found(node)
        {
            let timeline = Timeline { revision, ..Timeline::new(id, origin, RealClock::unix_millis(), None) };
            commit(services, &timeline, term).await;
        }
        // Backs off, because this wait does not end while the leader runs etcd.
        sleep((begin.elapsed() / 200).clamp(FOUNDING_POLL, INTERVAL)).await;
    }
}

/// The term in which this member leads, once it has applied everything from earlier terms. `None` if it does not lead, or has
/// not joined yet.
async fn confirmed_term(services: &Services) -> Option<Term> {
    let term = leading_term(&services.node)?;
    (is_current(services).await && leading_term(&services.node) == Some(term)).then_some(term)
}

/// Whether a quorum confirms that this member has applied everything committed before the call.
async fn is_current(services: &Services) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, services.read_index()).await, Ok(Ok(())))
}

async fn commit(services: &Services, timeline: &Timeline, term: Term) {
    // After a failure, the next round tries again.
    let _outcome = services.propose(timeline.request(term)).await;
}

/// Compares timelines with the other members. `id`: for a timeline that this member begins.
async fn compare(services: &Services, id: TimelineId) {
    let node = &services.node;
    let mut log = ConflictLog::default();
    let (mut logged_id, mut committed_at) = (None, Index::ZERO);
    loop {
        sleep(INTERVAL).await;
        // A leader's decision rests on reports that are no older than its term.
        let term = confirmed_term(services).await;
        let reports = reports(services).await;
        let is_confirmed = reports.need_confirmation(node) && is_current(services).await;
        let new = || Timeline::new(id, Origin::Upgrade, RealClock::unix_millis(), None);
        let action = reports.decide(node, is_confirmed, committed_at, new);
        let own = report(node);
        if let Some(timeline) = own.timeline.as_ref().filter(|_| logged_id != own.timeline_id()) {
            logged_id = own.timeline_id();
            tracing::info!(timeline = %timeline.id, origin = timeline.origin.name(), "the cluster's timeline is known");
        }
        let describe = |member: MemberId| {
            let name = node.members().members.get(&member).map(|member| member.name.clone()).unwrap_or_default();
            let (own, theirs) = (summary(&own), summary(&reports.by_member[&member]));
            format!("this member has {own}; member {member} ({}) has {theirs}", name.escape_debug())
        };
        let (foreign, timeline) = match action {
            Action::Fence(member) => {
                return fence(node, format!("{TIMELINE_CONFLICT}: superseded by a rescue: {}", describe(member))).await;
            }
            Action::Continue { foreign, commit } => (foreign, commit),
        };
        let conflicts: Vec<String> =
            foreign.iter().map(|id| format!("{TIMELINE_CONFLICT}: {}", describe(*id))).collect();
        log.update(foreign, &conflicts);
        node.set_timeline_conflicts(conflicts);

        if let Some((timeline, term)) = timeline.zip(term) {
            commit(services, &timeline, term).await;
            committed_at = node.status().applied;
        }
    }
}

/// The reports of the other members.
async fn reports(services: &Services) -> Reports {
    let answers = services.ask_others(TIMELINE_PATH).await;
    Reports::new(&services.node, answers.into_iter().map(|(id, word)| (id, word.decode())).collect())
}

/// Stops serving keys, and logs the reason periodically.
async fn fence(node: &Handle, conflict: String) {
    node.set_timeline_conflicts(vec![conflict.clone()]);
    node.set_agreement(Agreement::Superseded);
    loop {
        tracing::error!(
            error = conflict,
            remedy = SUPERSEDED_REMEDY,
            "another member was rescued and continues this cluster; this member has stopped serving keys"
        );
        sleep(LOG_INTERVAL).await;
    }
}

/// Logs conflicts when they change, and now and then while they last.
#[derive(Default)]
struct ConflictLog {
    members: Vec<MemberId>,
    logged: Option<Instant>,
}

impl ConflictLog {
    fn update(&mut self, members: Vec<MemberId>, conflicts: &[String]) {
        if members == self.members && self.logged.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        (self.members, self.logged) = (members, Some(Instant::now()));
        for error in conflicts {
            tracing::error!(
                error,
                remedy = CONFLICT_REMEDY,
                "two different histories have this cluster's id; their members refuse each other"
            );
        }
    }
}

/// The metrics of this member's timeline.
pub fn families(node: Handle) -> ExtraMetrics {
    Box::new(move |page| {
        let name = "dolmen_timeline_info";
        page.family(name, Type::Gauge, "The identity of the history that this member belongs to.");
        if let Some(timeline) = node.timeline() {
            page.sample(name, &[("id", &timeline.id.to_string()), ("origin", timeline.origin.name())], 1.0);
        }
        let help = "Members that answer with this cluster's id, but belong to another history.";
        page.single("dolmen_timeline_conflicts", Type::Gauge, help, node.timeline_conflicts().len() as f64);
    })
}
