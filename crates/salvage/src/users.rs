//! Decides who gets access. A snapshot never lets in anybody whom the cluster may have kept out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_auth::ROOT;
use dolmen_proto::authpb::{Role, User, UserAddOptions};
use dolmen_revlog::{Table, TableOp, Tables};
use prost::Message;

use crate::Error;
use crate::replay::Outcome;
use crate::report::{Authentication, Loss};
use crate::request::Kind;
use crate::stored::{AUTH_TABLES, Evidence, StoredState};

const ENABLED: &str = "authEnabled";
const REVISION: &str = "authRevision";
/// etcd's default.
const BCRYPT_COST: u32 = 10;

pub(crate) fn is_on(tables: &Tables) -> bool {
    tables.get(Table::Auth, ENABLED.as_bytes()).is_some_and(|value| value[..] == [1])
}

/// Whether authentication was or may have been on. `doubts_switch`: the state's own answer may be out of date.
pub(crate) fn may_be_on(evidence: &Evidence, state: &StoredState, doubts_switch: bool) -> bool {
    // It cannot be turned on without a user.
    let has_users = evidence.has_users || evidence.log.has_users;
    let is_unknown = state.doubtful_tables.contains(&Table::Auth) && state.tables.len(Table::Auth) == 0;
    // With authentication, the writes in the log would name their users.
    let has_writes = evidence.log.entries.iter().any(|entry| entry.kind == Kind::Keys);
    is_on(&state.tables) || is_unknown && !has_writes || doubts_switch && has_users
}

/// Removes doubtful users from `tables`, which are those after the replay, and gives root its new password.
pub(crate) fn settle(
    evidence: &Evidence,
    outcome: &Outcome<'_>,
    root_password: Option<&str>,
    tables: &mut Tables,
    losses: &mut Vec<Loss>,
) -> Result<Authentication, Error> {
    let mut authentication = if is_on(tables) { Authentication::On } else { Authentication::Off };
    if outcome.doubts_users || losses.contains(&Loss::Checksum) {
        let state = outcome.base.state;
        let doubts_switch = outcome.doubts_auth_switch || losses.contains(&Loss::Checksum);
        let stays_on = is_on(tables) || may_be_on(evidence, state, doubts_switch);
        let has_users = evidence.has_users || evidence.log.has_users;
        if (stays_on || has_users || state.doubtful_tables.contains(&Table::AuthUsers))
            && !losses.contains(&Loss::Users)
        {
            losses.push(Loss::Users);
        }
        // A token that was signed for an earlier revision is refused.
        let revision = [&*tables, &state.tables].map(revision_of).into_iter().max().unwrap_or(0);
        AUTH_TABLES.into_iter().for_each(|table| tables.remove_prefix(table, b""));
        if stays_on {
            let root = User {
                name: ROOT.into(),
                password: Bytes::new(),
                roles: vec![ROOT.to_owned()],
                options: Some(UserAddOptions { no_password: true }),
            };
            let rows = BTreeMap::from([
                ((Table::Auth, ENABLED), vec![1]),
                ((Table::Auth, REVISION), revision.saturating_add(REVISION_MARGIN).to_be_bytes().to_vec()),
                ((Table::AuthUsers, ROOT), root.encode_to_vec()),
            ]);
            rows.into_iter().for_each(|((table, key), value)| set(tables, table, key, value));
            authentication = Authentication::RootOnly;
        }
    }
    if let Some((root, password)) = root(tables).zip(root_password) {
        let hash = dolmen_auth::hash_password(password, BCRYPT_COST)?;
        let password = dolmen_auth::decode_password_hash(&hash).unwrap_or_default();
        let root = User { password, options: Some(UserAddOptions { no_password: false }), ..root };
        set(tables, Table::AuthUsers, ROOT, root.encode_to_vec());
    }
    Ok(authentication)
}

/// Who may do what, apart from the order and the encoding. It has no passwords: etcd 3.4 logs them without their salt.
#[derive(PartialEq, Eq)]
pub(crate) struct Access {
    is_on: bool,
    roles_of_users: BTreeMap<Bytes, BTreeSet<String>>,
    permissions_of_roles: BTreeMap<Bytes, BTreeSet<(Bytes, Bytes, i32)>>,
}

impl Access {
    pub(crate) fn of(tables: &Tables) -> Self {
        let users = tables.iter(Table::AuthUsers).map(|(_, row)| User::decode(&row[..]).unwrap_or_default());
        let roles = tables.iter(Table::AuthRoles).map(|(_, row)| Role::decode(&row[..]).unwrap_or_default());
        let permissions = |role: Role| {
            (role.name, role.key_permission.into_iter().map(|it| (it.key, it.range_end, it.perm_type)).collect())
        };
        Self {
            is_on: is_on(tables),
            roles_of_users: users.map(|user| (user.name, user.roles.into_iter().collect())).collect(),
            permissions_of_roles: roles.map(permissions).collect(),
        }
    }
}

pub(crate) fn root(tables: &Tables) -> Option<User> {
    User::decode(tables.get(Table::AuthUsers, ROOT.as_bytes())?.clone()).ok()
}

/// More changes of users than a lost part of the log can have had.
const REVISION_MARGIN: u64 = 1_000_000_000;

fn revision_of(tables: &Tables) -> u64 {
    let row = tables.get(Table::Auth, REVISION.as_bytes());
    row.and_then(|row| row[..].try_into().ok()).map_or(0, u64::from_be_bytes)
}

fn set(tables: &mut Tables, table: Table, key: &'static str, value: Vec<u8>) {
    tables.apply(TableOp { table, key: key.into(), value: Some(value.into()) });
}
