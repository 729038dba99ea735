//! Authorisation of entries, and changes of users, roles and permissions.

use dolmen_auth::{Access, Auth, AuthError, Change, Identity, Keys, Outcome, Record, RecordTable};
use dolmen_env::Mono;
use dolmen_lease::Lessor;
use dolmen_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::{Index, LeaseId};

use crate::apply::Command;
use crate::{ApplyError, Machine};

/// Removes the change of users, roles or permissions from a request, if it has one.
pub(crate) fn change_of(request: &mut InternalRaftRequest) -> Option<Change> {
    if let Some(login) = request.authenticate.take() {
        return Some(Change::Authenticate(login));
    }
    if request.auth_enable.take().is_some() {
        return Some(Change::Enable);
    }
    if request.auth_disable.take().is_some() {
        return Some(Change::Disable);
    }
    (request.auth_user_add.take().map(Change::UserAdd))
        .or_else(|| request.auth_user_delete.take().map(Change::UserDelete))
        .or_else(|| request.auth_user_change_password.take().map(Change::UserChangePassword))
        .or_else(|| request.auth_user_grant_role.take().map(Change::UserGrantRole))
        .or_else(|| request.auth_user_revoke_role.take().map(Change::UserRevokeRole))
        .or_else(|| request.auth_role_add.take().map(Change::RoleAdd))
        .or_else(|| request.auth_role_delete.take().map(Change::RoleDelete))
        .or_else(|| request.auth_role_grant_permission.take().map(Change::RoleGrantPermission))
        .or_else(|| request.auth_role_revoke_permission.take().map(Change::RoleRevokePermission))
}

/// Whether a request only reads users or roles. etcd's members send these through the log; they have no effect on any
/// member.
pub(crate) fn only_reads(request: &InternalRaftRequest) -> bool {
    request.auth_status.is_some()
        || request.auth_user_get.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_get.is_some()
        || request.auth_role_list.is_some()
}

/// Loads users, roles and whether authentication is enabled from the store's tables.
pub(crate) fn load(tables: &Tables) -> Result<Auth, dolmen_auth::LoadError> {
    let values = |table| tables.iter(table).map(|(_, value)| value);
    Auth::load(tables.iter(Table::Auth), values(Table::AuthUsers), values(Table::AuthRoles))
}

/// The user that an entry's header names.
pub(crate) fn identity(header: RequestHeader) -> Option<Identity> {
    let someone = !header.username.is_empty() || header.auth_revision != 0;
    someone.then_some(Identity { user: header.username, revision: header.auth_revision })
}

struct LeaseKeys<'a>(&'a Lessor);

impl Keys for LeaseKeys<'_> {
    fn first_from(&self, lease: LeaseId, from: &[u8]) -> Option<&[u8]> {
        self.0.first_key_from(lease, from)
    }
}

impl Machine {
    /// Checks whether a user may read or write all keys of a lease, or of all leases for `None`. For the API layer,
    /// which does not know the keys of leases.
    ///
    /// # Errors
    /// There is no user, or the access is not permitted.
    pub fn check_lease(&self, who: Option<&Identity>, lease: Option<LeaseId>, access: Access) -> Result<(), AuthError> {
        self.auth.check_known(who)?;
        if self.auth.check_admin(who).is_ok() {
            return Ok(());
        }
        let leases = LeaseKeys(&self.lessor);
        match lease {
            Some(lease) => self.auth.check_lease(who, lease, access, &leases),
            None => self.lessor.ids().try_for_each(|lease| self.auth.check_lease(who, lease, access, &leases)),
        }
    }

    /// Checks whether the user named in the header may execute a command, according to the current permissions: an
    /// earlier entry may have revoked what the API layer had permitted.
    pub(crate) fn authorise(&self, who: Option<&Identity>, command: &Command) -> Result<(), ApplyError> {
        let (auth, leases) = (&self.auth, LeaseKeys(&self.lessor));
        match command {
            Command::Put(put) => auth.check_put(who, put, &leases)?,
            Command::DeleteRange(delete) => auth.check_delete(who, delete)?,
            Command::Txn(txn) => auth.check_txn(who, txn, &leases)?,
            Command::LeaseRevoke(revoke) => {
                if let Some(lease) = LeaseId::new(revoke.id) {
                    auth.check_lease(who, lease, Access::Write, &leases)?;
                }
            }
            // Changes of users have their own checks. As in etcd, only the API layer checks grants and compactions; the
            // other commands come from members.
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn change_users(
        &mut self,
        who: Option<&Identity>,
        change: Change,
        index: Index,
        now: Mono,
    ) -> Result<Outcome, ApplyError> {
        let mut records = Vec::new();
        let outcome = self.auth.apply(who, change, index, now, &self.tokens, &mut records)?;
        self.ops.extend(records.into_iter().map(table_op));
        Ok(outcome)
    }
}

pub(crate) fn table_op(Record { table, key, value }: Record) -> TableOp {
    let table = match table {
        RecordTable::Auth => Table::Auth,
        RecordTable::Users => Table::AuthUsers,
        RecordTable::Roles => Table::AuthRoles,
    };
    TableOp { table, key, value }
}

/// The name in a row of table `authUsers`, if a client shadow has copied that user without the password.
pub fn user_without_password(row: &[u8]) -> Option<String> {
    let user = prost::Message::decode(row).ok().filter(dolmen_auth::lacks_password)?;
    Some(String::from_utf8_lossy(&user.name).into_owned())
}
