//! A member that led an older term installs a snapshot from the leader. A power loss interrupts it at each disk call,
//! and again during the restart. Afterwards the store and the log agree on terms, not just on indexes.

use crate::common;

use std::path::Path;
use std::sync::Arc;

use common::{TICK, found};
use dolmen_bolt::BoltWriter;
use dolmen_env::{Disk, DiskLock, Fault, Mono, OpenMode, PowerLoss, Rng, SimDisk};
use dolmen_machine::InstallError;
use dolmen_node::services::history_size::{Round, SizeCheck};
use dolmen_node::wal_steps::append_all;
use dolmen_node::{
    Bootstrap, DiskSpace, Handle, Input, LogRetention, Node, ReceivedSnapshot, StartError, StartOptions, Started,
    StoreBuilder,
};
use dolmen_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, PutRequest};
use dolmen_proto::raftpb::{Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use dolmen_raft::Storage as _;
use dolmen_types::{Index, LogPosition, Term};
use dolmen_wal::Wal;
use prost::Message as _;

/// Number of bootstrap entries: one per member, in term 1.
const FOUNDED: u64 = 3;
/// The index of the snapshot; its term is [`TERM`].
const INDEX: u64 = 8;
const TERM: u64 = 5;

struct TestNode {
    node: Node,
    wal: Wal,
    _lock: DiskLock,
}

fn start(id: u64, disk: &SimDisk) -> Result<TestNode, StartError> {
    start_with_history(id, disk, 0)
}

fn start_with_history(id: u64, disk: &SimDisk, history_bytes: u64) -> Result<TestNode, StartError> {
    let log = dolmen_revlog::Options { segment_bytes: 1 << 16, sync_interval: 1, history_bytes, ..Default::default() };
    let (options, config) = (common::options(found(FOUNDED), log, 2048), common::config(id, FOUNDED));
    let Started { node, wal, lock } = dolmen_node::start(Arc::new(disk.clone()), &options, config, Mono(0))?;
    Ok(TestNode { node, wal, _lock: lock })
}

impl TestNode {
    /// Processes one input until nothing is left to do; an error stands for the end of the process.
    fn turn(&mut self, input: Input) -> Result<(), String> {
        self.node.step(Mono(TICK), input);
        loop {
            let effects = self.node.advance(Mono(TICK));
            if let Some(reason) = effects.stopped {
                return Err(format!("{reason:?}"));
            }
            let idle = effects.wal.is_empty() && effects.store.is_empty() && effects.install.is_none();
            if idle && !effects.busy {
                return Ok(());
            }
            append_all(&mut self.wal, &effects.wal).map_err(|error| error.to_string())?;
            self.wal.sync().map_err(|error| error.to_string())?;
            for job in effects.wal {
                self.node.step(Mono(TICK), Input::WalDone(job));
            }
            for job in effects.store {
                let done = job.run().map_err(|error| error.to_string())?;
                self.node.step(Mono(TICK), Input::StoreDone(done));
            }
            if let Some(job) = effects.install {
                self.node.step(Mono(TICK), Input::Installed(job.run()));
            }
        }
    }

    /// Index and term of the last entry, and the index that is applied.
    fn log_state(&self) -> (u64, u64, u64) {
        let storage = self.node.raft().storage();
        let last = storage.last_index();
        (last.get(), storage.term(last).expect("the last entry").get(), self.node.machine().applied().get())
    }
}

/// An append from member 3, the leader of `term`: `count` puts after index `after` of term `after_term`.
fn puts(to: u64, term: u64, after: (u64, u64), count: u64, commit: u64) -> Input {
    let put = |index| {
        let put = PutRequest { key: "k".into(), value: vec![index as u8; 100].into(), ..PutRequest::default() };
        InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }
    };
    append(to, term, after, (after.0 + 1..=after.0 + count).map(put).collect(), commit)
}

/// Entries of a leader.
fn append(to: u64, term: u64, after: (u64, u64), requests: Vec<InternalRaftRequest>, commit: u64) -> Input {
    let entry = |(index, request): (u64, InternalRaftRequest)| Entry {
        term,
        index,
        data: request.encode_to_vec().into(),
        ..Entry::default()
    };
    Input::Peer(Message {
        r#type: MessageType::MsgApp as i32,
        from: 3,
        to,
        term,
        index: after.0,
        log_term: after.1,
        entries: (after.0 + 1..).zip(requests).map(entry).collect(),
        commit,
        ..Message::default()
    })
}

