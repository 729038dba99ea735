//! Who leads when a member stops, hangs or dies.

use super::*;

#[test]
fn writes_go_on_when_leadership_cannot_be_handed_over() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let dead = if leader == 3 { 2 } else { 3 };
    let other = 6 - leader - dead;
    group.members.remove(&dead);
    group.submit(leader, Request::MoveLeader { target: id_of(dead) });
    let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
    let slot = group.propose(leader, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
    assert!(!group.replies.contains_key(&slot), "a leader that hands over proposes nothing");
    for _ in 0..2 * ELECTION_TICKS {
        group.tick(&[leader, other]);
    }
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))), "given up after an election timeout");
}

/// `--force-new-cluster` creates two clusters with the same id. A removal reported by the other cluster is ignored as
/// long as this one works.
#[test]
fn a_member_with_a_leader_does_not_believe_that_it_was_removed() {
    let mut group = Group::new();
    let told = |group: &mut Group, id: u64| {
        group.members.get_mut(&id).unwrap().node.step(Mono(group.now), Input::RemovedFromCluster);
        group.settle();
    };
    let leader = group.elect(&[1, 2, 3]);
    [1, 2, 3].into_iter().for_each(|id| told(&mut group, id));
    assert!(group.stopped.is_empty());
    // The others need a moment to elect another.
    group.members.remove(&leader);
    let left: Vec<u64> = group.members.keys().copied().collect();
    while group.leader().is_none() {
        group.tick(&left);
        left.iter().for_each(|id| told(&mut group, *id));
    }
    // Once it is alone, the last member believes that it was removed.
    let last = if group.leader() == Some(left[0]) { left[1] } else { left[0] };
    group.members.retain(|id, _| *id == last);
    for _ in 0..7 * ELECTION_TICKS {
        group.tick(&[last]);
    }
    told(&mut group, last);
    assert!(matches!(group.stopped.get(&last), Some(StopReason::Removed)));
}

#[test]
fn a_leader_whose_log_hangs_steps_down_and_recovers() {
    // Whether more writes follow the one that hangs.
    for busy in [false, true] {
        let mut group = Group::new();
        let old = group.elect(&[1, 2, 3]);
        group.hang(old);
        let stuck = group.put(old, "k", "v");
        for tick in 0..REQUEST_TIMEOUT * ELECTION_TICKS {
            if busy && tick % 3 == 0 {
                group.put(old, "l", "v");
            }
            group.tick(&[1, 2, 3]);
        }
        let new = group.members.iter().find(|(id, m)| **id != old && m.node.raft().is_leader()).map(|(id, _)| *id);
        let new = new.expect("another leads soon after a request timeout");
        let slot = group.put(new, "m", "v");
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
        assert!(group.replies.contains_key(&stuck), "a quorum holds it");
        group.recover(old);
        group.tick(&[1, 2, 3]);
        assert!(matches!(group.replies.get(&stuck), Some(Reply::Applied(Ok(_)))), "done, and once");
        assert_eq!(group.get(old, "m").unwrap().len(), 1);
        group.submit(new, Request::MoveLeader { target: id_of(old) });
        group.tick(&[1, 2, 3]);
        assert_eq!(group.leader(), Some(old), "it is as good as any");
    }
}

#[test]
fn a_leader_stays_when_everybodys_log_hangs() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let term = group.members[&leader].node.raft().term().get();
    for id in [1, 2, 3] {
        group.hang(id);
    }
    group.put(leader, "k", "v");
    group.wait(2 * REQUEST_TIMEOUT);
    let slot = group.put(leader, "k", "v");
    assert_eq!((group.leader(), group.members[&leader].node.raft().term()), (Some(leader), Term::new(term)));
    for id in [1, 2, 3] {
        group.recover(id);
    }
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
}

/// The log and the store may be on different disks. The store's backlog is in memory, so a leader keeps working until
/// that reaches its limit.
#[test]
fn a_leader_whose_store_hangs_steps_down_unless_all_stores_hang() {
    let value = "v".repeat(10_000);
    for hanging in [1, 3] {
        let mut group = Group::with(&|config| config.store_backlog_bytes = 50_000);
        all_are_dolmens(&mut group);
        let old = group.elect(&[1, 2, 3]);
        let term = group.members[&old].node.raft().term().get();
        for id in (1..=3).filter(|id| hanging == 3 || *id == old) {
            group.hanging_stores.insert(id, Vec::new());
        }
        let slots: Vec<u64> = put_many(&mut group, old, 10);
        let waiting: Vec<u64> = slots.into_iter().filter(|slot| !group.replies.contains_key(slot)).collect();
        assert!((1..=6).contains(&waiting.len()), "some are taken, and then no more");
        let forwarded = group.put(old % 3 + 1, "forwarded", "v");
        for _ in 0..2 * ELECTION_TICKS {
            group.tick(&[1, 2, 3]);
        }
        let leader = group.leader().expect("somebody leads");
        if hanging == 3 {
            assert_eq!((leader, group.members[&old].node.raft().term()), (old, Term::new(term)));
            let last = group.put(old, "k", "v");
            group.wait(REQUEST_TIMEOUT);
            for slot in waiting.into_iter().chain([last]) {
                assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Err(RequestError::TooManyRequests)))));
            }
            continue;
        }
        assert_ne!(leader, old, "another leads within two election timeouts");
        let slot = group.put(leader, "m", &value);
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
        resume_store(&mut group, old);
        assert_eq!(group.get(old, "m").unwrap().len(), 1, "it catches up");
        for slot in waiting.iter().chain([&forwarded]) {
            assert!(matches!(group.replies.get(slot), Some(Reply::Applied(Ok(_)))));
        }
    }
}

