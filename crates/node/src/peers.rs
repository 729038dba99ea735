//! The interface between the node and the transport that carries messages to other members.

use std::sync::Arc;
use std::time::Duration;

use dolmen_env::{Disk, Mono};
use dolmen_machine::{ReceivedSnapshot, TimelineId};
use dolmen_proto::raftpb::Message;
use dolmen_revlog::Builder;
use dolmen_types::MemberId;
use parking_lot::{Condvar, Mutex};

/// The path on the peer port that tells whether the learner whose decimal id follows may be promoted: 200, or 412 and
/// the reason. The transport asks and the leader's API layer answers; etcd does not have it.
pub const MAY_PROMOTE_PATH: &str = "/dolmen/v1/may-promote/";

/// A member's id and addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub id: MemberId,
    /// `http://host:port` or `https://host:port`, at least one.
    pub urls: Vec<String>,
}

/// Sends messages. Implemented by the transport and by the simulator.
///
/// No method blocks or retries: a message that cannot leave immediately is dropped, and the node is notified with
/// [`RaftSink::unreachable`]. Raft recovers from lost messages, but must never be delayed.
pub trait PeerSender: Send + Sync {
    /// Sends each message to its `to`. Messages to the same member stay in order.
    fn send(&self, messages: Vec<Message>);
    /// Streams a snapshot: the `MsgSnap` message, then the content of `source`. The result is reported with
    /// [`RaftSink::snapshot_status`].
    fn send_snapshot(&self, message: Message, source: Box<dyn dolmen_bolt::Source + Send>);
    /// Sets the other members. Connections to members that are not listed are closed, and new members are dialled.
    /// `removed`: members that the log has removed.
    fn set_peers(&self, peers: Vec<PeerAddress>, removed: Vec<MemberId>);
    /// Since when a member has been connected without a break; `None` when it is not.
    fn active_since(&self, id: MemberId) -> Option<Mono>;
}

/// The streams from other members, on which the node's thread sleeps. Implemented by the transport.
pub trait PeerReceiver: Send + Sync {
    /// Returns when a stream has data, [`PeerReceiver::wake`] is called, or `limit` has passed; perhaps earlier.
    fn wait(&self, limit: Duration);
    /// Ends the current wait, or else the next one. Called by any thread.
    fn wake(&self);
    /// Passes a bounded part of what the last wait has found to [`RaftSink::receive`]. Never blocks.
    fn receive(&self);
}

/// The receiver of a node without a transport.
#[derive(Default)]
pub struct NoStreams {
    is_woken: Mutex<bool>,
    woken: Condvar,
}

impl PeerReceiver for NoStreams {
    fn wait(&self, limit: Duration) {
        let mut is_woken = self.is_woken.lock();
        self.woken.wait_while_for(&mut is_woken, |is_woken| !std::mem::take(is_woken), limit);
    }

    fn wake(&self) {
        *self.is_woken.lock() = true;
        self.woken.notify_one();
    }

    fn receive(&self) {}
}

/// Receives messages. Implemented by [`crate::Handle`].
pub trait RaftSink: Send + Sync {
    /// Takes a message for this member. The transport has checked its sender, cluster and addressee.
    fn receive(&self, message: Message);
    /// Whether the disk has room for this many more bytes.
    fn has_room_for(&self, bytes: u64) -> bool;
    /// The disk of the store, for a snapshot that arrives as a file.
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        None
    }
    /// A builder for [`ReceivedSnapshot::stage`]. Without one, snapshots arrive as files.
    fn store_builder(&self) -> Option<Builder> {
        None
    }
    /// Whether the member has begun to serve. Until then, a snapshot may take all of its disk's time.
    fn is_serving(&self) -> bool {
        true
    }
    /// Takes a snapshot.
    fn receive_snapshot(&self, message: Message, db: ReceivedSnapshot);
    /// Reports whether a member's process runs Dolmen, before its first message.
    fn peer_is_dolmen(&self, id: MemberId, dolmen: bool);
    /// Reports whether a member runs a release of Dolmen that refuses simple tokens in Go's form.
    fn peer_has_legacy_tokens(&self, _id: MemberId, _is_legacy: bool) {}
    /// Reports that a member's process has apparently died: all its streams were closed, and a connection to each of its
    /// URLs has been refused since. Only reported for members that run Dolmen. This is a hint, not a proof: a firewall that
    /// rejects connections looks the same.
    fn peer_gone(&self, id: MemberId);
    /// Reports that the member could not be reached, or that its queue was full.
    fn unreachable(&self, id: MemberId);
    /// Reports whether a snapshot sent by [`PeerSender::send_snapshot`] has arrived.
    fn snapshot_status(&self, id: MemberId, arrived: bool);
    /// Reports an error while reading the source of a snapshot: this member's store is damaged.
    fn store_damaged(&self, what: String);
    /// Reports a peer's claim, backed by the quorum of its cluster, that this member has been removed. The member stops,
    /// unless it has a leader: then two clusters share an id, and it belongs to the other one.
    fn removed_from_cluster(&self);
    /// This member's timeline. The transport must reject all messages from members of another timeline.
    fn timeline_id(&self) -> Option<TimelineId> {
        None
    }
    /// Whether this member's timeline was created by a rescue from the given timeline.
    fn descends_from(&self, _timeline: TimelineId) -> bool {
        false
    }
}
