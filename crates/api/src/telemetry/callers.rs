//! Counts calls and connections by the client's address. Each runtime has its own table, which only connecting locks.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// Maximum number of addresses in a table. Further ones are not counted.
const MAX_ADDRESSES: usize = 4096;

/// `None` on a Unix socket.
pub type Address = Option<IpAddr>;

/// The calls of each address since they were last taken. Each open connection shares the counter of its address.
#[derive(Default)]
pub struct Callers(Mutex<HashMap<Address, Arc<AtomicU64>>>);

/// Counts the calls of one connection. Its clones are the same connection.
#[derive(Clone, Debug, Default)]
pub struct CallCounter(Option<Arc<Connection>>);

#[derive(Debug)]
struct Connection(Arc<AtomicU64>);

impl CallCounter {
    pub fn count(&self) {
        if let Some(connection) = &self.0 {
            connection.0.fetch_add(1, Relaxed);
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

    /// Visits each address with its calls since the last time, and its open connections. Forgets those without any.
    pub fn take(&self, mut visit: impl FnMut(Address, u64, usize)) {
        self.0.lock().retain(|address, calls| {
            let connections = Arc::strong_count(calls) - 1;
            visit(*address, calls.swap(0, Relaxed), connections);
            connections > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(callers: &Callers) -> Vec<(u64, usize)> {
        let mut all = Vec::new();
        callers.take(|_, calls, connections| all.push((calls, connections)));
        all
    }

    #[test]
    fn calls_outlive_their_connection_until_they_are_taken() {
        let callers = Callers::default();
        let (one, other) = (callers.connect(None), callers.connect(None));
        let same = one.clone();
        [&one, &same, &other].into_iter().for_each(CallCounter::count);
        assert_eq!(take(&callers), [(3, 2)]);
        other.count();
        drop((one, same, other));
        assert_eq!(take(&callers), [(1, 0)]);
        assert_eq!(take(&callers), []);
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
