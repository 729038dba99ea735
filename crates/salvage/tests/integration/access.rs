//! Users, roles and leases that one source has, and another one does not.

use std::collections::BTreeMap;

use dolmen_proto::authpb::UserAddOptions;
use dolmen_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    RequestHeader,
};
use dolmen_salvage::{Authentication, Loss};

use crate::evidence::puts;
use crate::member::{Member, commit, edit};
use crate::requests::{Request, grant, put};
use crate::sources::{aged, doubts};

fn add_user(name: &str) -> Request {
    let options = Some(UserAddOptions { no_password: true });
    let add = AuthUserAddRequest { name: name.into(), options, ..Default::default() };
    Request { auth_user_add: Some(add), ..Default::default() }
}

fn add_role(name: &str) -> Request {
    Request { auth_role_add: Some(AuthRoleAddRequest { name: name.into() }), ..Default::default() }
}

fn grant_root(user: &str) -> Request {
    let grant = AuthUserGrantRoleRequest { user: user.into(), role: "root".into() };
    Request { auth_user_grant_role: Some(grant), ..Default::default() }
}

fn sent_by(user: &str, request: Request) -> Request {
    Request {
        header: Some(RequestHeader { username: user.into(), auth_revision: 100, ..Default::default() }),
        ..request
    }
}

fn delete_guest(sender: &str) -> Request {
    let deletion = AuthUserDeleteRequest { name: "guest".into() };
    sent_by(sender, Request { auth_user_delete: Some(deletion), ..Default::default() })
}

/// Authentication is on, and `admin` has the role root.
fn users() -> Vec<Request> {
    let enable = Request { auth_enable: Some(AuthEnableRequest {}), ..Default::default() };
    let users = ["root", "admin", "plain", "guest"].map(add_user).to_vec();
    [puts("key"), users, vec![add_role("root"), grant_root("root"), grant_root("admin"), enable]].concat()
}

#[test]
fn a_user_whom_an_administrator_has_deleted_does_not_stay() {
    let logged = [users(), vec![delete_guest("admin")]].concat();
    let report = Member::new(&logged, &logged).salvage();
    assert!(report.is_exact() && report.users == 3, "{report:?}");

    let report = Member::new(&[users(), vec![Request::default()]].concat(), &logged).salvage();
    assert_eq!((&report.losses[..], report.authentication), (&[Loss::Users][..], Authentication::RootOnly));
}

#[test]
fn a_page_from_before_a_user_became_an_administrator_does_not_hide_its_deletions() {
    let mut stored = [users(), vec![Request::default()]].concat();
    let grant = stored.iter().position(|request| *request == grant_root("admin")).unwrap();
    stored[grant] = Request::default();
    let report = Member::new(&stored, &[users(), vec![delete_guest("admin")]].concat()).salvage();
    assert_eq!(report.losses, [Loss::Users]);
}

#[test]
fn a_deletion_that_was_refused_locks_nobody_out() {
    for later in [Request::default(), sent_by("root", grant_root("plain"))] {
        let report = aged(&users(), &[delete_guest("plain"), later]).salvage();
        assert!(report.is_exact() && report.users == 4, "{report:?}");
    }
}

#[test]
fn trees_with_other_users_roles_or_leases_do_not_agree() {
    for (request, bucket, loss) in [
        (add_user("guest"), "authUsers", Loss::Users),
        (add_role("reader"), "authRoles", Loss::Users),
        (grant(1), "lease", Loss::Leases),
    ] {
        let member = aged(&[vec![request], puts("key")].concat(), &[]);
        edit(&member.database(), |bytes| {
            commit(bytes, |edit| edit.replace(bucket.as_bytes(), &BTreeMap::new()).unwrap());
        });
        assert_eq!(member.salvage().losses, [loss], "{bucket}");
    }
}

#[test]
fn a_later_write_marks_its_key_if_the_users_that_could_refuse_it_are_doubtful() {
    let around = |request| [vec![put("changed", "old", 0), request], puts("key")].concat();
    let member = Member::new(&around(Request::default()), &around(put("changed", "newer", 0)));
    // Without meta pages, no tree is trusted with users.
    edit(&member.database(), |bytes| bytes[..2 * 4096].fill(0));
    let report = member.salvage();
    assert_eq!(doubts(&report).iter().map(|(key, _)| *key).collect::<Vec<_>>(), ["changed"], "{report:?}");
}
