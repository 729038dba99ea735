//! The order in which callers get their turn to hash a password.
//!
//! Turns rotate among the addresses, and among the users at each address, so that many logins from one of them do not
//! delay the others. Callers are served in the order of their arrival while the wait is short. If more arrive than can
//! be served, that order would spend every hash on a caller that is about to give up, so newer callers go first. Those
//! that they pass still get a share of the turns: see [`LONG_WAIT`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{HashPermit, LoginSource};

/// Maximum number of callers that wait for password hashing. Beyond it, a caller of the busiest user and address is
/// refused.
pub(super) const MAX_WAITING: usize = 1_000;
/// How long etcd's clients wait for a login. It is assumed for a caller that sends no deadline, as JSON clients do.
const USUAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Callers that have waited this long get one in [`LONG_WAIT_SHARE`] turns, the oldest first, so that none starves.
const LONG_WAIT: Duration = Duration::from_secs(5);
const LONG_WAIT_SHARE: u64 = 4;
/// The time of a hash at etcd's default cost, which is assumed until hashes have been measured.
const USUAL_HASH_TIME: Duration = Duration::from_millis(100);

/// A call that waits for its turn.
pub(super) struct Caller {
    pub permit: oneshot::Sender<HashPermit>,
    pub arrived: Instant,
    pub deadline: Option<Instant>,
}

impl Caller {
    pub(super) fn has_left(&self) -> bool {
        self.permit.is_closed()
    }

    /// Whether a hash that ends at `hashed` leaves half of the caller's time for the log and the network.
    fn is_in_time(&self, hashed: Instant) -> bool {
        let timeout = self.deadline.map_or(USUAL_TIMEOUT, |deadline| deadline - self.arrived);
        hashed - self.arrived <= timeout / 2
    }
}

/// The callers that wait, and the number of those whose passwords are being hashed.
pub(super) struct FairQueue {
    pub threads: usize,
    pub running: usize,
    /// A moving average.
    hash_time: Duration,
    turns: u64,
    /// Rises with every arrival and every turn.
    sequence: i64,
    sources: BTreeMap<LoginSource, Waiting>,
}

/// The callers of one user at one address.
struct Waiting {
    /// The value of `FairQueue::turns` when the address last got a hashing permit, or joined the queue: leaving and
    /// joining again gives no advantage over other addresses.
    address_turn: u64,
    /// Among the users of an address, the one with the lowest position is next.
    position: i64,
    /// The value of `FairQueue::sequence` when the last caller arrived.
    newest: i64,
    /// In the order of their arrival, and never empty.
    callers: VecDeque<Caller>,
}

impl FairQueue {
    pub(super) fn new(threads: usize) -> Self {
        Self { threads, running: 0, hash_time: USUAL_HASH_TIME, turns: 0, sequence: 0, sources: BTreeMap::new() }
    }

    pub(super) fn record_hash_time(&mut self, took: Duration) {
        self.hash_time = (self.hash_time * 3 + took) / 4;
    }

