//! A member that applies committed entries before it has stored them, as every server does. What it has only received
//! must never count as durable.

use dolmen_raft::Storage;

use super::*;

/// Voters 1 to 3, led by 1, with entry 3 on every disk. The disk of member 3 hangs from then on.
fn group_with_hung_disk(adjust: impl Fn(&mut Config)) -> Group {
    let mut group = Group::led(|config| {
        (config.async_storage_writes, config.apply_ahead) = (true, true);
        adjust(config);
    });
    assert_eq!(stored(&mut group, 3), 3);
    group.hung_disk = Some(3);
    group
}

fn stored(group: &mut Group, id: u64) -> u64 {
    group.node(id).storage().last_index().get()
}

fn write(group: &mut Group) {
    group.node(1).propose(Bytes::from_static(b"x")).unwrap();
    group.settle();
    group.beat(1);
}

fn append(term: u64, (index, log_term): (u64, u64), entries: Vec<Entry>) -> Message {
    Message { index, log_term, entries, commit: 3, ..message(MsgApp, 1, 3, term) }
}

#[test]
fn what_is_only_received_commits_nothing() {
    let mut group = group_with_hung_disk(|_| {});
    write(&mut group);
    assert_eq!((group.node(3).applied().get(), stored(&mut group, 3)), (4, 3));
    let (_, progress) = group.node(1).progress().find(|(id, _)| *id == 3).unwrap();
    assert_eq!((progress.received.get(), progress.matched.get()), (4, 3));

    group.lose = |message| message.to == 2;
    write(&mut group);
    assert_eq!(group.node(3).raft().last_index(), Index::new(5));
    assert_eq!(group.node(1).committed(), Index::new(4));

    group.hung_disk = None;
    group.settle();
    assert_eq!((group.node(1).committed().get(), stored(&mut group, 3)), (5, 5));
}

#[test]
fn a_membership_change_is_applied_only_once_it_is_stored() {
    let mut group = group_with_hung_disk(|_| {});
    write(&mut group);
    group.node(1).propose_conf_change(&change(ConfChangeType::ConfChangeAddLearnerNode, 4)).unwrap();
    write(&mut group);
    assert_eq!((group.node(3).committed().get(), group.node(3).applied().get()), (6, 4));

    group.hung_disk = None;
    group.settle();
    assert_eq!(group.node(3).applied(), Index::new(6));
    assert_eq!(group.members[2].machine, group.members[0].machine);
}

#[test]
fn a_hung_disk_does_not_close_the_leaders_window() {
    let mut group = group_with_hung_disk(|config| config.max_inflight_msgs = 2);
    for _ in 0..10 {
        write(&mut group);
    }
    group.beat(1);
    assert_eq!(group.members[2].machine, group.members[0].machine);
    assert_eq!((group.node(3).applied().get(), stored(&mut group, 3)), (13, 3));
}

#[test]
fn a_member_that_has_lost_what_it_received_gets_it_again() {
    let mut group = group_with_hung_disk(|_| {});
    for _ in 0..3 {
        write(&mut group);
    }
    group.members[2].restart(7);
    assert_eq!(group.node(3).raft().last_index(), Index::new(3));

    group.hung_disk = None;
    write(&mut group);
    assert_eq!(stored(&mut group, 3), 7);
    assert_eq!(group.members[2].machine, group.members[0].machine);
}

#[test]
fn an_append_that_begins_with_committed_entries_is_acknowledged_once_the_rest_is_stored() {
    let mut group = group_with_hung_disk(|_| {});
    group.node(3).step(append(TERM, (2, 1), vec![entry(3, TERM), entry(4, TERM)])).unwrap();
    assert_eq!(group.members[2].work(), []);
    let sent: Vec<_> = group.members[2].finish_append().iter().map(|sent| (sent.index, sent.reject)).collect();
    assert_eq!((sent, stored(&mut group, 3)), (vec![(4, false)], 4));
}

#[test]
fn an_append_that_contradicts_a_committed_entry_is_rejected_at_once() {
    let mut group = group_with_hung_disk(|_| {});
    group.node(3).step(append(TERM + 1, (2, 1), vec![entry(3, TERM + 1), entry(4, TERM + 1)])).unwrap();
    let sent = group.members[2].work();
    assert!(matches!(&sent[..], [only] if is(only, MsgAppResp) && only.reject), "{sent:?}");
    assert_eq!(group.node(3).raft().entries(Index::new(3), Index::new(5)), [entry(3, TERM)]);
}
