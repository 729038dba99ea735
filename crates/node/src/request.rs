//! Requests to the node and its replies: two closed lists.
//!
//! A caller hands over a [`Request`] with the address of its own waiting slot ([`ReplyAddress`]). The node answers
//! every request exactly once, in batches: one [`Sink::complete`] call per runtime and turn, so that a thousand answers
//! cost one wake-up.

use std::sync::Arc;

use bytes::Bytes;
use dolmen_auth::{Access, Identity};
use dolmen_env::Mono;
use dolmen_lease::TimeToLive;
use dolmen_machine::{ApplyError, Response};
use dolmen_mvcc::SnapshotSource;
use dolmen_proto::etcdserverpb::AlarmMember;
use dolmen_proto::raftpb::ConfChange;
use dolmen_types::{KeyRange, LeaseId, MemberId};
use dolmen_watch::{CreateRequest, Outbox, StreamId};

/// The destination of a reply: a runtime, and one of its waiting slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyAddress {
    pub runtime: u16,
    pub slot: u64,
}

/// A runtime's mailbox. `complete` must not block, and must not call back into the node.
pub trait Sink: Send {
    fn complete(&mut self, batch: Vec<(u64, Reply)>);
}

/// A request from a caller on this member. Times are those of the driver's monotonic clock.
pub enum Request {
    /// Replicate and apply a command: `data` is an encoded `InternalRaftRequest` whose header carries `id`
    /// (from [`crate::Handle::next_id`]; never used twice). Answered by [`Reply::Applied`].
    Propose {
        id: u64,
        data: Bytes,
        kind: ProposeKind,
        sender: Sender,
    },
    /// Replicate and apply a membership change; `id` as for `Propose`. Changes are made one at a time, and further ones
    /// wait. Answered by [`Reply::Applied`] with [`Response::Members`].
    ChangeMembers {
        change: ConfChange,
    },
    /// Cancel the proposal or membership change `id`, because its caller no longer waits. It is refused if it has not
    /// reached raft yet. This request gets no reply.
    Cancel {
        id: u64,
    },
    /// Check whether a member has enough of the log to vote, which only the leader knows. Answered by [`Reply::Done`].
    LearnerReady {
        id: MemberId,
    },
    /// Confirm leadership, and wait until everything committed before is applied here. Answered by
    /// [`Reply::ReadReady`].
    ReadIndex,
    /// At a client shadow: answer the last round of `ReadIndex`. Answered by [`Reply::ReadReady`] when the next one begins.
    ConfirmReads {
        is_confirmed: bool,
    },
    /// Extend a lease. Only the leader can do this; other members return [`RequestError::NotLeader`], and the caller
    /// forwards the request to the leader's peer URL. Answered by [`Reply::LeaseRenewed`].
    LeaseRenew {
        id: LeaseId,
    },
    /// Query the remaining TTL of a lease. Like `LeaseRenew`, this needs the leader, which knows the deadlines. Answered by
    /// [`Reply::LeaseTimeToLive`].
    LeaseTimeToLive {
        id: LeaseId,
        keys: bool,
    },
    /// List the leases known to this member, ordered by expiry. Answered by [`Reply::Leases`].
    Leases,
    /// Check whether a user may read or write all keys of a lease, or of every lease. Answered by [`Reply::Done`].
    LeaseCheck {
        who: Option<Identity>,
        lease: Option<LeaseId>,
        access: Access,
    },
    /// List the active alarms. Answered by [`Reply::Alarms`].
    Alarms,
    /// Transfer leadership to the given member. Answered by [`Reply::Done`] when it leads.
    MoveLeader {
        target: MemberId,
    },
    /// Transfer leadership to the voter with the longest log. Answered by [`Reply::Done`] when another member leads;
    /// immediately if this one does not.
    HandOver,
    /// Request a pass of space reclaim, without waiting for it; never blocks reads or writes. Answered by [`Reply::Done`].
    Defragment,
    /// Pin a view of the whole state, to be streamed as a bbolt file. Answered by [`Reply::Snapshot`].
    Snapshot,
    /// List one page of the watched key ranges: see [`dolmen_watch::Hub::wanted`]. Answered by [`Reply::Watched`].
    Watched {
        from: usize,
    },
    /// Open, use and close one watch stream. Responses come through the outbox; only a wake-up
    /// ([`Reply::WatchReady`]) comes here, to the completion that the outbox was made with.
    WatchOpen {
        stream: StreamId,
        outbox: Arc<Outbox>,
    },
    WatchCreate {
        stream: StreamId,
        create: CreateRequest,
    },
    /// Reject a watcher, with the reason that etcd would give.
    WatchRefuse {
        stream: StreamId,
        reason: String,
    },
    WatchCancel {
        stream: StreamId,
        watch_id: i64,
    },
    WatchProgress {
        stream: StreamId,
    },
    /// The reader of the stream has made room for responses that its outbox had rejected.
    WatchRoom {
        stream: StreamId,
    },
    WatchClose {
        stream: StreamId,
    },
}

