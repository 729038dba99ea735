//! Changes of the membership among three members.

use dolmen_machine::{ApplyError, ConfChangeContext, Response};
use dolmen_node::{Member, alone};

use super::*;

/// A membership change to submit at member `at`.
pub(super) fn change(group: &Group, at: u64, kind: ConfChangeType, node_id: u64) -> Request {
    let is_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
    let member = Member { is_learner, ..Member::new(id_of(node_id), vec![format!("http://n{node_id}:2380")]) };
    let context = ConfChangeContext { max_learners: Some(2), ..ConfChangeContext::new(member) }.to_json();
    let id = group.members[&at].node.shared().next_id();
    Request::ChangeMembers { change: ConfChange { id, r#type: kind as i32, node_id, context } }
}

/// The members that a change was answered with.
fn members_of(reply: Option<&Reply>) -> Vec<u64> {
    match reply {
        Some(Reply::Applied(Ok(Response::Members(members)))) => members.iter().map(|member| member.id.get()).collect(),
        Some(Reply::Applied(Err(error))) => panic!("refused: {error}"),
        _ => panic!("not answered"),
    }
}

#[test]
fn changes_submitted_at_different_members_are_serialized() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let follower = if leader == 1 { 2 } else { 1 };
    let slots: Vec<u64> = [(leader, 4), (follower, 5), (follower, 5), (leader, 6)]
        .into_iter()
        .map(|(at, id)| {
            let request = change(&group, at, ConfChangeType::ConfChangeAddLearnerNode, id);
            group.enqueue(at, request)
        })
        .collect();
    for _ in 0..3 {
        group.tick(&[1, 2, 3]);
    }
    let mut refused = 0;
    for slot in slots {
        match group.replies.get(&slot) {
            Some(Reply::Applied(Ok(Response::Members(_)))) => {}
            Some(Reply::Applied(Err(RequestError::Apply(ApplyError::MemberExists | ApplyError::TooManyLearners)))) => {
                refused += 1;
            }
            _ => panic!("a change was neither made nor refused"),
        }
    }
    assert_eq!(refused, 2, "one is there twice, one is too many");
    for member in group.members.values() {
        assert_eq!(member.node.machine().conf_state().learners.len(), 2);
        assert_eq!(member.node.raft().progress().count(), 5, "raft works with what the log has decided");
    }
}

#[test]
fn a_leader_that_is_removed_hands_over_first() {
    for (through_follower, beside_etcd) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut group = Group::new();
        if !beside_etcd {
            all_are_dolmens(&mut group);
        }
        let old = group.elect(&[1, 2, 3]);
        let others: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != old).collect();
        let at = if through_follower { others[0] } else { old };
        let request = change(&group, at, ConfChangeType::ConfChangeRemoveNode, old);
        let slot = group.submit(at, request);
        group.tick(&[1, 2, 3]);
        let new = group.leader().expect("nobody waits for an election");
        assert_ne!(new, old);
        group.tick(&[1, 2, 3]);
        assert_eq!(members_of(group.replies.get(&slot)), others);
        for _ in 0..=100 {
            group.tick(&[1, 2, 3]);
        }
        assert!(matches!(group.stopped.get(&old), Some(StopReason::Removed)), "it has learned of it from its log");
        let put = group.put(new, "k", "v");
        group.tick(&others);
        assert!(matches!(group.replies.get(&put), Some(Reply::Applied(Ok(_)))));
    }
}

#[test]
fn a_leader_that_removes_itself_answers_though_its_disk_is_slow() {
    for beside_etcd in [false, true] {
        let mut group = Group::new();
        if !beside_etcd {
            all_are_dolmens(&mut group);
        }
        let old = group.elect(&[1, 2, 3]);
        let others: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != old).collect();
        group.tick(&[1, 2, 3]);
        group.hang(old);
        let request = change(&group, old, ConfChangeType::ConfChangeRemoveNode, old);
        let slot = group.submit(old, request);
        group.tick(&[1, 2, 3]);
        assert_ne!(group.leader(), Some(old));
        group.recover(old);
        (0..2).for_each(|_| group.tick(&[1, 2, 3]));
        assert_eq!(members_of(group.replies.get(&slot)), others);
    }
}

#[test]
fn a_member_whose_disk_hangs_for_good_can_ask_for_its_own_removal() {
    let mut group = Group::new();
    all_are_dolmens(&mut group);
    let old = group.elect(&[1, 2, 3]);
    group.tick(&[1, 2, 3]);
    group.hang(old);
    let request = change(&group, old, ConfChangeType::ConfChangeRemoveNode, old);
    group.submit(old, request);
    (0..20).for_each(|_| group.tick(&[1, 2, 3]));
    let new = group.leader().expect("another member leads");
    assert!(!group.members[&new].node.machine().conf_state().voters.contains(&old));
}

#[test]
fn only_the_leader_knows_how_far_a_learner_has_come() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let follower = if leader == 1 { 2 } else { 1 };
    let request = change(&group, leader, ConfChangeType::ConfChangeAddLearnerNode, 4);
    group.submit(leader, request);
    let mut ask = |at, id| {
        let slot = group.submit(at, Request::LearnerReady { id: id_of(id) });
        match group.replies.remove(&slot) {
            Some(Reply::Done(answer)) => answer,
            _ => panic!("another answer"),
        }
    };
    assert_eq!(ask(follower, 4), Err(RequestError::NotLeader { leader: Some(id_of(leader)) }));
    assert_eq!(ask(leader, 4), Err(RequestError::LearnerNotReady));
    assert_eq!(ask(leader, 9), Err(RequestError::Apply(ApplyError::MemberNotFound)));
    assert_eq!(ask(leader, follower), Ok(()));
}

