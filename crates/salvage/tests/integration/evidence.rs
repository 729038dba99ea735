//! What the log proves about a database, and what it does not.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use dolmen_proto::authpb::Permission;
use dolmen_proto::etcdserverpb::{AuthRoleAddRequest, AuthRoleGrantPermissionRequest};
use dolmen_proto::membershippb::ClusterVersionSetRequest;
use dolmen_proto::raftpb::{ConfChange, EntryType};
use dolmen_salvage::{Authentication, Basis, Error, Loss, Options, Reason, Source, Step};
use prost::Message;

use crate::member::{Member, commit, edit, entries, find};
use crate::requests::{Request, create, delete, grant, put, revoke};

pub fn puts(prefix: &str) -> Vec<Request> {
    (0..5).map(|number| put(&format!("{prefix}{number}"), &format!("value of {prefix}{number}"), 0)).collect()
}

#[test]
fn entries_that_a_lost_leader_may_have_replaced_are_not_replayed() {
    let stored = puts("key");
    let appends = [
        (entries(1, 2, &stored), 5),
        (entries(6, 2, &[put("never-committed", "old leader", 0)]), 5),
        (entries(6, 3, &[put("committed", "new leader", 0)]), 5),
        (Vec::new(), 6),
    ];
    let member = Member::with_log(&stored, &appends);
    assert!(member.salvage().is_exact());
    edit(&member.segment(), |bytes| {
        let offset = find(bytes, "new leader").unwrap();
        bytes[offset] = 0;
    });
    let (report, snapshot) = member.salvage_with(None).unwrap();
    assert!(report.losses.contains(&Loss::Entries(6..=6)), "{report:?}");
    assert_eq!(find(&snapshot, "never-committed"), None);
}

#[test]
fn the_log_of_another_cluster_is_not_replayed() {
    let other = [puts("other"), puts("later")].concat();
    let member = Member::new(&puts("key"), &other);
    let report = member.salvage();
    assert_eq!((&report.losses[..], report.keys), (&[Loss::ForeignLog][..], 5));

    let shorter = Member::new(&[puts("key"), puts("more")].concat(), &puts("other"));
    assert_eq!(shorter.salvage().losses, [Loss::ForeignLog]);
    let stored = [puts("key"), vec![create("key0"); 5]].concat();
    let only_failures = Member::with_log(
        &stored,
        &[(entries(1, 2, &[vec![Request::default(); 5], stored[5..].to_vec()].concat()), 10)],
    );
    assert!(only_failures.salvage().is_exact());

    let elsewhere = Member::new(&other, &other);
    assert!(matches!(member.salvage_with(Some(&elsewhere.path("wal"))), Err(Error::TwoLogs { .. })));
    fs::remove_dir_all(member.path("wal")).unwrap();
    assert!(matches!(member.salvage_with(Some(&elsewhere.path("wal"))), Err(Error::ForeignLog { .. })));
}

#[test]
fn a_lost_sector_inside_a_value_is_taken_from_the_log() {
    let value: String = (0..500).map(|number| format!("{number:04}")).collect();
    let requests = [vec![put("large", &value, 0)], puts("key")].concat();
    let member = Member::new(&requests, &requests);
    edit(&member.database(), |bytes| {
        let sector = (find(bytes, "00000001").unwrap() + 100).next_multiple_of(512);
        bytes[sector..sector + 512].fill(0);
    });
    let (report, snapshot) = member.salvage_with(None).unwrap();
    let doubts: Vec<_> = report.doubtful.iter().map(|doubt| (&doubt.key[..], doubt.reason)).collect();
    assert_eq!(doubts, [(&b"large"[..], Reason::Damaged)]);
    assert!(find(&snapshot, &value).is_some());
}

#[test]
fn a_permission_that_the_log_has_narrowed_is_left_out() {
    let role = Request { auth_role_add: Some(AuthRoleAddRequest { name: "role".into() }), ..Default::default() };
    let permit = |perm_type: i32| {
        let perm = Some(Permission { perm_type, key: "key".into(), ..Default::default() });
        let grant = AuthRoleGrantPermissionRequest { name: "role".into(), perm };
        Request { auth_role_grant_permission: Some(grant), ..Default::default() }
    };
    let logged = [role.clone(), permit(2), permit(0)];
    assert!(Member::new(&logged, &logged).salvage().is_exact());
    let report = Member::new(&[role, permit(2), Request::default()], &logged).salvage();
    assert_eq!(report.losses, [Loss::Users]);
}

#[test]
fn requests_that_failed_after_the_last_write_fail_again() {
    let tails = [
        vec![grant(1), put("key", "last", 0), revoke(1), create("key"), delete("key")],
        vec![grant(1), revoke(1), put("key", "last", 0), put("leased", "refused", 1), revoke(1), grant(2)],
    ];
    for tail in tails {
        let requests = [puts("key"), tail].concat();
        let report = Member::new(&requests, &requests).salvage();
        assert!(report.is_exact(), "{report:?}");
    }
}

#[test]
fn leases_may_be_stored_ahead_of_their_entry() {
    let logged = [vec![grant(1)], puts("key"), vec![revoke(1)]].concat();
    let report = Member::new(&[vec![Request::default()], puts("key")].concat(), &logged).salvage();
    assert!(report.is_exact() && report.leases == 0, "{report:?}");
}

#[test]
fn an_old_last_page_is_noticed() {
    let logged = [puts("key"), vec![put("key0", "newer", 0)]].concat();
    let (report, snapshot) =
        Member::new(&[puts("key"), vec![Request::default()]].concat(), &logged).salvage_with(None).unwrap();
    assert!(!report.is_exact() && report.doubtful.len() == 1 && find(&snapshot, "newer").is_some(), "{report:?}");
}

