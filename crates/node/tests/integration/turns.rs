//! Drives nodes turn by turn: three members on simulated disks, with every message and reply under the test's control.

use crate::common;
mod damage;
mod entries;
mod history;
mod leading;
mod leases;
mod members;
mod outdated;
mod replicas;
mod serving;
mod slow_disks;
mod watches;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use common::{ELECTION_TICKS, TICK, found, id_of};
use dolmen_env::{Disk, Mono, SimDisk};
use dolmen_mvcc::{RangeError, RangeOptions};
use dolmen_node::wal_steps::append_all;
use dolmen_node::{
    Bootstrap, Config, DiskSpace, Input, Layout, Node, PeerAddress, ProposeKind, Reply, ReplyAddress, Request,
    RequestError, Response, Started, StopReason, Submission,
};
use dolmen_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestHeader, RequestOp, TxnRequest,
};
use dolmen_proto::raftpb::{
    ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata,
};
use dolmen_raft::Storage as _;
use dolmen_types::{KeyRange, LeaseId, MemberId, Revision, Term};
use dolmen_wal::Wal;
use dolmen_watch::{CreateRequest, Limits, Outbox, StreamId};
use prost::Message as _;

fn lease(id: i64) -> LeaseId {
    LeaseId::new(id).expect("not 0")
}

struct TestNode {
    node: Node,
    wal: Wal,
}

impl TestNode {
    fn start(id: u64, disk: &SimDisk, now: u64) -> Self {
        Self::with(id, disk, now, &|_| {})
    }

    fn with(id: u64, disk: &SimDisk, now: u64, settings: &dyn Fn(&mut Config)) -> Self {
        Self::begin(id, disk, now, found(3), settings)
    }

    fn begin(id: u64, disk: &SimDisk, now: u64, bootstrap: Bootstrap, settings: &dyn Fn(&mut Config)) -> Self {
        let log = dolmen_revlog::Options { segment_bytes: 4096, sync_interval: 1, ..Default::default() };
        let options = common::options(bootstrap, log, 1 << 16);
        let mut config = Config { priority_request: true, incarnation: 1 + now, ..common::config(id, 3) };
        settings(&mut config);
        let started = dolmen_node::start(Arc::new(disk.clone()), &options, config, Mono(now)).unwrap();
        let Started { node, wal, lock: _ } = started;
        Self { node, wal }
    }
}

/// A log whose syncs take time.
#[derive(Default)]
struct SlowLog {
    nanos: u64,
    until: u64,
    syncing: Vec<dolmen_node::WalJob>,
    waiting: Vec<dolmen_node::WalJob>,
}

impl SlowLog {
    /// Takes new jobs, and returns those that are done.
    fn pass(&mut self, jobs: Vec<dolmen_node::WalJob>, now: u64) -> Vec<dolmen_node::WalJob> {
        self.waiting.extend(jobs);
        if now < self.until {
            return Vec::new();
        }
        let mut done = std::mem::take(&mut self.syncing);
        if self.waiting.iter().any(|job| job.must_sync) {
            (self.syncing, self.until) = (std::mem::take(&mut self.waiting), now + self.nanos);
        }
        done.append(&mut self.waiting);
        done
    }
}

/// A little more than a request timeout, in election timeouts.
const REQUEST_TIMEOUT: usize = 54;

struct Group {
    now: u64,
    disks: BTreeMap<u64, SimDisk>,
    members: BTreeMap<u64, TestNode>,
    /// The members that stopped by themselves, and why.
    stopped: BTreeMap<u64, StopReason>,
    replies: BTreeMap<u64, Reply>,
    /// What each member last reported about the answer to an entry: its size, or its error.
    answers: BTreeMap<u64, Result<Option<usize>, dolmen_machine::ApplyError>>,
    next_slot: u64,
    /// Snapshots that were sent, all of them lost.
    snapshots: usize,
    /// What each member last told its transport: the members to connect to, and those to refuse.
    peers: BTreeMap<u64, (Vec<PeerAddress>, Vec<MemberId>)>,
    /// Members whose log's disk hangs, and their pending jobs.
    hanging: BTreeMap<u64, Vec<dolmen_node::WalJob>>,
    /// Members whose store's disk hangs, and their pending jobs.
    hanging_stores: BTreeMap<u64, Vec<dolmen_revlog::Job>>,
    slow: BTreeMap<u64, SlowLog>,
    /// Messages for which this holds are lost.
    lose: Box<dyn Fn(&Message) -> bool>,
}

impl Group {
    fn new() -> Self {
        Self::with(&|_| {})
    }

