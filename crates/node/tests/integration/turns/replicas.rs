//! Three voters and a learner.

use super::*;

const LEARNER: u64 = 4;
const ALL: [u64; 4] = [1, 2, 3, LEARNER];

/// A group whose learner has caught up, and its leader.
fn with_learner(read_replica: bool) -> (Group, u64) {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let request = members::change(&group, leader, ConfChangeType::ConfChangeAddLearnerNode, LEARNER);
    group.submit(leader, request);
    let role = if read_replica { dolmen_node::Role::ReadReplica } else { dolmen_node::Role::Member };
    let settings = |config: &mut Config| config.role = role;
    group.members.insert(LEARNER, TestNode::begin(LEARNER, &SimDisk::new(4), group.now, Bootstrap::Join, &settings));
    ticks(&mut group, 3);
    assert_eq!(known_leader(&group), leader);
    (group, leader)
}

fn ticks(group: &mut Group, count: usize) {
    (0..count).for_each(|_| group.tick(&ALL));
}

fn known_leader(group: &Group) -> u64 {
    group.members[&LEARNER].node.raft().basic_status().leader_id
}

#[test]
fn a_read_request_of_a_learner_does_not_confirm_the_leader() {
    let (mut group, leader) = with_learner(true);
    let read = group.submit(LEARNER, Request::ReadIndex);
    assert!(matches!(group.replies.get(&read), Some(Reply::ReadReady(Ok(())))));
    group.lose = Box::new(move |message| ![leader, LEARNER].contains(&message.to));
    let read = group.submit(LEARNER, Request::ReadIndex);
    ticks(&mut group, 2);
    assert!(group.members[&leader].node.raft().is_leader() && !group.replies.contains_key(&read));
}

#[test]
fn only_a_replica_forgets_a_silent_leader() {
    for read_replica in [false, true] {
        let (mut group, leader) = with_learner(read_replica);
        for _ in 0..3 * ELECTION_TICKS {
            group.tick(&ALL);
            assert_eq!(known_leader(&group), leader);
        }
        group.lose = Box::new(|message| message.to == LEARNER);
        ticks(&mut group, ELECTION_TICKS + 1);
        assert_eq!(known_leader(&group), if read_replica { 0 } else { leader });
        group.lose = Box::new(|_| false);
        ticks(&mut group, 2);
        assert_eq!(known_leader(&group), leader);
    }
}

#[test]
fn a_replica_that_gets_heartbeats_and_no_entries_lags_until_it_has_caught_up() {
    let (mut group, leader) = with_learner(true);
    let lags = |group: &Group| group.members[&LEARNER].node.shared().lags();
    let timeout = (common::config(LEARNER, 3).request_timeout_nanos() / TICK) as usize;
    ticks(&mut group, timeout + 2 * ELECTION_TICKS);
    assert!(!lags(&group));
    group.lose = Box::new(|message| message.to == LEARNER && message.r#type == MessageType::MsgApp as i32);
    group.put(leader, "k", "v");
    ticks(&mut group, timeout + 2 * ELECTION_TICKS);
    assert!(lags(&group) && known_leader(&group) == leader);
    group.lose = Box::new(|_| false);
    ticks(&mut group, ELECTION_TICKS);
    assert!(!lags(&group));
    assert_eq!(group.get(LEARNER, "k").unwrap().len(), 1);
}

/// An etcd member that is the only voter confirms reads with an index from before its restart.
#[test]
fn a_learner_answers_no_read_before_it_has_applied_an_entry_of_the_leaders_term() {
    let (mut group, old) = with_learner(true);
    let (leader, asked) = (old % 3 + 1, Rc::new(RefCell::new(None)));
    let noted = asked.clone();
    group.lose = Box::new(move |message| {
        let is_read = message.from == LEARNER && message.r#type == MessageType::MsgReadIndex as i32;
        if is_read {
            noted.replace(Some(message.entries.clone()));
        }
        is_read || message.to == LEARNER && message.r#type == MessageType::MsgApp as i32
    });
    group.submit(old, Request::MoveLeader { target: id_of(leader) });
    ticks(&mut group, 3);
    assert_eq!(known_leader(&group), leader);
    group.put(leader, "k", "v");

    let read = group.submit(LEARNER, Request::ReadIndex);
    let learner = &mut group.members.get_mut(&LEARNER).unwrap().node;
    let outdated = Message {
        r#type: MessageType::MsgReadIndexResp as i32,
        from: leader,
        to: LEARNER,
        term: learner.raft().term().get(),
        index: learner.machine().applied().get(),
        entries: asked.take().expect("the learner has asked"),
        ..Message::default()
    };
    learner.step(Mono(group.now), Input::Peer(outdated));
    group.settle();
    assert!(!group.replies.contains_key(&read));

    group.lose = Box::new(|message| message.r#type == MessageType::MsgReadIndex as i32);
    ticks(&mut group, 3);
    assert!(matches!(group.replies.get(&read), Some(Reply::ReadReady(Ok(())))));
    assert_eq!(group.get(LEARNER, "k").unwrap().len(), 1);
}
