//! Determines the members that belong to a database of etcd, for an import and for a leader's snapshot.
//!
//! etcd 3.5 writes member rows, but does not read them, and any part of them can be stale: several releases never update a
//! row, and a restore by 3.4 keeps the previous cluster's. It starts from a raft snapshot, which has raft's configuration and
//! the v2 store, and replays the log. So does this reader. Later releases start from the rows, which are kept if they
//! match raft's configuration.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use dolmen_bolt::{MemorySource, Source};
use dolmen_proto::raftpb::{ConfChange, ConfState, Entry, EntryType, Snapshot};
use dolmen_types::{MemberId, hex_id};
use prost::Message;

use crate::membership::{CLUSTER_VERSION, CONF_STATE, STORAGE_VERSION, conf_state_after};
use crate::{
    ConfChangeContext, Member, Membership, bucket, conf_state_json, decode_request, follow_conf_change,
    parse_conf_state, v2_store,
};

/// Why the members are not certain.
#[derive(Debug, thiserror::Error)]
pub enum MembersError {
    #[error("reading the database")]
    Read(#[from] io::Error),
    #[error("the raft snapshot at index {index} is missing, damaged, or lacks the membership")]
    Snapshot { index: u64 },
    #[error("the database is at index {applied}, but the membership is known only up to index {known}")]
    Gap { applied: u64, known: u64 },
    #[error("member {} is in raft's configuration, but its peer URLs are unknown", hex_id(*id))]
    UnknownMember { id: u64 },
    #[error("the membership change at index {index} cannot be decoded")]
    Entry { index: u64 },
    #[error("the log and the database disagree on raft's configuration")]
    Conflict,
}

/// What has to change in a database so that it has the true members.
#[derive(Debug, Default)]
pub struct MemberCorrections {
    /// Buckets to replace.
    pub buckets: MemorySource,
    /// The members whose rows were missing, outdated or left over.
    pub stale: Vec<MemberId>,
}

/// Determines the members at the index of `database`, from a raft `snapshot` and the `entries` that follow it.
///
/// # Errors
/// See [`MembersError`].
pub fn read_etcd_members(
    database: &dyn Source,
    snapshot: &Snapshot,
    entries: &[Entry],
) -> Result<MemberCorrections, MembersError> {
    let stored = Stored::read(database)?;
    let entries = &entries[..entries.partition_point(|entry| entry.index <= stored.applied)];
    let index = snapshot.position().index.get();
    let base = snapshot.metadata.as_ref().and_then(|metadata| metadata.conf_state.clone());
    let base = if index == 0 { Some(ConfState::default()) } else { base.filter(|state| !state.voters.is_empty()) };

    if stored.has_current_rows && !stored.members.is_empty() {
        // A restore leaves the previous cluster's configuration in the database.
        let logged = base.clone().map(|mut state| {
            entries.iter().for_each(|entry| follow_conf_change(&mut state, entry));
            state
        });
        if let Some(state) = stored.state.iter().chain(&logged).find(|state| agrees(state, &stored.members)) {
            return Ok(stored.with_state(state));
        }
    }
    if stored.applied == 0 {
        // All members are still to come from the log.
        return Ok(stored.with_members(&Membership::default(), &ConfState::default()));
    }
    let known = entries.last().map_or(index, |entry| entry.index);
    if known < stored.applied {
        return Err(MembersError::Gap { applied: stored.applied, known });
    }
    let membership = if index == 0 { Some(Membership::default()) } else { v2_store::membership(&snapshot.data) };
    let (membership, base) = membership.zip(base).ok_or(MembersError::Snapshot { index })?;
    let mut replay = Replay::new(membership, base.clone())?;
    for entry in entries {
        replay.apply(entry, &stored)?;
    }
    let Replay { membership, state } = replay;
    // etcd stores the configuration with each change, so after one it shows whether etcd has accepted the same changes.
    let differs = |stored: &ConfState| !agrees(stored, &membership.members);
    if state.voters.is_empty() || state != base && stored.state.as_ref().is_some_and(differs) {
        return Err(MembersError::Conflict);
    }
    Ok(stored.with_members(&membership, &state))
}

/// Whether raft's configuration has exactly these members, in the same roles.
pub fn agrees(state: &ConfState, members: &BTreeMap<MemberId, Member>) -> bool {
    let is_listed = |it: &Member| if it.is_learner { &state.learners } else { &state.voters }.contains(&it.id.get());
    state.voters.len() + state.learners.len() == members.len() && members.values().all(is_listed)
}

/// The membership data stored in the database.
struct Stored {
    meta: BTreeMap<Bytes, Bytes>,
    applied: u64,
    state: Option<ConfState>,
    members: BTreeMap<MemberId, Member>,
    removed: BTreeMap<Bytes, Bytes>,
    /// Whether etcd 3.6 or later has written the database.
    has_current_rows: bool,
}

impl Stored {
    fn read(database: &dyn Source) -> io::Result<Self> {
        let (meta, cluster) = (bucket(database, b"meta")?, bucket(database, b"cluster")?);
        let rows = bucket(database, b"members")?.into_values().map(|json| serde_json::from_slice::<Member>(&json));
        let applied = meta.get(&b"consistent_index"[..]).and_then(|value| value[..].try_into().ok());
        // 3.5 keeps the storage version of a later release whose snapshot it was restored from.
        let versions = [meta.get(STORAGE_VERSION.as_bytes()), cluster.get(CLUSTER_VERSION.as_bytes())];
        Ok(Self {
            applied: applied.map_or(0, u64::from_be_bytes),
            state: meta.get(CONF_STATE.as_bytes()).and_then(|json| parse_conf_state(json).ok()),
            members: rows.map(|row| row.map(|member| (member.id, member))).collect::<Result<_, _>>()?,
            removed: bucket(database, b"members_removed")?,
            has_current_rows: versions[0].is_some() && !versions.iter().flatten().any(|it| it.starts_with(b"3.5")),
            meta,
        })
    }

