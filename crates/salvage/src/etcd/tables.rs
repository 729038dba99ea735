//! Checks the small buckets, whose pages may have been replaced by older ones, or by those of another bucket.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_auth::ROOT;
use dolmen_lease::{LeaseRecord, record_key};
use dolmen_machine::{Member, parse_conf_state};
use dolmen_proto::authpb::{Permission, Role, User};
use dolmen_proto::etcdserverpb::{AlarmMember, InternalRaftRequest};
use dolmen_revlog::{Table, Tables};
use dolmen_types::Revision;
use prost::Message;

use crate::Error;
use crate::log::Log;
use crate::request::Kind;
use crate::stored::{AUTH_TABLES, StoredState};

/// Whether a row is one that etcd can have written to this bucket.
pub(super) fn is_row(table: Table, key: &[u8], value: &[u8]) -> bool {
    let is_text = str::from_utf8(key).is_ok();
    match (table, key) {
        (Table::Meta, b"consistent_index" | b"term") | (Table::Auth, b"authRevision") => value.len() == 8,
        (Table::Meta, b"scheduledCompactRev" | b"finishedCompactRev") => Revision::from_bolt_key(value).is_some(),
        (Table::Meta, b"confState") => parse_conf_state(value).is_ok(),
        (Table::Meta, _) => key[0].is_ascii_alphabetic(),
        (Table::Auth, _) => key == b"authEnabled" && matches!(value, [0 | 1]),
        (Table::Cluster, b"downgrade") => serde_json::from_slice::<serde_json::Map<_, _>>(value).is_ok(),
        (Table::Cluster, _) => key == b"clusterVersion" && value.iter().all(|it| it.is_ascii_digit() || *it == b'.'),
        (Table::Members, _) => serde_json::from_slice::<Member>(value).is_ok(),
        (Table::MembersRemoved, _) => value == b"removed",
        (Table::Alarm, _) => value.is_empty() && AlarmMember::decode(key).is_ok(),
        (Table::Lease, _) => LeaseRecord::decode(value).is_ok_and(|lease| record_key(lease.id) == key),
        (Table::AuthUsers, _) => User::decode(value).is_ok_and(|user| {
            is_text && user.name == key && (user.password.starts_with(b"$2") || user.options.is_some())
        }),
        (Table::AuthRoles, _) => {
            // A user without a password could be read as a role, but is longer.
            Role::decode(value).is_ok_and(|role| is_text && role.name == key && is_only_role(&role, value))
        }
    }
}

fn is_only_role(role: &Role, value: &[u8]) -> bool {
    !role.key_permission.is_empty() || role.encoded_len() == value.len()
}

/// Something that a request settles, whether it succeeds or finds nothing to do.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Lease(i64),
    User(String),
    Password(String),
    Role(String),
    /// A user, and one of its roles.
    Grant(String, String),
    /// A role, and a range of keys.
    Permission(String, Bytes, Bytes),
}

enum Expected {
    Present,
    Absent,
    /// If the user has a password, then with this hash.
    Hash(Bytes),
    /// If the role exists, then with a permission of this type.
    Access(i32),
}

/// The tables that differ from what the applied entries of the log must have left.
pub(super) fn contradicted(state: &StoredState, log: &Log) -> Result<Vec<Table>, Error> {
    let tables = &state.tables;
    let mut may_be_refused = tables.get(Table::Auth, b"authEnabled").is_some_and(|value| value[..] == [1]);
    let mut may_be_full = tables.len(Table::Alarm) > 0;
    // `None`: the requests about it do not say.
    let mut expected: BTreeMap<Subject, Option<Expected>> = BTreeMap::new();
    // etcd 3.4 stores a change of leases or users before the index of its entry.
    let index = state.position.index.get();
    for logged in log.after(index).iter().filter(|logged| matches!(logged.kind, Kind::Leases | Kind::Users)) {
        expected.extend(effects(&log.request(logged)?.fields).into_iter().map(|(subject, _)| (subject, None)));
    }
    // The password of a user's last addition, which counts if the user was deleted just before.
    let mut added: BTreeMap<String, String> = BTreeMap::new();
    let mut later_senders: BTreeSet<String> = BTreeSet::new();
    // Backwards, because only the last request about a subject counts.
    let applied = log.run_up_to(index).iter().rev();
    for logged in applied.filter(|logged| matches!(logged.kind, Kind::Leases | Kind::Users | Kind::Tables)) {
        let request = log.request(logged)?;
        let fields = &request.fields;
        may_be_refused |= fields.auth_disable.is_some();
        may_be_full |= fields.alarm.as_ref().is_some_and(|alarm| alarm.action != 0);
        // A user who has the role root, and has not got it since, had it then.
        let is_from_admin = fields.header.as_ref().is_some_and(|header| {
            let grant = Subject::Grant(header.username.clone(), ROOT.to_owned());
            !expected.contains_key(&grant) && is_as_expected(tables, &grant, &Expected::Present)
        });
        let is_permitted = request.is_from_root() || is_from_admin || !may_be_refused;
        let is_certain = is_permitted && !(may_be_full && logged.kind == Kind::Leases);
        let mut found = effects(fields);
        let sender = fields.header.as_ref().map_or("", |header| &header.username);
        // A user whom another has given the role root, and who has then changed users, is taken to have got it. Otherwise a
        // page from before the grant would explain all those changes as refused.
        if let Some(grant) = fields.auth_user_grant_role.as_ref().filter(|it| it.role == ROOT && it.user != sender)
            && later_senders.contains(&grant.user)
            && !expected.contains_key(&Subject::User(grant.user.clone()))
            && !expected.contains_key(&Subject::Role(ROOT.to_owned()))
        {
            expected.entry(Subject::Grant(grant.user.clone(), grant.role.clone())).or_insert(Some(Expected::Present));
        }
        if logged.kind == Kind::Users {
            later_senders.insert(sender.to_owned());
        }
        if let Some(change) = fields.auth_user_change_password.as_ref().filter(|it| added.contains_key(&it.name)) {
            // The user may not have existed yet.
            expected.entry(Subject::Password(change.name.clone())).or_default();
        }
        if let Some(add) = &fields.auth_user_add {
            let hash = if is_certain { add.hashed_password.clone() } else { String::new() };
            added.insert(add.name.clone(), hash);
        }
        if let Some(name) = fields.auth_user_delete.as_ref().map(|delete| &delete.name) {
            let hash = added.remove(name).filter(|_| name != ROOT);
            found.push((Subject::Password(name.clone()), hash.and_then(|hash| password(&hash))));
        }
        for (subject, effect) in found {
            // A role that is added or deleted later may not have existed then.
            let is_settled = |role: &String| !expected.contains_key(&Subject::Role(role.clone()));
            let applies = !matches!(&subject, Subject::Permission(role, ..) if !is_settled(role));
            expected.entry(subject).or_insert(effect.filter(|_| is_certain && applies));
        }
    }
    let mut contradicted = Vec::new();
    for (subject, expected) in expected {
        if expected.is_some_and(|expected| !is_as_expected(tables, &subject, &expected)) {
            contradicted.extend(if matches!(subject, Subject::Lease(_)) { &[Table::Lease][..] } else { &AUTH_TABLES });
        }
    }
    contradicted.sort();
    contradicted.dedup();
    Ok(contradicted)
}

