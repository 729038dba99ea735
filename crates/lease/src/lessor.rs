//! The lessor; see the crate documentation for an overview.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dolmen_env::Mono;
use dolmen_types::LeaseId;

use crate::keys::Keys;
use crate::record::{LeaseRecord, RecordError};
use crate::renewals::{Deadline, Renewals};

/// The longest TTL that etcd grants, in seconds. In nanoseconds it still fits [`Mono`].
pub const MAX_TTL_SECONDS: i64 = 9_000_000_000;
/// Maximum number of checkpoints in one log entry; callers should pass it to [`Lessor::checkpoints_due`].
pub const MAX_CHECKPOINT_BATCH: usize = 1000;

const SECOND: u64 = 1_000_000_000;

/// Settings of a lessor.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Shorter TTLs are raised to this. It should be ceil(3 x election ticks / 2 x tick) seconds, so that a lease
    /// outlives an election.
    pub min_ttl_seconds: i64,
    /// Whether the primary writes checkpoints (feature gate `LeaseCheckpoint`).
    pub checkpoints: bool,
    /// Interval between checkpoints of a lease; leases with no more than this left get none.
    pub checkpoint_interval: Duration,
    /// [`Lessor::expired`] reports a lease again if it still exists this long after it was last reported.
    pub retry_interval: Duration,
    /// Number of revokes per second that the cluster should handle; promotion spreads bursts of deadlines to 3/4 of it.
    pub revoke_rate: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            min_ttl_seconds: 2,
            checkpoints: false,
            checkpoint_interval: Duration::from_secs(300),
            retry_interval: Duration::from_secs(3),
            revoke_rate: 1000,
        }
    }
}

/// Why a grant was rejected. Every member rejects it in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error("lease already exists")]
    Exists,
    #[error("too large lease TTL")]
    TooLarge,
}

/// Why a lease was not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewError {
    /// Another member is primary; send the request there.
    #[error("this lessor is not the primary")]
    NotPrimary,
    #[error("requested lease not found")]
    NotFound,
    /// It is past its deadline. Respond only once it is revoked (then: not found) or leadership is lost (then: not
    /// primary).
    #[error("the lease has expired and waits to be revoked")]
    PendingRevoke,
    /// A checkpoint shortens the lease, or is about to. Propose checkpoint 0 for it, once for all waiting renewals,
    /// wait until that is applied, and renew again.
    #[error("the lease carries a checkpoint that has to be cleared first")]
    Checkpointed,
}

/// The lease to which a key should be attached does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("requested lease not found")]
pub struct AttachError;

/// Why this member cannot answer a time-to-live request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeToLiveError {
    /// Another member is primary; only that one knows the deadline.
    #[error("this lessor is not the primary")]
    NotPrimary,
    #[error("requested lease not found")]
    NotFound,
}

/// The result of a time-to-live request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// Remaining whole seconds, rounded down; 0 once the deadline has passed.
    pub ttl: i64,
    /// Seconds granted.
    pub granted_ttl: i64,
    /// The attached keys at this moment; empty unless requested.
    pub keys: Keys,
}

/// The remaining time of a lease, to be proposed as a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub id: LeaseId,
    /// Seconds, rounded up.
    pub remaining_ttl: i64,
}

/// A primary's times for one lease. The deadline itself is in [`Renewals`].
#[derive(Clone, Copy, Debug)]
struct Times {
    /// Position of the lease in `Lessor::queue`. At or before its deadline until the lease expires; after that, the
    /// time at which it is returned again.
    queued: Mono,
    /// Position in `Lessor::checkpoints`, if any.
    checkpoint: Option<Mono>,
    /// Number of checkpoints returned but not applied yet: a renewal must not succeed before them, or they would
    /// outlive it.
    proposed: u32,
    /// A renewal waits for the entry that clears the lease's checkpoint. No new checkpoint is proposed until that is
    /// applied.
    clearing: bool,
}

#[derive(Debug)]
struct Lease {
    ttl: i64,
    remaining_ttl: i64,
    keys: Keys,
    /// `Some` if and only if the lessor is primary.
    times: Option<Times>,
}

