//! Runs the scripts in `tests/golden`. After each change the state is loaded from its own records and has to be the
//! same.
//!
//! ```text
//! > as NAME [REVISION]          the user of the next changes, by default at the current auth revision; `as -`: none
//! > enable | disable            > login NAME PREFIX
//! > user add NAME [none]        > user delete NAME      > user passwd NAME     > user get NAME     > user list
//! > user grant NAME ROLE        > user revoke NAME ROLE
//! > role add NAME               > role delete NAME      > role get NAME        > role list
//! > role grant NAME TYPE KEY [END]                      > role revoke NAME KEY [END]
//! > lease ID KEY...             > token TOKEN
//! > may read|write KEY [END]    > may put KEY [lease=ID] [prev]    > may delete KEY [END] [prev]   > may admin
//! > may revoke ID               > may list ID           > may user NAME        > may role NAME
//! ```
//! `END` is `\0` for an open end; a key or a name `-` is the empty one.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use dolmen_auth::{Access, Auth, AuthError, Change, Identity, Keys, Outcome, Record, RecordTable, Tokens};
use dolmen_env::Mono;
use dolmen_proto::authpb;
use dolmen_proto::authpb::permission::Type;
use dolmen_proto::etcdserverpb as pb;
use dolmen_types::{Index, LeaseId};

fn lease_id(word: &str) -> LeaseId {
    word.parse().ok().and_then(LeaseId::new).expect("a number other than 0")
}

#[derive(Default)]
struct Leases(BTreeMap<LeaseId, Vec<Bytes>>);

impl Keys for Leases {
    fn first_from(&self, lease: LeaseId, from: &[u8]) -> Option<&[u8]> {
        self.0.get(&lease)?.iter().map(AsRef::as_ref).filter(|key| *key >= from).min()
    }
}

struct World {
    auth: Auth,
    tokens: Tokens,
    who: Option<Identity>,
    /// By table and key, as the machine would store them.
    tables: BTreeMap<(u8, Bytes), Bytes>,
    leases: Leases,
    index: u64,
}

fn key(text: &str) -> Bytes {
    match text {
        "-" => Bytes::new(),
        "\\0" => Bytes::from_static(&[0]),
        _ => Bytes::copy_from_slice(text.as_bytes()),
    }
}

fn table(table: RecordTable) -> u8 {
    match table {
        RecordTable::Auth => 0,
        RecordTable::Users => 1,
        RecordTable::Roles => 2,
    }
}

impl World {
    fn new() -> Self {
        Self {
            auth: Auth::default(),
            tokens: Tokens::new(300),
            who: None,
            tables: BTreeMap::new(),
            leases: Leases::default(),
            index: 0,
        }
    }

    fn change(&mut self, change: Change) -> String {
        self.index += 1;
        let before = self.auth.revision();
        let mut records = Vec::new();
        let outcome =
            self.auth.apply(self.who.as_ref(), change, Index::new(self.index), Mono(0), &self.tokens, &mut records);
        assert!(outcome.is_ok() || records.is_empty(), "a refused change changes nothing");
        for Record { table: place, key, value } in records {
            match value {
                Some(value) => self.tables.insert((table(place), key), value),
                None => self.tables.remove(&(table(place), key)),
            };
        }
        self.reload();
        match outcome {
            Ok(Outcome::Done) if self.auth.revision() == before => "ok".into(),
            Ok(Outcome::Done) => format!("ok revision={}", self.auth.revision()),
            Ok(Outcome::Token(token)) => format!("token {token}"),
            Err(refused) => refused.to_string(),
        }
    }

    /// What is stored has to be the whole state.
    fn reload(&mut self) {
        let of = |wanted: u8| self.tables.iter().filter(move |((table, _), _)| *table == wanted);
        let loaded = Auth::load(
            of(0).map(|((_, key), value)| (key, value)),
            of(1).map(|(_, value)| value),
            of(2).map(|(_, value)| value),
        )
        .expect("what was written can be read");
        assert_eq!(format!("{loaded:?}"), format!("{:?}", self.auth));
        self.auth = loaded;
    }

