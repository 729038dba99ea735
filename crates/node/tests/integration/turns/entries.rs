//! Entries and snapshots: what is appended, sent, applied and refused.

use super::*;

/// During a deletion that takes longer than an election timeout, the leader keeps leading, readers see all of it or
/// nothing, and a request for a lease's keys waits until it is complete.
#[test]
fn a_long_entry_does_not_block_other_work() {
    const KEYS: usize = 5 * ELECTION_TICKS;
    let mut group = Group::with(&|config| config.apply_bytes_per_turn = 100);
    let leader = group.elect(&[1, 2, 3]);
    let term = group.members[&leader].node.raft().status().basic.term;
    let grant = LeaseGrantRequest { id: 7, ttl: 1000 };
    group.propose(leader, InternalRaftRequest { lease_grant: Some(grant), ..InternalRaftRequest::default() });
    for at in 0..KEYS {
        let put = PutRequest { key: format!("k{at:03}").into(), lease: 7, ..PutRequest::default() };
        group.propose(leader, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
    }
    group.pause();
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let delete = InternalRaftRequest { delete_range: Some(delete), ..InternalRaftRequest::default() };
    let other = 1 + leader % 3;
    let proposal = group.proposal(other, delete);
    let deleted = group.enqueue(other, proposal);
    let put = PutRequest { key: "behind".into(), ..PutRequest::default() };
    let put = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
    let proposal = group.proposal(leader, put);
    let behind = group.enqueue(leader, proposal);
    let (mut turns, mut asked) = (0, None);
    while !group.replies.contains_key(&deleted) || !group.replies.contains_key(&behind) {
        group.now += TICK;
        for member in group.members.values_mut() {
            member.node.step(Mono(group.now), Input::Tick { unix_millis: group.now / 1_000_000 });
        }
        group.turn();
        turns += 1;
        assert!(turns < 100 * KEYS, "it ends");
        for member in group.members.values() {
            let reader = member.node.machine().store().reader();
            let range = KeyRange::parse("k".into(), "l".into());
            let found = reader.range(&range, &RangeOptions::default()).unwrap();
            assert!([0, KEYS as i64].contains(&found.count) && found.kvs.len() as i64 == found.count);
        }
        let machine = group.members[&leader].node.machine();
        if asked.is_none() && machine.is_busy() && machine.lessor().keys(lease(7)).unwrap().count() < KEYS {
            asked = Some(group.enqueue(leader, Request::LeaseTimeToLive { id: lease(7), keys: true }));
        }
    }
    group.settle();
    assert!(turns > 3 * ELECTION_TICKS, "{turns} turns");
    assert_eq!((group.leader(), group.members[&leader].node.raft().status().basic.term), (Some(leader), term));
    let Some(Reply::LeaseTimeToLive(Ok(Some(lease)))) = asked.and_then(|slot| group.replies.remove(&slot)) else {
        panic!("asked midway, and answered");
    };
    assert!(lease.keys.is_empty());
    let Some(Reply::Applied(Ok(Response::Unread(answer)))) = group.replies.remove(&deleted) else {
        panic!("deleted");
    };
    let Response::DeleteRange(answer) = answer.finish().expect("readable") else {
        panic!("the answer to a deletion");
    };
    assert_eq!((answer.deleted, answer.prev_kvs.len()), (KEYS as i64, KEYS));
    for id in [1, 2, 3] {
        assert_eq!(group.get(id, "k000").unwrap().len(), 0);
        assert_eq!(group.get(id, "behind").unwrap().len(), 1);
    }
}

/// A follower that accepts no entries gets occasional retries, not all entries again and again at full speed.
#[test]
fn a_follower_with_a_full_disk_is_not_flooded_with_retries() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let full = 1 + leader % 3;
    group.members[&full].node.shared().set_disk_space(DiskSpace::Out, 0);
    let sent = Rc::new(Cell::new(0));
    let count = sent.clone();
    group.lose = Box::new(move |message| {
        if message.to == full {
            count.set(count.get() + message.entries.iter().map(|entry| entry.data.len()).sum::<usize>());
        }
        false
    });
    const TICKS: usize = 50;
    const LARGE: usize = 600_000;
    let mut slots = Vec::new();
    for at in 0..TICKS {
        if at < 8 {
            let put = PutRequest { key: "k".into(), value: vec![1; LARGE].into(), ..PutRequest::default() };
            let proposal = group.proposal(leader, InternalRaftRequest { put: Some(put), ..Default::default() });
            slots.push(group.enqueue(leader, proposal));
        }
        group.now += TICK;
        for member in group.members.values_mut() {
            member.node.step(Mono(group.now), Input::Tick { unix_millis: group.now / 1_000_000 });
        }
        for _ in 0..20 {
            group.turn();
        }
    }
    assert!(slots.iter().all(|slot| matches!(group.replies.get(slot), Some(Reply::Applied(Ok(_))))));
    assert!(sent.get() <= (slots.len() + TICKS) * 2 * LARGE, "{} bytes", sent.get());
    assert_eq!(group.get(full, "k").unwrap().len(), 0);

    group.members[&full].node.shared().set_disk_space(DiskSpace::Enough, 0);
    (0..5).for_each(|_| group.tick(&[1, 2, 3]));
    assert_eq!(group.get(full, "k").unwrap().len(), 1, "it catches up");
}

