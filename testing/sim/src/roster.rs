//! The cluster's members according to the log, implemented independently of the state machine.

use std::collections::{BTreeMap, BTreeSet};

use dolmen_machine::{ApplyError, ConfChangeContext, Member, Response};
use dolmen_proto::membershippb::ClusterMemberAttrSetRequest;
use dolmen_proto::raftpb::{ConfChange, ConfChangeType};
use dolmen_types::{Index, MemberId};

/// The sets of voters and of learners.
pub(crate) type Roles = (BTreeSet<MemberId>, BTreeSet<MemberId>);

#[derive(Debug, Default)]
pub(crate) struct Roster {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    /// The roles from each index on at which they changed.
    history: Vec<(Index, Roles)>,
}

impl Roster {
    /// Applies a membership change; returns what the state machine must answer.
    pub fn change(
        &mut self,
        index: Index,
        change: &ConfChange,
        context: ConfChangeContext,
    ) -> Result<Response, ApplyError> {
        let id = context.member.id;
        let known = self.members.get(&id).map(|member| member.is_learner);
        let (voters, learners) = self.now();
        if self.removed.contains(&id) {
            return Err(ApplyError::MemberNotFound);
        }
        match (change.r#type(), known) {
            (ConfChangeType::ConfChangeAddNode, _) if context.is_promote => match known {
                None => return Err(ApplyError::MemberNotFound),
                Some(false) => return Err(ApplyError::MemberNotLearner),
                Some(true) => {
                    self.members.entry(id).and_modify(|member| member.is_learner = false);
                }
            },
            (ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode, Some(_)) => {
                return Err(ApplyError::MemberExists);
            }
            (ConfChangeType::ConfChangeAddLearnerNode, None)
                if learners.len() as u32 >= context.max_learners.unwrap_or(1) =>
            {
                return Err(ApplyError::TooManyLearners);
            }
            (ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode, None) => {
                self.members.insert(id, context.member);
            }
            (_, None) => return Err(ApplyError::MemberNotFound),
            (ConfChangeType::ConfChangeRemoveNode, Some(_)) => {
                if voters.iter().eq([&id]) {
                    return Err(ApplyError::NotEnoughStarted);
                }
                self.removed.insert(id);
                self.members.remove(&id);
                return Ok(self.changed(index));
            }
            (ConfChangeType::ConfChangeUpdateNode, Some(_)) => {
                self.members.entry(id).and_modify(|member| member.peer_urls = context.member.peer_urls);
            }
        };
        Ok(self.changed(index))
    }

    fn changed(&mut self, index: Index) -> Response {
        let with = |learner| {
            self.members.values().filter(|member| member.is_learner == learner).map(|member| member.id).collect()
        };
        self.history.push((index, (with(false), with(true))));
        crate::model::normal(Response::Members(self.members.values().cloned().collect()))
    }

    /// Applies a member's published name and client URLs.
    pub fn named(&mut self, set: ClusterMemberAttrSetRequest) {
        let attributes = set.member_attributes.unwrap_or_default();
        if let Some(member) = MemberId::new(set.member_id).and_then(|id| self.members.get_mut(&id)) {
            (member.name, member.client_urls) = (attributes.name, attributes.client_urls);
        }
    }

    /// Whether the member has published them.
    pub fn is_named(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|member| !member.client_urls.is_empty())
    }

    /// The roles after an index was applied.
    pub fn at(&self, index: Index) -> Roles {
        let end = self.history.partition_point(|(from, _)| *from <= index);
        end.checked_sub(1).map_or_else(Roles::default, |at| self.history[at].1.clone())
    }

    /// Whether these were exactly the members after an index was applied, or at a later time.
    pub fn were_all(&self, ids: &BTreeSet<MemberId>, index: Index) -> bool {
        let from = self.history.partition_point(|(from, _)| *from <= index).saturating_sub(1);
        self.history[from..].iter().any(|(_, (voters, learners))| voters.union(learners).eq(ids))
    }

    /// The current roles.
    pub fn now(&self) -> Roles {
        self.at(Index::MAX)
    }

    /// Whether the member is a learner now.
    pub fn is_learner(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|member| member.is_learner)
    }

    /// Whether the member was removed; its id can never be used again.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// The roles before the last change at or below `index`; `None` when there was none.
    pub fn before(&self, index: Index) -> Option<Roles> {
        let end = self.history.partition_point(|(from, _)| *from <= index);
        Some(self.history[end.checked_sub(2)?].1.clone())
    }
}
