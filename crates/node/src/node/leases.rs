//! The leader's part of lease handling: only the leader knows deadlines, renews leases, and proposes the revocation of
//! expired ones.
//!
//! Grants, revokes and checkpoints pass through the log like any write. A member becomes the primary lessor only once
//! it has applied an entry of its own term ([`Node::take_over_leases`]), and renews without asking a quorum only while
//! it has not been paused ([`Node::open_renewals`]). Followers may apply and answer a revoke before the leader does, so
//! a lease counts as uncertain from the commit of its revoke on ([`Node::find_revokes`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dolmen_env::Mono;
use dolmen_lease::{Lessor, MAX_CHECKPOINT_BATCH, RenewError, TimeToLive};
use dolmen_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use dolmen_proto::raftpb::{Entry, EntryType};
use dolmen_types::{Index, LeaseId, MemberId};
use prost::Message as _;

use super::Node;
use super::confirm::Confirm;
use super::context::Context;
use super::proposals::Origin;
use crate::request::{Reply, ReplyAddress, RequestError};

/// A leader revokes 1,000 expired leases a second, as etcd does.
const NANOS_PER_REVOKE: u64 = 1_000_000;
/// A leader proposes at least ten batches of checkpoints a second, if that many are due.
const NANOS_PER_CHECKPOINT_BATCH: u64 = 100_000_000;
/// The longest time between two rounds of expiry, as in etcd. Each tick has one round, and a longer tick has several.
const MAX_ROUND_NANOS: u64 = 500_000_000;
/// How outdated the order of the cached list of leases may be. The set of leases in it is always current.
const LIST_CACHE_NANOS: u64 = 100_000_000;

/// The leader's state for leases, besides the lessor itself.
pub(super) struct LeaseKeeper {
    /// Renewals that wait for their lease's revoke, or for its checkpoint to be cleared.
    waiting: BTreeMap<LeaseId, Vec<ReplyAddress>>,
    /// Until when other threads may renew leases; 0 if only the node's thread may.
    open_until: Mono,
    listed: Option<CachedList>,
    /// Leases with a revoke that is committed and not applied, and the index of the last one.
    revoking: BTreeMap<LeaseId, Index>,
    /// How far the log was searched for such revokes.
    searched: Index,
    /// The number of rounds of expiry that remain in this tick, and when the next one is due.
    rounds_left: u64,
    next_round: Mono,
}

/// The field of an `InternalRaftRequest` that revokes a lease. Decoding skips all others.
#[derive(prost::Message)]
struct Revoke {
    #[prost(message, optional, tag = "9")]
    request: Option<LeaseRevokeRequest>,
}

fn revoked_by(entry: &Entry) -> Option<LeaseId> {
    let data = (entry.r#type == EntryType::EntryNormal as i32).then_some(&entry.data[..])?;
    LeaseId::new(Revoke::decode(data).ok()?.request?.id)
}

/// A list of all leases, reused for [`LIST_CACHE_NANOS`]: sorting many thousands takes milliseconds.
struct CachedList {
    at: Mono,
    /// The lessor's change counter at that time.
    changes: u64,
    ids: Arc<[LeaseId]>,
}

impl LeaseKeeper {
    pub(super) fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            open_until: Mono(0),
            listed: None,
            revoking: BTreeMap::new(),
            searched: Index::ZERO,
            rounds_left: 0,
            next_round: Mono(0),
        }
    }

    /// When the next round of expiry is due, if that is before the next tick.
    pub(super) fn wake_at(&self) -> Option<Mono> {
        (self.rounds_left > 0).then_some(self.next_round)
    }

    /// Handles the loss of leadership. The lessor itself has closed the table for renewals by other threads.
    pub(super) fn lost(&mut self, cx: &mut Context, leader: Option<MemberId>) {
        self.open_until = Mono(0);
        self.fail(cx, &RequestError::NotLeader { leader });
    }

    /// Answers all waiting renewals with `error`.
    pub(super) fn fail(&mut self, cx: &mut Context, error: &RequestError) {
        for completion in std::mem::take(&mut self.waiting).into_values().flatten() {
            cx.reply(completion, Reply::LeaseRenewed(Err(error.clone())));
        }
    }

    /// All leases, with the earliest deadline first.
    pub(super) fn list(&mut self, lessor: &Lessor, now: Mono) -> Arc<[LeaseId]> {
        let is_good =
            |listed: &&CachedList| listed.changes == lessor.changes() && now.since(listed.at) < LIST_CACHE_NANOS;
        if let Some(listed) = self.listed.as_ref().filter(is_good) {
            return Arc::clone(&listed.ids);
        }
        let ids: Arc<[LeaseId]> = lessor.list().into();
        self.listed = Some(CachedList { at: now, changes: lessor.changes(), ids: Arc::clone(&ids) });
        ids
    }

    /// Lets other threads renew leases until the given time.
    fn open(&mut self, cx: &Context, until: Mono) {
        if until != self.open_until {
            self.open_until = until;
            cx.shared.renewals.open(until);
        }
    }
}

