//! Polls what no watch reports: compactions, leases, users, and etcd's version.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use base64::Engine as _;
use dolmen_admin::browse::access::is_enabled_by_login;
use dolmen_auth::ROOT;
use dolmen_client::{Client, Error, Watch, WatchError, authpb, pb, text};
use dolmen_proto::etcdserverpb::{InternalMirrorRequest, InternalRaftRequest, MirrorUsers};
use dolmen_proto::membershippb::ClusterVersionSetRequest;
use prost::Message;

use super::{Stop, ZERO, apply, temporary_file};
use crate::services::Services;
use crate::shadow::Shadow;

/// Maximum number of leases whose TTL one poll reads. The rest wait for the next poll.
const MAX_NEW_LEASES: usize = 1000;
/// etcd spends at most 1/`LIST_SHARE` of its time listing leases for the shadow.
const LIST_SHARE: u32 = 50;
/// Users are polled less often, because etcd sends each request about users through its raft log.
const USERS_INTERVAL: Duration = Duration::from_secs(10);
/// The polling interval for an etcd without the `AuthStatus` call, where each poll must read all users.
const OLD_USERS_INTERVAL: Duration = Duration::from_secs(60);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
const SNAPSHOT_RETRY: Duration = Duration::from_secs(3600);
const BCRYPT_COST: u32 = 10;
const MAX_VERSION_BYTES: usize = 4096;

/// The version that etcd needs to find in a backup.
pub fn cluster_version(status: &pb::StatusResponse) -> Result<String, Error> {
    let version = if status.storage_version.is_empty() { &status.version } else { &status.storage_version };
    let minor = ["3.4.", "3.5.", "3.6.", "3.7."].into_iter().find(|minor| version.starts_with(minor));
    let unknown = || Error::client(format!("a shadow follows etcd 3.4 to 3.7, and this is {version:?}"));
    minor.map(|minor| format!("{minor}0")).ok_or_else(unknown)
}

/// What the polls remember across connections.
#[derive(Default)]
pub struct Tables {
    /// The leases whose TTL was read.
    leases: BTreeSet<i64>,
    /// The leases that the shadow had before it started. Nearly all have a known TTL, so they are read last.
    inherited: Option<BTreeSet<i64>>,
    leases_due: Option<Instant>,
    /// The users as last read, without passwords.
    users: Option<MirrorUsers>,
    users_due: Option<Instant>,
    snapshot_due: Option<Instant>,
}

fn is_due(due: Option<Instant>) -> bool {
    due <= Some(Instant::now())
}

impl Tables {
    /// Runs the polls that are due.
    pub async fn poll(&mut self, etcd: &Client, shadow: &Shadow, services: &Services) -> Result<(), Stop> {
        if is_due(self.users_due) {
            let status = etcd.status().await?;
            let mut ver = cluster_version(&status)?;
            let mut has_auth_status = ver != "3.4.0";
            // A member of 3.5 puts `AuthStatus` into the log, where it crashes every member of 3.4, also at each restart.
            if status.version.starts_with("3.5.") {
                let published = published_version(etcd, shadow).await;
                has_auth_status = published.as_ref() == Some(&ver);
                ver = published.filter(|it| it == "3.4.0").unwrap_or(ver);
            }
            if services.node.members().cluster_version.as_ref() != Some(&ver) {
                let cluster_version_set = Some(ClusterVersionSetRequest { ver });
                services.mirror(InternalRaftRequest { cluster_version_set, ..Default::default() }).await?;
            }
            self.poll_users(etcd, has_auth_status, shadow, services).await?;
            shadow.admits_anyone.store(!services.node.is_auth_enabled(), Relaxed);
            let interval = if has_auth_status { USERS_INTERVAL } else { OLD_USERS_INTERVAL };
            self.users_due = Some(Instant::now() + interval);
        }
        if is_due(self.leases_due) {
            self.poll_leases(etcd, services).await?;
        }
        Ok(())
    }

