//! Who counts for a commit, an election or a read, also while the membership changes.

use dolmen_proto::raftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeV2};

use super::*;
use ConfChangeType::*;

fn elect(voters: &[u64], learners: &[u64], adjust: impl Fn(&mut Config)) -> Group {
    let mut group = Group::new(voters, learners, adjust);
    group.node(1).campaign().unwrap();
    group.settle();
    assert!(group.node(1).is_leader());
    group
}

/// Whether a proposal of the leader, member 1, is committed.
fn commits(group: &mut Group) -> bool {
    group.node(1).propose(Bytes::from_static(b"x")).unwrap();
    group.settle();
    group.beat(1);
    group.node(1).committed() == group.node(1).raft().last_index()
}

fn joint(changes: &[(ConfChangeType, u64)]) -> ConfChangeV2 {
    let single = |&(kind, node_id): &(ConfChangeType, u64)| ConfChangeSingle { r#type: kind as i32, node_id };
    ConfChangeV2 {
        transition: ConfChangeTransition::JointExplicit as i32,
        changes: changes.iter().map(single).collect(),
        ..ConfChangeV2::default()
    }
}

#[test]
fn nine_voters_commit_with_five() {
    let mut group = elect(&[1, 2, 3, 4, 5, 6, 7, 8, 9], &[], |_| {});
    group.lose = |message| message.to > 4;
    assert!(!commits(&mut group));
    group.lose = |message| message.to > 5;
    assert!(commits(&mut group));
}

#[test]
fn learners_do_not_keep_a_leader_in_office() {
    let mut group = elect(&[1, 2, 3], &[4, 5], |_| {});
    group.lose = |message| matches!(message.to, 2 | 3);
    group.node(1).read_index(Bytes::from_static(b"r"));
    assert!(!commits(&mut group));
    assert!(group.node(1).has_unconfirmed_reads());
    for _ in 0..20 {
        group.beat(1);
    }
    assert!(!group.node(1).is_leader());
    assert_eq!(group.reads(1), []);
}

#[test]
fn the_vote_of_a_learner_elects_nobody() {
    let mut group = Group::new(&[1, 2, 3], &[4], |config| config.pre_vote = false);
    group.lose = |_| true;
    group.node(1).campaign().unwrap();
    group.settle();
    group.node(1).step(message(MsgVoteResp, 4, 1, TERM)).unwrap();
    assert_eq!(group.node(1).role(), Role::Candidate);
    group.node(1).step(message(MsgVoteResp, 2, 1, TERM)).unwrap();
    assert!(group.node(1).is_leader());
}

#[test]
fn a_voter_that_never_campaigns_still_votes_and_acknowledges() {
    let mut group = elect(&[1, 2], &[], |config| config.never_campaigns = config.id == 2);
    assert!(commits(&mut group));
    group.node(2).step(message(MsgTimeoutNow, 1, 2, TERM)).unwrap();
    group.node(2).campaign().unwrap();
    for _ in 0..20 {
        group.node(2).tick();
    }
    assert_eq!((group.node(2).role(), group.node(2).term().get()), (Role::Follower, TERM));
}

#[test]
fn a_removal_commits_what_the_remaining_voters_have() {
    let mut group = elect(&[1, 2, 3, 4], &[], |_| {});
    group.lose = |message| message.to == 4 || message.to == 3 && message.entries.iter().any(|entry| entry.index > 4);
    group.node(1).propose_conf_change(&change(ConfChangeRemoveNode, 4)).unwrap();
    group.node(1).propose(Bytes::from_static(b"x")).unwrap();
    group.settle();
    assert_eq!(group.node(3).raft().last_index(), Index::new(4));
    assert_eq!(group.node(2).committed(), Index::new(5));
}

#[test]
fn a_leader_that_steps_down_on_its_removal_answers_no_waiting_read() {
    let mut group = Group::led(|config| config.step_down_on_removal = true);
    group.lose = |message| is(message, MsgHeartbeatResp);
    group.node(1).read_index(Bytes::from_static(b"r"));
    group.node(1).propose_conf_change(&change(ConfChangeRemoveNode, 1)).unwrap();
    assert!(group.node(1).is_changing_members() && group.node(1).has_unconfirmed_reads());
    group.settle();
    assert_eq!(group.node(1).role(), Role::Follower);
    assert!(!group.node(1).has_unconfirmed_reads());
    assert_eq!(group.reads(1), []);
}

#[test]
fn a_transfer_ends_with_the_removal_of_its_target() {
    let mut group = Group::led(|_| {});
    group.lose = |message| message.to == 3;
    group.node(1).propose_conf_change(&change(ConfChangeRemoveNode, 3)).unwrap();
    group.node(1).transfer_leader(3);
    assert_eq!(group.node(1).propose(Bytes::from_static(b"x")), Err(Error::ProposalDropped));
    group.settle();
    assert!(commits(&mut group));
}

#[test]
fn a_demoted_voter_counts_until_the_joint_state_ends() {
    let mut group = elect(&[1, 2], &[3], |_| {});
    group.node(1).propose_conf_change_v2(&joint(&[(ConfChangeAddLearnerNode, 2), (ConfChangeAddNode, 3)])).unwrap();
    group.settle();
    group.lose = |message| message.to == 2;
    assert!(!commits(&mut group));
    group.lose = |message| message.to == 3;
    assert!(!commits(&mut group));

    group.lose = |_| false;
    group.node(1).propose_conf_change_v2(&ConfChangeV2::default()).unwrap();
    assert!(commits(&mut group));
    assert!(group.node(2).raft().is_learner());
    group.lose = |message| message.to == 2;
    assert!(commits(&mut group));
}

#[test]
fn a_change_that_skips_a_step_of_the_joint_state_is_refused() {
    let mut group = Group::led(|_| {});
    let node = group.node(2);
    assert!(matches!(node.apply_conf_change_v2(&ConfChangeV2::default()), Err(Error::ConfChange(_))));
    node.apply_conf_change_v2(&joint(&[(ConfChangeAddNode, 4), (ConfChangeAddNode, 5)])).unwrap();
    let before = node.status().config;
    assert!(matches!(node.apply_conf_change_v2(&joint(&[(ConfChangeAddNode, 6)])), Err(Error::ConfChange(_))));
    assert!(matches!(node.apply_conf_change(&change(ConfChangeRemoveNode, 1)), Err(Error::ConfChange(_))));
    assert_eq!(node.status().config, before);
}

#[test]
fn a_follower_keeps_the_lease_that_reads_rely_on() {
    let mut group = Group::led(|config| config.read_only_option = ReadOnlyOption::LeaseBased);
    group.node(2).forget_leader();
    group.node(2).step(Message { index: 3, log_term: TERM, ..message(MsgVote, 3, 2, TERM + 1) }).unwrap();
    assert_eq!(group.members[1].work(), []);
    assert_eq!((group.node(2).leader_id(), group.node(2).term().get()), (1, TERM));
}