/// The database and the message of a member that is at the snapshot's index.
fn snapshot() -> (Vec<u8>, Message) {
    snapshot_after(puts(2, TERM, (FOUNDED, 1), INDEX - FOUNDED, INDEX))
}

/// The same with other entries.
fn snapshot_after(entries: Input) -> (Vec<u8>, Message) {
    let mut donor = start(2, &SimDisk::new(1)).expect("starts");
    donor.turn(entries).expect("a good disk");
    let machine = donor.node.machine();
    let position = machine.position();
    assert_eq!((position.index.get(), position.term.get()), (INDEX, TERM));
    let source = machine.snapshot_source().expect("healthy");
    let plan = dolmen_bolt::PagePlan::new(&source).expect("healthy");
    let bytes = BoltWriter::new(Vec::new()).write(&plan, &source).expect("in memory");
    let metadata = SnapshotMetadata { conf_state: Some(position.conf_state), index: INDEX, term: TERM };
    let message = Message {
        r#type: MessageType::MsgSnap as i32,
        from: 3,
        to: 1,
        term: TERM,
        snapshot: Some(Snapshot { data: machine.snapshot_message_data(), metadata: Some(metadata) }),
        chain: Some(machine.snapshot_chain()),
        ..Message::default()
    };
    (bytes, message)
}

/// A member whose log ends with `tail` uncommitted entries of term 2.
fn with_tail(tail: u64) -> SimDisk {
    let disk = SimDisk::new(tail);
    let mut member = start(1, &disk).expect("starts");
    member.turn(puts(1, 2, (FOUNDED, 1), tail, FOUNDED)).expect("a good disk");
    assert_eq!(member.log_state(), (FOUNDED + tail, 2, FOUNDED));
    disk
}

fn save(disk: &SimDisk, bytes: &[u8]) -> ReceivedSnapshot {
    let path = Path::new("/data/member/snap").join(format!("{INDEX:016x}.snap.db"));
    let file = disk.open(&path, OpenMode::Truncate).expect("a good disk");
    file.write_all_at(bytes, 0).expect("a good disk");
    file.sync_data().expect("a good disk");
    disk.sync_dir(Path::new("/data/member/snap")).expect("a good disk");
    ReceivedSnapshot::File(path)
}

/// The content of a bbolt file as a stream.
fn stream_of(bytes: &[u8]) -> Vec<u8> {
    let (file, mut stream) = (dolmen_bolt::BoltReader::open(bytes).expect("in memory"), Vec::new());
    dolmen_machine::snapshot_stream::write(&file.source().expect("in memory"), &mut stream).expect("in memory");
    stream
}

fn builder(member: &TestNode) -> StoreBuilder {
    member.node.machine().store().log_ref().builder_factory().create().expect("the store is open")
}

fn stage(member: &TestNode, mut stream: &[u8], message: &Message) -> Option<ReceivedSnapshot> {
    ReceivedSnapshot::stage(builder(member), &mut stream, message.chain, &|| true).ok()
}

/// Saves and converts a file, as the transport does.
fn stage_file(
    member: &TestNode,
    disk: &SimDisk,
    bytes: &[u8],
    message: &Message,
) -> Result<ReceivedSnapshot, InstallError> {
    let file = save(disk, bytes);
    let path = file.file().expect("it is a file");
    let staged = ReceivedSnapshot::stage_file(builder(member), disk, path, message, &|| true);
    disk.remove_file(path).expect("a good disk");
    staged
}

