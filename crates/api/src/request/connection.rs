//! What identifies a connection in the log and in the node's admission control.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use dolmen_machine::authors;
use dolmen_node::Sender;
use parking_lot::Mutex;

use crate::telemetry::callers::{Address, address_text};

/// The id of the next connection. 0 stands for the member itself.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// The part of a connection's identity that is computed once, and not for each write.
#[derive(Debug, Default)]
pub struct Connection {
    /// Never reused while the process runs.
    id: u64,
    /// The client's address and certificate name, encoded for the field `InternalRaftRequest.author`.
    pub author: Bytes,
    /// The user name of the connection's last write, and its hash. It can change: a proxy's connection has many users.
    last_user: Mutex<(String, u64)>,
}

impl Connection {
    pub fn new(address: Address, certificate: Option<&str>) -> Self {
        let author = authors::of_connection(address_text(address), certificate.unwrap_or_default());
        Self { id: NEXT_ID.fetch_add(1, Relaxed), author, ..Self::default() }
    }

    /// Identifies the sender of a write for admission control. `name`: that of the user or certificate.
    pub fn sender(&self, name: Option<&str>) -> Sender {
        let user = name.map_or(0, |name| {
            let mut last = self.last_user.lock();
            if last.0 != name {
                *last = (name.to_owned(), BuildHasherDefault::<DefaultHasher>::new().hash_one(name));
            }
            last.1
        });
        Sender { user, connection: self.id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_the_same_on_all_connections_and_ids_are_not_reused() {
        let earlier = Connection::new(None, None).sender(Some("ada"));
        let connection = Connection::new(None, None);
        let [bob, ada] = ["bob", "ada"].map(|name| connection.sender(Some(name)));
        assert!(ada.user == earlier.user && ada.user != bob.user);
        assert!(ada.connection == bob.connection && ada.connection != earlier.connection);
    }
}
