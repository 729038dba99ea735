//! What members tell each other about their disks. A member asks in the background, and only while its own is nearly full.

use dolmen_api::{QuotaProtection, is_voter};
use dolmen_node::Handle;
use dolmen_node::services::disk::{Answer, Report, Round};
use dolmen_transport::ext::{SPACE_PATH, SpaceReport};
use tokio::sync::watch;

use super::INTERVAL;
use crate::peers::requests::PeerReply;
use crate::services::Services;

/// Asks the other members in the background.
pub(super) struct Peers {
    is_wanted: watch::Sender<bool>,
    round: watch::Receiver<Round>,
}

impl Peers {
    pub fn start(services: Services) -> Self {
        let (is_wanted, mut wanted) = watch::channel(false);
        let (publish, round) = watch::channel(Round::default());
        tokio::spawn(async move {
            while wanted.wait_for(|is_wanted| *is_wanted).await.is_ok() && !publish.is_closed() {
                let last = publish.borrow().clone();
                publish.send_replace(ask(&services, &last).await);
                tokio::time::sleep(INTERVAL).await;
                if !*wanted.borrow() {
                    publish.send_replace(Round::default());
                }
            }
        });
        Self { is_wanted, round }
    }

    /// Starts or stops polling the other members.
    pub fn set_wanted(&self, is_wanted: bool) {
        self.is_wanted.send_replace(is_wanted);
    }

    pub fn last_round(&self) -> Round {
        self.round.borrow().clone()
    }
}

async fn ask(services: &Services, last: &Round) -> Round {
    let leader = services.node.status().leader;
    let replies = services.ask_others(SPACE_PATH).await;
    let answers = replies.iter().filter_map(|(id, reply)| Some((*id, answer(reply)?))).collect();
    last.after(&services.node, leader, &answers)
}

fn answer(reply: &PeerReply) -> Option<Answer> {
    if *reply == PeerReply::FromEtcd {
        return Some(Answer::Etcd);
    }
    let report: SpaceReport = reply.decode()?;
    Some(Answer::Dolmen(Report { has_room: report.room, unable: report.unable }))
}

/// The response at [`SPACE_PATH`].
pub fn report(node: &Handle, protection: QuotaProtection) -> SpaceReport {
    let Report { has_room, unable } = Report::of(node);
    SpaceReport {
        room: has_room,
        reserve: protection != QuotaProtection::Never || !is_voter(node),
        prefix_quotas: true,
        unable,
    }
}