fn put_many(group: &mut Group, id: u64, count: usize) -> Vec<u64> {
    (0..count).map(|_| group.put(id, "k", &"v".repeat(10_000))).collect()
}

pub(super) fn resume_store(group: &mut Group, id: u64) {
    for job in group.hanging_stores.remove(&id).unwrap() {
        let done = job.run().unwrap();
        group.members.get_mut(&id).unwrap().node.step(Mono(group.now), Input::StoreDone(done));
    }
    (0..5).for_each(|_| group.tick(&[1, 2, 3]));
}

#[test]
fn no_write_fails_while_a_store_is_briefly_behind() {
    for (slow, entry) in (1..=3).flat_map(|slow| (1..=3).map(move |entry| (slow, entry))) {
        let mut group = Group::with(&|config| config.store_backlog_bytes = 50_000);
        let leader = group.elect(&[1, 2, 3]);
        group.hanging_stores.insert(slow, Vec::new());
        let slots: Vec<u64> = put_many(&mut group, entry, 20);
        group.tick(&[1, 2, 3]);
        let waits = !group.replies.contains_key(&slots[19]);
        assert_eq!(waits, slow == leader || slow == entry, "store {slow}, writes at {entry}");
        resume_store(&mut group, slow);
        let succeeded = slots.iter().filter(|slot| matches!(group.replies.get(slot), Some(Reply::Applied(Ok(_)))));
        assert_eq!((succeeded.count(), group.leader()), (20, Some(leader)), "store {slow}, writes at {entry}");
    }
}

#[test]
fn the_first_election_comes_earlier_when_ticks_are_advanced() {
    let ticks_until_elected = |advance: bool| {
        let mut group = Group::new();
        for member in group.members.values_mut().filter(|_| advance) {
            member.node.step(Mono(group.now), Input::AdvanceElection);
        }
        let elected = (0..100).find(|_| {
            group.tick(&[1, 2, 3]);
            group.leader().is_some()
        });
        elected.expect("a leader")
    };
    assert!(ticks_until_elected(true) < ticks_until_elected(false));
}

/// Tells all remaining members that a member's process has died.
fn report_death(group: &mut Group, id: u64) {
    group.members.remove(&id);
    for member in group.members.values_mut() {
        member.node.step(Mono(group.now), Input::PeerGone(id_of(id)));
    }
    group.settle();
}

/// Advances the time without ticking.
fn pass(group: &mut Group, ticks: u64) {
    for _ in 0..ticks {
        group.now += TICK;
        group.settle();
    }
}

#[test]
fn a_leader_whose_process_has_died_is_replaced_without_a_timeout() {
    let mut group = Group::new();
    let old = group.elect(&[1, 2, 3]);
    report_death(&mut group, old);
    pass(&mut group, 50);
    let new = group.leader().expect("no tick has passed, but a moment");
    let slot = group.put(new, "k", "v");
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
}

#[test]
fn a_leader_is_expected_throughout_a_quick_election_but_not_without_a_quorum() {
    let mut group = Group::new();
    let old = group.elect(&[1, 2, 3]);
    let all_expect = |group: &Group| group.members.values().all(|member| member.node.shared().expects_leader());
    report_death(&mut group, old);
    assert_eq!(group.leader(), None);
    for _ in 0..50 {
        assert!(all_expect(&group));
        pass(&mut group, 1);
    }
    let new = group.leader().expect("a leader");
    report_death(&mut group, new);
    pass(&mut group, ELECTION_TICKS as u64);
    assert!(!all_expect(&group));
}

