//! What members tell each other about their disks. A member asks in the background, and only while its own is nearly full.

use std::collections::BTreeMap;

use dolmen_api::{QuotaProtection, is_voter};
use dolmen_env::BallastLevel;
use dolmen_node::{Handle, PeerSpace};
use dolmen_transport::ext::{SPACE_PATH, SpaceReport};
use dolmen_types::MemberId;
use dolmen_types::quorum::{self, Voter};
use tokio::sync::watch;

use super::INTERVAL;
use crate::peers::requests::PeerReply;
use crate::services::Services;

/// The last answers of the other members.
pub(super) struct Peers {
    node: Handle,
    is_wanted: watch::Sender<bool>,
    answers: watch::Receiver<BTreeMap<MemberId, PeerReply>>,
}

impl Peers {
    pub fn start(services: Services) -> Self {
        let (is_wanted, mut wanted) = watch::channel(false);
        let (publish, answers) = watch::channel(BTreeMap::new());
        let node = services.node.clone();
        tokio::spawn(async move {
            while wanted.wait_for(|is_wanted| *is_wanted).await.is_ok() && !publish.is_closed() {
                // One lost request says nothing about a disk. The node knows which members are down.
                let answers =
                    services.ask_others(SPACE_PATH).await.into_iter().filter(|(_, word)| *word != PeerReply::Nothing);
                let members = services.node.members();
                publish.send_modify(|known| {
                    known.extend(answers);
                    known.retain(|id, _| members.members.contains_key(id) && services.node.voter(*id).is_reachable);
                });
                tokio::time::sleep(INTERVAL).await;
                if !*wanted.borrow() {
                    publish.send_replace(BTreeMap::new());
                }
            }
        });
        Self { node, is_wanted, answers }
    }

    /// Starts or stops polling the other members.
    pub fn set_wanted(&self, is_wanted: bool) {
        self.is_wanted.send_replace(is_wanted);
    }

    /// Whether the other voters have the space to continue without this member.
    pub fn room(&self) -> PeerSpace {
        let (own, voters) = (self.node.status().member_id, self.voters());
        let voter =
            |id: &MemberId| Voter { is_reachable: self.is_working(*id), is_stalled: self.has_room(*id) != Some(true) };
        let not_full = voters.iter().filter(|id| **id != own && self.has_room(**id) != Some(false));
        if quorum::can_sync(voters.iter().map(voter)) {
            PeerSpace::Quorum
        } else if not_full.count() >= quorum::majority(voters.len()) {
            PeerSpace::Unknown
        } else {
            PeerSpace::Full
        }
    }

    /// The other voters that could lead, those with free space first.
    pub fn successors(&self) -> Vec<MemberId> {
        let mut ids = self.voters();
        ids.retain(|id| *id != self.node.status().member_id && self.is_working(*id));
        ids.sort_by_key(|id| self.has_room(*id) != Some(true));
        ids
    }

    fn voters(&self) -> Vec<MemberId> {
        self.node.members().voters().map(|member| member.id).collect()
    }

    /// Whether a member is reachable from both this member and the leader, and stores entries.
    fn is_working(&self, id: MemberId) -> bool {
        let answers = self.answers.borrow();
        let mut reports = answers.values().filter_map(PeerReply::decode::<SpaceReport>);
        self.node.voter(id).can_sync() && !reports.any(|report| report.unable.contains(&id.get()))
    }

    /// Whether a member has free space; `None` if it has not answered. An etcd member that answers has space, because
    /// etcd exits when its disk is full.
    fn has_room(&self, id: MemberId) -> Option<bool> {
        let answers = self.answers.borrow();
        match answers.get(&id)? {
            PeerReply::FromEtcd => Some(true),
            word => word.decode().map(|report: SpaceReport| report.room),
        }
    }
}

/// The response at [`SPACE_PATH`].
pub fn report(node: &Handle, protection: QuotaProtection) -> SpaceReport {
    let is_unable = |id: &&MemberId| node.status().is_leader() && !node.voter(**id).can_sync();
    SpaceReport {
        room: node.ballast_level() == BallastLevel::Intact,
        reserve: protection != QuotaProtection::Never || !is_voter(node),
        prefix_quotas: true,
        unable: node.members().members.keys().filter(is_unable).map(|id| id.get()).collect(),
    }
}