    async fn poll_leases(&mut self, etcd: &Client, services: &Services) -> Result<(), Stop> {
        let own: BTreeSet<i64> = services.leases().await.iter().map(|id| id.get()).collect();
        let begun = Instant::now();
        let live: BTreeSet<i64> = etcd.leases().await?.leases.iter().map(|lease| lease.id).collect();
        self.leases_due = Some(begun + (LIST_SHARE * begun.elapsed()).min(USERS_INTERVAL));
        self.leases.retain(|id| live.contains(id) && own.contains(id));
        let (mut leases, ended_leases) = (Vec::new(), own.difference(&live).copied().collect::<Vec<_>>());
        let inherited = self.inherited.get_or_insert(own);
        let (old, new): (Vec<i64>, Vec<i64>) = live.difference(&self.leases).partition(|id| inherited.contains(id));
        for id in new.into_iter().chain(old).take(MAX_NEW_LEASES) {
            let ttl = etcd.lease_time_to_live(id, false).await?.granted_ttl;
            leases.extend((ttl > 0).then_some(pb::LeaseGrantRequest { id, ttl }));
        }
        if !leases.is_empty() || !ended_leases.is_empty() {
            apply(services, InternalMirrorRequest { leases: leases.clone(), ended_leases, ..Default::default() })
                .await?;
            self.leases.extend(leases.iter().map(|lease| lease.id));
        }
        Ok(())
    }

    /// etcd has refused the shadow, so authentication is on. Denies anonymous access to the shadow, and to restores of
    /// its backups, until it can read the users.
    pub async fn close(&mut self, services: &Services) -> Result<(), Stop> {
        (self.users, self.users_due) = (None, None);
        if services.node.is_auth_enabled() {
            return Ok(());
        }
        let root = authpb::User {
            name: ROOT.into(),
            roles: vec![ROOT.into()],
            options: Some(Default::default()),
            ..Default::default()
        };
        let users = Some(MirrorUsers { enabled: true, users: vec![root], ..Default::default() });
        apply(services, InternalMirrorRequest { users, ..Default::default() }).await
    }

    async fn poll_users(
        &mut self,
        etcd: &Client,
        has_auth_status: bool,
        shadow: &Shadow,
        services: &Services,
    ) -> Result<(), Stop> {
        let (own, settings) = (services.node.auth(), &shadow.settings);
        let retries = settings.copies_passwords && own.lacks_passwords() && is_due(self.snapshot_due);
        let read = if has_auth_status {
            let pb::AuthStatusResponse { enabled, auth_revision: revision, .. } = etcd.auth_status().await?;
            if (enabled, revision.max(1)) == (own.is_enabled(), own.revision()) && !retries {
                return Ok(());
            }
            MirrorUsers { enabled, revision, ..read_users(etcd).await? }
        } else {
            let read = read_users(etcd).await?;
            // A test login is only tried if root exists, because refused logins count as failed requests in etcd's
            // alerts.
            let has_root = read.users.iter().any(|user| user.name == ROOT);
            MirrorUsers { enabled: has_root && is_enabled_by_login(etcd, settings.etcd.user.clone()).await?, ..read }
        };
        if self.users.as_ref() == Some(&read) && !retries {
            return Ok(());
        }
        let mut new = read.clone();
        // The hash of the shadow's own password is stored, so that the operator can log in and set the other passwords
        // after a restore.
        if let Some((name, password)) = settings.etcd.user.as_ref().filter(|_| read.enabled)
            && let Some(user) = new.users.iter_mut().find(|user| user.name == name)
        {
            let hash = dolmen_auth::hash_password(password, BCRYPT_COST).map_err(io::Error::other)?;
            user.password = base64::prelude::BASE64_STANDARD.decode(hash).map_err(io::Error::other)?.into();
        }
        if settings.copies_passwords && !new.users.is_empty() && is_due(self.snapshot_due) {
            // Set first, because the connection may end meanwhile.
            self.snapshot_due = Some(Instant::now() + SNAPSHOT_RETRY);
            if let Err(error) = add_passwords(etcd, shadow, &mut new.users).await {
                tracing::warn!(%error, "cannot read the passwords from a snapshot; trying again in an hour");
            }
            self.snapshot_due.take_if(|_| !new.users.iter().any(dolmen_auth::lacks_password));
        }
        apply(services, InternalMirrorRequest { users: Some(new), ..Default::default() }).await?;
        self.users = Some(read);
        Ok(())
    }
}

