//! Members that are ahead of their logs, leaders that hand over by themselves, and stalled writes.

use dolmen_node::Stall;

use super::*;

const MS: u64 = 1_000_000;
/// A little more than a request timeout, in election timeouts.
const REQUEST_TIMEOUT: usize = 54;

/// A settled group, its leader, and its followers.
fn settled(settings: &dyn Fn(&mut Config)) -> (Group, u64, [u64; 2]) {
    let mut group = Group::with(settings);
    all_are_dolmens(&mut group);
    let leader = group.elect(&[1, 2, 3]);
    group.wait(1);
    (group, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

impl Group {
    fn wait(&mut self, election_timeouts: usize) {
        (0..election_timeouts * ELECTION_TICKS).for_each(|_| self.tick(&[1, 2, 3]));
    }

    fn write_for(&mut self, election_timeouts: usize) {
        for _ in 0..election_timeouts {
            self.put(1, "k", "v");
            self.wait(1);
        }
    }

    fn serves(&mut self, at: u64) -> bool {
        let (put, read) = (self.put(at, "k", "v"), self.submit(at, Request::ReadIndex));
        matches!(self.replies.remove(&put), Some(Reply::Applied(Ok(_))))
            && matches!(self.replies.remove(&read), Some(Reply::ReadReady(Ok(()))))
    }

    fn stall(&self, at: u64) -> Option<Stall> {
        self.members[&at].node.shared().stall()
    }

    fn stored(&self, at: u64) -> dolmen_types::Index {
        self.members[&at].node.machine().store().log_ref().durable_index()
    }

    fn term(&self) -> Term {
        self.members[&1].node.raft().term()
    }
}

#[test]
fn a_follower_whose_log_hangs_serves_through_lost_messages_and_a_new_leader() {
    let (mut group, leader, [sick, other]) = settled(&|_| {});
    let stored = group.stored(sick);
    group.hang(sick);
    assert!((0..1500).all(|_| group.serves(sick)), "more appends than the leader's window, between two heartbeats");
    assert!(group.hanging[&sick].len() <= Config::WAL_JOBS);

    group.lose = Box::new(move |message| message.to == sick);
    assert!(group.serves(leader));
    group.lose = Box::new(|_| false);
    group.wait(1);
    assert!(group.serves(sick));

    group.submit(leader, Request::MoveLeader { target: id_of(other) });
    group.wait(REQUEST_TIMEOUT);
    assert_eq!(group.leader(), Some(other));
    assert!(group.serves(sick));
    assert_eq!((group.stall(sick), group.stored(sick)), (None, stored), "the store waits for the log");

    group.recover(sick);
    group.wait(1);
    assert_eq!(group.stored(sick), group.stored(other));
}

#[test]
fn what_a_follower_has_only_received_commits_nothing() {
    let (mut group, leader, [sick, other]) = settled(&|_| {});
    group.hang(sick);
    assert!(group.serves(sick));
    group.members.remove(&other);
    let put = group.put(leader, "k", "v");
    group.wait(3);
    assert!(!group.replies.contains_key(&put));
    group.wait(REQUEST_TIMEOUT);
    assert_eq!((group.stall(leader), group.stall(sick)), (Some(Stall::Commit), Some(Stall::Log)));
    group.recover(sick);
    group.wait(2);
    assert_eq!((group.stall(leader), group.stall(sick)), (None, None));
}

#[test]
fn a_member_that_loses_power_while_ahead_of_its_log_catches_up() {
    let (mut group, leader, [sick, _]) = settled(&|_| {});
    group.hang(sick);
    assert!(group.serves(sick));
    group.wait(2);
    group.members.remove(&sick);
    group.hanging.clear();
    group.members.insert(sick, Turned::start(sick, &group.disks[&sick], group.now));
    assert!(group.get(sick, "k").unwrap().is_empty());
    group.wait(1);
    assert_eq!(group.get(sick, "k").unwrap(), group.get(leader, "k").unwrap());
}

#[test]
fn a_follower_at_its_memory_limit_refuses_writes_at_once() {
    let (mut group, leader, [sick, _]) = settled(&|config| config.store_backlog_bytes = 50_000);
    group.hang(sick);
    for _ in 0..20 {
        group.put(leader, "k", &"v".repeat(10_000));
        group.tick(&[1, 2, 3]);
    }
    group.wait(3);
    assert_eq!((group.stall(sick), group.stall(leader)), (Some(Stall::Log), None));
    let put = group.put(sick, "k", "v");
    assert!(matches!(group.replies.get(&put), Some(Reply::Applied(Err(RequestError::NoLeader)))));
    group.recover(sick);
    group.wait(2);
    assert!(group.serves(sick));
}

#[test]
fn a_follower_whose_log_hangs_stalls_when_its_leader_sends_no_more_entries() {
    let (mut group, leader, [sick, _]) = settled(&|_| {});
    group.hang(sick);
    assert!(group.serves(sick));
    // What a leader of etcd sends into a full window.
    let raft = group.members[&sick].node.raft();
    let (term, index) = (raft.term().get(), raft.committed().get());
    let append = Message {
        r#type: MessageType::MsgApp as i32,
        from: leader,
        to: sick,
        term,
        log_term: term,
        index,
        commit: index + 1,
        ..Message::default()
    };
    group.members.get_mut(&sick).unwrap().node.step(Mono(group.now), Input::Peer(append));
    group.wait(REQUEST_TIMEOUT);
    assert_eq!(group.stall(sick), Some(Stall::Log));
}

#[test]
fn lost_proposals_are_a_stall_only_while_they_go_on() {
    let (mut group, _, [follower, _]) = settled(&|_| {});
    let proposals = move |message: &Message| message.r#type == MessageType::MsgProp as i32;
    group.lose = Box::new(proposals);
    group.put(follower, "k", "v");
    group.lose = Box::new(|_| false);
    for _ in 0..2 * REQUEST_TIMEOUT {
        group.wait(1);
        assert_eq!(group.stall(follower), None);
    }
    group.lose = Box::new(proposals);
    group.put(follower, "k", "v");
    group.wait(2 * REQUEST_TIMEOUT);
    assert_eq!(group.stall(follower), Some(Stall::Commit), "long after its caller has given up");
    group.lose = Box::new(|_| false);
    group.wait(2);
    assert_eq!(group.stall(follower), None);
}

#[test]
fn a_leader_hands_over_only_to_a_much_faster_disk() {
    for (millis, moves) in [([50, 50, 1], true), ([300, 200, 100], false), ([10, 1, 1], false)] {
        let (mut group, leader, [one, other]) = settled(&|_| {});
        let term = group.term();
        group.sync_nanos = [leader, one, other].into_iter().zip(millis.map(|millis| millis * MS)).collect();
        group.write_for(5);
        assert_eq!(group.leader(), Some(leader), "{millis:?}: not at once");
        group.write_for(100);
        let expected = if moves { (Some(other), term.next()) } else { (Some(leader), term) };
        assert_eq!((group.leader(), group.term()), expected, "{millis:?}");
    }
}

#[test]
fn one_slow_sync_of_an_idle_leader_moves_nothing() {
    let (mut group, leader, _) = settled(&|_| {});
    group.sync_nanos.insert(leader, 500 * MS);
    group.write_for(1);
    group.wait(30);
    assert_eq!(group.leader(), Some(leader));
}

#[test]
fn the_highest_priority_leads_unless_it_is_slow_or_was_asked_not_to() {
    let (mut group, ..) = settled(&|config| config.leader_priority = config.member_id.get() as i32);
    group.wait(12);
    assert_eq!(group.leader(), Some(3));

    group.sync_nanos.insert(3, 100 * MS);
    let term = group.term();
    group.write_for(400);
    assert_eq!((group.leader(), group.term()), (Some(2), term.next()));
    group.sync_nanos.insert(3, MS);
    group.write_for(15);
    assert_eq!(group.leader(), Some(3));

    group.submit(3, Request::MoveLeader { target: id_of(2) });
    group.wait(290);
    assert_eq!(group.leader(), Some(2));
    group.wait(25);
    assert_eq!(group.leader(), Some(3));
}