/// Proposals that arrive while the last batch is in flight form one batch, whichever member received them. It waits at
/// most 2 ms.
#[test]
fn a_leader_appends_one_batch_at_a_time() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let other = 1 + leader % 3;
    let batches = Rc::new(RefCell::new(Vec::new()));
    let watch = |lost: bool| {
        let batches = batches.clone();
        Box::new(move |message: &Message| {
            if message.to == other && message.r#type == MessageType::MsgApp as i32 && !message.entries.is_empty() {
                batches.borrow_mut().push(message.entries.len());
            }
            lost
        })
    };
    let enqueue = |group: &mut Group, at: u64| {
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        let proposal = group.proposal(at, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
        group.enqueue(at, proposal)
    };
    group.lose = watch(false);
    let first = enqueue(&mut group, leader);
    group.turn();
    let slots = [first, enqueue(&mut group, leader), enqueue(&mut group, leader), enqueue(&mut group, other)];
    group.settle();
    assert_eq!(batches.take(), [1, 3]);
    assert!(slots.iter().all(|slot| matches!(group.replies.get(slot), Some(Reply::Applied(Ok(_))))));

    // No follower responds, as with a high latency.
    group.lose = watch(true);
    for _ in 0..2 {
        enqueue(&mut group, leader);
        group.settle();
    }
    assert_eq!(batches.take(), [1]);
    group.now += 2_000_000;
    group.settle();
    assert_eq!(batches.take(), [1]);
}

/// A follower that only copies the log of a busy leader gets one message for each entry, and hears of the last commit a moment
/// later. One whose own caller waits hears of it at once.
#[test]
fn a_notice_of_a_commit_waits_for_the_next_entry_unless_somebody_needs_it() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let (busy, idle) = (1 + leader % 3, 1 + (leader + 1) % 3);
    let received = Rc::new(RefCell::new(Vec::new()));
    let seen = received.clone();
    group.lose = Box::new(move |message| {
        if message.r#type == MessageType::MsgApp as i32 {
            seen.borrow_mut().push((message.to, message.entries.len()));
        }
        false
    });
    let to = |id: u64| received.take().into_iter().filter(|(to, _)| *to == id).map(|(_, len)| len).collect::<Vec<_>>();
    group.pause();
    group.put(busy, "k", "0");
    received.take();
    for n in 1..=5 {
        let slot = group.put(busy, "k", &n.to_string());
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))), "without a pause");
    }
    let value = |group: &Group, id| group.members[&id].node.machine().store().revision();
    assert_eq!(value(&group, busy), value(&group, leader));
    assert!(value(&group, idle) < value(&group, leader));
    assert_eq!(to(idle), [1; 5]);
    group.pause();
    assert_eq!(value(&group, idle), value(&group, leader));
    assert_eq!(to(idle), [0]);
    // A read at that follower does not wait for the pause.
    group.put(leader, "k", "6");
    group.put(leader, "k", "7");
    assert!(value(&group, idle) < value(&group, leader));
    let read = group.submit(idle, Request::ReadIndex);
    assert!(matches!(group.replies.get(&read), Some(Reply::ReadReady(Ok(())))));
}