#[test]
fn repeated_puts_do_not_hide_the_writes_before_them() {
    let later = [vec![delete("key0")], puts("key")[3..].to_vec()].concat();
    let logged = [vec![Request::default(); 5], later].concat();
    let (report, snapshot) = Member::new(&puts("key"), &logged).salvage_with(None).unwrap();
    let is_marked = report.doubtful.iter().any(|doubt| doubt.key == "key0");
    assert!(is_marked || find(&snapshot, "value of key0").is_none(), "{report:?}");
}

#[test]
fn a_deletion_with_a_damaged_key_may_have_deleted_any_other() {
    let requests = [vec![put("secret", "value", 0), delete("secret")], puts("key")].concat();
    let member = Member::with_log(&requests, &[(entries(1, 2, &vec![Request::default(); 7]), 7)]);
    edit(&member.database(), |bytes| {
        let deletion = bytes.windows(6).rposition(|window| window == b"secret").unwrap();
        bytes[deletion + 4..deletion + 6].fill(0);
    });
    let report = member.salvage();
    let doubts: Vec<_> = report.doubtful.iter().map(|doubt| (&doubt.key[..], doubt.reason)).collect();
    assert_eq!(doubts, [(&b"secret"[..], Reason::MaybeStale)]);
}

#[test]
fn a_lease_stays_revoked_if_the_log_has_only_its_grant() {
    let stored = [puts("key"), vec![grant(1), revoke(1)]].concat();
    let report = Member::new(&stored, &stored[..6]).salvage();
    assert!(report.losses == [Loss::IncompleteLog] && report.leases == 0, "{report:?}");
}

#[test]
fn an_empty_database_is_called_lost_and_locks_nobody_out() {
    let member = Member::new(&puts("key"), &puts("key"));
    edit(&member.database(), Vec::clear);
    let report = member.salvage();
    assert!(report.losses.contains(&Loss::Data) && report.authentication == Authentication::Off, "{report:?}");
}

#[test]
fn an_interruption_leaves_no_temporary_folder() {
    let member = Member::new(&puts("key"), &[puts("key"), puts("later")].concat());
    let progress = |step: Step, _, _| if step == Step::Replay { Err(Error::Interrupted) } else { Ok(()) };
    let options = Options { temp_dir: member.dir.path(), root_password: None, progress: &progress };
    let source = Source::directory(member.dir.path(), None).unwrap();
    assert!(matches!(dolmen_salvage::salvage(&source, &options, &mut Vec::new()), Err(Error::Interrupted)));
    assert_eq!(fs::read_dir(member.dir.path()).unwrap().count(), 1);
}

/// Commits a transaction that sets the database's index in the log.
pub fn commit_index(database: &mut Vec<u8>, index: u64) {
    let row = (Bytes::from("consistent_index"), Bytes::copy_from_slice(&index.to_be_bytes()));
    commit(database, |edit| edit.replace(b"meta", &BTreeMap::from([row])).unwrap());
}

#[test]
fn an_interrupted_commit_is_no_damage_and_is_exact_if_the_log_reaches_it() {
    let requests = |empty| [puts("key"), vec![Request::default(); empty]].concat();
    for (logged, is_exact) in [(4, true), (3, true), (2, false)] {
        let member = Member::new(&requests(3), &requests(logged));
        // The older meta page now leads to a later index than the newer one.
        edit(&member.database(), |bytes| commit_index(bytes, 6));
        let report = member.salvage();
        assert!(report.is_exact() == is_exact && report.damaged_files.is_empty(), "{report:?}");
    }
}

#[test]
fn an_old_meta_page_may_hide_a_later_state_from_a_database_without_a_log() {
    let member = Member::new(&puts("key"), &puts("key"));
    edit(&member.database(), |bytes| {
        let old = bytes[..4096].to_vec();
        (6..=9).for_each(|index| commit_index(bytes, index));
        bytes[..4096].copy_from_slice(&old);
    });
    fs::remove_dir_all(member.path("wal")).unwrap();
    let report = member.salvage();
    assert!(report.losses.contains(&Loss::LaterState), "{report:?}");
}

#[test]
fn a_root_page_beyond_the_log_shows_a_later_state() {
    let requests = [vec![Request::default()], puts("key")].concat();
    for is_from_founding in [false, true] {
        let mut logged = entries(1, 2, &requests);
        if is_from_founding {
            let context = r#"{"id":7,"peerURLs":["http://127.0.0.1:2380"]}"#.into();
            let founder = ConfChange { node_id: 7, context, ..Default::default() };
            logged[0].r#type = EntryType::EntryConfChange as i32;
            logged[0].data = founder.encode_to_vec().into();
        }
        let member = Member::with_log(&requests, &[(logged, 6)]);
        assert_eq!(member.salvage().basis == Basis::Log, is_from_founding);
        edit(&member.database(), |bytes| {
            let before = bytes.clone();
            commit_index(bytes, 7);
            let newest = if bytes[..4096] == before[..4096] { 4096 } else { 0 };
            bytes[newest..newest + 4096].fill(0);
        });
        let report = member.salvage();
        assert!(report.losses.contains(&Loss::LaterState), "{report:?}");
    }
}

#[test]
fn the_stored_term_of_etcd_3_4_does_not_make_its_log_foreign() {
    for (version, is_own) in [("3.4.0", true), ("3.5.0", false)] {
        let cluster_version_set = Some(ClusterVersionSetRequest { ver: version.into() });
        let requests = [vec![Request { cluster_version_set, ..Default::default() }], puts("key")].concat();
        let report = Member::with_log(&requests, &[(entries(1, 3, &requests), 6)]).salvage();
        assert_eq!(report.is_exact(), is_own, "{report:?}");
    }
}
