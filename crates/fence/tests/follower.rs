//! The decisions that need a node: a founder of three members, which follows a leader that the test plays.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dolmen_env::{Mono, SimDisk};
use dolmen_fence::agreement::Outcome;
use dolmen_fence::key_hashes::{Action, Answer, Comparison, Input};
use dolmen_fence::timeline::may_found;
use dolmen_mvcc::HashKv;
use dolmen_node::{Bootstrap, Config, Handle, Layout, Member, StartOptions, Started};
use dolmen_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use dolmen_proto::raftpb::{Entry, Message, MessageType};
use dolmen_types::MemberId;
use prost::Message as _;

const TERM: u64 = 2;
const HOUR: Duration = Duration::from_secs(3600);

fn ids(members: &[u64]) -> Vec<MemberId> {
    members.iter().copied().filter_map(MemberId::new).collect()
}

struct Follower {
    started: Started,
    handle: Handle,
    /// The index and the term of its last entry.
    last: (u64, u64),
}

impl Follower {
    fn new() -> Self {
        let founders = ids(&[1, 2, 3]);
        let members = founders.iter().map(|id| Member::new(*id, vec![format!("http://n{id}:2380")])).collect();
        let options = StartOptions {
            layout: Layout::new(Path::new("/data"), None),
            bootstrap: Bootstrap::New { members },
            machine: dolmen_machine::Config::default(),
            wal: dolmen_wal::WalOptions { segment_bytes: 1 << 16 },
            is_unsynced: false,
        };
        let config = Config {
            member_id: founders[0],
            cluster_id: dolmen_node::cluster_id(&founders),
            name: "n1".into(),
            client_urls: Vec::new(),
            tick_nanos: 10_000_000,
            election_ticks: 10,
            pre_vote: true,
            snapshot_count: 1000,
            catch_up_entries: 100,
            snapshot_beyond: false,
            role: dolmen_node::Role::Member,
            leader_priority: 0,
            log_bytes: dolmen_node::LOG_BYTES,
            log_disk_bytes: dolmen_node::LOG_DISK_BYTES,
            max_request_bytes: 1 << 20,
            slow_apply_nanos: Config::SLOW_APPLY_NANOS,
            progress_notify_nanos: 1 << 40,
            apply_bytes_per_turn: Config::APPLY_BYTES_PER_TURN,
            store_backlog_bytes: Config::STORE_BACKLOG_BYTES,
            wal_jobs: Config::WAL_JOBS,
            watch_near_revisions: Config::WATCH_NEAR_REVISIONS,
            watch_slice_bytes: Config::WATCH_SLICE_BYTES,
            priority_request: false,
            seed: 1,
            incarnation: 1,
        };
        let started = dolmen_node::start(Arc::new(SimDisk::new(1)), &options, config, Mono(0)).unwrap();
        let handle = Handle::new(started.node.shared().clone(), || Mono(0));
        let mut follower = Self { started, handle, last: (founders.len() as u64, 1) };
        follower.apply(Vec::new());
        follower
    }

    fn put(&mut self) {
        let put = Some(PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() });
        self.apply(InternalRaftRequest { put, ..InternalRaftRequest::default() }.encode_to_vec());
    }

    fn apply(&mut self, data: Vec<u8>) {
        let (index, log_term) = self.last;
        self.last = (index + 1, TERM);
        let append = Message {
            r#type: MessageType::MsgApp as i32,
            from: 3,
            to: 1,
            term: TERM,
            index,
            log_term,
            entries: vec![Entry { term: TERM, index: index + 1, data: data.into(), ..Entry::default() }],
            commit: index + 1,
            ..Message::default()
        };
        let node = &mut self.started.node;
        node.step(Mono(0), dolmen_node::Input::Peer(append));
        loop {
            let effects = node.advance(Mono(0));
            if effects.wal.is_empty() && !effects.busy {
                break;
            }
            effects.wal.into_iter().for_each(|job| node.step(Mono(0), dolmen_node::Input::WalDone(job)));
        }
        assert_eq!(node.machine().applied().get(), index + 1);
    }

    /// Runs a round in which both others answer with this member's hash plus `difference`. Returns the revisions that they
    /// were asked for, and the outcome.
    fn round(&self, comparison: &mut Comparison, now: Duration, difference: u32) -> (Vec<i64>, Option<Outcome>) {
        let hash_at = |revision| self.handle.reader().hash_kv(revision).unwrap();
        let (mut input, mut asked) = (Input::Begin { now }, Vec::new());
        loop {
            input = match comparison.step(&self.handle, input) {
                Action::Hash { revision } => Input::Hashed { hash: Some(hash_at(revision)), took: Duration::ZERO },
                Action::Ask { revision, .. } => {
                    asked.push(revision);
                    assert!(asked.len() < 10, "the round does not end");
                    let own = hash_at(revision);
                    let answer = Answer::Hash(HashKv { hash: own.hash.wrapping_add(difference), ..own });
                    Input::Answers(ids(&[2, 3]).into_iter().map(|id| (id, answer)).collect())
                }
                Action::Done(outcome) => return (asked, outcome),
            };
        }
    }
}

#[test]
fn members_that_agree_compare_again_only_after_a_write() {
    let (mut follower, mut comparison) = (Follower::new(), Comparison::default());
    follower.put();
    assert_eq!(follower.round(&mut comparison, HOUR, 0), (vec![2], Some(Outcome::Same(2))));
    assert_eq!(follower.round(&mut comparison, 2 * HOUR, 0), (vec![], None));
    follower.put();
    assert_eq!(follower.round(&mut comparison, 3 * HOUR, 0), (vec![3], Some(Outcome::Same(2))));
}

#[test]
fn a_difference_is_checked_at_the_newest_revisions_only_in_a_store_without_keys() {
    let (mut follower, outvoted) = (Follower::new(), Some(Outcome::Outvoted(ids(&[2, 3]))));
    assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![1, 0], outvoted.clone()));
    follower.put();
    assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![2], outvoted));
}

#[test]
fn a_founder_may_begin_a_timeline_until_it_has_applied_a_snapshot() {
    let follower = Follower::new();
    assert!(may_found(&follower.handle));
    follower.handle.metrics().snapshots_applied.add(1);
    assert!(!may_found(&follower.handle));
}
