//! The deadlines of leases, which any thread can extend.
//!
//! The lessor belongs to one thread, and a renewal through it costs two thread switches, several times the work itself.
//! But a normal renewal only changes a deadline. So the deadlines are kept here, behind a lock that is only held for
//! single lookups, and [`Renewals::renew`] extends one in the simple case: the owner has opened the table until a time
//! that has not passed, the lease exists, has not expired, and has no checkpoint. In all other cases it declines, and
//! the caller asks the owner, which knows the reason.
//!
//! Threads may read their clocks in one order and act in another. A lease reported as expired must not be renewed by a
//! thread that read its clock slightly earlier; so the table remembers the latest time that any caller passed, and uses
//! that for callers with an earlier one.

use std::collections::HashMap;
use std::sync::Arc;

use dolmen_env::Mono;
use dolmen_types::LeaseId;
use parking_lot::Mutex;

use crate::lessor::after;

/// The time at which a lease expires unless it is renewed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) at: Mono,
    /// Seconds added by a renewal.
    pub(crate) ttl: i64,
    /// Whether a checkpoint must be cleared first.
    pub(crate) held: bool,
}

/// The deadlines of a primary's leases. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Renewals(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// From this time on, only the thread that owns the lessor renews; 0 while closed.
    open_until: Mono,
    /// The latest time passed by any caller.
    latest: Mono,
    /// Until this time, another primary may have renewed leases, so renewals count as if they came then.
    contested_until: Mono,
    /// Only for lookups, never iterated.
    deadlines: HashMap<LeaseId, Deadline>,
}

impl Table {
    fn pass(&mut self, now: Mono) -> Mono {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// The time from which the TTL counts after a renewal at `now`.
    fn renewed_from(&self, now: Mono) -> Mono {
        now.max(self.contested_until)
    }
}

impl Renewals {
    /// Renews a lease and returns its TTL in seconds. `None` when only the lessor's owner can decide.
    pub fn renew(&self, id: LeaseId, now: Mono) -> Option<i64> {
        let mut table = self.0.lock();
        let now = table.pass(now);
        if now >= table.open_until {
            return None;
        }
        let from = table.renewed_from(now);
        let deadline = table.deadlines.get_mut(&id)?;
        let renewed = after(from, deadline.ttl);
        // A deadline that would move to an earlier time (it was postponed after an election) must also be moved in the
        // owner's queue.
        if deadline.held || deadline.at <= now || renewed < deadline.at {
            return None;
        }
        deadline.at = renewed;
        Some(deadline.ttl)
    }

    /// Opens the table until `until` (exclusive), during which the owner guarantees that it is primary. A past time
    /// closes it.
    pub fn open(&self, until: Mono) {
        self.0.lock().open_until = until;
    }

    pub(crate) fn start(&self, id: LeaseId, deadline: Deadline) {
        self.0.lock().deadlines.insert(id, deadline);
    }

    pub(crate) fn remove(&self, id: LeaseId) {
        self.0.lock().deadlines.remove(&id);
    }

    /// Records until when another primary may have renewed leases. The TTLs that it promised to their holders must
    /// remain valid, so no renewal here may expire earlier.
    pub(crate) fn contested(&self, until: Mono) {
        self.0.lock().contested_until = until;
    }

    /// Removes all deadlines and closes the table.
    pub(crate) fn clear(&self) {
        let mut table = self.0.lock();
        table.open_until = Mono(0);
        // Frees the memory too, because the table may once have been large.
        table.deadlines = HashMap::new();
    }

    pub(crate) fn hold(&self, id: LeaseId, held: bool) {
        if let Some(deadline) = self.0.lock().deadlines.get_mut(&id) {
            deadline.held = held;
        }
    }

    pub(crate) fn deadline(&self, id: LeaseId) -> Option<Mono> {
        self.0.lock().deadlines.get(&id).map(|deadline| deadline.at)
    }

    /// Whether the deadline has passed.
    pub(crate) fn is_expired(&self, id: LeaseId, now: Mono) -> bool {
        let mut table = self.0.lock();
        let now = table.pass(now);
        table.deadlines.get(&id).is_none_or(|deadline| deadline.at <= now)
    }

    /// Renews a lease that has not expired, on behalf of the owner, and returns the new deadline.
    pub(crate) fn extend(&self, id: LeaseId, now: Mono) -> Mono {
        let mut table = self.0.lock();
        let now = table.pass(now);
        let from = table.renewed_from(now);
        let deadline = table.deadlines.get_mut(&id).expect("a primary's leases have deadlines");
        deadline.at = after(from, deadline.ttl);
        deadline.at
    }

    /// Returns the deadline if it is in the future. Otherwise returns `None`, and the lease can no longer be renewed.
    pub(crate) fn expire(&self, id: LeaseId, now: Mono) -> Option<Mono> {
        let mut table = self.0.lock();
        // The owner's time is used here, not the latest one, because the owner's queue is compared with `now`. A
        // renewal since then has left a later deadline.
        table.pass(now);
        table.deadlines.get(&id).map(|deadline| deadline.at).filter(|at| *at > now)
    }
}
