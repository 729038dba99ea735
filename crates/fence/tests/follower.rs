//! The decisions that need a node: a founder of three members, which follows a leader that the test plays.

#[path = "../../node/tests/integration/common/mod.rs"]
mod common;

use std::sync::Arc;
use std::time::Duration;

use dolmen_env::{Mono, SimDisk};
use dolmen_fence::agreement::Outcome;
use dolmen_fence::key_hashes::{Action, Answer, Comparison, Input};
use dolmen_fence::timeline::may_found;
use dolmen_mvcc::HashKv;
use dolmen_node::{Handle, Started};
use dolmen_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest};
use dolmen_proto::raftpb::{Entry, Message, MessageType};
use prost::Message as _;

const FOUNDERS: u64 = 3;
const TERM: u64 = 2;
const HOUR: Duration = Duration::from_secs(3600);

struct Follower {
    started: Started,
    handle: Handle,
    /// The index and the term of its last entry.
    last: (u64, u64),
    /// If the others run etcd: the compact revision of their hashes at this member's compact revision.
    etcd: Option<i64>,
    /// Whether the others answer at the compact revision with the hash that their first compaction has stored.
    have_stored_hashes: bool,
}

impl Follower {
    fn new() -> Self {
        let options = common::options(common::found(FOUNDERS), dolmen_revlog::Options::default(), 1 << 16);
        let config = common::config(1, FOUNDERS);
        let started = dolmen_node::start(Arc::new(SimDisk::new(1)), &options, config, Mono(0)).unwrap();
        let handle = Handle::new(started.node.shared().clone(), || Mono(0));
        let mut follower = Self { started, handle, last: (FOUNDERS, 1), etcd: None, have_stored_hashes: false };
        follower.apply(Vec::new());
        follower
    }

    fn put(&mut self) {
        let put = Some(PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() });
        self.apply(InternalRaftRequest { put, ..InternalRaftRequest::default() }.encode_to_vec());
    }

    /// Deletes the key, and compacts at that revision.
    fn empty_and_compact(&mut self) {
        let delete_range = Some(DeleteRangeRequest { key: "k".into(), ..DeleteRangeRequest::default() });
        self.apply(InternalRaftRequest { delete_range, ..InternalRaftRequest::default() }.encode_to_vec());
        self.compact();
    }

    /// Compacts at the newest revision.
    fn compact(&mut self) {
        let compaction = Some(CompactionRequest { revision: self.handle.reader().revision(), physical: false });
        self.apply(InternalRaftRequest { compaction, ..InternalRaftRequest::default() }.encode_to_vec());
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
                    let mut theirs = HashKv { hash: own.hash.wrapping_add(difference), ..own };
                    if self.have_stored_hashes && revision == own.compact_revision {
                        theirs.compact_revision = -1;
                    }
                    let answer = Answer::Hash(theirs);
                    Input::Answers([2, 3].map(|id| (common::id_of(id), answer)).into())
                }
                Action::AskEtcd { revision, .. } => {
                    let answer = |compact_revision| HashKv { compact_revision, ..hash_at(revision) };
                    let answers =
                        self.etcd.map(|before| [2, 3].map(|id| (common::id_of(id), Answer::Hash(answer(before)))));
                    Input::EtcdAnswers(answers.into_iter().flatten().collect())
                }
                Action::Done(keys) => return (asked, keys.map(|keys| keys.outcome)),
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
    let (mut follower, outvoted) = (Follower::new(), Some(Outcome::Outvoted([2, 3].map(common::id_of).into())));
    assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![1, 0], outvoted.clone()));
    follower.put();
    assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![2], outvoted));
}

#[test]
fn etcds_hash_of_a_store_without_keys_counts_only_when_its_compaction_has_finished() {
    let (mut follower, outvoted) = (Follower::new(), Some(Outcome::Outvoted([2, 3].map(common::id_of).into())));
    follower.put();
    follower.empty_and_compact();
    for (etcd, wanted) in [(Some(3), None), (Some(-1), outvoted.clone()), (None, outvoted.clone())] {
        follower.etcd = etcd;
        assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![3, 0], wanted), "{etcd:?}");
    }
    follower.etcd = Some(3);
    follower.put();
    assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![4], outvoted));
}

#[test]
fn a_store_that_is_compacted_at_its_newest_revision_is_compared() {
    let mut follower = Follower { have_stored_hashes: true, ..Follower::new() };
    follower.put();
    follower.compact();
    let outvoted = Some(Outcome::Outvoted([2, 3].map(common::id_of).into()));
    assert_eq!(follower.round(&mut Comparison::default(), HOUR, 1), (vec![2, 0], outvoted));
}

#[test]
fn a_founder_may_begin_a_timeline_until_it_has_applied_a_snapshot() {
    let follower = Follower::new();
    assert!(may_found(&follower.handle));
    follower.handle.metrics().snapshots_applied.add(1);
    assert!(!may_found(&follower.handle));
}
