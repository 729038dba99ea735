//! An operator that adds, removes and promotes members during other faults, and starts and ends their processes.

use dolmen_machine::{ConfChangeContext, Member};
use dolmen_node::Input;
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use dolmen_types::MemberId;
use prost::Message as _;

use crate::clients::{Owner, What};
use crate::mutants::Mutant;
use crate::plan::MS;
use crate::world::{Event, World};

/// When peers tell a member of its removal, in case its own log does not contain it: later than the member may need to
/// notice it itself.
const TOLD: (u64, u64) = (1500 * MS, 2000 * MS);
const TOLD_AGAIN: u64 = 200 * MS;

impl World {
    /// Requests a random membership change, whether or not it makes sense.
    pub(crate) fn reconfigure(&mut self, node: usize) {
        let at = self.rng.below(self.plan.nodes as u64) as usize;
        let id = self.members[at].id;
        let (voters, learners) = self.model.roster.now();
        let usual = if learners.contains(&id) {
            ConfChangeType::ConfChangeAddNode
        } else if voters.contains(&id) {
            ConfChangeType::ConfChangeRemoveNode
        } else if self.rng.chance(500) {
            ConfChangeType::ConfChangeAddLearnerNode
        } else {
            ConfChangeType::ConfChangeAddNode
        };
        let kind = match self.rng.below(10) {
            0 => ConfChangeType::ConfChangeUpdateNode,
            1 => ConfChangeType::ConfChangeRemoveNode,
            2 => ConfChangeType::ConfChangeAddLearnerNode,
            _ => usual,
        };
        // When one of two voters is removed, it may be gone before the other learns that the removal was committed, and
        // then there is no quorum. As in etcd, operators should not do this while the members cannot reach each other.
        // Pending removals count as done.
        let kind = if kind == ConfChangeType::ConfChangeRemoveNode && voters.contains(&id) {
            let staying = voters.iter().filter(|voter| **voter != id && !self.leaving.contains(voter)).count();
            if staying < 2 { ConfChangeType::ConfChangeUpdateNode } else { kind }
        } else {
            kind
        };
        if kind == ConfChangeType::ConfChangeRemoveNode {
            self.leaving.insert(id);
        }
        self.change_members(node, at, kind);
    }

    /// With read replicas, asks for the first joiner as a learner until it has been added, so that clients meet one early.
    pub(crate) fn add_replica(&mut self) {
        let first = if self.survivor.is_some() { self.plan.nodes - 1 } else { self.plan.founders };
        if self.plan.read_replicas && self.members.get(first).is_some_and(|member| member.absent) {
            let node = self.survivor.unwrap_or_else(|| self.rng.below(first as u64) as usize);
            self.change_members(node, first, ConfChangeType::ConfChangeAddLearnerNode);
        }
    }

    /// Asks `node` to change the member `at`.
    fn change_members(&mut self, node: usize, at: usize, kind: ConfChangeType) {
        let id = self.members[at].id;
        let peer_urls = vec![format!("http://n{at}:{}", self.rng.range(1000, 9999))];
        let is_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
        let context = ConfChangeContext {
            member: Member { is_learner, ..Member::new(id, peer_urls) },
            is_promote: kind == ConfChangeType::ConfChangeAddNode && self.is_learner(at),
            max_learners: Some(2),
        };
        let change = ConfChange { id: 0, r#type: kind as i32, node_id: id.get(), context: context.to_json() };
        self.trace.note(self.queue.now, node as u8, kind.as_str_name(), at as u64, 0);
        self.issue(Owner::Operator, node, What::ChangeMembers(change));
    }

    /// Handles a membership change when it is first applied: new members are started, removed ones must stop.
    pub(crate) fn reconfigured(&mut self, entry: &Entry) {
        if entry.r#type != EntryType::EntryConfChange as i32 {
            return;
        }
        let Some(node) = ConfChange::decode(entry.data.clone()).ok().and_then(|c| self.cluster.position(c.node_id))
        else {
            return;
        };
        let id = self.members[node].id;
        let (voters, learners) = self.model.roster.now();
        if self.model.roster.is_removed(id) {
            let delay = self.rng.range(TOLD.0, TOLD.1);
            self.queue.after(delay, Event::Told(node));
        } else if self.members[node].absent && (voters.contains(&id) || learners.contains(&id)) {
            (self.members[node].absent, self.members[node].dead) = (false, false);
            self.members[node].restarting = true;
            self.wait_for_name();
            let delay = self.rng.range(MS, 100 * MS);
            self.queue.after(delay, Event::Restart(node));
        }
    }

