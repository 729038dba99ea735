//! `--statefulset`: a member that manages its own membership. `dolmen_statefulset` decides; this folder observes and acts.
//!
//! | module | does |
//! |---|---|
//! | [`start`] | finds the identity of the pod: from its data, or by founding or joining |
//! | [`copied`] | keeps a volume with another peer URL from starting, until it continues as a separate cluster |
//! | [`control`] | while the member runs: the leader's changes, and what a member without a leader finds |
//! | [`exit`] | delays the exit after SIGTERM; restarts the process as an empty or a rescued member |
//! | [`peer_ca`] | keeps the peer certificate in step with the CA in a Secret |
//! | [`kubernetes`], [`volume`], [`messages`] | the API's objects; the files beside the member; what the operator reads |

pub mod control;
mod copied;
pub mod exit;
mod kubernetes;
mod messages;
pub mod peer_ca;
pub mod start;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use dolmen_env::Disk;
use dolmen_host::start_failure::Reason;
use dolmen_net::ClientTls;
use dolmen_node::Handle;
use dolmen_statefulset::{MAX_PODS, Member, Observation, Ordinal, Report, Roster, Status, View};
use dolmen_transport::ext::{self, JOINING, MemberReport};
use dolmen_transport::{PeerClient, PeerUrl, StartupPort};
use dolmen_types::error_chain;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use self::kubernetes::{Api, ApiError, RecordMap};
use self::volume::Volume;
use crate::config::Config;
use crate::config::statefulset::StatefulSet;
use crate::peers::DIAL_TIMEOUT;
use crate::process::failure::Failure;

/// Time limit for the answer of a pod, the lookup of its name included.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the connections to the pods are used before their names are looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(15);

/// This process as a pod of its StatefulSet.
pub struct Pod {
    set: StatefulSet,
    api: Api,
    /// This client sends no timeline id, so that members of all timelines answer.
    client: PeerClient,
    /// When the connections of `client` were last dropped.
    looked_up_at: Mutex<Instant>,
    volume: Volume,
    is_stopping: AtomicBool,
    is_exiting: AtomicBool,
}

/// The answers of pods.
#[derive(Default)]
struct Answers {
    reports: BTreeMap<Ordinal, Report>,
    /// Why the others did not answer.
    errors: BTreeMap<Ordinal, String>,
}

/// One round of observation.
struct Round {
    seen: Observation,
    /// The ConfigMap from which the record was read.
    map: RecordMap,
    errors: BTreeMap<Ordinal, String>,
}

impl Pod {
    /// The pod of `config`; `None` without `--statefulset`. `tls`: for requests to the other pods.
    ///
    /// # Errors
    /// The address or the CA of the Kubernetes API is missing.
    pub fn new(config: &Config, disk: &Arc<dyn Disk>, tls: Option<ClientTls>) -> Result<Option<Arc<Self>>, Failure> {
        let Some(set) = config.statefulset.clone() else { return Ok(None) };
        let api = Api::new(&set).map_err(|text| Failure::new(Reason::KubernetesApi, text))?;
        let client = PeerClient::new(tls, DIAL_TIMEOUT, None);
        let volume = Volume::new(disk.clone(), &config.data_dir);
        let pod = Arc::new(Self {
            set,
            api,
            client,
            looked_up_at: Mutex::new(Instant::now()),
            volume,
            is_stopping: false.into(),
            is_exiting: false.into(),
        });
        tokio::spawn(peer_ca::run(pod.clone()));
        Ok(Some(pod))
    }

    /// Deletes the nonce. Must be called when the log exists, and before the member sends anything.
    ///
    /// # Errors
    /// The disk fails.
    pub fn forget_nonce(&self) -> Result<(), Failure> {
        self.volume.forget_nonce()
    }

    /// Adds the state of this pod to an answer.
    pub fn answer(&self, report: Report, rest: MemberReport) -> MemberReport {
        MemberReport { pod: Some(report), urls: vec![self.set.url(self.set.ordinal).to_string()], ..rest }
    }

