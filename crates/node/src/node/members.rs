//! Membership changes: how they are proposed, and their consequences once they are applied.
//!
//! Raft allows one at a time, and replaces a second one with an empty entry, whose proposer is never notified. So the leader
//! holds back further changes, its own callers' and forwarded ones, until the previous one is applied. If it is to be
//! removed itself, it transfers leadership first: that avoids an election, and the next leader removes it.
//!
//! The state machine decides the role of each member; raft is given the result ([`Node::take_configuration`]).

use std::collections::{BTreeMap, VecDeque};

use dolmen_env::Mono;
use dolmen_machine::ApplyError;
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use dolmen_raft::Storage as _;
use dolmen_types::MemberId;
use prost::Message as _;

use super::Node;
use super::proposals::Sent;
use super::stop::REMOVED_NANOS;
use crate::peers::PeerAddress;
use crate::request::RequestError;

/// Limit for waiting changes forwarded by other members. Further ones are dropped as if lost on the network, and time out.
const MAX_HELD: usize = 64;
/// The fraction of the leader's log that a learner must have before it can become a voter, as in etcd.
const LEARNER_READY_RATIO: f64 = 0.9;

/// The state of membership changes that are in progress.
#[derive(Default)]
pub(super) struct Reconfiguration {
    /// Changes forwarded by other members that have not been proposed yet.
    held: VecDeque<Message>,
    /// The id of the change that removes this leader, once it has tried to transfer leadership because of it.
    handed_over_for: Option<u64>,
    /// The id of the change that removes this follower, and since when it has waited: see [`Node::delays_own_removal`].
    delayed_removal: Option<(u64, Mono)>,
    /// The other members, as last told to the transport.
    peers: BTreeMap<MemberId, PeerAddress>,
    /// Recently removed members, and until when connections to them are kept so that they learn of their removal.
    leaving: Vec<(Mono, PeerAddress)>,
}

fn is_change(entry: &Entry) -> bool {
    entry.r#type == EntryType::EntryConfChange as i32
}