#[test]
fn a_voter_whose_row_in_the_snapshot_says_learner_is_a_voter() {
    let (bytes, message) = snapshot();
    let file = dolmen_bolt::BoltReader::open(&bytes[..]).unwrap();
    let pairs = |name: &[u8]| file.bucket(name).unwrap().unwrap().pairs().unwrap().map(Result::unwrap).collect();
    let mut source: dolmen_bolt::MemorySource =
        file.buckets().unwrap().iter().map(|name| (name.clone(), pairs(name))).collect();
    for row in source.get_mut(&b"members"[..]).unwrap().values_mut() {
        *row = [&br#"{"isLearner":true,"#[..], &row[1..]].concat().into();
    }
    let bytes = BoltWriter::new(Vec::new()).write(&dolmen_bolt::PagePlan::new(&source).unwrap(), &source).unwrap();
    let disk = with_tail(2);
    let mut member = start(1, &disk).expect("starts");
    member.turn(Input::PeerSnapshot(message, save(&disk, &bytes))).expect("a good disk");
    assert_eq!(member.log_state(), (INDEX, TERM, INDEX));
    assert_eq!(member.node.machine().membership().voters().count(), 3);
}

#[test]
fn the_members_in_a_snapshot_of_etcd_3_5_come_from_its_message() {
    let (bytes, message) = snapshot();
    let file = dolmen_bolt::BoltReader::open(&bytes[..]).unwrap();
    let under = &file.source().unwrap();
    let mut meta = dolmen_machine::bucket(under, b"meta").unwrap();
    meta.remove(&b"confState"[..]);
    let rows = [1, 7, 8, 9].map(|id| (id.to_string().into(), format!(r#"{{"id":{id}}}"#).into()));
    let replaced = [("meta".into(), meta), ("members".into(), rows.into())].into();
    let source = dolmen_machine::Overlay { under, replaced };
    let bytes = BoltWriter::new(Vec::new()).write(&dolmen_bolt::PagePlan::new(&source).unwrap(), &source).unwrap();
    let disk = with_tail(2);
    let mut member = start(1, &disk).expect("starts");
    let message = Message { chain: None, ..message };
    let sent = message.snapshot.clone().unwrap();

    let mut older = sent.clone();
    older.metadata.as_mut().unwrap().index -= 1;
    for uncertain in [older, Snapshot { data: Default::default(), ..sent.clone() }] {
        let staged = stage_file(&member, &disk, &bytes, &Message { snapshot: Some(uncertain), ..message.clone() });
        assert!(matches!(staged, Err(InstallError::Members(_))), "{:?}", staged.err());
    }

    let db = stage_file(&member, &disk, &bytes, &message).expect("its members are certain");
    member.turn(Input::PeerSnapshot(message, db)).expect("a good disk");
    drop(member);
    disk.power_loss(PowerLoss::LoseAll);
    let member = start(1, &disk).expect("starts");
    assert_eq!(member.node.machine().snapshot_message_data(), sent.data);
    assert_eq!(member.node.machine().conf_state().voters, [1, 2, 3]);
}

#[test]
fn a_stream_that_is_cut_off_or_ignored_leaves_no_file() {
    let (bytes, message) = snapshot();
    let (stream, disk) = (stream_of(&bytes), with_tail(2));
    let mut member = start(1, &disk).expect("starts");
    let files = || disk.read_dir(Path::new("/data/member/store")).expect("in memory");
    let before = files();
    for len in 0..stream.len() {
        assert!(stage(&member, &stream[..len], &message).is_none(), "{len}");
    }
    let whole = stage(&member, &stream, &message).expect("complete");
    assert_ne!(files(), before);
    member.turn(Input::PeerSnapshot(Message { term: 1, ..message }, whole)).expect("a good disk");
    member.turn(Input::Tick { unix_millis: 1 }).expect("a good disk");
    assert_eq!((files(), member.log_state()), (before, (FOUNDED + 2, 2, FOUNDED)));
}

/// The store has each key three times, so it is much larger than the snapshot.
#[test]
fn a_snapshot_that_runs_out_of_space_leaves_no_file_and_says_how_much_is_enough() {
    const KEY_BYTES: usize = 1 << 20;
    let put = |index: u64| {
        let put = PutRequest { key: vec![index as u8; KEY_BYTES].into(), ..PutRequest::default() };
        InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }
    };
    let (bytes, message) = snapshot_after(append(2, TERM, (FOUNDED, 1), (FOUNDED..INDEX).map(put).collect(), INDEX));
    for is_stream in [false, true] {
        let disk = with_tail(2);
        let mut member = start(1, &disk).expect("starts");
        let own = disk.used_bytes();
        let stage_within = |member: &TestNode, free: u64| {
            disk.set_capacity(Some(own + free));
            if is_stream {
                ReceivedSnapshot::stage(builder(member), &mut &stream_of(&bytes)[..], message.chain, &|| true)
            } else {
                stage_file(member, &disk, &bytes, &message)
            }
        };
        let Err(InstallError::NoSpace { needed, .. }) = stage_within(&member, 2 * bytes.len() as u64) else {
            panic!("stream {is_stream}: it does not run out of space");
        };
        member.turn(Input::Tick { unix_millis: 1 }).expect("a good disk");
        assert!(disk.used_bytes() < own + (64 << 10), "stream {is_stream}: files are left");
        assert!(needed < 4 * bytes.len() as u64, "stream {is_stream}: {needed}");

        let db = stage_within(&member, needed).expect("that is enough");
        member.turn(Input::PeerSnapshot(message.clone(), db)).expect("a good disk");
        assert_eq!(member.log_state(), (INDEX, TERM, INDEX));
    }
}

#[test]
fn a_staged_snapshot_needs_no_more_space_for_its_records() {
    let put = |index: u64| {
        let put = PutRequest { key: vec![index as u8; 6000].into(), ..PutRequest::default() };
        InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }
    };
    let (bytes, message) = snapshot_after(append(2, TERM, (FOUNDED, 1), (FOUNDED..INDEX).map(put).collect(), INDEX));
    let disk = with_tail(2);
    let mut member = start(1, &disk).expect("starts");
    let db = stage(&member, &stream_of(&bytes), &message).expect("complete");
    disk.set_capacity(Some(disk.used_bytes() + (16 << 10)));
    member.turn(Input::PeerSnapshot(message, db)).expect("that is enough for the tables and the log");
    assert_eq!(member.log_state(), (INDEX, TERM, INDEX));
}

#[test]
fn an_interrupted_installation_leaves_store_and_log_consistent() {
    let (bytes, message) = snapshot();
    let mut rng = Rng::new(1);
    // The log is shorter than the snapshot, equally long, or longer.
    for (tail, is_stream) in [(2, false), (INDEX - FOUNDED, false), (40, false), (40, true)] {
        let before = with_tail(tail);
        let mut outcomes = [0, 0];
        for cut in 0.. {
            let disk = before.fork(cut);
            let mut member = start(1, &disk).expect("starts");
            let file = (!is_stream).then(|| save(&disk, &bytes));
            disk.inject(Fault::CrashAfter { calls: cut });
            let db = file.or_else(|| stage(&member, &stream_of(&bytes), &message));
            let whole =
                db.is_some_and(|db| member.turn(Input::PeerSnapshot(message.clone(), db)).is_ok()) && !disk.crashed();
            drop(member);
            for shape in PowerLoss::ALL {
                let what = format!("tail of {tail}, stream {is_stream}, cut off after {cut} calls, {shape:?}");
                let disk = disk.fork(cut);
                disk.power_loss(shape);
                // Crash again during the restart.
                disk.inject(Fault::CrashAfter { calls: rng.below(60) });
                let _cut_off = start(1, &disk);
                disk.power_loss(*rng.pick(&PowerLoss::ALL));
                let mut member = start(1, &disk).unwrap_or_else(|error| panic!("{what}: {error}"));
                let installed = member.node.machine().applied() >= Index::new(INDEX);
                outcomes[usize::from(installed)] += 1;
                if !installed {
                    assert!(!whole, "{what}: it is forgotten");
                    let (last, term, applied) = member.log_state();
                    assert_eq!((last, term), (FOUNDED + tail, 2), "{what}");
                    assert!(applied <= FOUNDED, "{what}: the tail was never committed");
                    continue;
                }
                assert_eq!(member.log_state(), (INDEX, TERM, INDEX), "{what}");
                let chain = member.node.machine().snapshot_chain();
                assert_eq!(
                    (Some(chain), chain.from),
                    (message.chain, FOUNDED),
                    "{what}: the running hash came with it"
                );
                let state = member.node.raft().storage().hard_state();
                assert_eq!((state.term, state.commit), (TERM, INDEX), "{what}");
                member.turn(puts(1, TERM, (INDEX, TERM), 2, INDEX)).unwrap_or_else(|error| panic!("{what}: {error}"));
                drop(member);
                disk.power_loss(PowerLoss::LoseAll);
                let member = start(1, &disk).unwrap_or_else(|error| panic!("{what}, and once more: {error}"));
                assert_eq!(member.log_state(), (INDEX + 2, TERM, INDEX), "{what}, and once more");
            }
            if whole {
                break;
            }
        }
        assert!(outcomes.iter().all(|count| *count > 20), "{outcomes:?}");
    }
}

/// If disk space runs low while a snapshot is installed, the log is truncated at once. That must not happen at an
/// uncommitted entry of an old term that the log on disk still has.
#[test]
fn low_disk_space_after_an_installation_does_not_mark_a_stale_entry() {
    let (bytes, message) = snapshot();
    let disk = with_tail(40);
    let mut member = start(1, &disk).expect("starts");
    let db = save(&disk, &bytes);
    member.node.step(Mono(TICK), Input::PeerSnapshot(message, db));
    let installed = member.node.advance(Mono(TICK)).install.expect("it is installed").run();
    member.node.shared().set_log_retention(LogRetention::ForFollowers);
    member.turn(Input::Installed(installed)).expect("a good disk");
    assert_eq!(member.log_state(), (INDEX, TERM, INDEX));
    member.turn(puts(1, TERM, (INDEX, TERM), 2, INDEX + 2)).expect("a good disk");
    assert_eq!(member.log_state(), (INDEX + 2, TERM, INDEX + 2), "it follows");
}

/// The store may hold more than the log knows to be committed. If disk space runs low and a snapshot mark is written
/// there at once, it must still be valid after a power loss, because the log before it is gone.
#[test]
fn a_snapshot_mark_written_right_after_a_start_is_valid() {
    let disk = SimDisk::new(1);
    let mut member = start(1, &disk).expect("starts");
    member.turn(puts(1, TERM, (FOUNDED, 1), 5, FOUNDED)).expect("a good disk");
    member.turn(puts(1, TERM, (FOUNDED + 5, TERM), 0, FOUNDED + 5)).expect("a good disk");
    for later in 2..10 {
        let effects = member.node.advance(Mono(later * TICK));
        for job in effects.store {
            member.node.step(Mono(later * TICK), Input::StoreDone(job.run().expect("a good disk")));
        }
    }
    drop(member);
    disk.power_loss(PowerLoss::LoseAll);
    let mut member = start(1, &disk).expect("starts");
    assert_eq!(member.log_state(), (FOUNDED + 5, TERM, FOUNDED + 5));
    member.node.shared().set_log_retention(LogRetention::ForFollowers);
    member.turn(Input::Tick { unix_millis: 0 }).expect("a good disk");
    drop(member);
    disk.power_loss(PowerLoss::LoseAll);
    let marks = Wal::snapshots(&disk, Path::new("/data/member/wal")).expect("a good log");
    assert_eq!(marks.last().map(|mark| mark.index), Some(FOUNDED + 5));
}

/// A member with 200 compacted changes, whose history may take `limit` bytes.
fn with_history(limit: u64) -> TestNode {
    let mut member = start_with_history(1, &SimDisk::new(1), limit).expect("starts");
    let mut last = FOUNDED;
    for _ in 0..10 {
        member.turn(puts(1, TERM, (last, if last == FOUNDED { 1 } else { TERM }), 20, last + 20)).expect("a good disk");
        let revision = member.node.machine().store().revision();
        let compaction = Some(CompactionRequest { revision, ..CompactionRequest::default() });
        let compaction = vec![InternalRaftRequest { compaction, ..InternalRaftRequest::default() }];
        member.turn(append(1, TERM, (last + 20, TERM), compaction, last + 21)).expect("a good disk");
        last += 21;
    }
    member
}

#[test]
fn a_history_above_its_limit_gets_a_few_seconds_to_be_compressed() {
    let handle = Handle::new(with_history(1 << 20).node.shared().clone(), || Mono(0));
    let size = handle.reader().sizes().history_bytes;
    assert_eq!(SizeCheck::new(&handle, size, Mono(0)).step(&handle, Mono(0)), Some(true));
    let mut check = SizeCheck::new(&handle, size - 1, Mono(0));
    let fits = [0, 3000, 5000].map(|millis| check.step(&handle, Mono::from_millis(millis)));
    assert_eq!(fits, [None, None, Some(false)]);
}

#[test]
fn a_round_of_thinning_counts_what_it_has_freed() {
    let handle = Handle::new(with_history(1 << 20).node.shared().clone(), || Mono(0));
    let mut round = Round::new(&handle, 1000, None);
    assert_eq!(round.thinned_bytes(), 0);
    [100, 20].into_iter().for_each(|bytes| round.note_freed(&handle, bytes));
    assert_eq!(round.thinned_bytes(), 120);
}

/// Briefly copying a large file to the disk must not cost a whole day of history.
#[test]
fn a_disk_that_fills_up_costs_the_oldest_history_first() {
    const MOST: u64 = 1 << 20;
    let mut member = with_history(MOST);
    let past = |member: &TestNode| {
        let sizes = member.node.machine().store().reader().sizes();
        (sizes.history_bytes, sizes.history_floor, sizes.history_dropped)
    };
    let (whole, floor, dropped) = past(&member);
    assert!(whole > 0 && floor <= 1 && dropped == 0, "{whole} bytes from revision {floor} on");
    member.node.shared().set_history_share(whole / 2 * 1000 / MOST);
    member.turn(Input::Tick { unix_millis: 0 }).expect("a good disk");
    let (left, floor, dropped) = past(&member);
    assert!(left > whole / 3 && left <= whole / 2 && floor > 1, "{left} of {whole} bytes from revision {floor} on");
    assert_eq!(dropped, whole - left);
    member.node.shared().set_log_retention(LogRetention::Nothing);
    member.node.shared().set_disk_space(DiskSpace::Low, 0);
    member.turn(Input::Tick { unix_millis: 0 }).expect("a good disk");
    assert_eq!(past(&member), (left, floor, dropped), "the log's volume is not the history's");
    member.node.shared().set_history_share(0);
    member.turn(Input::Tick { unix_millis: 0 }).expect("a good disk");
    assert_eq!((past(&member).0, past(&member).2), (0, whole), "the past is worth less than the present");
}

/// An installation takes time in proportion to the size of the store. The others may need this member's vote for a
/// leader meanwhile.
#[test]
fn a_member_votes_while_it_installs() {
    let (bytes, message) = snapshot();
    let disk = with_tail(2);
    let mut member = start(1, &disk).expect("starts");
    let db = save(&disk, &bytes);
    member.node.step(Mono(TICK), Input::PeerSnapshot(message, db));
    let install = member.node.advance(Mono(TICK)).install.expect("it is installed");
    let mut sent = Vec::new();
    let mut now = Mono(TICK);
    let mut exchange = |member: &mut TestNode, input: Input| {
        now.0 += TICK;
        member.node.step(now, input);
        for _ in 0..3 {
            let effects = member.node.advance(now);
            append_all(&mut member.wal, &effects.wal).expect("a good disk");
            member.wal.sync().expect("a good disk");
            effects.wal.into_iter().for_each(|job| member.node.step(now, Input::WalDone(job)));
            sent.extend(effects.messages);
        }
    };
    // Nobody votes against a leader that was heard just now.
    (0..common::ELECTION_TICKS).for_each(|_| exchange(&mut member, Input::Tick { unix_millis: 0 }));
    for kind in [MessageType::MsgPreVote, MessageType::MsgVote] {
        let (from, to, term) = (2, 1, TERM + 1);
        let ask = Message { r#type: kind as i32, from, to, term, index: INDEX, log_term: TERM, ..Message::default() };
        exchange(&mut member, Input::Peer(ask));
    }
    let votes = [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp].map(|kind| kind as i32);
    let said: Vec<_> = sent.iter().filter(|it| votes.contains(&it.r#type)).map(|it| (it.r#type, it.reject)).collect();
    assert_eq!(said, votes.map(|kind| (kind, false)));
    drop(member);
    // The vote is durable, whether or not the installation finished.
    let cut_off = disk.fork(1);
    cut_off.power_loss(PowerLoss::LoseAll);
    let member = start(1, &cut_off).expect("starts");
    let state = member.node.raft().storage().hard_state();
    let (last, term, _) = member.log_state();
    assert_eq!((state.term, state.vote, last, term), (TERM + 1, 2, FOUNDED + 2, 2));
    drop(install);
}

/// The log has committed a different entry at the store's index, which no installation can cause.
#[test]
fn a_store_and_a_log_of_two_histories_are_refused() {
    let disk = with_tail(2);
    let mut member = start(1, &disk).expect("starts");
    member.turn(puts(1, 2, (FOUNDED + 2, 2), 10, FOUNDED + 12)).expect("a good disk");
    member.wal.close().expect("a good disk");
    let donor = SimDisk::new(1);
    let mut other = start(2, &donor).expect("starts");
    other.turn(puts(2, TERM, (FOUNDED, 1), INDEX - FOUNDED, INDEX)).expect("a good disk");
    other.turn(Input::Stop { transfer: false }).expect_err("stopped, with a durable store");
    drop(other);
    let store = Path::new("/data/member/store");
    disk.kill();
    donor.kill();
    disk.remove_dir_all(store).expect("there is one");
    disk.create_dir_all(store).expect("a good disk");
    for name in donor.read_dir(store).expect("there is one") {
        disk.write_atomic(&store.join(&name), &donor.read(&store.join(&name)).expect("a file")).expect("a good disk");
    }
    let refused = start(1, &disk).map(drop).expect_err("the log has committed term 2 there");
    let StartError::Disagree { applied, in_log, .. } = refused else { panic!("{refused}") };
    assert_eq!((applied, in_log), (LogPosition::new(INDEX, TERM), Term::new(2)));
}

/// A stopped member whose log and slots were put back to an earlier state. That has `tail` entries of term 2, and the
/// store has applied ten of term [`TERM`] in their place.
fn with_older_log(tail: u64) -> SimDisk {
    let disk = with_tail(tail);
    let earlier = disk.fork(1);
    let mut member = start(1, &disk).expect("starts");
    member.turn(puts(1, TERM, (FOUNDED, 1), 10, FOUNDED + 10)).expect("a good disk");
    member.turn(Input::Stop { transfer: false }).expect_err("stopped, with a durable store");
    drop(member);
    let dir = Path::new("/data/member");
    disk.remove_dir_all(&dir.join("wal")).expect("there is one");
    disk.create_dir_all(&dir.join("wal")).expect("a good disk");
    let segments = earlier.read_dir(&dir.join("wal")).expect("there is one");
    for name in segments.iter().map(|name| format!("wal/{name}")).chain(["acked-0".into(), "acked-1".into()]) {
        disk.write_atomic(&dir.join(&name), &earlier.read(&dir.join(&name)).expect("a file")).expect("a good disk");
    }
    disk
}

#[test]
fn a_log_that_is_older_than_the_store_is_refused() {
    // The log is shorter than the store, or longer.
    for tail in [2, 40] {
        let disk = with_older_log(tail);
        let layout = dolmen_node::Layout::new(Path::new("/data"), None);
        assert!(matches!(dolmen_node::check(&disk, &layout, false), Err(StartError::OlderLog { .. })));
        dolmen_node::check(&disk, &layout, true).expect("without syncs, a store may be ahead");
        for _ in 0..2 {
            let refused = start(1, &disk).map(drop).expect_err("it lacks acknowledged entries");
            let StartError::OlderLog { applied, .. } = refused else { panic!("{refused}") };
            assert_eq!(applied, LogPosition::new(FOUNDED + 10, TERM));
        }
    }
}

#[test]
fn segments_that_the_manifest_lacks_are_removed_only_after_the_log_is_accepted() {
    for (disk, is_accepted) in [(with_tail(2), true), (with_older_log(2), false)] {
        let store = Path::new("/data/member/store");
        let segment = disk.read_dir(store).expect("a store").into_iter().find(|name| name.ends_with(".seg"));
        let unnamed = store.join(format!("1{}", &segment.expect("a segment")[1..]));
        disk.write_atomic(&unnamed, b"newer").expect("a good disk");
        assert_eq!(start(1, &disk).is_ok(), is_accepted);
        assert_eq!(disk.exists(&unnamed).expect("a good disk"), !is_accepted);
    }
}

#[test]
fn an_older_log_starts_without_syncs_or_as_the_only_member() {
    let usual = common::options(found(FOUNDED), dolmen_revlog::Options::default(), 2048);
    let unsynced = StartOptions { is_unsynced: true, ..usual.clone() };
    let alone = StartOptions { bootstrap: Bootstrap::Alone, ..usual.clone() };
    let begin = |disk: &SimDisk, options: &StartOptions| {
        dolmen_node::start(Arc::new(disk.clone()), options, common::config(1, FOUNDED), Mono(0))
    };
    let before = with_older_log(2);
    assert_eq!(begin(&before.fork(1), &unsynced).expect("starts").wal.last_index(), Index::new(FOUNDED + 10));
    // However the rescue is interrupted, the member never returns to its old cluster.
    for cut in 0.. {
        let disk = before.fork(cut);
        disk.inject(Fault::CrashAfter { calls: cut });
        let is_whole = begin(&disk, &alone).is_ok();
        disk.power_loss(PowerLoss::KeepAll);
        match begin(&disk, &usual) {
            Ok(started) => assert!(started.wal.hard_state().term > TERM, "cut off after {cut} calls"),
            Err(error) => assert!(!is_whole && matches!(error, StartError::OlderLog { .. }), "{cut}: {error}"),
        }
        if is_whole {
            break;
        }
    }
}
