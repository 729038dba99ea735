//! The loop of a running member. A follower does nothing, so only one pod polls the Kubernetes API.

use std::sync::Arc;
use std::time::Duration;

use dolmen_env::RealClock;
use dolmen_machine::{ConfChangeContext, Member};
use dolmen_proto::raftpb::ConfChangeType;
use dolmen_statefulset::leader::{Controller, Step};
use dolmen_statefulset::leaderless::{self, Finding};
use dolmen_statefulset::{MAX_PODS, Record, Report, View};
use dolmen_types::{MemberId, Term, error_chain, hex_id};

use super::exit::Restart;
use super::messages::{self, Notice, Notices};
use super::{Pod, Round};
use crate::services::Services;

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the member has to start again.
pub async fn run(pod: Arc<Pod>, services: Services) -> Restart {
    let mut control = Control { pod, services, controller: None };
    let mut of_leader = Notices::new("the leader cannot manage the members");
    let mut of_leaderless = Notices::new("the cluster has no leader");
    loop {
        let status = control.services.node.status();
        let (next, notices) = match status.leader {
            Some(_) if status.is_leader() => (control.lead(status.term).await, &mut of_leader),
            Some(_) if control.still_follows().await => (Next::Pause, &mut of_leaderless),
            _ => (control.without_leader().await, &mut of_leaderless),
        };
        match next {
            Next::Restart(restart) => return restart,
            Next::Again => continue,
            Next::Pause => [&mut of_leader, &mut of_leaderless].into_iter().for_each(Notices::clear),
            Next::Wait((reason, remedy)) => notices.log(reason, remedy),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The result of a round.
enum Next {
    Restart(Restart),
    /// Something was changed, and the next step may follow at once.
    Again,
    Pause,
    Wait(Notice),
}

struct Control {
    pod: Arc<Pod>,
    services: Services,
    /// The controller state that this member keeps while it is the leader of a term.
    controller: Option<(Term, Controller)>,
}

impl Control {
    async fn observe(&self) -> Result<Round, Notice> {
        let pods = self.pod.roster(&self.services.node).pods();
        self.pod.observe(pods).await.map_err(|error| messages::api(&self.pod.set, &error))
    }

    /// In raft, only a voter notices that its leader is gone; a learner must check explicitly.
    async fn still_follows(&self) -> bool {
        let node = &self.services.node;
        let own = node.status().member_id;
        let is_voter = node.members().voters().any(|member| member.id == own);
        is_voter || self.services.read_index().await.is_ok()
    }

    async fn lead(&mut self, term: Term) -> Next {
        // A round that fails forgets how long the learners have kept up.
        let controller = self.controller.take().filter(|(since, _)| *since == term);
        let round = match self.observe().await {
            Ok(round) => round,
            Err(notice) => return Next::Wait(notice),
        };
        let node = &self.services.node;
        if self.services.read_index().await.is_err() || !node.status().is_leader() || node.status().term != term {
            return Next::Pause;
        }
        let view = self.pod.view(node);
        let (_, controller) = self.controller.insert(controller.unwrap_or_else(|| (term, Controller::default())));
        match controller.step(RealClock::mono(), &view, &round.seen) {
            Some(step) => self.carry_out(step, &view, &round).await,
            None => messages::unsettled(&self.pod.set, &view, &round).map_or(Next::Pause, Next::Wait),
        }
    }

    async fn carry_out(&self, step: Step, view: &View, round: &Round) -> Next {
        let set = &self.pod.set;
        let named = |id| ConfChangeContext::new(Member::new(id, Vec::new()));
        let (done, kind, context) = match step {
            Step::Refuse(other) => return Next::Restart(refuse(other)),
            Step::WriteRecord(record) => return self.write_record(round, Some(&record), "there is a leader").await,
            Step::MoveLeader(heir) => {
                self.services.hand_over(&[heir]).await;
                return Next::Pause;
            }
            Step::Remove(id) => ("removed a member", ConfChangeType::ConfChangeRemoveNode, named(id)),
            Step::AddLearner { ordinal, id } => {
                let member = Member { is_learner: true, ..Member::new(id, vec![set.url(ordinal).to_string()]) };
                let context = ConfChangeContext { member, is_promote: false, max_learners: Some(MAX_PODS) };
                ("added a learner", ConfChangeType::ConfChangeAddLearnerNode, context)
            }
            Step::Promote(id) => (
                "promoted a learner",
                ConfChangeType::ConfChangeAddNode,
                ConfChangeContext { is_promote: true, ..named(id) },
            ),
        };
        let id: MemberId = context.member.id;
        let listed = view.roster.members.iter().find(|member| member.id == id).and_then(|member| member.ordinal);
        let pod = listed.or_else(|| set.ordinal_of(&context.member.peer_urls)).map(|ordinal| set.pod(ordinal));
        match self.services.change_members(kind, &context).await {
            Ok(()) => {
                tracing::info!(pod, member_id = id.to_string(), replicas = round.seen.replicas, "{done}");
                Next::Again
            }
            Err(error) => {
                Next::Wait((format!("a change of member {id} failed: {}", error_chain(&error)), messages::NONE.into()))
            }
        }
    }

    /// Writes the record. `reason`: why a request for a rescue, if there is one, is not carried out.
    async fn write_record(&self, round: &Round, record: Option<&Record>, reason: &str) -> Next {
        if let Err(error) = self.pod.api.write_record(&round.map, record).await {
            return Next::Wait(messages::api(&self.pod.set, &error));
        }
        if round.seen.rescue.is_some() {
            tracing::warn!(reason, "dropped the request for a rescue; repeat it when the log asks for it");
        }
        Next::Again
    }

    async fn without_leader(&self) -> Next {
        let round = match self.observe().await {
            Ok(round) => round,
            Err(notice) => return Next::Wait(notice),
        };
        let (set, view) = (&self.pod.set, self.pod.view(&self.services.node));
        let leads = |report: &Report| matches!(report, Report::Running(it) if it.roster.is_some());
        let has_leader = self.services.node.status().leader.is_some() && round.seen.reports.values().any(leads);
        match leaderless::decide(&view, &round.seen) {
            // A learner that is still catching up.
            Finding::Silent(_) | Finding::Electing if has_leader => Next::Pause,
            Finding::Refuse(other) => Next::Restart(refuse(other)),
            Finding::Removed => Next::Restart(Restart::Removed),
            // The rescue request is removed first, so that one request never causes two rescues.
            Finding::Rescue => match self.pod.api.write_record(&round.map, round.seen.record.as_ref()).await {
                Err(error) if error.is_conflict() => Next::Pause,
                // The request may be gone although the answer was lost. If it is not, this member drops it as the leader.
                Ok(()) | Err(_) => Next::Restart(Restart::Rescue),
            },
            // The rescue request is dropped. Otherwise it would take effect unexpectedly at some later time.
            Finding::Silent(_) if round.seen.rescue == Some(view.id) => {
                self.write_record(&round, round.seen.record.as_ref(), "not all pods answer").await
            }
            Finding::QuorumLost { survivor, ordinal } => Next::Wait(messages::quorum_lost(set, survivor, ordinal)),
            Finding::Silent(pods) => Next::Wait(messages::silent(set, &pods, &round)),
            Finding::Electing => Next::Wait(messages::electing(set, &round)),
        }
    }
}

fn refuse(other: u64) -> Restart {
    tracing::error!(cluster_id = hex_id(other), "the cluster record names another cluster; this member stops serving");
    Restart::Refuse
}
