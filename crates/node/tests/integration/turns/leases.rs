//! Leases across changes of the leader.

use super::*;

#[test]
fn a_new_leader_does_not_deny_a_lease_that_it_has_not_applied_yet() {
    let mut group = Group::new();
    let old = group.elect(&[1, 2, 3]);
    for _ in 0..3 {
        group.tick(&[1, 2, 3]);
    }
    // The followers store the grant and do not hear that it is committed.
    group.lose = Box::new(move |message| message.from == old && message.entries.is_empty());
    let lease_grant = Some(LeaseGrantRequest { id: 42, ttl: 60 });
    let slot = group.propose(old, InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
    assert!(matches!(group.replies.get(&slot), Some(Reply::Applied(Ok(_)))));
    group.members.remove(&old);
    // One of them becomes the leader, but gets no acknowledgements for its appends.
    group.lose = Box::new(|message| message.r#type == MessageType::MsgAppResp as i32);
    let rest: Vec<u64> = group.members.keys().copied().collect();
    let new = group.elect(&rest);
    assert!(!group.members[&new].node.machine().lessor().contains(lease(42)), "the grant is not applied yet");
    let renewed = group.submit(new, Request::LeaseRenew { id: lease(42) });
    let asked = group.submit(new, Request::LeaseTimeToLive { id: lease(42), keys: false });
    assert!(!group.replies.contains_key(&renewed) && !group.replies.contains_key(&asked));
    group.lose = Box::new(|_| false);
    for _ in 0..3 {
        group.tick(&rest);
    }
    assert!(matches!(group.replies.get(&renewed), Some(Reply::LeaseRenewed(Ok(60)))));
    let Some(Reply::LeaseTimeToLive(Ok(Some(left)))) = group.replies.get(&asked) else { panic!("an answer") };
    assert_eq!(left.granted_ttl, 60);
}

#[test]
fn other_threads_renew_leases_only_while_leadership_is_certain() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    for _ in 0..3 {
        group.tick(&[1, 2, 3]);
    }
    let lease_grant = Some(LeaseGrantRequest { id: 42, ttl: 60 });
    group.propose(leader, InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
    let renew = |group: &Group, at: u64, later: u64| {
        group.members[&at].node.shared().renew_lease(lease(42), Mono(group.now + later))
    };
    assert_eq!(renew(&group, leader, 2 * TICK), Some(60));
    let follower = group.members.keys().copied().find(|id| *id != leader).unwrap();
    assert_eq!(renew(&group, follower, 0), None, "only the leader knows deadlines");
    assert_eq!(renew(&group, leader, 3 * TICK), None, "this process may have been paused, and replaced");
    group.now += 5 * TICK;
    group.lose = Box::new(|_| true);
    group.tick(&[leader]);
    assert_eq!(renew(&group, leader, 0), None, "it was paused, and no quorum has said that it leads");
    let asked = group.submit(leader, Request::LeaseTimeToLive { id: lease(42), keys: true });
    assert!(!group.replies.contains_key(&asked), "what it knows of a lease may be old as well");
    group.lose = Box::new(|_| false);
    for _ in 0..3 {
        group.tick(&[1, 2, 3]);
    }
    assert!(matches!(group.replies.get(&asked), Some(Reply::LeaseTimeToLive(Ok(_)))));
    assert_eq!(renew(&group, leader, 0), Some(60));

    // A leader that is asked to stop renews nothing; neither does one that was replaced.
    group.submit(leader, Request::MoveLeader { target: id_of(follower) });
    group.tick(&[1, 2, 3]);
    assert_eq!(group.leader(), Some(follower));
    assert_eq!(renew(&group, leader, 0), None);
    let renewed = group.submit(follower, Request::LeaseRenew { id: lease(42) });
    assert!(matches!(group.replies.get(&renewed), Some(Reply::LeaseRenewed(Ok(60)))));
    assert_eq!(renew(&group, follower, 0), Some(60));
    let left = group.members[&follower].node.machine().lessor().remaining(lease(42), Mono(group.now)).unwrap();
    assert!(
        left.as_secs() >= 60 && left.subsec_nanos() > 0,
        "the old leader may have renewed it a moment ago: {left:?}"
    );
    let stopping = &mut group.members.get_mut(&follower).unwrap().node;
    stopping.step(Mono(group.now), Input::Stop { transfer: false });
    stopping.advance(Mono(group.now));
    assert_eq!(renew(&group, follower, 0), None);
}

/// What a leader decided about a lease and could not propose is forgotten with its leadership: the next leader may have
/// renewed the lease since (etcd issue 17465).
#[test]
fn a_leader_that_was_replaced_revokes_nothing() {
    let mut group = Group::new();
    let old = group.elect(&[1, 2, 3]);
    for _ in 0..3 {
        group.tick(&[1, 2, 3]);
    }
    let lease_grant = Some(LeaseGrantRequest { id: 42, ttl: 1 });
    group.propose(old, InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
    let target = if old == 1 { 2 } else { 1 };
    // While it hands over nothing is proposed, and the lease expires meanwhile.
    group.lose = Box::new(|message| message.r#type == MessageType::MsgTimeoutNow as i32);
    group.submit(old, Request::MoveLeader { target: id_of(target) });
    group.now += 3_000_000_000;
    group.tick(&[old]);
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != old).collect();
    group.lose = Box::new(move |message| message.from == old && message.r#type != MessageType::MsgProp as i32);
    for _ in 0..10 * ELECTION_TICKS {
        group.tick(&others);
        if others.iter().any(|id| group.members[id].node.raft().is_leader()) {
            break;
        }
    }
    group.lose = Box::new(|_| false);
    for _ in 0..3 {
        group.tick(&[1, 2, 3]);
    }
    assert_ne!(group.leader(), Some(old));
    for (id, member) in &group.members {
        assert!(member.node.machine().lessor().contains(lease(42)), "n{id} holds the lease that the new leader keeps");
    }
}

#[test]
fn deletions_by_a_lease_have_the_time_of_its_expiry() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    while group.now < 2_000_000_000 {
        group.tick(&[1, 2, 3]);
    }
    let grant = Some(LeaseGrantRequest { id: 42, ttl: 5 });
    group.propose(leader, InternalRaftRequest { lease_grant: grant, ..InternalRaftRequest::default() });
    let (put, time) = (PutRequest { key: "k".into(), lease: 42, ..PutRequest::default() }, group.now / 1_000_000);
    group.propose(leader, InternalRaftRequest { put: Some(put), time, ..InternalRaftRequest::default() });
    while group.members[&leader].node.machine().store().revision() == 2 {
        assert!(group.now / 1_000_000 < time + 60_000, "the lease does not end");
        group.tick(&[1, 2, 3]);
    }
    let ended = group.now / 1_000_000;
    group.tick(&[1, 2, 3]);
    for member in group.members.values() {
        let times = member.node.machine().times();
        assert_eq!((times.time_of(2), times.time_of(3)), (time, ended));
        assert_eq!((times.revision_at(ended - 1), times.revision_at(ended)), (Some(2), Some(3)));
    }
}

#[test]
fn a_leader_that_applies_late_does_not_renew_a_revoked_lease() {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    let follower = leader % 3 + 1;
    (0..3).for_each(|_| group.tick(&[1, 2, 3]));
    for id in [42, 43] {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 60 });
        group.propose(leader, InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
    }
    // A membership change, and all that follows it, waits for the leader's own log.
    group.hang(leader);
    let change = members::change(&group, follower, ConfChangeType::ConfChangeAddLearnerNode, 4);
    group.submit(follower, change);
    let lease_revoke = Some(dolmen_proto::etcdserverpb::LeaseRevokeRequest { id: 42 });
    let revoke = group.propose(follower, InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() });
    assert!(matches!(group.replies.get(&revoke), Some(Reply::Applied(Ok(_)))));
    assert!(group.members[&leader].node.machine().lessor().contains(lease(42)));

    assert_eq!(group.members[&leader].node.shared().renew_lease(lease(42), Mono(group.now)), None);
    let renewed = group.submit(leader, Request::LeaseRenew { id: lease(42) });
    let asked = group.submit(leader, Request::LeaseTimeToLive { id: lease(42), keys: false });
    let other = group.submit(leader, Request::LeaseRenew { id: lease(43) });
    assert!(matches!(group.replies.get(&other), Some(Reply::LeaseRenewed(Ok(60)))), "other leases do not wait");
    group.recover(leader);
    assert!(matches!(group.replies.get(&renewed), Some(Reply::LeaseRenewed(Ok(0)))));
    assert!(matches!(group.replies.get(&asked), Some(Reply::LeaseTimeToLive(Ok(None)))));
}

fn grant(group: &mut Group, at: u64, id: i64, ttl: i64) {
    let lease_grant = Some(LeaseGrantRequest { id, ttl });
    group.propose(at, InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
}

#[test]
fn a_leader_that_was_not_paused_renews_without_asking_the_others() {
    let (mut group, leader, _) = super::slow_disks::settled(&|_| {});
    grant(&mut group, leader, 42, 60);
    group.lose = Box::new(|_| true);
    group.tick(&[1, 2, 3]);
    let renewed = group.submit(leader, Request::LeaseRenew { id: lease(42) });
    assert!(matches!(group.replies.get(&renewed), Some(Reply::LeaseRenewed(Ok(60)))));
}

#[test]
fn the_list_of_leases_has_a_new_one_at_once() {
    let (mut group, leader, _) = super::slow_disks::settled(&|_| {});
    for (id, expected) in [(1, &[lease(1)][..]), (2, &[lease(1), lease(2)])] {
        grant(&mut group, leader, id, 60 * id);
        let asked = group.submit(leader, Request::Leases);
        let Some(Reply::Leases(listed)) = group.replies.get(&asked) else { panic!("an answer") };
        assert_eq!(&listed[..], expected);
    }
}

#[test]
fn the_renewal_of_an_expired_lease_is_answered_as_soon_as_that_is_revoked() {
    let (mut group, leader, followers) = super::slow_disks::settled(&|_| {});
    grant(&mut group, leader, 42, 2);
    followers.into_iter().for_each(|id| group.hang(id));
    group.wait(23);
    let renewed = group.submit(leader, Request::LeaseRenew { id: lease(42) });
    assert!(!group.replies.contains_key(&renewed));
    followers.into_iter().for_each(|id| group.recover(id));
    group.wait(1);
    assert!(!group.members[&leader].node.machine().lessor().contains(lease(42)));
    assert!(matches!(group.replies.get(&renewed), Some(Reply::LeaseRenewed(Ok(0)))));
}

#[test]
fn leases_expire_at_the_same_rate_with_every_heartbeat_interval() {
    const SECOND: u64 = 1_000_000_000;
    const LEASES: usize = 2000;
    for tick_nanos in [TICK, SECOND / 10, SECOND / 2, 2 * SECOND] {
        let mut group = Group::with(&|config| config.tick_nanos = tick_nanos);
        let leader = group.elect(&[1, 2, 3]);
        for id in 1..=LEASES as i64 {
            let lease_grant = Some(LeaseGrantRequest { id, ttl: 45 });
            let proposal = group.proposal(leader, InternalRaftRequest { lease_grant, ..Default::default() });
            group.enqueue(leader, proposal);
        }
        group.settle();
        let deadline = group.now + 45 * SECOND;
        let mut revoked_by = |time: u64| {
            while group.now < time {
                let is_tick = (group.now + TICK).is_multiple_of(tick_nanos);
                group.tick(if is_tick { &[1, 2, 3] } else { &[] });
            }
            LEASES - group.members[&leader].node.machine().lessor().len()
        };
        let revoked = [0, SECOND / 2, SECOND].map(|after| revoked_by(deadline - TICK + after));
        assert_eq!(revoked, [0, 500, 1000], "a tick of {tick_nanos} ns");
    }
}