impl Lease {
    /// TTL that a new primary gives it, in seconds.
    fn restart_ttl(&self) -> i64 {
        if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl }
    }

    /// Whether a checkpoint must be cleared before the lease can be renewed.
    fn is_held(&self) -> bool {
        self.remaining_ttl > 0 || self.times.is_some_and(|times| times.proposed > 0)
    }
}

/// All leases of one member. See the crate documentation.
///
/// Invariants: on a primary each lease is in `queue` once, at `times.queued`, in `checkpoints` at most once, and has a
/// deadline in `renewals`; otherwise all three are empty. The store knows which lease a key is attached to.
#[derive(Debug)]
pub struct Lessor {
    config: Config,
    primary: bool,
    leases: BTreeMap<LeaseId, Lease>,
    queue: BTreeSet<(Mono, LeaseId)>,
    checkpoints: BTreeSet<(Mono, LeaseId)>,
    renewals: Renewals,
    /// Incremented whenever a lease is added or removed.
    changes: u64,
}

impl Lessor {
    /// Creates an empty lessor that is not primary.
    pub fn new(config: Config) -> Self {
        Self {
            renewals: Renewals::default(),
            config,
            primary: false,
            leases: BTreeMap::new(),
            queue: BTreeSet::new(),
            checkpoints: BTreeSet::new(),
            changes: 0,
        }
    }

    /// Replaces all state with the content of a store: the values of table `lease` and the attachments of live keys.
    /// The lessor is not primary afterwards. TTLs below the minimum are raised; attachments to unknown leases are
    /// dropped.
    ///
    /// # Errors
    /// The first value that is not a valid lease record; the lessor is unchanged.
    pub fn restore<V: AsRef<[u8]>>(
        &mut self,
        values: impl IntoIterator<Item = V>,
        attachments: impl IntoIterator<Item = (LeaseId, Bytes)>,
    ) -> Result<(), RecordError> {
        let mut restored = Self::new(self.config);
        for value in values {
            let record = LeaseRecord::decode(value.as_ref())?;
            let ttl = record.ttl.clamp(self.config.min_ttl_seconds, MAX_TTL_SECONDS);
            let remaining_ttl = record.remaining_ttl.clamp(0, MAX_TTL_SECONDS);
            restored.leases.insert(record.id, Lease { ttl, remaining_ttl, keys: Keys::default(), times: None });
        }
        for (id, key) in attachments {
            let _unknown_is_dropped = restored.attach(id, key);
        }
        // Other threads share the deadlines, so the same table is cleared instead of replaced.
        self.renewals.clear();
        restored.renewals = self.renewals.clone();
        restored.changes = self.changes + 1;
        *self = restored;
        Ok(())
    }

    // ---- changes from the log; identical on every member ----

