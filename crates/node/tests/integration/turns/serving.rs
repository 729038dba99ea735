//! When a member begins to serve, what it does for callers that have left, and what it logs.

use dolmen_node::{LogLevel, LogSink};

use super::slow_disks::settled;
use super::*;

#[test]
fn a_restarted_member_serves_only_once_it_has_caught_up() {
    let (mut group, leader, [away, _]) = settled(&|_| {});
    group.members.remove(&away);
    group.put(leader, "k", "v");
    group.members.insert(away, TestNode::start(away, &group.disks[&away], group.now));
    group.lose = Box::new(move |message| message.to == away && message.r#type == MessageType::MsgApp as i32);
    group.wait(2 * REQUEST_TIMEOUT);
    assert!(group.handle(away).status().leader.is_some() && !group.handle(away).is_published());
    group.lose = Box::new(|_| false);
    group.wait(1);
    assert!(group.handle(away).is_published());
    assert_eq!(group.get(away, "k").unwrap().len(), 1);
}

#[test]
fn a_write_is_not_proposed_after_its_caller_has_left() {
    for was_sent in [false, true] {
        let (mut group, leader, [at, _]) = settled(&|_| {});
        group.members.remove(&leader);
        group.lose = Box::new(|_| true);
        group.wait(if was_sent { 0 } else { 3 });
        let put = PutRequest { key: "left".into(), ..PutRequest::default() };
        let proposal = group.proposal(at, InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
        let Request::Propose { id, .. } = proposal else { unreachable!() };
        group.submit(at, proposal);
        group.put(at, "waits", "v");
        group.submit(at, Request::Cancel { id });
        group.lose = Box::new(|_| false);
        group.wait(10);
        assert_eq!(["left", "waits"].map(|key| group.get(at, key).unwrap().len()), [0, 1]);
    }
}

#[derive(Default)]
struct Lines(std::sync::Mutex<String>);

impl LogSink for Lines {
    fn enabled(&self, level: LogLevel) -> bool {
        level > LogLevel::Debug
    }

    fn log(&self, _: LogLevel, line: std::fmt::Arguments<'_>) {
        *self.0.lock().unwrap() += &format!("{line}\n");
    }
}

#[test]
fn changes_of_the_leader_are_logged_with_their_reasons_and_writes_are_not() {
    let (mut group, first, [second, _]) = settled(&|_| {});
    let lines = Arc::new(Lines::default());
    group.members.values_mut().for_each(|member| member.node.log_to(lines.clone()));
    group.put(second, "k", "v");
    group.wait(3);
    assert_eq!(*lines.0.lock().unwrap(), "");
    group.submit(first, Request::MoveLeader { target: id_of(second) });
    group.members.remove(&second);
    let third = group.elect(&[1, 2, 3]);
    let logged = lines.0.lock().unwrap();
    for expected in [
        format!("leadership transfer starting, to {second}: it was requested"),
        format!("leadership transfer finished, to {second}"),
        format!("leader {second} has sent nothing within the election timeout"),
        format!("raft.node: {first} lost leader {second}"),
        format!("{third} became leader at term"),
    ] {
        assert!(logged.contains(&expected), "{expected:?} in {logged}");
    }
}

#[test]
fn a_client_shadow_that_halts_fails_the_reads_that_wait_for_etcd() {
    let mut group = Group::with(&|config| config.role = dolmen_node::Role::ClientShadow);
    group.elect(&[1, 2, 3]);
    group.submit(1, Request::ConfirmReads { is_confirmed: true });
    let reads = [(); 2].map(|()| group.submit(1, Request::ReadIndex));
    assert!(reads.iter().all(|read| !group.replies.contains_key(read)));
    group.members.get_mut(&1).unwrap().node.step(Mono(group.now), Input::Halt);
    group.settle();
    for read in reads {
        assert!(matches!(group.replies.get(&read), Some(Reply::ReadReady(Err(RequestError::Stopped)))));
    }
}

#[test]
fn reads_for_previous_values_are_counted() {
    let (mut group, leader, _) = settled(&|_| {});
    group.put(leader, "k", "v");
    assert_eq!(group.handle(leader).ranges(), 0);
    let delete = |key: &'static str, prev_kv| {
        let delete = DeleteRangeRequest { key: key.into(), prev_kv, ..DeleteRangeRequest::default() };
        RequestOp { request: Some(Op::RequestDeleteRange(delete)) }
    };
    let success = vec![delete("k", true), delete("l", false), delete("m", true)];
    let txn = Some(TxnRequest { success, ..TxnRequest::default() });
    group.propose(leader, InternalRaftRequest { txn, ..InternalRaftRequest::default() });
    assert_eq!(group.handle(leader).ranges(), 2);
}

#[test]
fn a_client_shadow_takes_no_write_of_its_own_clients() {
    let mut group = Group::with(&|config| config.role = dolmen_node::Role::ClientShadow);
    let leader = group.elect(&[1, 2, 3]);
    let put = group.put(leader, "k", "v");
    assert!(matches!(group.replies.get(&put), Some(Reply::Applied(Err(RequestError::Learner)))));
}

#[test]
fn other_threads_see_the_members_and_which_of_them_run_etcd() {
    use dolmen_node::RaftSink as _;

    let (group, leader, [other, _]) = settled(&|_| {});
    let handle = group.handle(leader);
    assert!(handle.members().members.keys().map(|id| id.get()).eq([1, 2, 3]));
    for (id, is_dolmen, has_etcd) in [(9, false, false), (other, false, true), (other, true, false)] {
        handle.peer_is_dolmen(id_of(id), is_dolmen);
        assert_eq!(handle.has_etcd_member(), has_etcd);
    }
}

#[test]
fn other_threads_see_the_disk_space_and_only_a_full_disk_stops_a_follower() {
    let (group, _, [follower, _]) = settled(&|_| {});
    let handle = group.handle(follower);
    for space in [DiskSpace::Enough, DiskSpace::Low, DiskSpace::Needed, DiskSpace::Out] {
        handle.set_disk_space(space, 0);
        assert_eq!((handle.disk_space(), handle.follows_soon()), (space, space != DiskSpace::Out));
    }
    handle.set_full_in(600);
    assert_eq!(handle.full_in(), 600);
}

#[test]
fn an_intact_log_is_not_accepted_as_incomplete() {
    use dolmen_node::alone::{accept_incomplete_log, has_accepted_incomplete_log};

    let (mut group, ..) = settled(&|_| {});
    group.members.clear();
    let layout = Layout::new(Path::new("/data"), None);
    assert!(!accept_incomplete_log(&group.disks[&1], &layout).unwrap());
    assert!(!has_accepted_incomplete_log(&group.disks[&1], &layout).unwrap());
}

#[test]
fn other_threads_see_the_agreement_and_only_a_split_ends() {
    use dolmen_node::Agreement::{Agrees, Outvoted, Split, Superseded};

    let handle = Group::new().handle(1);
    assert_eq!(handle.agreement(), Agrees);
    let steps = [(Split, Split), (Agrees, Agrees), (Outvoted, Outvoted), (Agrees, Outvoted), (Superseded, Superseded)];
    for (found, expected) in steps {
        handle.set_agreement(found);
        assert_eq!(handle.agreement(), expected);
    }
}

/// After a restart, it would take itself for a new member that the others already know.
#[test]
fn a_founder_whose_log_has_only_the_first_term_does_not_serve() {
    let mut group = Group::new();
    all_are_dolmens(&mut group);
    group.settle();
    group.hang(3);
    group.elect(&[1, 2]);
    group.wait(3);
    assert!(group.handle(3).status().leader.is_some() && !group.handle(3).is_published());
    group.recover(3);
    group.wait(1);
    assert!(group.handle(3).is_published());
}