/// The clients of a stopping leader may reach a follower before the first message of its successor does.
#[test]
fn followers_expect_a_leader_during_a_transfer() {
    let mut group = Group::new();
    let old = group.elect(&[1, 2, 3]);
    let followers = [1 + old % 3, 1 + (old + 1) % 3];
    group.lose = Box::new(|message| message.r#type == MessageType::MsgVoteResp as i32);
    group.submit(old, Request::MoveLeader { target: id_of(followers[0]) });
    group.settle();
    for id in followers {
        assert_eq!(group.handle(id).status().leader, None);
        assert!(group.handle(id).follows_soon());
    }
}

#[test]
fn a_leader_that_others_hear_is_not_deposed_by_a_hint() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let term = group.members[&leader].node.raft().term().get();
    let misled = if leader == 1 { 2 } else { 1 };
    for _ in 0..3 {
        let node = &mut group.members.get_mut(&misled).unwrap().node;
        node.step(Mono(group.now), Input::PeerGone(id_of(leader)));
        group.settle();
        pass(&mut group, 100);
        for _ in 0..2 * ELECTION_TICKS {
            group.tick(&[1, 2, 3]);
        }
        assert_eq!((group.leader(), group.members[&leader].node.raft().term()), (Some(leader), Term::new(term)));
        let slot = group.put(misled, "k", "v");
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))), "it has heard the leader again");
    }
}

/// A put that was pending at a leader that died is applied exactly once by the next leader, without a retry by its
/// caller.
#[test]
fn a_proposal_pending_at_a_dead_leader_is_applied_once() {
    // Whether the leader had replicated the entry before it died.
    for arrived in [false, true] {
        let mut group = Group::new();
        let old = group.elect(&[1, 2, 3]);
        all_are_dolmens(&mut group);
        let at = if old == 1 { 2 } else { 1 };
        let lost = if arrived { MessageType::MsgAppResp } else { MessageType::MsgProp };
        group.lose = Box::new(move |message| message.r#type == lost as i32);
        let slot = group.put(at, "k", "v");
        assert!(!group.replies.contains_key(&slot));
        group.lose = Box::new(|_| false);
        report_death(&mut group, old);
        pass(&mut group, 50);
        assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))), "arrived: {arrived}");
        let found = group.get(at, "k").unwrap();
        let kv = dolmen_proto::mvccpb::KeyValue::decode(found[0].clone()).unwrap();
        assert_eq!(kv.version, 1);
    }
}

/// An etcd member may apply a forwarded proposal at any time, so the caller is told that the outcome is unknown.
#[test]
fn nothing_is_proposed_again_in_a_cluster_with_an_etcd_member() {
    let mut group = Group::new();
    let old = group.elect(&[1, 2, 3]);
    all_are_dolmens(&mut group);
    let at = if old == 1 { 2 } else { 1 };
    let member = &mut group.members.get_mut(&at).unwrap().node;
    member.step(Mono(group.now), Input::PeerIsDolmen(id_of(old), false));
    group.lose = Box::new(|message| message.r#type == MessageType::MsgProp as i32);
    let slot = group.put(at, "k", "v");
    group.lose = Box::new(|_| false);
    group.members.remove(&old);
    let rest: Vec<u64> = group.members.keys().copied().collect();
    group.elect(&rest);
    group.tick(&rest);
    assert!(!group.replies.contains_key(&slot));
    group.now += 6_000_000_000;
    group.tick(&rest);
    let Some(Reply::Applied(Err(error))) = group.replies.get(&slot) else { panic!("an answer") };
    assert_eq!(*error, RequestError::TimeoutLeaderFailure);
}

/// A forwarded proposal is valid only in the term in which it was forwarded, and only at the member that received it.
#[test]
fn a_proposal_is_valid_for_one_term_and_forwarded_only_once() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let term = group.members[&leader].node.raft().term().get();
    let (follower, other) = if leader == 1 { (2, 3) } else { (1, if leader == 2 { 3 } else { 2 }) };
    let last = |group: &Group| dolmen_raft::Storage::last_index(group.members[&leader].node.raft().storage());
    let passed_on = |to, sent_term| Message {
        r#type: MessageType::MsgProp as i32,
        from: other,
        to,
        entries: vec![dolmen_proto::raftpb::Entry::default()],
        sent_term,
        ..Message::default()
    };
    let before = last(&group);
    for (to, sent_term, taken) in
        [(leader, term - 1, 0), (leader, term + 1, 0), (follower, term, 0), (leader, term, 1), (leader, 0, 2)]
    {
        let node = &mut group.members.get_mut(&to).unwrap().node;
        node.step(Mono(group.now), Input::Peer(passed_on(to, sent_term)));
        group.settle();
        assert_eq!(last(&group) - before, taken, "passed to {to} in term {sent_term}");
    }
}