/// Reads need no confirmation at the only member, once it has applied everything that it acknowledged before it
/// started, and until a second member is added.
#[test]
fn only_a_single_member_reads_without_confirmation() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let alone = |group: &Group| group.members[&leader].node.shared().leads_alone();
    for other in [1, 2, 3].into_iter().filter(|id| *id != leader) {
        group.tick(&[1, 2, 3]);
        assert!(!alone(&group));
        let request = change(&group, leader, ConfChangeType::ConfChangeRemoveNode, other);
        group.submit(leader, request);
        group.pause();
    }
    assert!(alone(&group));
    // The next value is in the log, but not in the store.
    group.hanging_stores.insert(leader, Vec::new());
    let put = group.put(leader, "k", "v");
    assert!(matches!(group.replies.get(&put), Some(Reply::Applied(Ok(_)))));
    let disk = group.disks[&leader].clone();
    group.members.retain(|id, _| *id != leader);
    group.hanging_stores.clear();
    group.members.insert(leader, TestNode::start(leader, &disk, group.now));
    let mut turns = 0;
    while !alone(&group) {
        assert!(turns < 1000, "it never leads");
        if !group.turn() {
            group.now += TICK;
            let tick = Input::Tick { unix_millis: group.now / 1_000_000 };
            group.members.get_mut(&leader).unwrap().node.step(Mono(group.now), tick);
        }
        turns += 1;
    }
    assert!(turns > 1, "it has to lead first");
    assert_eq!(group.get(leader, "k").unwrap().len(), 1);
    // A learner counts too: as a read replica, it may acknowledge a write that its leader has not applied yet.
    for (kind, id, stays) in [
        (ConfChangeType::ConfChangeAddLearnerNode, 4, false),
        (ConfChangeType::ConfChangeRemoveNode, 4, true),
        (ConfChangeType::ConfChangeAddNode, 5, false),
    ] {
        let request = change(&group, leader, kind, id);
        group.enqueue(leader, request);
        for _ in 0..20 {
            group.turn();
            let members = &group.members[&leader].node.machine().membership().members;
            assert_eq!(alone(&group), members.len() == 1, "from the turn on in which it applies the change");
        }
        assert_eq!(alone(&group), stays);
    }
}

#[test]
fn a_rescued_member_refuses_the_others_from_its_first_turn() {
    let mut group = Group::new();
    group.elect(&[1, 2, 3]);
    (0..5).for_each(|_| group.tick(&[1, 2, 3]));
    group.members.clear();
    let mut rescued = TestNode::begin(1, &group.disks[&1], group.now, Bootstrap::Alone, &|_| {});
    let (peers, removed) = rescued.node.advance(Mono(group.now)).peers.unwrap();
    assert_eq!((peers.len(), removed), (0, vec![id_of(2), id_of(3)]));
}

#[test]
fn a_rescue_jumps_once_wherever_its_start_is_interrupted() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    group.put(leader, "stored", "v");
    group.hanging_stores.insert(leader, Vec::new());
    group.put(leader, "logged", "v");
    group.members.clear();
    let log = dolmen_revlog::Options { segment_bytes: 4096, ..Default::default() };
    let options = common::options(Bootstrap::Join, log, 1 << 16);
    let jump = alone::Jump { fork: 3, revision: 1_001_000_000, term: 2000 };
    alone::jump_at_next_start(&group.disks[&leader], &options.layout, jump).unwrap();
    // The stored sample of this format.
    let marker = dolmen_env::Disk::read(&group.disks[&leader], &options.layout.member.join("force-new-cluster"));
    assert_eq!(marker.unwrap(), b"v1 3 1001000000 2000\n");
    let start =
        |disk: &SimDisk| dolmen_node::start(Arc::new(disk.clone()), &options, common::config(leader, 3), Mono(0));
    for shape in dolmen_env::PowerLoss::ALL {
        for calls in 0.. {
            let disk = group.disks[&leader].fork(calls);
            disk.inject(dolmen_env::Fault::CrashAfter { calls });
            let is_complete = start(&disk).is_ok();
            disk.power_loss(shape);
            disk.clear_faults();
            let Started { node, .. } = start(&disk).unwrap();
            let (machine, store) = (node.machine(), node.machine().store());
            assert_eq!(
                (store.revision(), store.compact_revision(), store.keys()),
                (jump.revision, Some(jump.revision), 2)
            );
            assert!(machine.applied_term().get() >= jump.term && machine.membership().members.len() == 1);
            assert_eq!(machine.timeline().map(|it| (it.fork, it.revision)), Some((Some(jump.fork), jump.revision)));
            // No member can replay the log across the jump.
            let mark = Wal::newest_mark(&disk, &options.layout.wal, machine.applied()).unwrap().unwrap();
            assert_eq!(mark.index, machine.applied().get());
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn a_removed_member_stays_connected_for_a_second_and_is_then_refused() {
    let (mut group, leader, [removed, other]) = super::slow_disks::settled(&|_| {});
    let request = change(&group, leader, ConfChangeType::ConfChangeRemoveNode, removed);
    let slot = group.submit(leader, request);
    let peers = |group: &Group| {
        let (connected, refused) = &group.peers[&leader];
        (connected.iter().map(|peer| peer.id.get()).collect::<Vec<_>>(), refused.clone())
    };
    group.wait(9);
    assert!(!members_of(group.replies.get(&slot)).contains(&removed));
    assert_eq!(peers(&group), (vec![other, removed], Vec::new()));
    group.wait(2);
    assert_eq!(peers(&group), (vec![other], vec![id_of(removed)]));
}