fn password(hash: &str) -> Option<Expected> {
    dolmen_auth::decode_password_hash(hash).filter(|hash| !hash.is_empty()).map(Expected::Hash)
}

/// The subjects of a request, and their state afterwards; `None` if that depends on other things.
fn effects(fields: &InternalRaftRequest) -> Vec<(Subject, Option<Expected>)> {
    let present = |is_valid: bool| is_valid.then_some(Expected::Present);
    // Root and its role cannot be removed while authentication is on.
    let absent = |name: &str| (name != ROOT).then_some(Expected::Absent);
    let mut effects = Vec::new();
    if let Some(grant) = &fields.lease_grant {
        effects.push((Subject::Lease(grant.id), present(grant.id != 0 && grant.ttl <= dolmen_lease::MAX_TTL_SECONDS)));
    }
    if let Some(revoke) = &fields.lease_revoke {
        effects.push((Subject::Lease(revoke.id), Some(Expected::Absent)));
    }
    if let Some(add) = &fields.auth_user_add {
        // etcd 3.4 refuses some passwords only when it applies the entry.
        effects
            .push((Subject::User(add.name.clone()), present(!add.name.is_empty() && !add.hashed_password.is_empty())));
    }
    if let Some(delete) = &fields.auth_user_delete {
        effects.push((Subject::User(delete.name.clone()), absent(&delete.name)));
    }
    if let Some(change) = &fields.auth_user_change_password {
        effects.push((Subject::Password(change.name.clone()), password(&change.hashed_password)));
    }
    if let Some(add) = &fields.auth_role_add {
        effects.push((Subject::Role(add.name.clone()), present(!add.name.is_empty())));
    }
    if let Some(delete) = &fields.auth_role_delete {
        effects.push((Subject::Role(delete.role.clone()), absent(&delete.role)));
    }
    if let Some(grant) = &fields.auth_user_grant_role {
        effects.push((Subject::Grant(grant.user.clone(), grant.role.clone()), None));
    }
    if let Some(revoke) = &fields.auth_user_revoke_role {
        effects.push((Subject::Grant(revoke.name.clone(), revoke.role.clone()), absent(&revoke.name)));
    }
    if let Some(grant) = &fields.auth_role_grant_permission
        && let Some(Permission { perm_type, key, range_end }) = grant.perm.clone()
    {
        let is_valid = !key.is_empty() && (range_end.is_empty() || range_end > key || range_end[..] == [0]);
        effects.push((
            Subject::Permission(grant.name.clone(), key, range_end),
            is_valid.then_some(Expected::Access(perm_type)),
        ));
    }
    if let Some(revoke) = fields.auth_role_revoke_permission.clone() {
        effects.push((Subject::Permission(revoke.role, revoke.key, revoke.range_end), Some(Expected::Absent)));
    }
    effects
}

fn is_as_expected(tables: &Tables, subject: &Subject, expected: &Expected) -> bool {
    let user = |name: &str| User::decode(tables.get(Table::AuthUsers, name.as_bytes())?.clone()).ok();
    let role = |name: &str| Role::decode(tables.get(Table::AuthRoles, name.as_bytes())?.clone()).ok();
    let exists = match subject {
        Subject::Lease(id) => tables.get(Table::Lease, &id.to_be_bytes()).is_some(),
        Subject::User(name) => user(name).is_some(),
        Subject::Role(name) => role(name).is_some(),
        Subject::Grant(name, role) => user(name).is_some_and(|user| user.roles.contains(role)),
        Subject::Password(name) => {
            let stored = user(name).map(|user| user.password).filter(|stored| !stored.is_empty());
            return stored.is_none_or(|stored| matches!(expected, Expected::Hash(hash) if *hash == stored));
        }
        Subject::Permission(name, key, end) => {
            let Some(role) = role(name) else { return true };
            let mut permissions = role.key_permission.iter().filter(|it| it.key == key && it.range_end == end);
            if let Expected::Access(access) = expected {
                return permissions.any(|permission| permission.perm_type == *access);
            }
            permissions.next().is_some()
        }
    };
    exists == matches!(expected, Expected::Present)
}