/// The read index requests of all followers that arrive during a round of heartbeats share the next one.
#[test]
fn reads_of_all_members_share_rounds() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    group.pause();
    let heartbeats = Rc::new(Cell::new(0));
    let seen = heartbeats.clone();
    group.lose = Box::new(move |message| {
        seen.set(seen.get() + usize::from(message.r#type == MessageType::MsgHeartbeat as i32));
        false
    });
    let first = group.enqueue(leader, Request::ReadIndex);
    group.turn();
    let others: Vec<u64> = [1, 2, 3].map(|id| group.enqueue(id, Request::ReadIndex)).into();
    group.settle();
    for read in others.into_iter().chain([first]) {
        assert!(matches!(group.replies.get(&read), Some(Reply::ReadReady(Ok(())))));
    }
    assert_eq!(heartbeats.get(), 4, "two rounds to two followers");
}

/// Pruning after a compaction runs in slices. Between them the thread is idle, and the node reports when the next one
/// is due.
#[test]
fn pruning_pauses_between_slices() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    for _ in 0..1500 {
        group.put(leader, "k", "v");
    }
    let revision = group.members[&leader].node.machine().store().revision();
    let compaction = Some(CompactionRequest { revision, physical: false });
    group.propose(leader, InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
    let node = &mut group.members.get_mut(&leader).unwrap().node;
    let mut slices = 1;
    while node.machine().store().pruned() < revision {
        let effects = node.advance(Mono(group.now));
        let wake_at = effects.wake_at.unwrap().0;
        assert!(!effects.busy && (group.now + 1..group.now + TICK).contains(&wake_at));
        group.now = wake_at;
        node.advance(Mono(group.now));
        slices += 1;
    }
    assert_eq!(slices, 3);
}

/// Entries that the leader no longer has in memory come from its log on disk. A snapshot is only sent if that fails, or
/// if the follower is further behind than a configured limit.
#[test]
fn a_follower_that_was_away_gets_what_it_missed_and_no_snapshot() {
    for (on_disk, beyond) in [(dolmen_node::LOG_DISK_BYTES, false), (0, false), (dolmen_node::LOG_DISK_BYTES, true)] {
        let mut group = Group::with(&|config| {
            (config.log_bytes, config.log_disk_bytes, config.snapshot_beyond) = (8 << 10, on_disk, beyond);
        });
        let leader = group.elect(&[1, 2, 3]);
        let away = 1 + leader % 3;
        let member = group.members.remove(&away).unwrap();
        let missed = group.members[&leader].node.raft().storage().last_index() + 1;
        for at in 0..200 {
            group.put(leader, &format!("k{at}"), &"v".repeat(1000));
        }
        assert!(group.members[&leader].node.raft().storage().first_index() > missed + 100, "memory is bounded");
        group.members.insert(away, member);
        for _ in 0..3 * ELECTION_TICKS {
            group.tick(&[1, 2, 3]);
        }
        let by_log = on_disk > 0 && !beyond;
        assert_eq!(group.get(away, "k199").unwrap().len(), usize::from(by_log));
        assert_eq!(group.snapshots > 0, !by_log);
    }
}

/// A follower hears one message later that an entry is committed, and the caller has its answer by then.
#[test]
fn acknowledged_writes_survive_forcing_a_new_cluster_on_a_follower() {
    // This also holds if the follower was removed and has not learned of that commit either.
    for removed in [false, true] {
        let mut group = Group::new();
        let leader = group.elect(&[1, 2, 3]);
        let survivor = 1 + leader % 3;
        group.put(leader, "before", "v");
        let commit = group.members[&leader].node.raft().basic_status().commit.get();
        group.lose = Box::new(move |message| message.to == survivor && message.commit > commit);
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        let put = group.proposal(leader, InternalRaftRequest { put: Some(put), ..Default::default() });
        let slot = group.enqueue(leader, put);
        if removed {
            let request = members::change(&group, leader, ConfChangeType::ConfChangeRemoveNode, survivor);
            group.enqueue(leader, request);
        }
        group.settle();
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
        assert_eq!(group.get(survivor, "k").unwrap().len(), 0, "it has not heard of that");
        let last = group.members[&survivor].node.raft().raft().last_index().get();
        assert_eq!(last, commit + 1 + u64::from(removed));

        group.members.clear();
        let disk = group.disks[&survivor].fork(0);
        group.members.insert(survivor, TestNode::begin(survivor, &disk, group.now, Bootstrap::Alone, &|_| {}));
        assert_eq!(group.elect(&[survivor]), survivor);
        group.tick(&[survivor]);
        assert_eq!(group.get(survivor, "k").unwrap().len(), 1);
        assert_eq!(group.members[&survivor].node.machine().membership().members.len(), 1);
    }
}

#[test]
fn malformed_entries_are_refused_before_they_reach_the_log() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let from = if leader == 1 { 2 } else { 1 };
    let before = group.members[&leader].node.raft().storage().last_index();
    let entry = |r#type: EntryType, data: &'static [u8]| Entry {
        r#type: r#type as i32,
        data: Bytes::from_static(data),
        ..Entry::default()
    };
    for bad in [
        entry(EntryType::EntryNormal, b"no request"),
        entry(EntryType::EntryConfChange, b"no change"),
        entry(EntryType::EntryConfChangeV2, b""),
        Entry { r#type: 77, ..Entry::default() },
    ] {
        for at in [leader, from] {
            let r#type = MessageType::MsgProp as i32;
            let message = Message { r#type, from, to: at, entries: vec![bad.clone()], ..Message::default() };
            group.members.get_mut(&at).unwrap().node.step(Mono(group.now), Input::Peer(message));
            group.settle();
        }
    }
    assert!(group.stopped.is_empty(), "{:?}", group.stopped);
    assert_eq!(group.members[&leader].node.raft().storage().last_index(), before);
    let slot = group.put(from, "k", "v");
    group.tick(&[1, 2, 3]);
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
}

#[test]
fn a_snapshot_that_raft_ignores_leaves_no_file() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let follower = if leader == 1 { 2 } else { 1 };
    let term = group.members[&leader].node.raft().basic_status().term.get();
    let now = Mono(group.now);
    let node = &mut group.members.get_mut(&follower).unwrap().node;
    // One snapshot is from an earlier term, and one covers entries that the member already has.
    for (number, (term, index)) in [(term - 1, 1_000), (term, 1)].into_iter().enumerate() {
        let metadata = Some(SnapshotMetadata { conf_state: None, index, term });
        let snapshot = Some(Snapshot { data: Bytes::new(), metadata });
        let r#type = MessageType::MsgSnap as i32;
        let message = Message { r#type, from: leader, to: follower, term, snapshot, ..Message::default() };
        let path = Path::new("/data/member/snap").join(format!("{number}.snap.db"));
        node.step(now, Input::PeerSnapshot(message, dolmen_node::ReceivedSnapshot::File(path.clone())));
        assert!(matches!(&node.advance(now).remove[..], [removed] if removed.file() == Some(&path)));
    }
}

/// Submits a put from the given connection.
fn put_from(group: &mut Group, at: u64, connection: u64, bytes: usize) -> u64 {
    let put = Some(PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..PutRequest::default() });
    let mut request = group.proposal(at, InternalRaftRequest { put, ..InternalRaftRequest::default() });
    let Request::Propose { sender, .. } = &mut request else { unreachable!() };
    sender.connection = connection;
    group.enqueue(at, request)
}