    /// Tells a removed member of its removal, repeatedly while it runs, as other members do when it contacts them. It
    /// is not restarted.
    pub(crate) fn told(&mut self, node: usize) {
        self.members[node].dead |= self.members[node].running.is_none();
        self.input(node, Input::RemovedFromCluster);
        if !self.members[node].dead {
            self.queue.after(TOLD_AGAIN, Event::Told(node));
        }
    }

    /// Checks that a member that stopped because of its removal was really removed.
    pub(crate) fn left(&mut self, node: usize) -> Result<(), String> {
        if !self.model.roster.is_removed(self.members[node].id) {
            return Err(format!("n{node} stopped as removed, and belongs to the cluster"));
        }
        self.stop(node, "removed");
        self.members[node].dead = true;
        Ok(())
    }

    pub(crate) fn is_learner(&self, node: usize) -> bool {
        self.model.roster.is_learner(self.members[node].id)
    }

    /// For planted bugs: members without a vote that receive the message as well.
    pub(crate) fn asked_too(&self, message: &Message) -> Vec<usize> {
        let kind = MessageType::try_from(message.r#type).unwrap_or(MessageType::MsgHup);
        let election = matches!(kind, MessageType::MsgVote | MessageType::MsgPreVote);
        if !matches!(self.options.mutant, Some(Mutant::LearnerVotes | Mutant::RemovedCounts)) {
            return Vec::new();
        }
        let (_, learners) = self.model.roster.now();
        let wanted = |id: MemberId| match self.options.mutant {
            Some(Mutant::LearnerVotes) => election && learners.contains(&id),
            Some(Mutant::RemovedCounts) => {
                (election || kind == MessageType::MsgApp) && self.model.roster.is_removed(id)
            }
            _ => false,
        };
        let others = self.members.iter().enumerate();
        others
            .filter(|(_, m)| m.running.is_some() && m.id.get() != message.from && wanted(m.id))
            .map(|(at, _)| at)
            .collect()
    }

    /// For [`Mutant::LearnerConfirms`]: sends a learner's question in a voter's name too, and the answers to the learners.
    pub(crate) fn confirm_by_learner(&mut self, from: usize, message: &Message) {
        let (voters, learners) = self.model.roster.now();
        let is_learner = |id: u64| learners.iter().any(|learner| learner.get() == id);
        if message.r#type == MessageType::MsgReadIndex as i32 && is_learner(message.from) {
            if let Some(voter) = voters.iter().find(|voter| voter.get() != message.to) {
                self.send(from, Message { from: voter.get(), ..message.clone() });
            }
        } else if message.r#type == MessageType::MsgReadIndexResp as i32 && !is_learner(message.to) {
            for learner in &learners {
                self.send(from, Message { to: learner.get(), ..message.clone() });
            }
        }
    }

    /// For planted bugs: changes the sender of a response that should not count to a voter.
    pub(crate) fn in_a_voters_name(&self, message: &Message) -> Option<Message> {
        let mutant = self.options.mutant?;
        let kind = MessageType::try_from(message.r#type).ok()?;
        let vote = matches!(kind, MessageType::MsgVoteResp | MessageType::MsgPreVoteResp);
        let (voters, learners) = self.model.roster.now();
        let from = MemberId::new(message.from)?;
        let counted = match mutant {
            Mutant::LearnerVotes => vote && learners.contains(&from),
            Mutant::LearnerAcks => kind == MessageType::MsgAppResp && learners.contains(&from),
            Mutant::RemovedCounts => (vote || kind == MessageType::MsgAppResp) && self.model.roster.is_removed(from),
            _ => false,
        };
        let voter = voters.into_iter().find(|id| ![message.to, message.from].contains(&id.get()))?;
        (counted && !message.reject).then(|| Message { from: voter.get(), ..message.clone() })
    }
}