/// The id of the change if this entry removes `member`.
fn removal_of(member: MemberId, entry: &Entry) -> Option<u64> {
    let change = ConfChange::decode(entry.data.clone()).ok().filter(|_| is_change(entry))?;
    (change.r#type() == ConfChangeType::ConfChangeRemoveNode && change.node_id == member.get()).then_some(change.id)
}

impl Node {
    /// Takes a change that another member has forwarded to this leader; returns any other message.
    pub(super) fn hold_change(&mut self, message: Message) -> Option<Message> {
        let forwarded = message.r#type == MessageType::MsgProp as i32 && message.entries.iter().any(is_change);
        if !forwarded || !self.leads() {
            return Some(message);
        }
        if self.reconfiguration.held.len() < MAX_HELD {
            self.reconfiguration.held.push_back(message);
        }
        None
    }

    /// Proposes waiting changes. A leader proposes the next one when the previous one is applied; other members forward all
    /// of them.
    pub(super) fn propose_changes(&mut self, leads: bool, sent: Sent) {
        while !leads || !self.raft.is_changing_members() {
            if let Some(message) = self.reconfiguration.held.front() {
                let entries = message.entries.clone();
                let removal = entries.iter().find_map(|entry| removal_of(self.cx.config.member_id, entry));
                if leads && self.hands_over_first(removal) {
                    return;
                }
                // Changes held here are in no log, and a sender that does not run Dolmen will not retry with the next
                // leader. So this member forwards them once there is one. If a change is proposed twice as a result, nothing
                // waits for the second outcome.
                if !leads && !self.retries_lost_proposals() && self.raft.propose_entries(entries).is_err() {
                    return;
                }
                if let Some(message) = self.reconfiguration.held.pop_front().filter(|_| leads) {
                    // A change that was meant for another term is dropped.
                    let _dropped = self.raft.step(message);
                }
                continue;
            }
            let Some(entry) = self.proposals.next_change() else { return };
            let removal = removal_of(self.cx.config.member_id, &entry);
            if leads && self.hands_over_first(removal) {
                return;
            }
            if !leads && self.delays_own_removal(removal) {
                return;
            }
            if self.raft.propose_entries(vec![entry]).is_err() {
                return;
            }
            self.proposals.change_sent(sent);
        }
    }

    /// Whether this leader transfers leadership before it proposes its own removal. It tries only once: if no voter is
    /// caught up, it removes itself.
    fn hands_over_first(&mut self, removal: Option<u64>) -> bool {
        let Some(id) = removal else { return false };
        self.reconfiguration.handed_over_for.replace(id) != Some(id) && self.hand_over("the leader is being removed")
    }

    /// Whether this follower holds back its own removal. A new leader sends a member nothing more until it has answered, and
    /// nothing once it is removed: if the others were quicker, this member would never learn the outcome. It waits for an
    /// election timeout at most, since a disk that has failed is a likely reason to remove it.
    fn delays_own_removal(&mut self, removal: Option<u64>) -> bool {
        let storage = self.raft.storage();
        let acknowledged = storage.term(storage.last_index()).unwrap_or_default().min(self.machine.applied_term());
        let Some(id) = removal.filter(|_| acknowledged < self.raft_status().term) else { return false };
        let delayed_removal = &mut self.reconfiguration.delayed_removal;
        delayed_removal.take_if(|(earlier, _)| *earlier != id);
        let (_, since) = *delayed_removal.get_or_insert((id, self.cx.now));
        self.cx.now.since(since) < self.cx.config.election_nanos()
    }

    /// Checks whether a member has enough of this leader's log to vote.
    pub(super) fn learner_ready(&self, id: MemberId) -> Result<(), RequestError> {
        if !self.leads() {
            return Err(RequestError::NotLeader { leader: self.leadership.leader() });
        }
        let matched = |wanted: MemberId| {
            self.raft.progress().find(|(id, _)| *id == wanted.get()).map(|(_, progress)| progress.matched.get())
        };
        let own = matched(self.cx.config.member_id).unwrap_or(0);
        match matched(id) {
            None => Err(ApplyError::MemberNotFound.into()),
            Some(matched) if (matched as f64) < LEARNER_READY_RATIO * own as f64 => Err(RequestError::LearnerNotReady),
            Some(_) => Ok(()),
        }
    }

    /// Whether the log has removed this member.
    pub(super) fn is_removed(&self) -> bool {
        self.machine.membership().removed.contains(&self.cx.config.member_id)
    }

    /// Gives raft the configuration that results from the state machine.
    pub(super) fn take_configuration(&mut self) {
        if let Err(error) = self.raft.set_conf_state(self.machine.conf_state()) {
            self.fatal(&error);
        }
        if self.is_removed() {
            self.shutdown.removed(self.cx.now);
        }
    }

    /// Tells the transport who the other members are.
    pub(super) fn publish_peers(&mut self) {
        let membership = self.machine.membership();
        // Until the log contains the members, the configured ones are the peers.
        if membership.members.is_empty() {
            return;
        }
        let others = membership.members.values().filter(|member| member.id != self.cx.config.member_id);
        let peers: BTreeMap<MemberId, PeerAddress> =
            others.map(|member| (member.id, PeerAddress { id: member.id, urls: member.peer_urls.clone() })).collect();
        let Reconfiguration { peers: before, leaving, .. } = &mut self.reconfiguration;
        let until = Mono(self.cx.now.0 + REMOVED_NANOS);
        let gone = std::mem::take(before).into_values().filter(|peer| !peers.contains_key(&peer.id));
        // Without a leader, as after a rescue, no append will tell the removed members of their removal. They must be
        // refused before they elect their own leader.
        leaving.extend(gone.filter(|_| self.leadership.leader().is_some()).map(|peer| (until, peer)));
        let is_leaving = |id: &MemberId| leaving.iter().any(|(_, peer)| peer.id == *id);
        // etcd exits when any peer calls it removed, and a shadow's list may predate a restore of the cluster.
        let removed = membership
            .removed
            .iter()
            .copied()
            .filter(|id| !self.cx.config.role.is_shadow() && !is_leaving(id))
            .collect();
        let told = peers.values().chain(leaving.iter().map(|(_, peer)| peer)).cloned().collect();
        *before = peers;
        self.cx.effects.peers = Some((told, removed));
    }

    /// Closes the connections to members that were removed a while ago.
    pub(super) fn disconnect_removed(&mut self) {
        let now = self.cx.now;
        let leaving = &mut self.reconfiguration.leaving;
        let before = leaving.len();
        leaving.retain(|(until, _)| now < *until);
        if leaving.len() != before {
            self.publish_peers();
        }
    }
}
