//! Which members a process takes to be connected. As in the transport, a silent connection counts until a read times out.

use dolmen_env::Mono;
use dolmen_node::{PeerAddress, PeerSender};
use dolmen_proto::raftpb::Message;
use dolmen_types::MemberId;
use parking_lot::Mutex;

use crate::plan::SECOND;
use crate::world::World;

const READ_TIMEOUT: u64 = 5 * SECOND;

struct Connection {
    id: MemberId,
    since: Mono,
    heard: Mono,
}

#[derive(Default)]
pub(crate) struct Connections(Mutex<Vec<Connection>>);

impl Connections {
    /// Handles a reset by the other side.
    pub fn close(&self, id: MemberId) {
        self.0.lock().retain(|connection| connection.id != id);
    }
}

/// A node only asks for connections. The world takes everything else from its effects.
impl PeerSender for Connections {
    fn send(&self, _: Vec<Message>) {
        unreachable!("only the driver sends");
    }

    fn send_snapshot(&self, _: Message, _: Box<dyn dolmen_bolt::Source + Send>) {
        unreachable!("only the driver sends");
    }

    fn set_peers(&self, _: Vec<PeerAddress>, _: Vec<MemberId>) {
        unreachable!("only the driver sets the peers");
    }

    fn active_since(&self, id: MemberId) -> Option<Mono> {
        self.0.lock().iter().find(|connection| connection.id == id).map(|connection| connection.since)
    }
}

impl World {
    /// Opens the connections of a member that work, and closes those that have timed out.
    pub(crate) fn connect(&self, node: usize) {
        let Some(running) = &self.members[node].running else { return };
        let (now, mut connections) = (self.members[node].clock(self.queue.now), running.connections.0.lock());
        for (other, member) in self.members.iter().enumerate().filter(|(other, _)| *other != node) {
            if member.running.is_some() && member.paused_until <= self.queue.now && self.net.connects(node, other) {
                match connections.iter_mut().find(|connection| connection.id == member.id) {
                    Some(connection) => connection.heard = now,
                    None => connections.push(Connection { id: member.id, since: now, heard: now }),
                }
            }
        }
        connections.retain(|connection| now.since(connection.heard) < READ_TIMEOUT);
    }
}
