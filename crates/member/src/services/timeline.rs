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
use dolmen_fence::timeline::{Action, Input, Monitor, may_found};
use dolmen_machine::{Origin, Timeline, TimelineId};
use dolmen_node::{Agreement, Handle};
use dolmen_transport::ext::{FIRST_REVISION, TIMELINE_PATH, TimelineReport};
use dolmen_types::{MemberId, TIMELINE_CONFLICT};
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
    let (mut monitor, mut log) = (Monitor::founding(id, origin, revision), ConflictLog::default());
    let begin = Instant::now();
    while may_found(&services.node) {
        run_round(services, &mut monitor, &mut log).await;
        // Backs off, because this wait does not end while the leader runs etcd.
        sleep((begin.elapsed() / 200).clamp(FOUNDING_POLL, INTERVAL)).await;
    }
}

/// Whether a quorum confirms that this member has applied everything committed before the call.
async fn is_current(services: &Services) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, services.read_index()).await, Ok(Ok(())))
}

/// Compares timelines with the other members. `id`: for a timeline that this member begins.
async fn compare(services: &Services, id: TimelineId) {
    let (mut monitor, mut log) = (Monitor::comparing(id), ConflictLog::default());
    loop {
        sleep(INTERVAL).await;
        run_round(services, &mut monitor, &mut log).await;
    }
}

/// Carries out the actions of one round. Does not return if the member is fenced.
async fn run_round(services: &Services, monitor: &mut Monitor, log: &mut ConflictLog) {
    let node = &services.node;
    let mut input = Input::Begin;
    loop {
        input = match monitor.step(node, RealClock::unix_millis(), input) {
            Action::Confirm => Input::Confirmed(is_current(services).await),
            Action::Ask => {
                let replies = services.ask_others(TIMELINE_PATH).await;
                Input::Answers(replies.into_iter().map(|(id, reply)| (id, reply.decode())).collect())
            }
            Action::Report(foreign) => {
                let conflicts: Vec<String> = foreign
                    .iter()
                    .map(|(id, theirs)| format!("{TIMELINE_CONFLICT}: {}", describe(node, *id, theirs)))
                    .collect();
                log.note_own(node);
                log.update(foreign.iter().map(|(id, _)| *id).collect(), &conflicts);
                node.set_timeline_conflicts(conflicts);
                Input::Reported
            }
            Action::Propose(timeline, term) => {
                let _outcome = services.propose(timeline.request(term)).await;
                Input::Proposed
            }
            Action::Fence(id, theirs) => {
                log.note_own(node);
                let conflict = format!("{TIMELINE_CONFLICT}: superseded by a rescue: {}", describe(node, id, &theirs));
                return fence(node, conflict).await;
            }
            Action::Done => return,
        };
    }
}

/// Describes the timelines of this member and another for the operator.
fn describe(node: &Handle, member: MemberId, theirs: &TimelineReport) -> String {
    let name = node.members().members.get(&member).map(|member| member.name.clone()).unwrap_or_default();
    let (own, theirs) = (summary(&report(node)), summary(theirs));
    format!("this member has {own}; member {member} ({}) has {theirs}", name.escape_debug())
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
    own: Option<TimelineId>,
    members: Vec<MemberId>,
    logged: Option<Instant>,
}

impl ConflictLog {
    /// Logs this member's timeline if it is new.
    fn note_own(&mut self, node: &Handle) {
        if let Some(timeline) = node.timeline().filter(|timeline| self.own != Some(timeline.id)) {
            self.own = Some(timeline.id);
            tracing::info!(timeline = %timeline.id, origin = timeline.origin.name(), "the cluster's timeline is known");
        }
    }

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
