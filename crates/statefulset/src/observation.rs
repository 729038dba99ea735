//! The inputs of the decisions. Pods of different releases exchange a [`Report`] as JSON: add fields, never rename one.

use std::collections::{BTreeMap, BTreeSet};

use dolmen_types::quorum::Voter;
use dolmen_types::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};

use crate::{Nonce, Ordinal, Record};

/// What a pod answers about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Report {
    /// Its volume holds no member.
    Empty {
        nonce: Nonce,
    },
    Running(Status),
    /// Its volume holds a member with another peer URL, which does not start. Its log ends at this term and index.
    Copied {
        cluster: ClusterId,
        id: MemberId,
        term: u64,
        index: u64,
    },
    /// It runs a member that does not take part in this protocol, such as etcd.
    Unmanaged,
    /// It answers, but is opening its data, or refuses to start.
    #[serde(other)]
    Other,
}

/// The state of a running member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub cluster: ClusterId,
    pub id: MemberId,
    /// The id of its history, once it has joined. A rescue begins a new one.
    pub timeline: Option<u64>,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// Whether it has joined, follows a leader or is one, and has not begun its exit.
    pub is_ready: bool,
    /// Whether it was asked to stop.
    pub is_stopping: bool,
    /// The member list; present only if this member is the leader.
    pub roster: Option<Roster>,
}

/// The members according to a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub members: Vec<Member>,
    /// Ids that can never be used again.
    pub removed: BTreeSet<MemberId>,
}

/// An entry of a [`Roster`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: MemberId,
    /// `None` if its peer URL matches no pod. Such a member counts for the quorum, but is never changed.
    pub ordinal: Option<Ordinal>,
    pub is_learner: bool,
}

impl Roster {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub(crate) fn at(&self, ordinal: Ordinal) -> Option<&Member> {
        self.members.iter().find(|member| member.ordinal == Some(ordinal))
    }

    pub(crate) fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The number of ordinals up to the highest one with a member.
    pub fn pods(&self) -> Ordinal {
        self.members.iter().filter_map(|member| member.ordinal).max().map_or(0, |highest| highest + 1)
    }
}

/// What Kubernetes and the pods say. The record must be read before the pods are asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The replica count of the StatefulSet.
    pub replicas: Ordinal,
    pub record: Option<Record>,
    /// The member that the operator has asked to continue alone.
    pub rescue: Option<MemberId>,
    /// The answers at the pods' peer URLs, the observer's own included. Silent pods have no entry.
    pub reports: BTreeMap<Ordinal, Report>,
}

impl Observation {
    /// The number of ordinals that are wanted, or may hold data.
    pub fn pods(&self) -> Ordinal {
        self.replicas.max(self.record.as_ref().map_or(0, |record| record.pods))
    }

    /// The cluster of the record, if that is another one than `own`.
    pub fn other_cluster(&self, own: ClusterId) -> Option<ClusterId> {
        self.record.as_ref().map(|record| record.cluster).filter(|cluster| *cluster != own)
    }

    /// The ordinals without an answer, among those of [`Self::pods`] and the first `pods`.
    pub(crate) fn silent(&self, pods: Ordinal) -> Vec<Ordinal> {
        (0..pods.max(self.pods())).filter(|ordinal| !self.reports.contains_key(ordinal)).collect()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (Ordinal, &Status)> {
        self.reports.iter().filter_map(|(ordinal, report)| match report {
            Report::Running(status) => Some((*ordinal, status)),
            Report::Empty { .. } | Report::Copied { .. } | Report::Unmanaged | Report::Other => None,
        })
    }

    /// Whether a pod answers with [`Report::Unmanaged`].
    pub fn has_unmanaged(&self) -> bool {
        self.reports.values().any(|report| *report == Report::Unmanaged)
    }

    pub(crate) fn is_founder(&self, nonce: Nonce) -> bool {
        self.record.as_ref().is_some_and(|record| record.founders.contains(&nonce))
    }

    /// The nonce of an empty pod that must be added as a new member. `None` for an initial member (founder) that has
    /// not started yet.
    pub(crate) fn candidate(&self, ordinal: Ordinal) -> Option<Nonce> {
        match self.reports.get(&ordinal) {
            Some(Report::Empty { nonce }) if !self.is_founder(*nonce) => Some(*nonce),
            _ => None,
        }
    }

    /// Whether the pod of a member answers with a new volume.
    pub(crate) fn is_wiped(&self, member: &Member) -> bool {
        member.ordinal.and_then(|ordinal| self.candidate(ordinal)).is_some_and(|nonce| nonce != member.id)
    }
}

/// The local state of a running member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub ordinal: Ordinal,
    pub cluster: ClusterId,
    pub id: MemberId,
    /// As in [`Status`].
    pub timeline: Option<u64>,
    /// As in [`Status`].
    pub applied: u64,
    pub roster: Roster,
    /// The other members to which it has a raft connection.
    pub connected: BTreeSet<MemberId>,
}

impl View {
    /// Its own entry. A member that joins has none until it has caught up with its addition, and is no voter before that.
    pub(crate) fn own(&self) -> Option<&Member> {
        self.roster.get(self.id)
    }

    /// The status of a member, if it answers at its own URL.
    pub(crate) fn status_of<'o>(member: &Member, reports: &'o BTreeMap<Ordinal, Report>) -> Option<&'o Status> {
        match reports.get(&member.ordinal?)? {
            Report::Running(status) if status.id == member.id => Some(status),
            _ => None,
        }
    }

    /// What is known about a member for a quorum. A connection alone may be one that has not timed out yet.
    pub(crate) fn voter(&self, member: &Member, reports: &BTreeMap<Ordinal, Report>) -> Voter {
        let answers =
            |ordinal| reports.get(&ordinal) == Some(&Report::Unmanaged) || Self::status_of(member, reports).is_some();
        Voter {
            is_reachable: member.id == self.id
                || self.connected.contains(&member.id) && member.ordinal.is_none_or(answers),
            is_stalled: Self::status_of(member, reports).is_some_and(|status| !status.is_ready),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::id;

    #[test]
    fn a_state_of_a_later_release_is_not_taken_for_an_empty_volume() {
        let read = |json| serde_json::from_str::<Report>(json).expect("a report");
        assert_eq!(read(r#"{"state":"empty","nonce":7}"#), Report::Empty { nonce: id(7) });
        assert_eq!(read(r#"{"state":"later","nonce":7}"#), Report::Other);
    }
}
