//! Checks the space for a write before it is proposed: on the disks, under the quotas of its prefixes, and under the
//! quota of the store. The write is classified once, and each limit lets through the [`Kind`]s that recovery needs.
//!
//! When the store's quota and its [reserve](crate::reserve) are used up, the member raises the alarm NOSPACE. From then on,
//! every member refuses all puts when applying them.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use dolmen_auth::Access;
use dolmen_grpc::within;
use dolmen_mvcc::{KeyValueRef, RangeError, RangeOptions};
use dolmen_node::{DiskSpace, Handle};
use dolmen_proto::etcdserverpb::alarm_request::AlarmAction;
use dolmen_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, PutRequest};
use dolmen_types::KeyRange;
use dolmen_types::conditions::DISK_FULL;

use crate::codec::encode::Command;
use crate::request::call::Call;
use crate::reserve::{Kind, Quota, Refusal, prefix_limit};
use crate::state::server::Local;
use crate::status::{self, Status};

/// An upper bound of the bytes that a key takes besides its name and value.
const METADATA_BYTES: usize = 48;
/// The quota if `--quota-backend-bytes` is 0.
const DEFAULT_QUOTA_BYTES: i64 = 2 * 1024 * 1024 * 1024;

/// The quota in bytes for a value of `--quota-backend-bytes`; negative: none.
pub fn quota(flag: i64) -> i64 {
    if flag == 0 { DEFAULT_QUOTA_BYTES } else { flag }
}

/// The reason why a member refuses writes that grow its store. The text also says what helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The member has raised the alarm NOSPACE, or the reserve (extra space above the quota) has no room for new keys.
    Quota {
        live_bytes: u64,
        quota_bytes: i64,
    },
    Disk,
}

impl Shortage {
    /// The space shortage that this member currently has, if any. `quota`: a result of [`quota`].
    pub fn of(node: &Handle, quota: i64) -> Option<Self> {
        if matches!(node.disk_space(), DiskSpace::Needed | DiskSpace::Out) {
            return Some(Self::Disk);
        }
        let live_bytes = node.live_bytes();
        let is_full = u64::try_from(quota).is_ok_and(|quota| Quota(quota).left(live_bytes) == 0);
        (is_full || node.alarms().contains(&own_alarm(node))).then_some(Self::Quota { live_bytes, quota_bytes: quota })
    }
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Quota { live_bytes, quota_bytes } => write!(
                f,
                "the keys of this member take {live_bytes} bytes, and --quota-backend-bytes allows {quota_bytes}: delete keys \
                 and compact, or raise the quota"
            ),
            Self::Disk => {
                write!(f, "{DISK_FULL}, regardless of its quota: free some space on it; the member recovers by itself")
            }
        }
    }
}

/// Whether this member votes. Only then may it raise NOSPACE: the cluster does not depend on a learner, or on a member
/// that has not yet applied its own addition.
pub fn is_voter(node: &Handle) -> bool {
    node.members().members.get(&node.status().member_id).is_some_and(|own| !own.is_learner)
}

fn no_space(cause: impl std::fmt::Display) -> Status {
    Status::owned(status::NO_SPACE.code, format!("{}: {cause}", status::NO_SPACE.message))
        .because(status::NO_SPACE.reason)
}

fn own_alarm(node: &Handle) -> AlarmMember {
    AlarmMember { member_id: node.status().member_id.get(), alarm: AlarmType::Nospace as i32 }
}

/// Checks that there is space for a request that makes the store grow by about `cost` bytes. 0 always passes.
/// `puts` is only called if a limit may apply.
///
/// # Errors
/// `NO_SPACE`; the text says which limit is reached.
pub async fn admit<'r>(call: &Call, cost: u64, puts: impl FnOnce() -> Vec<&'r PutRequest>) -> Result<(), Status> {
    let node = call.local.node();
    // A negative value means no quota.
    let quota = Quota(u64::try_from(quota(call.local.config().quota_bytes)).unwrap_or(u64::MAX));
    let has_room = node.disk_space() != DiskSpace::Needed && node.live_bytes() + cost < quota.0;
    if cost == 0 || has_room && node.quotas().is_empty() {
        return Ok(());
    }
    // Boxed because it is rare, so that the future of a write stays small.
    Box::pin(async move {
        let mut write = Write::new(puts());
        if has_room && prefix_refusal(call, &write).await?.is_none() {
            return Ok(());
        }
        write.classify(&call.local).await?;
        let is_for_recovery = matches!(write.kind, Kind::Deletion | Kind::Heartbeat);
        if node.disk_space() == DiskSpace::Needed && (!is_for_recovery || node.alarms().contains(&own_alarm(node))) {
            return Err(no_space(Shortage::Disk));
        }
        if prefix_refusal(call, &write).await?.is_some() {
            write.check_permission(call).await?;
            // The caller may just have freed space, created the key or raised the limit through another member.
            call.local.read_index(call.deadline).await?;
            write.classify(&call.local).await?;
            prefix_refusal(call, &write).await?.map_or(Ok(()), Err)?;
        }
        if node.live_bytes() + cost < quota.0 { Ok(()) } else { admit_over_quota(call, quota, cost, &write).await }
    })
    .await
}

struct Write<'r> {
    /// The puts that the write may execute, each with the length of the value that it replaces.
    puts: Vec<(&'r PutRequest, Option<usize>)>,
    kind: Kind,
}