    pub(super) fn join(&mut self, source: LoginSource, caller: Caller) {
        self.sequence += 1;
        let neighbour = self.sources.iter().find(|(other, _)| other.address == source.address);
        let address_turn = neighbour.map_or(self.turns, |(_, waiting)| waiting.address_turn);
        // A new user goes behind the others if it has time for that, and otherwise before them.
        let has_time = caller.is_in_time(caller.arrived + self.rotation_time() + self.hash_time);
        let position = if has_time { self.sequence } else { -self.sequence };
        let new = || Waiting { address_turn, position, newest: 0, callers: VecDeque::new() };
        let waiting = self.sources.entry(source).or_insert_with(new);
        waiting.newest = self.sequence;
        waiting.callers.push_back(caller);
        if self.len() > MAX_WAITING {
            self.remove_cancelled();
        }
        if self.len() > MAX_WAITING {
            self.refuse_one();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.sources.values().map(|waiting| waiting.callers.len()).sum()
    }

    /// How long it takes to give every waiting user one turn.
    fn rotation_time(&self) -> Duration {
        let users = self.sources.values().filter(|waiting| !waiting.callers.iter().all(Caller::has_left)).count();
        self.hash_time * users.div_ceil(self.threads) as u32
    }

    fn remove_cancelled(&mut self) {
        self.sources.retain(|_, waiting| {
            waiting.callers.retain(|caller| !caller.has_left());
            !waiting.callers.is_empty()
        });
    }

    /// Refuses the oldest caller of the user with the most callers, at the address with the most.
    fn refuse_one(&mut self) {
        let mut addresses: BTreeMap<Option<IpAddr>, usize> = BTreeMap::new();
        for (source, waiting) in &self.sources {
            *addresses.entry(source.address).or_default() += waiting.callers.len();
        }
        let Some((address, _)) = addresses.into_iter().max_by_key(|(_, count)| *count) else { return };
        let there = self.sources.iter().filter(|(source, _)| source.address == address);
        if let Some((&source, _)) = there.max_by_key(|(_, waiting)| (waiting.callers.len(), Reverse(waiting.newest))) {
            self.remove(source, 0);
        }
    }

    /// Removes the next caller from the queue.
    pub(super) fn next(&mut self, now: Instant) -> Option<Caller> {
        let (&source, _) = self.sources.iter().min_by_key(|(_, waiting)| (waiting.address_turn, waiting.position))?;
        self.turns += 1;
        self.sequence += 1;
        if self.turns.is_multiple_of(LONG_WAIT_SHARE)
            && let Some(caller) = self.remove_longest_waiting(now)
        {
            return Some(caller);
        }
        for (_, waiting) in self.sources.iter_mut().filter(|(other, _)| other.address == source.address) {
            waiting.address_turn = self.turns;
        }
        let waiting = self.sources.get_mut(&source)?;
        waiting.position = self.sequence;
        let oldest_in_time = waiting.callers.iter().position(|caller| caller.is_in_time(now + self.hash_time));
        let index = oldest_in_time.unwrap_or(waiting.callers.len() - 1);
        self.remove(source, index)
    }

    /// Removes the oldest caller that has waited for [`LONG_WAIT`], and whose deadline is not near.
    fn remove_longest_waiting(&mut self, now: Instant) -> Option<Caller> {
        let answered = now + self.hash_time + USUAL_TIMEOUT / 2;
        let is_due = |caller: &Caller| {
            now - caller.arrived >= LONG_WAIT
                && caller.deadline.is_none_or(|deadline| answered <= deadline)
                && !caller.has_left()
        };
        let due = self.sources.iter().filter_map(|(source, waiting)| {
            let index = waiting.callers.iter().position(is_due)?;
            Some((waiting.callers[index].arrived, *source, index))
        });
        let (_, source, index) = due.min()?;
        self.remove(source, index)
    }

    fn remove(&mut self, source: LoginSource, index: usize) -> Option<Caller> {
        let waiting = self.sources.get_mut(&source)?;
        let caller = waiting.callers.remove(index);
        if waiting.callers.is_empty() {
            self.sources.remove(&source);
        }
        caller
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue with one thread, on a clock that only its hashes advance.
    struct Model {
        queue: FairQueue,
        now: Instant,
        /// The logins take this many names in turn.
        users: u64,
        /// What the callers send as their timeout.
        timeout: Option<Duration>,
        logins: u64,
        clients: Vec<(Instant, oneshot::Receiver<HashPermit>)>,
    }

    impl Model {
        fn new(users: u64, timeout_seconds: Option<u64>) -> Self {
            let timeout = timeout_seconds.map(Duration::from_secs);
            Self { queue: FairQueue::new(1), now: Instant::now(), users, timeout, logins: 0, clients: Vec::new() }
        }

        fn arrive(&mut self, count: u32) {
            for _ in 0..count {
                let (permit, turn) = oneshot::channel();
                let deadline = self.timeout.map(|timeout| self.now + timeout);
                let source = LoginSource { address: None, user: self.logins % self.users };
                self.queue.join(source, Caller { permit, arrived: self.now, deadline });
                self.clients.push((self.now, turn));
                self.logins += 1;
            }
        }

        /// Serves one login, and returns when it arrived.
        fn hash(&mut self) -> Instant {
            let caller = std::iter::from_fn(|| self.queue.next(self.now)).find(|caller| !caller.has_left());
            self.now += self.queue.hash_time;
            caller.expect("somebody waits").arrived
        }

        /// Each worker logs in again as soon as it is served. Returns the arrivals in the order of service.
        fn repeat(&mut self, workers: u32, logins: usize) -> Vec<Instant> {
            self.arrive(workers);
            let serve = |_| {
                let arrived = self.hash();
                self.arrive(1);
                arrived
            };
            (0..logins).map(serve).collect()
        }
    }

    #[test]
    fn logins_are_served_in_order_while_they_have_time() {
        for users in [1, 4, u64::MAX] {
            for (workers, timeout) in [(8, None), (8, Some(2)), (40, Some(30))] {
                let mut model = Model::new(users, timeout);
                let mut served = model.repeat(workers, 200);
                served.extend((0..workers).map(|_| model.hash()));
                assert!(served.is_sorted(), "{users} users, {workers} workers, timeout {timeout:?}");
            }
        }
    }

    #[test]
    fn a_login_without_a_deadline_does_not_starve_in_a_long_queue() {
        for users in [1, 4, u64::MAX] {
            let mut model = Model::new(users, None);
            let start = model.now;
            let served = model.repeat(50, 300);
            assert_eq!(served.iter().filter(|arrived| **arrived == start).count(), 50, "{users} users");
        }
    }

    #[test]
    fn a_storm_wastes_no_hash_on_callers_that_give_up() {
        for users in [1, 4, u64::MAX] {
            for (hash_millis, timeout) in [(100, Some(2)), (100, None), (1500, Some(2))] {
                let mut model = Model::new(users, timeout);
                model.queue.hash_time = Duration::from_millis(hash_millis);
                for _ in 0..200 {
                    model.clients.retain(|(arrived, _)| model.now - *arrived < USUAL_TIMEOUT);
                    model.arrive(12);
                    let arrived = model.hash();
                    assert!(model.now - arrived < USUAL_TIMEOUT, "{users} users, {hash_millis} ms, {timeout:?}");
                }
            }
        }
    }
}