/// The other members write constantly, so neither the leader nor the store is ever idle.
#[test]
fn a_member_stops_under_load() {
    let mut group = Group::new();
    let first = group.elect(&[1, 2, 3]);
    group.put(first, "k", "v");
    let handed_over = group.submit(first, Request::HandOver);
    assert!(matches!(group.replies.get(&handed_over), Some(Reply::Done(Ok(())))));
    let second = group.leader().unwrap();
    assert_ne!(first, second);
    let nothing_to_do = group.submit(first, Request::HandOver);
    assert!(matches!(group.replies.get(&nothing_to_do), Some(Reply::Done(Ok(())))));

    group.members.get_mut(&first).unwrap().node.step(Mono(group.now), Input::Stop { transfer: true });
    for turn in 0.. {
        let put = PutRequest { key: "l".into(), ..PutRequest::default() };
        let put = group.proposal(second, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
        group.enqueue(second, put);
        group.turn();
        if group.stopped.contains_key(&first) {
            break;
        }
        assert!(turn < 20, "it waits for an end of the writes");
    }
    assert!(matches!(group.stopped[&first], StopReason::Asked));
}

#[test]
fn a_member_answers_no_pre_vote_in_the_turn_in_which_it_has_voted() {
    let mut group = Group::new();
    group.settle();
    let answers = Rc::new(Cell::new(0));
    let counted = answers.clone();
    group.lose = Box::new(move |message| {
        counted.set(counted.get() + usize::from(message.r#type == MessageType::MsgPreVoteResp as i32));
        true
    });
    let ask = |group: &mut Group, kind: MessageType, from, term| {
        let request = Message { r#type: kind as i32, from, to: 1, term, log_term: 4, index: 100, ..Message::default() };
        group.members.get_mut(&1).unwrap().node.step(Mono(group.now), Input::Peer(request));
    };
    ask(&mut group, MessageType::MsgVote, 2, 5);
    ask(&mut group, MessageType::MsgPreVote, 3, 6);
    group.settle();
    assert_eq!(answers.get(), 0);
    ask(&mut group, MessageType::MsgPreVote, 3, 6);
    group.settle();
    assert_eq!(answers.get(), 1, "the vote is durable now");
}

#[test]
fn a_leader_wakes_up_for_the_answer_of_a_follower_that_it_probes() {
    let (mut group, leader, [follower, _]) = super::slow_disks::settled(&|_| {});
    let (now, node) = (Mono(group.now), &mut group.members.get_mut(&leader).unwrap().node);
    let kind = MessageType::MsgHeartbeatResp;
    let answer = Input::Peer(Message { r#type: kind as i32, from: follower, to: leader, ..Message::default() });
    assert!(node.advance(now).deferrable.covers(&answer));
    node.step(now, Input::Unreachable(id_of(follower)));
    assert!(!node.advance(now).deferrable.covers(&answer));
}

/// With two votes of one member, a term could have two leaders.
#[test]
fn a_vote_survives_a_restart_in_the_term_of_the_last_entry() {
    let (mut group, leader, followers) = super::slow_disks::settled(&|_| {});
    let term = group.members[&leader].node.raft().term();
    for id in [leader].into_iter().chain(followers) {
        group.members.remove(&id);
        let restarted = TestNode::start(id, &group.disks[&id], group.now);
        let state = restarted.node.raft().storage().hard_state();
        assert_eq!((state.term, state.vote), (term.get(), leader), "member {id}");
    }
}

#[test]
fn a_follower_of_a_leader_need_not_wake_up_for_its_log() {
    let (mut group, _, [follower, _]) = super::slow_disks::settled(&|_| {});
    let effects = group.members.get_mut(&follower).unwrap().node.advance(Mono(group.now));
    assert!(effects.deferrable.covers(&Input::WalDone(dolmen_node::WalJob::default())));
}

#[test]
fn a_write_that_times_out_across_an_election_says_so() {
    let (mut group, leader, [at, _]) = super::slow_disks::settled(&|_| {});
    group.members.remove(&leader);
    group.lose = Box::new(|_| true);
    group.wait(3);
    let put = group.put(at, "k", "v");
    group.lose = Box::new(|message| message.r#type == MessageType::MsgAppResp as i32);
    group.wait(REQUEST_TIMEOUT);
    assert!(matches!(group.replies.get(&put), Some(Reply::Applied(Err(RequestError::TimeoutLeaderFailure)))));
}

#[test]
fn a_write_that_times_out_under_one_leader_blames_no_election() {
    let (mut group, _, [at, _]) = super::slow_disks::settled(&|_| {});
    group.lose = Box::new(|message| message.r#type == MessageType::MsgProp as i32);
    let put = group.put(at, "k", "v");
    group.wait(REQUEST_TIMEOUT);
    let Some(Reply::Applied(Err(error))) = group.replies.get(&put) else { panic!("an error") };
    assert!(matches!(error, RequestError::Timeout | RequestError::TimeoutConnectionLost), "{error:?}");
}