#[test]
fn a_small_write_overtakes_a_flood_through_any_member() {
    for (flooded, quiet) in [(0, 0), (0, 1), (1, 1), (1, 2)] {
        let mut group = Group::new();
        let leader = group.elect(&[1, 2, 3]);
        let member = |after_leader| (leader - 1 + after_leader) % 3 + 1;
        group.tick(&[1, 2, 3]);
        let flood: Vec<u64> = (0..20).map(|_| put_from(&mut group, member(flooded), 1, 500_000)).collect();
        group.turn();
        let small = put_from(&mut group, member(quiet), 2, 10);
        (0..10).for_each(|_| group.tick(&[1, 2, 3]));
        let revision = |slot: &u64| match &group.replies[slot] {
            Reply::Applied(Ok(Response::Put(put))) => put.header.unwrap().revision,
            _ => panic!("a put has failed"),
        };
        assert!(flood.iter().map(revision).is_sorted(), "a connection's writes keep their order");
        let ahead = flood.iter().filter(|slot| revision(slot) < revision(&small)).count();
        assert!(ahead <= 10, "{ahead} writes through {flooded} are ahead of one through {quiet}");
    }
}

#[test]
fn lost_proposals_hold_up_others_for_an_election_timeout_at_most() {
    let mut group = Group::new();
    let follower = group.elect(&[1, 2, 3]) % 3 + 1;
    group.tick(&[1, 2, 3]);
    group.lose = Box::new(|message| message.r#type == MessageType::MsgProp as i32);
    for _ in 0..5 {
        put_from(&mut group, follower, 1, 500_000);
    }
    group.settle();
    group.lose = Box::new(|_| false);
    let small = put_from(&mut group, follower, 2, 10);
    (0..=ELECTION_TICKS).for_each(|_| group.tick(&[1, 2, 3]));
    assert!(matches!(group.replies.get(&small), Some(Reply::Applied(Ok(_)))));
}

#[test]
fn a_watcher_gets_every_event_of_a_deletion_that_takes_several_turns() {
    let (mut group, leader, _) = super::slow_disks::settled(&|config| config.apply_bytes_per_turn = 200);
    for n in 0..50 {
        group.put(leader, &format!("k{n:02}"), "v");
    }
    // The first keys are deleted in an earlier turn than the last.
    let outbox = group.watch(leader, CreateRequest::new(KeyRange::parse("k00".into(), "k05".into())));
    let delete_range = Some(DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false });
    group.propose(leader, InternalRaftRequest { delete_range, ..InternalRaftRequest::default() });
    group.wait(1);
    assert_eq!(outbox.drain(100).frames.iter().map(|frame| frame.events).sum::<u32>(), 5);
}