impl Node {
    pub(super) fn renew(&mut self, id: LeaseId, completion: ReplyAddress, since: Mono) {
        if !self.leads() {
            let error = RequestError::NotLeader { leader: self.leadership.leader() };
            self.cx.reply(completion, Reply::LeaseRenewed(Err(error)));
        } else if self.is_sure_of(id) {
            self.renew_confirmed(id, completion);
        } else {
            self.reads.push(Confirm::Renew(completion, id), since);
        }
    }

    /// Whether this leader knows without asking a quorum that a lease exists. A new leader has to apply the entries of
    /// earlier ones first, and any leader may apply a grant or a revoke later than its followers.
    fn is_sure_of(&self, id: LeaseId) -> bool {
        let lessor = self.machine.lessor();
        !self.leadership.in_doubt()
            && lessor.is_primary()
            && lessor.contains(id)
            && !self.leases.revoking.contains_key(&id)
    }

    /// Notes the revokes that are committed and not applied, before followers hear of the commit. Usually one iteration
    /// of the node's loop applies all that is committed, and nothing has to be searched.
    fn find_revokes(&mut self) {
        let (applied, commit) = (self.machine.applied(), self.raft.committed());
        let leases = &mut self.leases;
        leases.revoking.retain(|_, index| *index > applied);
        let searched = leases.searched.max(applied);
        if searched < commit && self.machine.lessor().is_primary() {
            let entries = self.raft.raft().entries(searched.next(), commit.next());
            leases
                .revoking
                .extend(entries.iter().filter_map(|entry| Some((revoked_by(entry)?, entry.position().index))));
            leases.searched = commit;
        }
    }

    pub(super) fn renew_confirmed(&mut self, id: LeaseId, completion: ReplyAddress) {
        let reply = match self.machine.lessor_mut().renew(id, self.cx.now) {
            Ok(ttl) => {
                self.cx.shared.metrics.lease_renewed.add(1);
                Ok(ttl)
            }
            Err(RenewError::NotFound) => Ok(0),
            // The lease has expired: the answer has to wait for its revocation, which is in progress.
            Err(RenewError::PendingRevoke) => {
                self.leases.waiting.entry(id).or_default().push(completion);
                return;
            }
            // A checkpoint shortens the lease. It is removed through the log first, so that no later leader uses it.
            Err(RenewError::Checkpointed) => {
                if !self.leases.waiting.contains_key(&id) {
                    self.propose_checkpoints(vec![LeaseCheckpoint { id: id.get(), remaining_ttl: 0 }]);
                }
                self.leases.waiting.entry(id).or_default().push(completion);
                return;
            }
            Err(RenewError::NotPrimary) => Err(RequestError::NotLeader { leader: self.leadership.leader() }),
        };
        self.cx.reply(completion, Reply::LeaseRenewed(reply));
    }

    /// Answers renewals that waited for the revocation of their lease, or for the removal of its checkpoint. `touched`: the
    /// leases for which an entry has just done this.
    pub(super) fn answer_renewals(&mut self, touched: &[LeaseId]) {
        for id in touched {
            if !self.leases.waiting.contains_key(id) {
                continue;
            }
            let renewed = self.machine.lessor_mut().renew(*id, self.cx.now);
            if matches!(renewed, Err(RenewError::PendingRevoke | RenewError::Checkpointed)) {
                continue;
            }
            for completion in self.leases.waiting.remove(id).unwrap_or_default() {
                self.renew_confirmed(*id, completion);
            }
        }
    }

    /// Lets other threads handle simple renewals ([`dolmen_lease::Renewals`]) while this member certainly leads: until so
    /// many ticks are overdue that it may have been paused and replaced by another leader. Losing leadership closes the
    /// table automatically ([`dolmen_lease::Lessor::demote`]).
    pub(super) fn open_renewals(&mut self) {
        self.find_revokes();
        let sure = self.leads()
            && self.leases.revoking.is_empty()
            && !self.leadership.in_doubt()
            && self.machine.lessor().is_primary()
            && !self.shutdown.is_stopping();
        let until = if sure { self.leadership.sure_until(&self.cx) } else { Mono(0) };
        self.leases.open(&self.cx, until);
    }

