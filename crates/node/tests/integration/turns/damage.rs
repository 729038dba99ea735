//! Corrupted records, and stores that cannot be read.

use super::*;

const DAMAGE: &str = "cannot make a snapshot: the record of revision 5.0 does not match";

#[test]
fn a_follower_that_can_make_no_snapshot_stops() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let follower = if leader == 1 { 2 } else { 1 };
    group.damage(follower);
    group.settle();
    assert!(matches!(&group.stopped[&follower], StopReason::Fatal(what) if what == DAMAGE));
    assert_eq!(group.leader(), Some(leader), "the others go on");
}

#[test]
fn a_leader_with_a_damaged_store_hands_over_before_it_stops() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    group.put(leader, "k", "v");
    group.damage(leader);
    let refused = group.put(leader, "k", "w");
    assert!(matches!(group.replies.get(&refused), Some(Reply::Applied(Err(RequestError::Stopped)))));
    // No tick has passed: nobody waited for an election.
    let StopReason::Fatal(what) = &group.stopped[&leader] else { panic!("it says what it found") };
    assert_eq!(what, DAMAGE);
    let next = group.leader().expect("leadership was handed over");
    let slot = group.put(next, "k", "x");
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
}

#[test]
fn a_damaged_leader_that_cannot_hand_over_stops_all_the_same() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    group.lose = Box::new(|message| message.r#type == MessageType::MsgTimeoutNow as i32);
    group.damage(leader);
    let read = group.submit(leader, Request::ReadIndex);
    assert!(matches!(group.replies.get(&read), Some(Reply::ReadReady(Err(RequestError::Stopped)))));
    let mut ticks = 0;
    while group.stopped.is_empty() {
        ticks += 1;
        assert!(ticks <= ELECTION_TICKS, "it waits no longer than the others' election would take");
        assert_eq!(group.members[&leader].node.damage(), Some(DAMAGE));
        group.tick(&[1, 2, 3]);
    }
    assert!(ticks > 1, "it has tried");
    assert!(matches!(&group.stopped[&leader], StopReason::Fatal(what) if what == DAMAGE));
    let rest: Vec<u64> = group.members.keys().copied().collect();
    group.lose = Box::new(|_| false);
    assert_ne!(group.elect(&rest), leader);

    // If no follower is caught up, no transfer is attempted.
    let last = group.leader().unwrap();
    group.members.retain(|id, _| *id == last);
    for _ in 0..2 * ELECTION_TICKS {
        group.tick(&[last]);
    }
    group.damage(last);
    group.settle();
    assert!(group.stopped.contains_key(&last));
}

/// Requests whose outcome depends on a damaged value, and their effect.
fn decided_by(key: &'static str) -> [InternalRaftRequest; 3] {
    let op = |request| RequestOp { request: Some(request) };
    let write = || op(Op::RequestPut(PutRequest { key: "b".into(), value: "w".into(), ..PutRequest::default() }));
    let keep = PutRequest { key: key.into(), ignore_value: true, ..PutRequest::default() };
    let txn = |txn| InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() };
    let same = Compare {
        key: key.into(),
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(value(key).into())),
        ..Compare::default()
    };
    [
        txn(TxnRequest { compare: vec![same], success: vec![write()], ..TxnRequest::default() }),
        txn(TxnRequest { success: vec![write(), op(Op::RequestPut(keep.clone()))], ..TxnRequest::default() }),
        InternalRaftRequest { put: Some(keep), ..InternalRaftRequest::default() },
    ]
}

/// A member that needs a damaged value to go on waits until it is repaired. Meanwhile another one leads, and nobody sees half
/// of the request.
#[test]
fn an_entry_waits_for_a_damaged_value_that_it_depends_on() {
    for request in decided_by("a") {
        let mut group = Group::new();
        let leader = group.elect(&[1, 2, 3]);
        group.put(leader, "a", &value("a"));
        let payload = group.get(leader, "a").unwrap().remove(0);
        let record = Revision::new(dolmen_mvcc::KeyValueRef::decode(&payload).unwrap().mod_revision, 0);
        group.corrupt(leader, &["a"]);

        let slot = group.propose(leader, request.clone());
        let next = group.leader().expect("no tick has passed: leadership was handed over");
        assert_ne!(next, leader);
        let seen = group.members[&leader].node.machine().store().revision();
        for _ in 0..20 * ELECTION_TICKS {
            group.put(next, "other", "goes on");
            group.tick(&[1, 2, 3]);
        }
        assert!(!group.replies.contains_key(&slot) && group.stopped.is_empty(), "{:?}", group.stopped);
        assert_eq!(group.members[&leader].node.machine().store().revision(), seen, "{request:?}");
        assert!(group.get(leader, "a").is_err() && group.get(leader, "b").unwrap().is_empty());

        // The record is reported for repair.
        assert!(!group.members[&leader].node.machine().store().reader().damaged().is_empty());
        group
            .members
            .get_mut(&leader)
            .unwrap()
            .node
            .step(Mono(group.now), Input::Repair(vec![(record, Some(payload))]));
        for _ in 0..200 {
            group.tick(&[1, 2, 3]);
        }
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))), "{request:?}");
        for key in ["a", "b", "other"] {
            assert_eq!(group.get(leader, key).unwrap(), group.get(next, key).unwrap(), "{request:?}");
        }
    }
}