#[test]
fn a_log_is_truncated_after_its_configured_size_and_sooner_on_a_full_disk() {
    use dolmen_node::LogRetention::{Configured, ForFollowers};

    for (retention, puts) in [(Configured, 16), (ForFollowers, 1)] {
        let (mut group, leader, _) = super::slow_disks::settled(&|config| config.log_bytes = 160_000);
        group.members[&leader].node.shared().set_log_retention(retention);
        group.wait(1);
        let before = group.handle(leader).marked();
        for _ in 0..puts {
            assert_eq!(group.handle(leader).marked(), before, "{retention:?}");
            group.put(leader, "k", &"v".repeat(10_000));
            group.wait(1);
        }
        assert!(group.handle(leader).marked() > before, "{retention:?}");
    }
}

/// The segments before the mark are deleted next, and a start needs one or the other.
#[test]
fn the_mark_that_releases_the_log_is_synced() {
    let (mut group, leader, _) = super::slow_disks::settled(&|_| {});
    group.hang(leader);
    group.members[&leader].node.shared().set_log_retention(dolmen_node::LogRetention::ForFollowers);
    group.tick(&[1, 2, 3]);
    let releasing: Vec<_> = group.hanging[&leader].iter().filter(|job| job.release.is_some()).collect();
    assert!(matches!(releasing[..], [job] if job.snapshot.is_some() && job.must_sync));
}

#[test]
fn a_follower_with_a_full_disk_learns_that_its_last_entry_is_committed() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let full = 1 + leader % 3;
    group.wait(1);
    group.lose = Box::new(move |message| message.to == full && message.entries.is_empty());
    group.put(leader, "k", "v");
    group.pause();
    assert!(group.get(full, "k").unwrap().is_empty());

    let node = &mut group.members.get_mut(&full).unwrap().node;
    node.shared().set_disk_space(DiskSpace::Out, 0);
    let (term, index) = (node.raft().term().get(), node.raft().raft().last_index().get());
    let kind = MessageType::MsgApp as i32;
    let append = Message {
        r#type: kind,
        from: leader,
        to: full,
        term,
        log_term: term,
        index,
        commit: index,
        ..Message::default()
    };
    node.step(Mono(group.now), Input::Peer(append));
    group.settle();
    assert_eq!(group.get(full, "k").unwrap().len(), 1);
}

#[test]
fn a_turn_reports_the_size_or_the_error_of_its_first_answer() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    group.wait(1);
    group.put(leader, "k", &"v".repeat(1000));
    let mut answer = |put: PutRequest| {
        group.propose(leader, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
        group.answers.remove(&leader).expect("the leader has applied it")
    };
    let size = answer(PutRequest { key: "k".into(), prev_kv: true, ..PutRequest::default() });
    assert!(matches!(size, Ok(Some(1000..1100))), "{size:?}");
    let refused = answer(PutRequest { key: "k".into(), lease: 7, ..PutRequest::default() });
    assert!(refused.is_err(), "{refused:?}");
}

#[test]
fn a_large_deletion_waits_for_a_store_that_is_behind() {
    const KEYS: usize = 4000;
    let mut group = Group::with(&|config| config.log_bytes = 2 << 20);
    let leader = group.elect(&[1, 2, 3]);
    let put = |number| {
        let put = PutRequest { key: format!("key/{number:02000}").into(), ..PutRequest::default() };
        RequestOp { request: Some(Op::RequestPut(put)) }
    };
    for first in (0..KEYS).step_by(100) {
        let txn = TxnRequest { success: (first..first + 100).map(put).collect(), ..TxnRequest::default() };
        group.propose(leader, InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() });
    }
    group.wait(1);

    group.hanging_stores.insert(leader, Vec::new());
    let all = DeleteRangeRequest { key: "key/".into(), range_end: "key0".into(), prev_kv: false };
    let slot = group.propose(leader, InternalRaftRequest { delete_range: Some(all), ..InternalRaftRequest::default() });
    let machine = group.members[&leader].node.machine();
    assert!(machine.is_busy() && !group.replies.contains_key(&slot));
    assert!(machine.store().log_ref().backlog_bytes() < 4 << 20);

    super::leading::resume_store(&mut group, leader);
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
}