    fn run(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let text = |at: usize| words.get(at).map(|word| (*word).to_owned()).unwrap_or_default();
        let told = |result: Result<(), AuthError>| match result {
            Ok(()) => "yes".to_owned(),
            Err(refused) => format!("no: {refused}"),
        };
        let list = |names: Result<Vec<String>, AuthError>| match names {
            Ok(names) => format!("[{}]", names.join(" ")),
            Err(refused) => refused.to_string(),
        };
        let who = self.who.clone();
        let who = who.as_ref();
        match words.as_slice() {
            ["as", "-"] => self.who = None,
            ["as", name] => {
                self.who = Some(Identity { user: (*name).to_owned(), revision: self.auth.revision() });
            }
            ["as", name, revision] => {
                let revision = revision.parse().expect("a number");
                self.who = Some(Identity { user: (*name).to_owned(), revision });
            }
            ["enable"] => return self.change(Change::Enable),
            ["disable"] => return self.change(Change::Disable),
            ["login", name, prefix] => {
                return self.change(Change::Authenticate(pb::InternalAuthenticateRequest {
                    name: (*name).to_owned(),
                    password: String::new(),
                    simple_token: prefix.trim_matches('-').to_owned(),
                }));
            }
            ["user", "add", name, rest @ ..] => {
                return self.change(Change::UserAdd(pb::AuthUserAddRequest {
                    name: name.trim_matches('-').to_owned(),
                    hashed_password: "aGFzaA==".into(),
                    options: Some(authpb::UserAddOptions { no_password: rest == ["none"] }),
                    ..Default::default()
                }));
            }
            ["user", "delete", name] => {
                return self.change(Change::UserDelete(pb::AuthUserDeleteRequest { name: (*name).to_owned() }));
            }
            ["user", "passwd", name] => {
                return self.change(Change::UserChangePassword(pb::AuthUserChangePasswordRequest {
                    name: (*name).to_owned(),
                    password: String::new(),
                    hashed_password: "b3RoZXI=".into(),
                }));
            }
            ["user", "get", name] => return list(self.auth.roles_of(name)),
            ["user", "list"] => return list(Ok(self.auth.users())),
            ["user", "grant", _, _] => {
                let request = pb::AuthUserGrantRoleRequest { user: text(2), role: text(3) };
                return self.change(Change::UserGrantRole(request));
            }
            ["user", "revoke", _, _] => {
                let request = pb::AuthUserRevokeRoleRequest { name: text(2), role: text(3) };
                return self.change(Change::UserRevokeRole(request));
            }
            ["role", "add", name] => {
                let name = name.trim_matches('-').to_owned();
                return self.change(Change::RoleAdd(pb::AuthRoleAddRequest { name }));
            }
            ["role", "delete", name] => {
                return self.change(Change::RoleDelete(pb::AuthRoleDeleteRequest { role: (*name).to_owned() }));
            }
            ["role", "list"] => return list(Ok(self.auth.roles())),
            ["role", "get", name] => {
                let mut out = String::new();
                match self.auth.permissions_of(name) {
                    Err(refused) => return refused.to_string(),
                    Ok(permissions) => {
                        for held in permissions {
                            let kind = held.perm_type().as_str_name();
                            write!(out, "{kind} {:?} {:?}; ", held.key, held.range_end).expect("a string takes all");
                        }
                    }
                }
                return format!("[{}]", out.trim_end_matches("; "));
            }
            ["role", "grant", name] => {
                let request = pb::AuthRoleGrantPermissionRequest { name: (*name).to_owned(), perm: None };
                return self.change(Change::RoleGrantPermission(request));
            }
            ["role", "grant", name, kind, rest @ ..] => {
                let perm_type = Type::from_str_name(kind).expect("a type of permission") as i32;
                let (start, end) = (key(rest[0]), rest.get(1).map(|end| key(end)).unwrap_or_default());
                return self.change(Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                    name: (*name).to_owned(),
                    perm: Some(authpb::Permission { perm_type, key: start, range_end: end }),
                }));
            }
            ["role", "revoke", name, rest @ ..] => {
                return self.change(Change::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role: (*name).to_owned(),
                    key: key(rest[0]),
                    range_end: rest.get(1).map(|end| key(end)).unwrap_or_default(),
                }));
            }
            ["lease", id, keys @ ..] => {
                let keys = keys.iter().map(|name| key(name)).collect();
                self.leases.0.insert(lease_id(id), keys);
            }
            ["token", token] => {
                return self.tokens.user_of(token, Mono(0)).map_or("unknown".into(), |user| user.to_string());
            }
            ["may", "admin"] => return told(self.auth.check_admin(who)),
            ["may", "user", name] => return told(self.auth.check_user_get(who, if *name == "-" { "" } else { name })),
            ["may", "role", name] => return told(self.auth.check_role_get(who, name)),
            ["may", verb @ ("read" | "write"), rest @ ..] => {
                let access = if *verb == "read" { Access::Read } else { Access::Write };
                let end = rest.get(1).map(|end| key(end)).unwrap_or_default();
                return told(self.auth.check_range(who, &key(rest[0]), &end, access));
            }
            ["may", verb @ ("revoke" | "list"), id] => {
                let access = if *verb == "list" { Access::Read } else { Access::Write };
                return told(self.auth.check_lease(who, lease_id(id), access, &self.leases));
            }
            ["may", "put", name, rest @ ..] => {
                let lease = rest.iter().find_map(|word| word.strip_prefix("lease="));
                let put = pb::PutRequest {
                    key: key(name),
                    lease: lease.map_or(0, |id| id.parse().expect("a number")),
                    prev_kv: rest.contains(&"prev"),
                    ..Default::default()
                };
                let alone = self.auth.check_put(who, &put, &self.leases);
                // Deep inside a transaction the answer is the same, in either branch.
                let mut txn = pb::TxnRequest {
                    failure: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }],
                    ..Default::default()
                };
                for _ in 0..3 {
                    let inner = Some(pb::request_op::Request::RequestTxn(txn));
                    txn = pb::TxnRequest { success: vec![pb::RequestOp { request: inner }], ..Default::default() };
                }
                assert_eq!(self.auth.check_txn(who, &txn, &self.leases), alone);
                return told(alone);
            }
            ["may", "delete", name, rest @ ..] => {
                let end = rest.first().filter(|word| **word != "prev").map(|end| key(end)).unwrap_or_default();
                let delete = pb::DeleteRangeRequest { key: key(name), range_end: end, prev_kv: rest.contains(&"prev") };
                return told(self.auth.check_delete(who, &delete));
            }
            _ => panic!("no command: {line}"),
        }
        String::new()
    }
}

