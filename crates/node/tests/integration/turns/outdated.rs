//! A member whose state may be outdated does not answer from it.

use super::*;

/// A group that has agreed on a leader; also that leader and a follower.
fn settled() -> (Group, u64, u64) {
    let mut group = Group::new();
    let leader = group.elect(&[1, 2, 3]);
    group.wait(1);
    (group, leader, leader % 3 + 1)
}

#[test]
fn a_member_that_returns_with_an_older_copy_of_its_disk_stops() {
    let (mut group, leader, follower) = settled();
    let older = group.disks[&follower].fork(9);
    group.put(leader, "key", "acknowledged");
    group.wait(1);

    group.members.insert(follower, TestNode::start(follower, &older, group.now));
    group.wait(1);
    assert!(matches!(group.stopped.get(&follower), Some(StopReason::Fatal(_))), "{:?}", group.stopped);
    assert_eq!((group.stopped.len(), group.leader()), (1, Some(leader)));
}

#[test]
fn a_follower_leaves_renewals_and_transfers_to_the_leader() {
    let (mut group, leader, follower) = settled();
    let lease_grant = Some(LeaseGrantRequest { id: 42, ttl: 60 });
    group.propose(leader, InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
    group.pause();
    for request in [
        Request::LeaseRenew { id: lease(42) },
        Request::LeaseTimeToLive { id: lease(42), keys: false },
        Request::MoveLeader { target: id_of(follower) },
    ] {
        let slot = group.submit(follower, request);
        let Some(Reply::LeaseRenewed(Err(error)) | Reply::LeaseTimeToLive(Err(error)) | Reply::Done(Err(error))) =
            group.replies.get(&slot)
        else {
            panic!("request {slot} is not refused");
        };
        assert_eq!(*error, RequestError::NotLeader { leader: Some(id_of(leader)) });
    }
    assert_eq!(group.leader(), Some(leader));
}