/// The cluster's version at `/version`, which a port that only serves gRPC lacks.
async fn published_version(etcd: &Client, shadow: &Shadow) -> Option<String> {
    let page =
        dolmen_client::get_page(&etcd.endpoints()[0], shadow.settings.etcd.tls.as_ref(), "/version", MAX_VERSION_BYTES);
    let page = tokio::time::timeout(shadow.settings.call_timeout, page).await.ok()?.ok()?;
    Some(serde_json::from_slice::<serde_json::Value>(&page.body).ok()?["etcdcluster"].as_str()?.to_owned())
}

async fn read_users(etcd: &Client) -> Result<MirrorUsers, Error> {
    let mut read = MirrorUsers::default();
    for name in etcd.user_list().await?.users {
        let (roles, options) = (etcd.user_get(&name).await?.roles, Some(Default::default()));
        read.users.push(authpb::User { name: name.into(), roles, options, ..Default::default() });
    }
    for name in etcd.role_list().await?.roles {
        let key_permission = etcd.role_get(&name).await?.perm;
        read.roles.push(authpb::Role { name: name.into(), key_permission });
    }
    Ok(read)
}

async fn add_passwords(etcd: &Client, shadow: &Shadow, users: &mut [authpb::User]) -> Result<(), Stop> {
    let size = etcd.status().await?.db_size.unsigned_abs();
    if crate::process::disk::Disk::of(&shadow.dir).is_some_and(|disk| disk.free / 2 < size) {
        return Err(Stop::NoSpace);
    }
    let mut file = temporary_file(&shadow.dir)?;
    let mut snapshot = etcd.with_timeout(Some(SNAPSHOT_TIMEOUT)).snapshot().await?;
    while let Some(chunk) = snapshot.next().await {
        file.write_all(&chunk?.blob)?;
    }
    let database = dolmen_bolt::BoltReader::open(file).map_err(io::Error::other)?;
    let mut rows = dolmen_machine::bucket(&database.source().map_err(io::Error::other)?, b"authUsers")?;
    for user in users {
        if let Some(row) = rows.remove(&user.name) {
            let stored = authpb::User::decode(row).map_err(io::Error::other)?;
            (user.password, user.options) = (stored.password, stored.options);
        }
    }
    Ok(())
}

/// Whether etcd no longer has a revision.
pub async fn is_compacted(etcd: &Client, revision: i64) -> Result<bool, Error> {
    match etcd.get(ZERO).revision(revision).await {
        Err(error) if error.is(text::COMPACTED) => Ok(true),
        read => read.map(|_| false),
    }
}

/// Compacts the shadow's store as far as etcd's.
pub async fn follow_compaction(etcd: &Client, services: &Services) -> Result<(), Stop> {
    let own = services.node.reader().compact_revision().unwrap_or(1);
    if !is_compacted(etcd, own).await? {
        return Ok(());
    }
    // Only a watch reveals the compact revision. A watch from a revision that is not compacted would make etcd read its
    // whole history.
    let mut watcher = etcd.watch([Watch::new(ZERO).start_revision(own)]);
    loop {
        match tokio::time::timeout(USERS_INTERVAL, watcher.answer()).await.map_err(|_| Error::deadline())? {
            Ok(_created) => {}
            Err(WatchError::Compacted(compact_revision)) => {
                return apply(services, InternalMirrorRequest { compact_revision, ..Default::default() }).await;
            }
            Err(error) => return Err(Stop::Etcd(error.into())),
        }
    }
}
