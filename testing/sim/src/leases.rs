//! Renewals and queries of leases, and the checks of their answers: a lease lives as long as its holder was told, and
//! every answer is true at some moment between the request and the response.

use std::collections::BTreeSet;

use bytes::Bytes;
use dolmen_node::TimeToLive;
use dolmen_types::LeaseId;

use crate::clients::{Owner, What};
use crate::plan::{MS, SECOND};
use crate::world::{Event, World};

/// The harness's record of a lease.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaseTrack {
    pub ttl: i64,
    /// The lease must not expire before this time, because its holder was told so.
    pub protected: u64,
    pub kept_until: u64,
    pub revoke_asked: bool,
    pub revoked_at: Option<u64>,
}

impl World {
    /// The shortest real time in which a clock of this cluster may count `ttl` seconds.
    pub(crate) fn fastest(&self, ttl: i64) -> u64 {
        self.plan.on_fastest_clock(ttl as u64 * SECOND)
    }

    /// Renews and queries a lease at any members, right after a client was told of a change to it.
    pub(crate) fn ask_about(&mut self, lease: LeaseId) {
        for what in [What::Renew { lease, hops: 0 }, What::TimeToLive { lease, hops: 0 }] {
            let node = self.rng.below(self.plan.nodes as u64) as usize;
            self.issue(Owner::Keeper, node, what);
        }
    }

    pub(crate) fn check_time_to_live(&mut self, op: usize, found: Option<TimeToLive>) -> Result<(), String> {
        let What::TimeToLive { lease, .. } = self.ops[op].what else { return Ok(()) };
        let keys: Option<BTreeSet<Bytes>> = found.map(|found| found.keys.iter().cloned().collect());
        let floor = self.ops[op].floor.index;
        if !self.model.lease_since(lease, floor).any(|state| state == keys.as_ref()) {
            return Err(format!(
                "request {op} found lease {lease} with {keys:?}, which it has not had since index {floor}"
            ));
        }
        Ok(())
    }

    pub(crate) fn check_renewed(&mut self, op: usize, ttl: i64) -> Result<(), String> {
        let issued = &self.ops[op];
        let What::Renew { lease, .. } = issued.what else { return Ok(()) };
        // As in etcd, a leader that is cut off renews leases until it notices. Its successor allows for that.
        let is_true = self.model.lease_since(lease, issued.floor.index).any(|state| state.is_some() == (ttl > 0));
        if !is_true && (ttl == 0 || !issued.at_deposed_leader) {
            return Err(format!(
                "request {op} renewed lease {lease} for {ttl} s, against the log since index {}",
                issued.floor.index
            ));
        }
        let protected = issued.start + self.fastest(ttl);
        let late = issued.done;
        let Some(track) = self.leases.get_mut(&lease) else { return Ok(()) };
        if ttl == 0 {
            if self.model.leases.contains_key(&lease) && !track.revoke_asked {
                return Err(format!("the keepalive of lease {lease} was told that it is gone; it is alive"));
            }
            track.kept_until = 0;
            return Ok(());
        }
        self.stats.renewed += 1;
        self.trace.note(self.queue.now, self.ops[op].node as u8, "renewed", lease.get() as u64, self.ops[op].start);
        let track = self.leases.entry(lease).or_default();
        if !late && !track.revoke_asked {
            if track.revoked_at.is_some_and(|at| at < protected) {
                return Err(format!("lease {lease} was renewed for {ttl} s and was gone before they were over"));
            }
            track.protected = track.protected.max(protected);
        }
        Ok(())
    }

    /// Checks the revocation of a lease by the log.
    pub(crate) fn lease_revoked(&mut self, lease: LeaseId) -> Result<(), String> {
        let now = self.queue.now;
        self.trace.note(now, crate::trace::NOBODY, "revoked", lease.get() as u64, 0);
        let Some(track) = self.leases.get_mut(&lease) else { return Ok(()) };
        track.revoked_at = Some(now);
        if now < track.protected && !track.revoke_asked {
            return Err(format!(
                "lease {lease} of {} s expired {:.3} s early: its holder was told that it lives",
                track.ttl,
                (track.protected - now) as f64 / 1e9
            ));
        }
        Ok(())
    }

    /// Renews a lease.
    pub(crate) fn keep(&mut self, lease: LeaseId) {
        let Some(track) = self.leases.get(&lease).copied() else { return };
        if self.queue.now >= track.kept_until || track.revoked_at.is_some() || !self.phase.has_faults() {
            return;
        }
        let node = self.rng.below(self.plan.nodes as u64) as usize;
        self.issue(Owner::Keeper, node, What::Renew { lease, hops: 0 });
        let pause = self.rng.range(50 * MS, track.ttl as u64 * SECOND / 3);
        self.queue.after(pause, Event::Keep(lease));
    }
}