/// The user and connection that a proposal is charged to in fair queueing. The default is the member itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sender {
    /// Equal for all proposals of one user.
    pub user: u64,
    pub connection: u64,
}

/// The kind of a proposal, as far as limits and the quota need to know it without decoding the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeKind {
    Normal,
    /// Allowed a larger backlog if the feature gate `PriorityRequest` is on.
    LeaseRevoke,
    /// The only kind that a client shadow accepts: what it has read from etcd, and logins.
    Mirror,
}

/// The answer to one [`Request`].
pub enum Reply {
    Applied(Result<Response, RequestError>),
    ReadReady(Result<(), RequestError>),
    /// Remaining TTL in seconds; 0 for a lease that is unknown or has expired.
    LeaseRenewed(Result<i64, RequestError>),
    /// `None`: the lease does not exist.
    LeaseTimeToLive(Result<Option<TimeToLive>, RequestError>),
    Leases(Arc<[LeaseId]>),
    Alarms(Vec<AlarmMember>),
    Done(Result<(), RequestError>),
    Snapshot(Box<SnapshotSource>),
    /// One page of the watched key ranges, and the start of the next page.
    Watched(Vec<KeyRange>, Option<usize>),
    WatchReady,
}

/// Why a request failed. Each variant's comment tells whether a write may have been applied regardless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The entry was applied, and returned this error; see [`ApplyError`].
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// Not proposed: the apply backlog exceeds etcd's 5,000 entries, or the queue is full.
    #[error("too many requests")]
    TooManyRequests,
    /// Not proposed: there was no leader within the time allowed.
    #[error("no leader")]
    NoLeader,
    /// Not done: only the leader can do this. `leader`: its id, if known.
    #[error("not leader")]
    NotLeader { leader: Option<MemberId> },
    /// A read was interrupted by an election; a write may still be applied.
    #[error("leader changed")]
    LeaderChanged,
    /// May still be applied.
    #[error("request timed out")]
    Timeout,
    /// May still be applied: the request began within the two election timeouts before the current leader's election.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailure,
    /// May still be applied: the connection to the leader has been interrupted since the request began.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// The server is stopping; a write may still be applied.
    #[error("server stopped")]
    Stopped,
    /// The requested transferee is unknown or a learner.
    #[error("bad leader transferee")]
    BadTransferee,
    #[error("request timed out, leader transfer took too long")]
    TransferTimeout,
    /// The learner has less than nine tenths of the leader's log.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// This member is a learner, which does not serve this request.
    #[error("rpc not supported for learner")]
    Learner,
}

/// A request on its way into the node.
pub struct Submission {
    pub request: Request,
    pub completion: ReplyAddress,
    /// When the caller submitted the request; timeouts count from here.
    pub since: Mono,
}