#[test]
fn scripts_answer_as_written() {
    dolmen_golden::check(env!("CARGO_MANIFEST_DIR"), |script| {
        let mut world = World::new();
        dolmen_golden::replay(script, |command| match world.run(command) {
            answer if answer.is_empty() => answer,
            answer => format!("  {answer}\n"),
        })
    });
}

#[test]
fn a_user_has_the_password_of_the_last_entry_whether_that_is_hashed_or_plain() {
    let hashed = |password| dolmen_auth::hash_password(password, 4).expect("short enough");
    let mut world = enabled();
    let name = || String::from("alice");
    let add = pb::AuthUserAddRequest { name: name(), hashed_password: hashed("first"), ..Default::default() };
    let change = |password: &str, hashed_password| {
        Change::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name: name(),
            password: password.into(),
            hashed_password,
        })
    };
    let passwords = ["", "first", "second", "third", "fourth"];
    for (entry, expected) in [
        (Change::UserAdd(add), "first"),
        (change("", hashed("second")), "second"),
        // As etcd wrote it before 3.5.
        (change("third", String::new()), "third"),
        (change("third", hashed("fourth")), "fourth"),
    ] {
        world.run("as root");
        assert!(world.change(entry).starts_with("ok"));
        let stored = world.auth.password_of("alice").expect("a password");
        assert_eq!(passwords.iter().filter(|password| stored.is(password)).collect::<Vec<_>>(), [&expected]);
    }
}