impl<'r> Write<'r> {
    /// Initially treats all keys as new, which needs no read of the store.
    fn new(mut puts: Vec<&'r PutRequest>) -> Self {
        // Both branches of a transaction may put a key.
        puts.sort_unstable_by_key(|put| (&put.key, Reverse(put.value.len())));
        puts.dedup_by_key(|put| &put.key);
        Self { puts: puts.into_iter().map(|put| (put, None)).collect(), kind: Kind::Growth }
    }

    async fn classify(&mut self, local: &Local) -> Result<(), Status> {
        for (put, previous) in &mut self.puts {
            *previous = previous_len(local, put).await?;
        }
        self.kind = match self.puts[..] {
            // A lease grant.
            [] => Kind::Heartbeat,
            [(put, previous)] if !put.ignore_value => Kind::of(&put.key, &put.value, previous),
            _ => Kind::Growth,
        };
        Ok(())
    }

    /// Only a caller who may write to a prefix learns how full it is.
    async fn check_permission(&self, call: &Call) -> Result<(), Status> {
        let (who, auth) = (call.identify().await?, call.local.node().auth());
        let mut keys = self.puts.iter().map(|(put, _)| &put.key);
        keys.try_for_each(|key| auth.check_range(who.as_ref(), key, &[], Access::Write)).map_err(status::of)
    }
}

/// The error for the first prefix that the write would take beyond its quota.
async fn prefix_refusal(call: &Call, write: &Write<'_>) -> Result<Option<Status>, Status> {
    let server = &*call.local.server;
    let quotas = server.node.quotas().list(|prefix| write.puts.iter().any(|(put, _)| put.key.starts_with(prefix)));
    for quota in quotas {
        let size = server.prefix_sizes.current(&server.node, &server.helpers, &quota.prefix);
        let size = within(call.deadline, status::DEADLINE_EXCEEDED, size).await??;
        let puts = write.puts.iter().filter(|(put, _)| put.key.starts_with(&quota.prefix));
        let (keys, bytes) = puts.fold((0, 0), |(keys, bytes), (put, previous)| match previous {
            Some(previous) => (keys, bytes + put.value.len().saturating_sub(*previous)),
            None => (keys + 1, bytes + put.key.len() + put.value.len() + METADATA_BYTES),
        });
        let limits = [(size.keys, keys, quota.max_keys, "keys"), (size.bytes, bytes, quota.max_bytes, "bytes")];
        for (used, more, limit, unit) in limits {
            if limit > 0 && more > 0 && used + more as u64 > prefix_limit(Quota(limit), write.kind) {
                return Ok(Some(no_space(format_args!(
                    "the prefix {} has {used} {unit}, and {more} more would exceed its quota of {limit}: delete keys \
                     under it, or raise the limit with `dolmen quota set`",
                    quota.prefix.escape_ascii()
                ))));
            }
        }
    }
    Ok(None)
}

async fn admit_over_quota(call: &Call, quota: Quota, cost: u64, write: &Write<'_>) -> Result<(), Status> {
    let (node, reserve) = (call.local.node(), &call.local.server.reserve);
    if reserve.is_available(node) {
        let keys: Vec<_> = write.puts.iter().map(|(put, _)| &put.key).collect();
        match reserve.admit(node, quota, &keys, write.kind, cost).await {
            Ok(()) => return Ok(()),
            Err(Refusal::Restricted(scope)) => {
                write.check_permission(call).await?;
                return Err(no_space(format_args!(
                    "{scope} has used its share of the reserve above the full quota: stop the client that writes \
                     there and delete what is not needed, or raise --quota-backend-bytes"
                )));
            }
            Err(Refusal::Reserved) => {
                return Err(no_space(
                    "the remaining space is reserved for leases and deletions: delete what is not needed, or raise \
                     --quota-backend-bytes",
                ));
            }
            Err(Refusal::Exhausted) => {}
        }
    }
    if !is_voter(node) {
        return Err(no_space(Shortage::Quota { live_bytes: node.live_bytes(), quota_bytes: quota.0 as i64 }));
    }
    raise_alarm(call).await;
    Err(status::NO_SPACE)
}

/// The length of the value that a put replaces; `None` if there is none, or it is damaged.
async fn previous_len(local: &Local, put: &PutRequest) -> Result<Option<usize>, Status> {
    let (reader, key) = (local.node().reader(), KeyRange::Single(put.key.clone()));
    let read = move |nonblocking| -> Result<_, RangeError> {
        let found = reader.range(&key, &RangeOptions { nonblocking, ..RangeOptions::default() })?;
        Ok(found.kvs.first().and_then(|kv| KeyValueRef::decode(kv)).map(|kv| kv.value.len()))
    };
    let found = match read(true) {
        Err(error) if error.is_cold() => local.server.helpers.on_disk(move || ControlFlow::Break(read(false))).await?,
        found => found,
    };
    Ok(found.ok().flatten())
}

/// Raises NOSPACE for this member unless it is already raised. As with etcd, the alarm is visible when the client gets
/// the error.
async fn raise_alarm(call: &Call) {
    let node = call.local.node();
    let own = own_alarm(node);
    if !node.alarms().contains(&own) {
        let AlarmMember { member_id, alarm } = own;
        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm };
        // If this fails, the next write over the quota tries again.
        let _lost = call.propose(Command::Alarm, request, None).await;
    }
}