    fn was_added(&self, id: MemberId) -> bool {
        self.members.contains_key(&id) || self.removed.contains_key(id.to_string().as_bytes())
    }

    fn with_state(&self, state: &ConfState) -> MemberCorrections {
        let mut corrections = MemberCorrections::default();
        if self.state.clone().unwrap_or_default() != *state {
            let mut meta = self.meta.clone();
            meta.insert(CONF_STATE.into(), conf_state_json(state).into());
            corrections.buckets.insert("meta".into(), meta);
        }
        corrections
    }

    fn with_members(&self, membership: &Membership, state: &ConfState) -> MemberCorrections {
        let Membership { members, removed, .. } = membership;
        let mut buckets = self.with_state(state).buckets;
        let json = |member| serde_json::to_vec(member).expect("a member is plain strings and numbers");
        let rows = members.values().map(|member| (member.id.to_string().into(), json(member).into()));
        buckets.insert("members".into(), rows.collect());
        let rows = removed.iter().map(|id| (id.to_string().into(), "removed".into()));
        buckets.insert("members_removed".into(), rows.collect());
        let missing = members.keys().filter(|id| !self.members.contains_key(id));
        let outdated = self.members.keys().filter(|id| members.get(id) != self.members.get(id));
        MemberCorrections { buckets, stale: outdated.chain(missing).copied().collect() }
    }
}

struct Replay {
    membership: Membership,
    state: ConfState,
}

impl Replay {
    /// Raft's configuration decides who is a member, and in which role.
    fn new(mut membership: Membership, state: ConfState) -> Result<Self, MembersError> {
        let mut known = std::mem::take(&mut membership.members);
        for &id in state.voters.iter().chain(&state.learners) {
            let member =
                MemberId::new(id).and_then(|id| known.remove(&id)).ok_or(MembersError::UnknownMember { id })?;
            membership.removed.remove(&member.id);
            membership.members.insert(member.id, Member { is_learner: state.learners.contains(&id), ..member });
        }
        Ok(Self { membership, state })
    }

    fn apply(&mut self, entry: &Entry, stored: &Stored) -> Result<(), MembersError> {
        if entry.r#type == EntryType::EntryNormal as i32 {
            if let Some(set) = decode_request(&entry.data).ok().and_then(|request| request.cluster_member_attr_set)
                && let Some((id, new)) = MemberId::new(set.member_id).zip(set.member_attributes)
            {
                self.membership.set_attributes(id, new.name, new.client_urls, &mut Vec::new());
            }
            return Ok(());
        }
        let unreadable = || MembersError::Entry { index: entry.index };
        let change = ConfChange::decode(entry.data.clone()).map_err(|_| unreadable())?;
        let Some(context) = ConfChangeContext::of(&change).map_err(|_| unreadable())? else { return Ok(()) };
        // etcd's limit on learners is a flag, and not in its data. But each learner that it has accepted has left a
        // row.
        let max_learners = if stored.was_added(context.member.id) { u32::MAX } else { 1 };
        let context = ConfChangeContext { max_learners: None, ..context };
        if self.membership.validate(&change, &context, max_learners).is_ok() {
            self.membership.change(&change, context, &mut Vec::new());
            self.state = conf_state_after(&self.state, &change);
        }
        Ok(())
    }
}
