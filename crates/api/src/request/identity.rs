//! Identifies callers: maps a token, or the common name of a client's certificate, to a user.
//!
//! Only used while authentication is enabled. As in etcd, a token takes precedence over a certificate, and an invalid
//! token is refused even if the certificate would suffice.

use std::time::Duration;

use dolmen_auth::{Auth, AuthError, Identity, Tokens};
use dolmen_env::RealClock;
use dolmen_mvcc::KeySet;
use dolmen_node::Request;
use dolmen_proto::authpb::permission;
use dolmen_types::{KeyRange, LeaseId};

use crate::methods::Access;
use crate::request::call::Call;
use crate::status::{self, Status};

/// The time since 1970.
pub fn now() -> Duration {
    Duration::from_millis(RealClock::unix_millis())
}

impl Call {
    /// The user who makes this call; `None`: anonymous, or authentication is disabled.
    ///
    /// # Errors
    /// An unknown or expired token.
    pub async fn identify(&self) -> Result<Option<Identity>, Status> {
        if !self.local.node().is_auth_enabled() {
            return Ok(None);
        }
        let who = self.verify_credentials().await?;
        self.observe(|facts| facts.set_user(who.as_ref().map_or("", |who| &who.user)));
        Ok(who)
    }

    async fn verify_credentials(&self) -> Result<Option<Identity>, Status> {
        let Some(token) = self.caller.bare_token()? else { return Ok(self.certified(&self.local.node().auth())) };
        if let Some(signed) = &self.local.config().signed_tokens {
            let identity = signed.identity(token, now());
            return identity.map(Some).map_err(|why| {
                tracing::debug!(%why, "refused a signed token");
                status::INVALID_AUTH_TOKEN
            });
        }
        let tokens = self.local.node().tokens();
        let mut user = tokens.user_of(token, RealClock::mono());
        let assigned = Tokens::index_of(token).unwrap_or_default();
        if user.is_none() && assigned >= self.local.node().status().applied {
            // Another member handled the login, and this one has not applied it yet.
            self.local.read_index(self.deadline).await?;
            user = tokens.user_of(token, RealClock::mono());
        }
        let user = user.ok_or(status::INVALID_AUTH_TOKEN)?;
        // A simple token contains no revision: the user's current permissions apply.
        Ok(Some(Identity { user: user.as_ref().to_owned(), revision: self.local.node().auth().revision() }))
    }

    /// The user of the call's token, if this member knows it now. Only for diagnostics, not for permission checks.
    pub fn token_user(&self) -> Option<String> {
        let token = self.caller.bare_token().ok().flatten().filter(|_| self.local.node().is_auth_enabled())?;
        match &self.local.config().signed_tokens {
            Some(signed) => Some(signed.identity(token, now()).ok()?.user),
            None => Some(self.local.node().tokens().user_of(token, RealClock::mono())?.as_ref().to_owned()),
        }
    }

    fn certified(&self, auth: &Auth) -> Option<Identity> {
        // A gateway connects with its own certificate, which does not identify its callers.
        if !self.local.config().client_cert_auth || self.caller.through_gateway {
            return None;
        }
        let name = match &self.transport.common_name {
            Some(name) => name.clone(),
            // etcd takes the empty name as an identity without permissions. Dolmen's own calls need a name.
            None if self.transport.has_certificate && !self.method.is_extension() => String::new(),
            None => return None,
        };
        Some(Identity { user: name, revision: auth.revision() })
    }

    /// Checks whether the caller may call the method at all. Permissions that depend on the request are checked by its
    /// handler.
    ///
    /// # Errors
    /// The errors of [`Call::identify`]; an anonymous call; a user who is not root.
    pub async fn authorise(&self) -> Result<(), Status> {
        let access = self.method.info().access;
        if matches!(access, Access::Anyone | Access::Request) || !self.local.node().is_auth_enabled() {
            return Ok(());
        }
        if access == Access::User { self.is_known().await } else { self.is_root().await }
    }

    /// Refuses every caller except root.
    ///
    /// # Errors
    /// The errors of [`Call::identify`]; an anonymous call; a user who is not root.
    pub async fn is_root(&self) -> Result<(), Status> {
        let who = self.identify().await?;
        self.local.node().auth().check_admin(who.as_ref()).map_err(status::of)
    }

    /// Refuses anonymous calls.
    ///
    /// # Errors
    /// The errors of [`Call::identify`]; an anonymous call.
    pub async fn is_known(&self) -> Result<(), Status> {
        let who = self.identify().await?;
        self.local.node().auth().check_known(who.as_ref()).map_err(status::of)
    }

    /// Checks the permission to read keys, and returns the user.
    ///
    /// # Errors
    /// The errors of [`Call::identify`]; keys that this user may not read.
    pub async fn may_read(&self, key: &[u8], range_end: &[u8]) -> Result<Option<Identity>, Status> {
        if !self.local.node().is_auth_enabled() {
            return Ok(None);
        }
        let who = self.identify().await?;
        self.local
            .node()
            .auth()
            .check_range(who.as_ref(), key, range_end, dolmen_auth::Access::Read)
            .map_err(status::of)?;
        Ok(who)
    }

    /// The keys that the caller may read, which may be none.
    ///
    /// # Errors
    /// The errors of [`Call::identify`]; an anonymous call; an outdated identity.
    pub async fn readable_keys(&self) -> Result<KeySet, Status> {
        let who = self.identify().await?;
        let auth = self.local.node().auth();
        let user = match (auth.check_range(who.as_ref(), &[0], &[0], dolmen_auth::Access::Read), &who) {
            (Ok(()), _) => return Ok(KeySet::all()),
            (Err(AuthError::PermissionDenied), Some(who)) => &who.user,
            (Err(error), _) => return Err(status::of(error)),
        };
        let roles = auth.roles_of(user).map_err(|_| status::PERMISSION_DENIED)?;
        let granted = roles.iter().filter_map(|role| auth.permissions_of(role).ok()).flatten();
        let readable = granted.filter(|permission| permission.perm_type() != permission::Type::Write);
        Ok(readable.map(|permission| KeyRange::parse(permission.key, permission.range_end)).collect())
    }

    /// Checks the permission for the keys of a lease, or of all leases.
    ///
    /// # Errors
    /// The errors of [`Call::identify`]; a key that this user may not access.
    pub async fn may_on_lease(&self, lease: Option<LeaseId>, access: dolmen_auth::Access) -> Result<(), Status> {
        if !self.local.node().is_auth_enabled() {
            return Ok(());
        }
        let who = self.identify().await?;
        let check = Request::LeaseCheck { who, lease, access };
        self.local.done(check, self.deadline, status::DEADLINE_EXCEEDED).await
    }

    /// Returns `read`, unless users have changed since `who` was permitted to read it: the permission may have been
    /// revoked.
    ///
    /// # Errors
    /// The identity is outdated.
    pub fn check_auth_revision<T>(&self, who: Option<&Identity>, read: T) -> Result<T, Status> {
        match who {
            Some(who) if who.revision != 0 && who.revision != self.local.node().auth().revision() => {
                Err(status::AUTH_OLD_REVISION)
            }
            _ => Ok(read),
        }
    }
}