    /// Adds a lease and returns its TTL in seconds: `ttl_seconds`, raised to the minimum. On a primary its deadline is
    /// counted from `now`.
    ///
    /// # Errors
    /// `TooLarge` above [`MAX_TTL_SECONDS`]; `Exists`.
    pub fn grant(&mut self, id: LeaseId, ttl_seconds: i64, now: Mono) -> Result<i64, GrantError> {
        if ttl_seconds > MAX_TTL_SECONDS {
            return Err(GrantError::TooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(GrantError::Exists);
        }
        let ttl = ttl_seconds.max(self.config.min_ttl_seconds);
        self.leases.insert(id, Lease { ttl, remaining_ttl: 0, keys: Keys::default(), times: None });
        self.changes += 1;
        if self.primary {
            self.start(id, after(now, ttl));
            self.schedule_checkpoint(id, now);
        }
        Ok(ttl)
    }

    /// Removes a lease and returns the keys attached to it, ascending; the machine deletes them in one revision. `None`
    /// when the lease does not exist.
    pub fn revoke(&mut self, id: LeaseId) -> Option<Vec<Bytes>> {
        let mut lease = self.leases.remove(&id)?;
        self.changes += 1;
        if let Some(times) = lease.times {
            self.queue.remove(&(times.queued, id));
            if let Some(at) = times.checkpoint {
                self.checkpoints.remove(&(at, id));
            }
            self.renewals.remove(id);
        }
        Some(lease.keys.take(usize::MAX))
    }

    /// Detaches and returns the first keys of a lease, ascending, at most `max`: for a revoke that is applied in
    /// several steps.
    pub fn take_keys(&mut self, id: LeaseId, max: usize) -> Vec<Bytes> {
        self.leases.get_mut(&id).map(|lease| lease.keys.take(max)).unwrap_or_default()
    }

    /// Attaches `key` to lease `id`; it must have been detached from any other. `key` is stored, so it should not be a
    /// slice of a larger buffer.
    ///
    /// # Errors
    /// The lease does not exist; nothing changes.
    pub fn attach(&mut self, id: LeaseId, key: Bytes) -> Result<(), AttachError> {
        self.leases.get_mut(&id).ok_or(AttachError)?.keys.insert(key);
        Ok(())
    }

    /// Detaches `key` from lease `id`. Does nothing when it is not attached to it.
    pub fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.keys.remove(key);
        }
    }

    /// Stores the remaining time of a lease; 0 clears it. Unknown leases are ignored, because the checkpoint may follow
    /// the revoke. The current deadline does not change; the next promotion starts from this value.
    pub fn apply_checkpoint(&mut self, id: LeaseId, remaining_ttl: i64, now: Mono) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.remaining_ttl = remaining_ttl.clamp(0, MAX_TTL_SECONDS);
        if let Some(times) = &mut lease.times {
            // A leader's proposals are applied in order: checkpoints proposed before one that clears the remaining TTL
            // are applied by now, or lost.
            times.proposed = if remaining_ttl > 0 { times.proposed.saturating_sub(1) } else { 0 };
            times.clearing &= remaining_ttl > 0;
        }
        self.renewals.hold(id, lease.is_held());
        if self.primary {
            self.schedule_checkpoint(id, now);
        }
    }

    // ---- queries ----

    /// The lease in its stored form; `None` when it does not exist.
    pub fn record(&self, id: LeaseId) -> Option<LeaseRecord> {
        self.leases.get(&id).map(|lease| LeaseRecord { id, ttl: lease.ttl, remaining_ttl: lease.remaining_ttl })
    }

    /// Whether the lease exists.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// The first key at or after `from` that is attached to a lease; `None` also when the lease does not exist.
    pub fn first_key_from(&self, id: LeaseId, from: &[u8]) -> Option<&[u8]> {
        self.leases.get(&id)?.keys.first_from(from).map(AsRef::as_ref)
    }

    /// The keys attached to a lease, ascending; `None` when it does not exist.
    pub fn keys(&self, id: LeaseId) -> Option<impl Iterator<Item = &Bytes>> {
        self.leases.get(&id).map(|lease| lease.keys.iter())
    }

    /// Time until the deadline, zero once it has passed; `None` when the lease does not exist or this is not the
    /// primary.
    pub fn remaining(&self, id: LeaseId, now: Mono) -> Option<Duration> {
        Some(Duration::from_nanos(self.renewals.deadline(id)?.since(now)))
    }

    /// The result for a `LeaseTimeToLive` request. `keys` requests the attached keys, which are shared, not copied.
    ///
    /// # Errors
    /// `NotPrimary`, `NotFound`.
    pub fn time_to_live(&self, id: LeaseId, now: Mono, keys: bool) -> Result<TimeToLive, TimeToLiveError> {
        if !self.primary {
            return Err(TimeToLiveError::NotPrimary);
        }
        let lease = self.leases.get(&id).ok_or(TimeToLiveError::NotFound)?;
        let left = self.renewals.deadline(id).map_or(0, |deadline| deadline.since(now));
        Ok(TimeToLive {
            // Leases are extended after an election; clients should not rely on that, so it is not shown.
            ttl: ((left / SECOND) as i64).min(lease.ttl),
            granted_ttl: lease.ttl,
            keys: if keys { lease.keys.clone() } else { Keys::default() },
        })
    }

    /// The ids of all leases, ascending.
    pub fn ids(&self) -> impl Iterator<Item = LeaseId> {
        self.leases.keys().copied()
    }

    /// Changes whenever a lease is added or removed.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// All leases by deadline, then by id; on a member that is not primary, by id alone. Takes about half a microsecond
    /// per lease.
    pub fn list(&self) -> Vec<LeaseId> {
        let mut ids: Vec<LeaseId> = self.ids().collect();
        if self.primary {
            ids.sort_by_cached_key(|id| self.renewals.deadline(*id));
        }
        ids
    }

    /// Number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    // ---- deadlines; primary only ----

    /// Whether this lessor is primary and keeps deadlines.
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// The deadlines, for renewals on other threads; closed until [`Renewals::open`] is called.
    pub fn renewals(&self) -> &Renewals {
        &self.renewals
    }

    /// Renews a lease and returns its TTL in seconds.
    ///
    /// # Errors
    /// See [`RenewError`]; the deadline is then unchanged.
    pub fn renew(&mut self, id: LeaseId, now: Mono) -> Result<i64, RenewError> {
        if !self.primary {
            return Err(RenewError::NotPrimary);
        }
        let lease = self.leases.get_mut(&id).ok_or(RenewError::NotFound)?;
        let held = lease.is_held();
        let times = lease.times.as_mut().ok_or(RenewError::NotPrimary)?;
        if self.renewals.is_expired(id, now) {
            return Err(RenewError::PendingRevoke);
        }
        if held {
            times.clearing = true;
            return Err(RenewError::Checkpointed);
        }
        let deadline = self.renewals.extend(id, now);
        // A burst that was spread at promotion, or `extend_by`, may have left the queue entry after the new deadline.
        // Otherwise it is early, and is corrected when it comes up.
        if times.queued > deadline {
            self.queue.remove(&(times.queued, id));
            times.queued = deadline;
            self.queue.insert((deadline, id));
        }
        Ok(lease.ttl)
    }

    /// Makes this lessor primary: every lease restarts with its checkpointed or full TTL plus `extend_by`, the time for
    /// which the previous primary may continue to renew leases. Bursts of deadlines are spread.
    pub fn promote(&mut self, now: Mono, extend_by: Duration) {
        self.demote();
        self.primary = true;
        let extend = nanos(extend_by);
        self.renewals.contested(Mono(now.0.saturating_add(extend)));
        let mut deadlines: Vec<(Mono, LeaseId)> = self
            .leases
            .iter()
            .map(|(id, lease)| (Mono(after(now, lease.restart_ttl()).0.saturating_add(extend)), *id))
            .collect();
        deadlines.sort_unstable();
        self.spread(&mut deadlines, now);
        for (deadline, id) in deadlines {
            self.start(id, deadline);
            self.schedule_checkpoint(id, now);
        }
    }

    /// Makes this lessor secondary: deadlines and scheduled checkpoints are dropped.
    pub fn demote(&mut self) {
        self.primary = false;
        self.queue.clear();
        self.checkpoints.clear();
        self.renewals.clear();
        for lease in self.leases.values_mut() {
            lease.times = None;
        }
    }

    /// Returns up to `max` leases past their deadline, soonest first; none unless primary. Each is returned once, and
    /// again after the retry interval if it still exists, because the revoke proposed for it may have been lost.
    pub fn expired(&mut self, now: Mono, max: usize) -> Vec<LeaseId> {
        let mut expired = Vec::new();
        let retry = Mono(now.0.saturating_add(nanos(self.config.retry_interval).max(1)));
        while expired.len() < max {
            let Some(&(at, id)) = self.queue.first() else { break };
            if at > now {
                break;
            }
            self.queue.pop_first();
            let times = self
                .leases
                .get_mut(&id)
                .and_then(|lease| lease.times.as_mut())
                .expect("the queue names only leases with a deadline");
            times.queued = match self.renewals.expire(id, now) {
                Some(later) => later,
                None => {
                    expired.push(id);
                    retry
                }
            };
            self.queue.insert((times.queued, id));
        }
        expired
    }

    /// Returns up to `max` checkpoints to propose (see [`MAX_CHECKPOINT_BATCH`]); none unless primary and enabled. A
    /// lease is due again one interval later, or one interval after the checkpoint is applied.
    pub fn checkpoints_due(&mut self, now: Mono, max: usize) -> Vec<Checkpoint> {
        let mut due = Vec::new();
        while due.len() < max {
            let Some(&(at, id)) = self.checkpoints.first() else { break };
            if at > now {
                break;
            }
            self.checkpoints.pop_first();
            let lease = self.leases.get_mut(&id).expect("the queue names only leases that exist");
            let times = lease.times.as_mut().expect("the queue names only leases with a deadline");
            times.checkpoint = None;
            // Block renewals of the lease first: a renewal in between would make the checkpoint wrong.
            self.renewals.hold(id, true);
            let left = self.renewals.deadline(id).map_or(0, |deadline| deadline.since(now));
            let remaining_ttl = left.div_ceil(SECOND) as i64;
            let wanted = remaining_ttl > 0 && remaining_ttl < lease.ttl && !times.clearing;
            times.proposed += u32::from(wanted);
            self.renewals.hold(id, lease.is_held());
            if remaining_ttl == 0 {
                continue; // past its deadline: it is about to be revoked
            }
            self.schedule_checkpoint(id, now);
            if wanted {
                due.push(Checkpoint { id, remaining_ttl });
            }
        }
        due
    }

    /// A time up to which neither [`Lessor::expired`] nor [`Lessor::checkpoints_due`] has anything to return; `None`
    /// when nothing is scheduled. It may be too early (see the crate documentation on the lazy queue), but never too
    /// late.
    pub fn next_deadline(&self) -> Option<Mono> {
        let expiry = self.queue.first().map(|(at, _)| *at);
        let checkpoint = self.checkpoints.first().map(|(at, _)| *at);
        expiry.into_iter().chain(checkpoint).min()
    }

    /// Spreads deadlines (ascending) so that after a change of leader no second has more than 3/4 of the revoke rate:
    /// the rest is reserved for leases that expire normally.
    ///
    /// A window starts at the first deadline and lasts a second. Deadlines beyond the share of their window are
    /// postponed in proportion to the number before them, and extend the window by the same time.
    fn spread(&self, deadlines: &mut [(Mono, LeaseId)], now: Mono) {
        if deadlines.len() < self.config.revoke_rate {
            return;
        }
        let target = (self.config.revoke_rate as u64 * 3 / 4).max(1);
        let Some(mut base) = deadlines.first().map(|(at, _)| at.since(now)) else { return };
        let mut window = base.saturating_add(SECOND);
        let mut expires = 0u64;
        for (deadline, _) in deadlines {
            let remaining = deadline.since(now);
            if remaining > window {
                base = remaining;
                window = base.saturating_add(SECOND);
                expires = 1;
                continue;
            }
            expires += 1;
            if expires <= target {
                continue;
            }
            // Leases that are n seconds after the start of the window need n seconds less delay.
            let share = (u128::from(SECOND) * u128::from(expires) / u128::from(target)) as u64;
            let delay = share.saturating_sub(remaining - base);
            window = base.saturating_add(delay);
            *deadline = Mono(deadline.0.saturating_add(delay));
        }
    }

    /// Sets a lease's deadline and adds it to the queue.
    fn start(&mut self, id: LeaseId, deadline: Mono) {
        let lease = self.leases.get_mut(&id).expect("only leases that exist are started");
        if let Some(times) = lease.times {
            self.queue.remove(&(times.queued, id));
        }
        let checkpoint = lease.times.and_then(|times| times.checkpoint);
        let (proposed, clearing) = lease.times.map_or((0, false), |times| (times.proposed, times.clearing));
        lease.times = Some(Times { queued: deadline, checkpoint, proposed, clearing });
        self.renewals.start(id, Deadline { at: deadline, ttl: lease.ttl, held: lease.is_held() });
        self.queue.insert((deadline, id));
    }

    fn schedule_checkpoint(&mut self, id: LeaseId, now: Mono) {
        if !self.config.checkpoints {
            return;
        }
        let interval = self.config.checkpoint_interval;
        let lease = self.leases.get_mut(&id).expect("only leases that exist get checkpoints");
        let restart_ttl = lease.restart_ttl();
        let Some(times) = lease.times.as_mut() else { return };
        if let Some(at) = times.checkpoint.take() {
            self.checkpoints.remove(&(at, id));
        }
        if restart_ttl as u64 > interval.as_secs() {
            let at = Mono(now.0.saturating_add(nanos(interval).max(1)));
            times.checkpoint = Some(at);
            self.checkpoints.insert((at, id));
        }
    }
}

/// `now` plus `seconds`, which is at most [`MAX_TTL_SECONDS`].
pub(crate) fn after(now: Mono, seconds: i64) -> Mono {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    Mono(now.0.saturating_add(seconds.saturating_mul(SECOND)))
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