    fn with(settings: &dyn Fn(&mut Config)) -> Self {
        let disks = BTreeMap::from([1, 2, 3].map(|id| (id, SimDisk::new(id))));
        let members = disks.iter().map(|(id, disk)| (*id, TestNode::with(*id, disk, 0, settings))).collect();
        Self {
            now: 0,
            disks,
            members,
            stopped: BTreeMap::new(),
            replies: BTreeMap::new(),
            answers: BTreeMap::new(),
            next_slot: 0,
            snapshots: 0,
            peers: BTreeMap::new(),
            hanging: BTreeMap::new(),
            hanging_stores: BTreeMap::new(),
            slow: BTreeMap::new(),
            lose: Box::new(|_| false),
        }
    }

    /// Ticks the named members, then lets everybody work until nothing is left to do.
    fn tick(&mut self, ids: &[u64]) {
        self.now += TICK;
        for id in ids {
            if let Some(member) = self.members.get_mut(id) {
                member.node.step(Mono(self.now), Input::Tick { unix_millis: self.now / 1_000_000 });
            }
        }
        self.settle();
    }

    fn wait(&mut self, election_timeouts: usize) {
        (0..election_timeouts * ELECTION_TICKS).for_each(|_| self.tick(&[1, 2, 3]));
    }

    fn handle(&self, id: u64) -> dolmen_node::Handle {
        dolmen_node::Handle::new(self.members[&id].node.shared().clone(), || Mono(0))
    }

    fn settle(&mut self) {
        while self.turn() {}
    }

    /// Lets enough time pass that followers learn the commit index, even without new entries.
    fn pause(&mut self) {
        self.now += 2_000_000;
        self.settle();
    }

    /// Runs one turn on every member and delivers the messages; returns whether there is more to do.
    fn turn(&mut self) -> bool {
        let mut sent = VecDeque::new();
        let mut idle = true;
        for (id, member) in &mut self.members {
            let effects = member.node.advance(Mono(self.now));
            let mut jobs = effects.wal;
            if let Some(held) = self.hanging.get_mut(id) {
                held.append(&mut jobs);
            }
            if let Some(slow) = self.slow.get_mut(id) {
                jobs = slow.pass(jobs, self.now);
            }
            let mut store = effects.store;
            if let Some(held) = self.hanging_stores.get_mut(id) {
                held.append(&mut store);
            }
            idle &= effects.messages.is_empty() && jobs.is_empty() && store.is_empty() && !effects.busy;
            idle &= effects.log_reads.is_empty();
            self.snapshots += effects.snapshots.len();
            self.peers.extend(effects.peers.map(|peers| (*id, peers)));
            self.answers.extend(effects.applied.map(|done| (*id, done.answer)));
            if let Some(job) = effects.history {
                idle = false;
                member.node.step(Mono(self.now), Input::Scanned(job.run()));
            }
            for (id, job) in effects.hashes {
                idle = false;
                let _hash = job.run();
                member.node.step(Mono(self.now), Input::Hashed(id));
            }
            if let Some(job) = effects.record {
                idle = false;
                member.node.step(Mono(self.now), Input::RecordRead(job.run()));
            }
            for job in effects.log_reads {
                member.node.step(Mono(self.now), Input::LogRead(job.run()));
            }
            sent.extend(effects.messages);
            append_all(&mut member.wal, &jobs).unwrap();
            member.wal.sync().unwrap();
            for job in jobs {
                member.node.step(Mono(self.now), Input::WalDone(job));
            }
            for job in store {
                let done = job.run().unwrap();
                member.node.step(Mono(self.now), Input::StoreDone(done));
            }
            self.replies.extend(effects.replies.into_values().flatten());
            if let Some(reason) = effects.stopped {
                self.stopped.insert(*id, reason);
            }
        }
        self.members.retain(|id, _| !self.stopped.contains_key(id));
        for message in sent {
            if !(self.lose)(&message)
                && let Some(member) = self.members.get_mut(&message.to)
            {
                member.node.step(Mono(self.now), Input::Peer(message));
            }
        }
        !idle
    }

    /// Makes the disk of a member's log hang until `recover` is called.
    fn hang(&mut self, id: u64) {
        self.hanging.insert(id, Vec::new());
    }

    fn recover(&mut self, id: u64) {
        let jobs = self.hanging.remove(&id).unwrap();
        let member = self.members.get_mut(&id).unwrap();
        append_all(&mut member.wal, &jobs).unwrap();
        member.wal.sync().unwrap();
        for job in jobs {
            member.node.step(Mono(self.now), Input::WalDone(job));
        }
        self.settle();
    }