    /// A lease's keys change while an entry is being applied, so a request for them waits until the entry is complete.
    pub(super) fn answer_time_to_live(&mut self, id: LeaseId, keys: bool, completion: ReplyAddress) {
        if keys && self.machine.is_busy() {
            self.applying.hold(id, completion);
        } else {
            let reply = self.time_to_live(id, keys);
            self.cx.reply(completion, Reply::LeaseTimeToLive(reply));
        }
    }

    fn time_to_live(&self, id: LeaseId, keys: bool) -> Result<Option<TimeToLive>, RequestError> {
        if !self.leads() {
            return Err(RequestError::NotLeader { leader: self.leadership.leader() });
        }
        Ok(self.machine.lessor().time_to_live(id, self.cx.now, keys).ok())
    }

    /// Handles a tick of a leader.
    pub(super) fn expire_leases(&mut self) {
        self.leases.rounds_left = self.expiry_rounds_per_tick();
        self.run_expiry_round();
    }

    /// Runs a round of expiry if one is due between two ticks.
    pub(super) fn expire_leases_between_ticks(&mut self) {
        if self.leases.rounds_left > 0 && !self.leads() {
            self.leases.rounds_left = 0;
        }
        if self.leases.wake_at().is_some_and(|at| at <= self.cx.now) {
            // The revokes carry the time of day, which only ticks bring.
            self.cx.unix_millis += self.expiry_round_nanos() / 1_000_000;
            self.run_expiry_round();
        }
    }

    fn expiry_rounds_per_tick(&self) -> u64 {
        self.cx.config.tick_nanos.div_ceil(MAX_ROUND_NANOS)
    }

    fn expiry_round_nanos(&self) -> u64 {
        self.cx.config.tick_nanos / self.expiry_rounds_per_tick()
    }

    fn run_expiry_round(&mut self) {
        let nanos = self.expiry_round_nanos();
        self.leases.rounds_left -= 1;
        self.leases.next_round = Mono(self.cx.now.0 + nanos);
        let expired = self.machine.lessor_mut().expired(self.cx.now, nanos.div_ceil(NANOS_PER_REVOKE) as usize);
        for id in expired {
            self.cx.shared.metrics.lease_expired.add(1);
            let lease_revoke = Some(LeaseRevokeRequest { id: id.get() });
            self.propose_as_leader(InternalRaftRequest {
                lease_revoke,
                header: self.as_root(),
                author: dolmen_machine::authors::LEASE_EXPIRY.into(),
                ..InternalRaftRequest::default()
            });
        }
        for _ in 0..nanos.div_ceil(NANOS_PER_CHECKPOINT_BATCH) {
            let due = self.machine.lessor_mut().checkpoints_due(self.cx.now, MAX_CHECKPOINT_BATCH);
            if due.is_empty() {
                break;
            }
            self.propose_checkpoints(
                due.into_iter()
                    .map(|due| LeaseCheckpoint { id: due.id.get(), remaining_ttl: due.remaining_ttl })
                    .collect(),
            );
        }
    }

    /// The header for revoking expired leases: with authentication enabled, root's revocations are never rejected.
    fn as_root(&self) -> Option<RequestHeader> {
        let auth = self.machine.auth();
        auth.is_enabled().then(|| RequestHeader {
            username: dolmen_auth::ROOT.to_owned(),
            auth_revision: auth.revision(),
            ..RequestHeader::default()
        })
    }

    fn propose_checkpoints(&mut self, checkpoints: Vec<LeaseCheckpoint>) {
        let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
        self.propose_as_leader(InternalRaftRequest { lease_checkpoint, ..InternalRaftRequest::default() });
    }

    fn propose_as_leader(&mut self, request: InternalRaftRequest) {
        let origin = Origin::Leader(self.raft_status().term);
        self.proposals.own(&self.cx, origin, request);
    }

    /// Takes over the leases once this leader has applied an entry of its own term, and with it everything that earlier
    /// leaders acknowledged: grants, checkpoints, and their removals.
    pub(super) fn take_over_leases(&mut self) {
        let leads = self.leads() && self.machine.applied_term() == self.raft_status().term;
        // At a shadow, only etcd expires leases.
        if leads && !self.machine.lessor().is_primary() && !self.cx.config.role.is_shadow() {
            // The previous leader may continue to renew leases until it notices that it has lost its quorum, which
            // takes up to two election timeouts; and after a transfer or the detected death of the leader, this member
            // may have been elected immediately.
            let extend = Duration::from_nanos(2 * self.cx.config.election_nanos());
            self.machine.lessor_mut().promote(self.cx.now, extend);
        }
    }
}