#[test]
fn a_value_that_nobody_repairs_stops_the_member_in_the_end() {
    for request in decided_by("a") {
        let mut group = Group::new();
        let leader = group.elect(&[1, 2, 3]);
        group.put(leader, "a", &value("a"));
        group.corrupt(leader, &["a"]);
        group.propose(leader, request);
        group.now += 299_000_000_000;
        group.tick(&[1, 2, 3]);
        assert!(group.stopped.is_empty(), "{:?}", group.stopped);
        group.now += 2_000_000_000;
        for _ in 0..2 * ELECTION_TICKS {
            group.tick(&[1, 2, 3]);
        }
        let Some(StopReason::Fatal(what)) = group.stopped.get(&leader) else { panic!("it waits for ever") };
        assert!(what.contains("does not match its checksum"), "{what}");
        assert_eq!(group.members.len(), 2);
        for member in group.members.values() {
            assert!(member.node.machine().store().revision() > 40, "the others have applied it");
        }
    }
}

/// Covers everything that reads a damaged record only for a response, or does not need its value: requests are applied
/// as on the other members, watchers wait for the repair, and the member keeps running.
#[test]
fn a_member_survives_damage_that_affects_no_outcome() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let other = 1 + leader % 3;
    let keys = ["a0", "a1", "a2", "a3", "a4", "a5", "a6"];
    let mut records = Vec::new();
    for key in keys {
        group.put(leader, key, &value(key));
        group.pause();
        let payload = group.get(other, key).unwrap().remove(0);
        let modified = dolmen_mvcc::KeyValueRef::decode(&payload).unwrap().mod_revision;
        records.push((Revision::new(modified, 0), Some(payload)));
    }
    group.corrupt(leader, &keys);

    // Watch all keys with previous values, from now and from the beginning; also watch undamaged data.
    let now = group.watch(leader, CreateRequest { prev_kv: true, ..CreateRequest::new(KeyRange::From("a".into())) });
    let all = CreateRequest { start_revision: 1, ..CreateRequest::new(KeyRange::From("a".into())) };
    let past = group.watch(leader, all);
    let well = CreateRequest { start_revision: 1, ..CreateRequest::new(KeyRange::Single("other".into())) };
    let well = group.watch(leader, well);
    assert!(events(&well) >= 40);

    let put = |key: &str| PutRequest { key: key.to_owned().into(), value: "new".into(), ..PutRequest::default() };
    let delete = |key: &str| DeleteRangeRequest { key: key.to_owned().into(), prev_kv: true, ..Default::default() };
    let compare = |target, union| Compare { key: "a6".into(), target, target_union: Some(union), ..Compare::default() };
    let op = |request| RequestOp { request: Some(request) };
    let shows = TxnRequest {
        success: vec![
            op(Op::RequestPut(PutRequest { prev_kv: true, ..put("a3") })),
            op(Op::RequestRange(RangeRequest { key: "a4".into(), ..RangeRequest::default() })),
            op(Op::RequestDeleteRange(delete("a5"))),
        ],
        ..TxnRequest::default()
    };
    let decides = TxnRequest {
        compare: vec![
            compare(CompareTarget::Lease as i32, TargetUnion::Lease(0)),
            compare(CompareTarget::Version as i32, TargetUnion::Version(1)),
        ],
        success: vec![op(Op::RequestPut(put("a6")))],
        ..TxnRequest::default()
    };
    let none = InternalRaftRequest::default;
    let requests = [
        (false, InternalRaftRequest { put: Some(PutRequest { prev_kv: true, ..put("a0") }), ..none() }),
        (true, InternalRaftRequest { put: Some(PutRequest { ignore_lease: true, ..put("a1") }), ..none() }),
        (false, InternalRaftRequest { delete_range: Some(delete("a2")), ..none() }),
        (false, InternalRaftRequest { txn: Some(shows), ..none() }),
        (true, InternalRaftRequest { txn: Some(decides), ..none() }),
    ];
    for (whole, request) in requests {
        let slot = group.propose(leader, request.clone());
        let answer = match group.replies.remove(&slot) {
            Some(Reply::Applied(Ok(Response::Unread(unread)))) => unread.finish().is_ok(),
            Some(Reply::Applied(Ok(_))) => true,
            _ => panic!("no answer to {request:?}: {:?}", group.stopped),
        };
        assert_eq!(answer, whole, "{request:?}");
    }
    for _ in 0..200 {
        group.tick(&[1, 2, 3]);
    }
    assert!(group.stopped.is_empty() && group.members[&leader].node.damage().is_none(), "{:?}", group.stopped);
    for key in keys.iter().filter(|key| **key != "a4") {
        assert_eq!(group.get(leader, key).unwrap(), group.get(other, key).unwrap());
    }
    assert_eq!((events(&now), events(&past)), (0, 0), "better nothing than a part");

    // The records are reported for repair, and after the repair all events arrive.
    assert!(!group.members[&leader].node.machine().store().reader().damaged().is_empty());
    group.members.get_mut(&leader).unwrap().node.step(Mono(group.now), Input::Repair(records));
    for _ in 0..400 {
        group.tick(&[1, 2, 3]);
    }
    assert_eq!(group.get(leader, "a4").unwrap(), group.get(other, "a4").unwrap());
    assert!(group.members[&leader].node.machine().store().reader().damaged().is_empty());
    assert_eq!(events(&now), 6);
    assert!(events(&past) >= 40 + 7 + 6);
}

/// Drains the outbox; returns the number of events.
fn events(outbox: &Outbox) -> u32 {
    std::iter::repeat_with(|| outbox.drain(100).frames)
        .take_while(|frames| !frames.is_empty())
        .flatten()
        .map(|frame| frame.events)
        .sum()
}