    /// The leader among the running members.
    fn leader(&self) -> Option<u64> {
        self.members.iter().find(|(_, member)| member.node.raft().is_leader()).map(|(id, _)| *id)
    }

    /// Ticks until somebody leads.
    fn elect(&mut self, ids: &[u64]) -> u64 {
        for _ in 0..10 * ELECTION_TICKS {
            self.tick(ids);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("nobody leads");
    }

    /// Submits a request; returns the slot for its reply.
    fn submit(&mut self, id: u64, request: Request) -> u64 {
        let slot = self.enqueue(id, request);
        self.settle();
        slot
    }

    fn enqueue(&mut self, id: u64, request: Request) -> u64 {
        self.next_slot += 1;
        let completion = ReplyAddress { runtime: 0, slot: self.next_slot };
        let submission = Submission { request, completion, since: Mono(self.now) };
        self.members.get_mut(&id).unwrap().node.step(Mono(self.now), Input::Submit(submission));
        self.next_slot
    }

    fn put(&mut self, at: u64, key: &str, value: &str) -> u64 {
        let put = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() };
        self.propose(at, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() })
    }

    /// A member's response to a serializable read of a key, made without the node as in the API layer.
    fn get(&self, at: u64, key: &str) -> Result<Vec<Bytes>, RangeError> {
        let key = KeyRange::Single(key.to_owned().into());
        self.members[&at].node.machine().store().reader().range(&key, &RangeOptions::default()).map(|found| found.kvs)
    }

    /// Restarts a member with the values of some keys corrupted, in sealed segments that it does not read at startup.
    /// The member then becomes the leader.
    fn corrupt(&mut self, id: u64, keys: &[&str]) {
        for n in 0..40 {
            self.put(id, "other", &format!("{n} {}", "x".repeat(200)));
        }
        for _ in 0..3 {
            self.tick(&[1, 2, 3]);
        }
        let disk = self.disks[&id].clone();
        self.members.remove(&id);
        let dir = Layout::new(Path::new("/data"), None).store();
        let names = disk.read_dir(&dir).unwrap();
        for key in keys {
            let value = value(key);
            let place = |name: &String| {
                let bytes = disk.read(&dir.join(name)).unwrap();
                bytes.windows(value.len()).position(|window| window == value.as_bytes())
            };
            let (name, at) = names.iter().find_map(|name| Some((name, place(name)?))).expect("the value is in a file");
            disk.flip_bit(&dir.join(name), at as u64 * 8).unwrap();
        }
        self.members.insert(id, TestNode::start(id, &disk, self.now));
        for _ in 0..3 * ELECTION_TICKS {
            self.tick(&[1, 2, 3]);
        }
        let leads = self.leader().unwrap();
        if leads != id {
            self.submit(leads, Request::MoveLeader { target: id_of(id) });
            for _ in 0..3 {
                self.tick(&[1, 2, 3]);
            }
        }
        assert_eq!(self.leader(), Some(id));
    }

    fn watch(&mut self, at: u64, create: CreateRequest) -> Arc<Outbox> {
        self.next_slot += 1;
        let (stream, outbox) = (StreamId(self.next_slot), Arc::new(Outbox::new(0, self.next_slot, Limits::default())));
        self.submit(at, Request::WatchOpen { stream, outbox: outbox.clone() });
        self.submit(at, Request::WatchCreate { stream, create });
        outbox
    }

    /// Reports to member `at` that its store could not be read for a snapshot.
    fn damage(&mut self, at: u64) {
        let what = String::from("the record of revision 5.0 does not match");
        self.members.get_mut(&at).unwrap().node.step(Mono(self.now), Input::StoreDamaged(what));
    }

    fn propose(&mut self, at: u64, request: InternalRaftRequest) -> u64 {
        let proposal = self.proposal(at, request);
        self.submit(at, proposal)
    }

    fn proposal(&self, at: u64, request: InternalRaftRequest) -> Request {
        let id = self.members[&at].node.shared().next_id();
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        let data = InternalRaftRequest { header, ..request }.encode_to_vec().into();
        Request::Propose { id, data, kind: ProposeKind::Normal, sender: Default::default() }
    }
}

/// A value that is in no other record.
fn value(key: &str) -> String {
    format!("what {key} holds, and nobody else")
}

fn all_are_dolmens(group: &mut Group) {
    for member in group.members.values_mut() {
        for id in [1, 2, 3] {
            member.node.step(Mono(group.now), Input::PeerIsDolmen(id_of(id), true));
        }
    }
}