/// Authentication is on, and root acts.
fn enabled() -> World {
    let mut world = World::new();
    for command in ["user add root", "role add root", "user grant root root", "enable", "as root"] {
        world.run(command);
    }
    world
}

/// Runs changes as root, all of which must succeed.
fn administer(world: &mut World, commands: &[&str]) {
    for command in commands {
        world.run("as root");
        let answer = world.run(command);
        assert!(answer.starts_with("ok"), "{command}: {answer}");
    }
}

fn identity(world: &World, user: &str) -> Identity {
    Identity { user: user.to_owned(), revision: world.auth.revision() }
}

#[test]
fn a_request_needs_a_user_only_while_authentication_is_on() {
    assert_eq!(World::new().auth.check_known(None), Ok(()));
    let world = enabled();
    assert_eq!(world.auth.check_known(None), Err(AuthError::UserEmpty));
    assert_eq!(world.auth.check_known(Some(&identity(&world, ""))), Ok(()));
    assert_eq!(world.auth.check_known(Some(&identity(&world, "root"))), Ok(()));
}

#[test]
fn every_role_can_be_revoked_except_roots_own() {
    let mut world = enabled();
    administer(&mut world, &["user add alice", "user grant alice root", "role add ops", "user grant root ops"]);
    administer(&mut world, &["user revoke alice root", "user revoke root ops"]);
    assert_eq!(world.auth.check_admin(Some(&identity(&world, "alice"))), Err(AuthError::PermissionDenied));
    assert_eq!(world.run("user revoke root root"), AuthError::InvalidManagement.to_string());
}

#[test]
fn a_grant_replaces_only_the_permission_for_the_same_range() {
    let mut world = enabled();
    administer(&mut world, &["role add r", "role grant r READ a c", "role grant r READWRITE m z"]);
    administer(&mut world, &["role grant r WRITE a b", "role grant r WRITE l z", "role grant r READ m z"]);
    let held = world.auth.permissions_of("r").expect("a role");
    let held: Vec<_> = held.iter().map(|it| (&it.key[..], &it.range_end[..], it.perm_type())).collect();
    let expected: [(&[u8], &[u8], Type); 4] =
        [(b"a", b"c", Type::Read), (b"a", b"b", Type::Write), (b"l", b"z", Type::Write), (b"m", b"z", Type::Read)];
    assert_eq!(held, expected);
}

#[test]
fn an_inverted_range_that_starts_at_the_end_of_a_permission_is_refused() {
    let mut world = enabled();
    administer(&mut world, &["role add r", "role grant r READ a d", "user add alice", "user grant alice r"]);
    world.run("as alice");
    assert_eq!(world.run("may read c b"), "yes");
    assert_eq!(world.run("may read d b"), "no: permission denied");
}

#[test]
fn a_copy_replaces_all_users_and_roles_and_may_lack_passwords() {
    let mut world = enabled();
    administer(&mut world, &["role add old", "user add open none"]);
    assert!(!world.auth.lacks_passwords());
    let copy = pb::MirrorUsers {
        users: vec![authpb::User { name: "copied".into(), ..Default::default() }],
        roles: vec![authpb::Role { name: "new".into(), ..Default::default() }],
        enabled: true,
        revision: 40,
    };
    world.auth.replace(&copy, &mut Vec::new()).expect("valid names");
    assert_eq!((world.auth.users(), world.auth.roles()), (vec!["copied".to_owned()], vec!["new".to_owned()]));
    assert_eq!((world.auth.revision(), world.auth.lacks_passwords()), (40, true));
    assert!(!world.auth.password_of("copied").expect("a user").is(""));
}
