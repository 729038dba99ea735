//! Counts calls and connections by the client's address. Each runtime has its own table, which new connections lock but
//! calls do not.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// Maximum number of addresses in a table. Further ones are not counted.
const MAX_ADDRESSES: usize = 4096;

/// `None` on a Unix socket.
pub type Address = Option<IpAddr>;

/// One of this many calls is sampled. A prime, so that it does not line up with a client's repeating pattern of
/// requests.
const SAMPLE_EVERY: u64 = 31;
/// Maximum number of workloads (pairs of user name and key prefix) that are counted for an address.
const MAX_WORKLOADS: usize = 4;
/// Maximum length of a prefix in bytes.
const MAX_PREFIX: usize = 128;

/// An address as it is shown and stored.
pub fn address_text(address: Address) -> String {
    address.map_or_else(|| "unix".to_owned(), |address| address.to_string())
}

/// Up to two path segments of a key.
pub fn prefix_of(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().take(MAX_PREFIX).skip(1).filter(|(_, byte)| **byte == b'/');
    &key[..slashes.take(2).last().map_or(0, |(at, _)| at + 1)]
}

/// The calls of each address since the last [`Callers::take`]. Each open connection shares the counter of its address.
#[derive(Default)]
pub struct Callers(Mutex<HashMap<Address, Arc<Counter>>>);

#[derive(Debug, Default)]
struct Counter {
    calls: AtomicU64,
    workloads: Mutex<Workloads>,
}

/// The name of a user or certificate, and a prefix of keys.
type Workload = (String, Vec<u8>);

/// The most frequent workloads, by the Space-Saving algorithm.
#[derive(Clone, Debug, Default)]
pub struct Workloads(Vec<(Workload, u64)>);

impl Workloads {
    fn add(&mut self, workload: Workload, count: u64) {
        if let Some(known) = self.0.iter_mut().find(|known| known.0 == workload) {
            known.1 += count;
        } else if self.0.len() < MAX_WORKLOADS {
            self.0.push((workload, count));
        } else if let Some(rarest) = self.0.iter_mut().min_by_key(|known| known.1) {
            *rarest = (workload, rarest.1 + count);
        }
    }

    pub fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(workload, count)| self.add(workload, count));
    }

    /// The most frequent pair of user name and key prefix. Both are empty if there was no sample.
    pub fn most_frequent(self) -> Workload {
        self.0.into_iter().max_by_key(|known| known.1).unwrap_or_default().0
    }
}

/// Counts the calls of one connection. Its clones count as the same connection.
#[derive(Clone, Debug, Default)]
pub struct CallCounter(Option<Arc<Connection>>);

#[derive(Debug)]
struct Connection(Arc<Counter>);

impl CallCounter {
    /// Counts a call, and returns whether to [`CallCounter::sample`] it.
    pub fn count(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.0.calls.fetch_add(1, Relaxed).is_multiple_of(SAMPLE_EVERY))
    }

    /// Counts the caller's name together with the prefix of the key.
    pub fn sample(&self, name: String, key: &[u8]) {
        if let Some(connection) = &self.0 {
            connection.0.workloads.lock().add((name, prefix_of(key).to_vec()), 1);
        }
    }
}

impl Callers {
    /// Counts a connection until the result is dropped.
    pub fn connect(&self, address: Address) -> CallCounter {
        let mut table = self.0.lock();
        let has_room = table.len() < MAX_ADDRESSES || table.contains_key(&address);
        CallCounter(has_room.then(|| Arc::new(Connection(table.entry(address).or_default().clone()))))
    }

    /// Visits each address with its calls since the previous visit, and its open connections. Forgets addresses without
    /// an open connection.
    pub fn take(&self, mut visit: impl FnMut(Address, u64, Workloads, usize)) {
        self.0.lock().retain(|address, counter| {
            let (connections, workloads) =
                (Arc::strong_count(counter) - 1, std::mem::take(&mut *counter.workloads.lock()));
            visit(*address, counter.calls.swap(0, Relaxed), workloads, connections);
            connections > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(callers: &Callers) -> Vec<(u64, usize)> {
        let mut all = Vec::new();
        callers.take(|_, calls, _, connections| all.push((calls, connections)));
        all
    }

    #[test]
    fn calls_outlive_their_connection_until_they_are_taken() {
        let callers = Callers::default();
        let (one, other) = (callers.connect(None), callers.connect(None));
        let same = one.clone();
        assert_eq!([&one, &same, &other].map(CallCounter::count), [true, false, false]);
        assert_eq!(take(&callers), [(3, 2)]);
        other.count();
        drop((one, same, other));
        assert_eq!(take(&callers), [(1, 0)]);
        assert_eq!(take(&callers), []);
    }

    #[test]
    fn the_main_workload_is_found_among_many() {
        let callers = Callers::default();
        let counter = callers.connect(None);
        for number in 0..100 {
            counter.sample("ada".into(), format!("/registry/pods/{number}/web").as_bytes());
            counter.sample("bob".into(), format!("/{number}/key").as_bytes());
        }
        let mut found = Workloads::default();
        callers.take(|_, _, workloads, _| found = workloads);
        assert_eq!(found.0.len(), MAX_WORKLOADS);
        assert_eq!(found.most_frequent(), ("ada".into(), b"/registry/pods/".into()));
    }

    #[test]
    fn addresses_are_bounded() {
        let callers = Callers::default();
        for address in 0..2 * MAX_ADDRESSES as u32 {
            callers.connect(Some(address.to_be_bytes().into())).count();
        }
        assert_eq!(take(&callers).len(), MAX_ADDRESSES);
    }
}