    /// Sets the answer of this pod while it has no running member.
    fn announce(&self, startup_port: &StartupPort, report: Report) {
        startup_port.answer(ext::encode(&self.answer(report, MemberReport::without_cluster(JOINING))));
    }

    /// The state of the running member.
    pub fn report(&self, node: &Handle) -> Report {
        let status = node.status();
        Report::Running(Status {
            cluster: status.cluster_id,
            id: status.member_id,
            timeline: node.timeline().map(|timeline| timeline.id.get()),
            applied: node.logged().get(),
            is_ready: node.is_published() && !node.log_hangs() && node.follows() && !self.is_exiting.load(Relaxed),
            is_stopping: self.is_stopping.load(Relaxed),
            roster: status.is_leader().then(|| self.roster(node)),
        })
    }

    fn roster(&self, node: &Handle) -> Roster {
        let membership = node.members();
        let member = |member: &dolmen_machine::Member| Member {
            id: member.id,
            ordinal: self.set.ordinal_of(&member.peer_urls),
            is_learner: member.is_learner,
        };
        Roster { members: membership.members.values().map(member).collect(), removed: membership.removed.clone() }
    }

    fn view(&self, node: &Handle) -> View {
        let status = node.status();
        View {
            ordinal: self.set.ordinal,
            cluster: status.cluster_id,
            id: status.member_id,
            timeline: node.timeline().map(|timeline| timeline.id.get()),
            applied: status.applied.get(),
            roster: self.roster(node),
            connected: node.connected().into_keys().collect(),
        }
    }

    /// Reads the API, and then asks the pods that it names, but at least the first `pods`.
    async fn observe(&self, pods: Ordinal) -> Result<Round, ApiError> {
        let (replicas, map) = tokio::try_join!(self.api.replicas(), self.api.record())?;
        let seen = Observation { replicas, record: map.record.clone(), rescue: map.rescue, reports: BTreeMap::new() };
        let Answers { reports, errors } = self.ask(pods.max(seen.pods())).await;
        Ok(Round { seen: Observation { reports, ..seen }, map, errors })
    }

    /// A pod that was deleted on a node without a kubelet keeps running, and keeps answering on its connections. Only a new
    /// lookup of its name leads to its successor.
    fn drop_old_connections(&self) {
        let mut looked_up_at = self.looked_up_at.lock();
        if looked_up_at.elapsed() >= LOOKUP_INTERVAL {
            *looked_up_at = Instant::now();
            let urls = (0..MAX_PODS).filter_map(|ordinal| PeerUrl::parse(&self.set.url(ordinal).to_string()).ok());
            urls.for_each(|url| self.client.disconnect(&url));
        }
    }

    /// Asks the first `pods` at once.
    async fn ask(&self, pods: Ordinal) -> Answers {
        self.drop_old_connections();
        let ask = |ordinal| {
            let (client, url) = (self.client.clone(), self.set.url(ordinal).to_string());
            async move { (ordinal, ask_one(&client, &url).await) }
        };
        let mut answers = Answers::default();
        for (ordinal, answer) in (0..pods).map(ask).collect::<JoinSet<_>>().join_all().await {
            match answer {
                Ok(report) => drop(answers.reports.insert(ordinal, report)),
                Err(error) => drop(answers.errors.insert(ordinal, error)),
            }
        }
        answers
    }
}

async fn ask_one(client: &PeerClient, text: &str) -> Result<Report, String> {
    let url = PeerUrl::parse(text).map_err(|error| error.to_string())?;
    let report = match client.get_member(&url, None, ASK_TIMEOUT).await {
        Ok(json) => json.and_then(|json| ext::decode::<MemberReport>(&json)).unwrap_or_default(),
        // A proxy answers 503 for a pod that is gone, too.
        Err(error) if error.is_not_started() => return Ok(Report::Other),
        Err(error) => return Err(error_chain(&error)),
    };
    // A stale DNS record may lead to an address that another pod has by now.
    if report.pod.is_some() && report.urls != [text] {
        client.disconnect(&url);
        return Err(format!("{text} leads to the pod with the URL {}", report.urls.join(",")));
    }
    Ok(report.pod.unwrap_or(Report::Unmanaged))
}
