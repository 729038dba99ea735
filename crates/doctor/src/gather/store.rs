//! Collects observations about the stored keys. No value is kept.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::{Client, Error, pb};
use dolmen_kubernetes::{PREFIXES, is_encrypted};
use dolmen_proto::dolmen::v1;
use tokio::time::Instant;

use super::permissions::Permissions;
use super::{CALL_TIMEOUT, QUORUM_TIMEOUT, RespondingMember, Session, TOTAL_TIMEOUT, all};
use crate::Migration;
use crate::observations::{Changes, Member, Missing, Observed, Secrets, Store, of_member};

const SAMPLED_SECRETS: i64 = 5;
/// How much of the latest history is read.
const SAMPLED_REVISIONS: i64 = 2000;
const MAX_CHANGES: usize = 20_000;

/// Samples the Secrets if the cluster belongs to Kubernetes. Unless `quick` is set, also collects the expensive
/// observations, except for the hashes.
pub async fn examine(
    session: &Session,
    found: &[RespondingMember],
    quick: bool,
) -> (Option<Observed<Secrets>>, Option<Store>) {
    // Prefer a member that responds to this user and has a leader, and among those a follower, to keep load off the
    // leader.
    let fitness = |(id, _, identity): &&RespondingMember| {
        let status = identity.status.as_ref().ok();
        status.map(|status| (!status.is_learner, status.leader != 0, status.leader != *id))
    };
    let serving = found.iter().filter(|(_, contact, _)| contact.starting().is_none());
    let Some((id, contact, _)) = serving.max_by_key(fitness) else { return (None, None) };
    let client = session.member_client(*id, &contact.url);
    let permissions = Permissions::read(session, &client, contact).await;

    let mut old_secrets = Err(Missing::Unsupported);
    let kubernetes = async {
        let root = kubernetes_root(&permissions, &client).await;
        let Some(root) = root.transpose() else { return (None, Err(Missing::Unsupported)) };
        let root = match root {
            Ok(root) => root,
            Err(missing) => return (Some(Err(missing.clone())), Err(missing)),
        };
        let events = async {
            if quick {
                return Err(Missing::Unsupported);
            }
            let prefix = format!("{root}/events/");
            let count = client.get(prefix.clone()).prefix().count_only(true).serializable(true);
            Ok(permissions.for_prefix(&prefix).within(TOTAL_TIMEOUT, count.into_future()).await?.count)
        };
        let session = permissions.for_prefix(&format!("{root}/secrets/"));
        let (secrets, events) = tokio::join!(session.within(CALL_TIMEOUT, secrets(&client, root)), events);
        if !quick && matches!(secrets, Ok(Secrets { plain: 0, encrypted: 1.. })) {
            old_secrets = session.within(QUORUM_TIMEOUT, super::old_secrets::find(&client, root)).await;
        }
        (Some(secrets), events)
    };
    if quick {
        return (kubernetes.await.0, None);
    }
    let by = v1::usage_request::Grouping::Resource.into();
    let (root, reader) = (session.as_root(&contact.conditions), permissions.for_all_keys());
    let ((secrets, events), usage, leases, changes) = tokio::join!(
        kubernetes,
        root.within(TOTAL_TIMEOUT, client.space_usage(v1::UsageRequest { by, depth: 0 })),
        // This needs the permission for every key that has a lease.
        reader.within(QUORUM_TIMEOUT, client.leases()),
        reader.within(QUORUM_TIMEOUT, changes(&client)),
    );
    let leases = leases.map(|list| list.leases.len());
    // Without a login, further refusals would make doctor itself look like a client that keeps being denied.
    let records = if leases.is_ok() { records(&permissions, &client).await } else { 0 };
    (secrets, Some(Store { hashes: Vec::new(), usage, leases, changes, events, old_secrets, records }))
}

async fn records(permissions: &Permissions, client: &Client) -> i64 {
    let count = async |prefix: &'static str| {
        let count = client.get(prefix).prefix().count_only(true).serializable(true);
        permissions.for_prefix(prefix).within(CALL_TIMEOUT, count.into_future()).await.map_or(0, |found| found.count)
    };
    let (runs, purges) = tokio::join!(count("dolmen/undo/"), count("dolmen/purge/"));
    runs + purges
}

/// Looks for a namespace that every cluster has, because the cost of a range grows with its keys.
async fn kubernetes_root(permissions: &Permissions, client: &Client) -> Observed<Option<&'static str>> {
    let mut otherwise = Ok(None);
    for root in PREFIXES {
        let key = format!("{root}/namespaces/default");
        let count = client.get(key.clone()).count_only(true).serializable(true);
        match permissions.for_key(&key).within(CALL_TIMEOUT, count.into_future()).await {
            Ok(found) if found.count > 0 => return Ok(Some(root)),
            Ok(_) => {}
            // The user may have permission for the next prefix.
            Err(Missing::Denied) => otherwise = Err(Missing::Denied),
            Err(missing) => return Err(missing),
        }
    }
    otherwise
}

async fn secrets(client: &Client, root: &str) -> Result<Secrets, Error> {
    let first = client.get(format!("{root}/secrets/")).prefix().limit(SAMPLED_SECRETS).serializable(true).await?;
    let encrypted = first.kvs.iter().filter(|secret| is_encrypted(&secret.value)).count();
    Ok(Secrets { plain: first.kvs.len() - encrypted, encrypted })
}

/// The hashes of the voters at the last revision that all of them have; none if there is only one voter.
pub async fn hashes(
    session: &Session,
    members: &[Member],
    migration: Option<&Migration>,
) -> Vec<(u64, Observed<pb::HashKvResponse>)> {
    let voters: Vec<&Member> =
        members.iter().filter(|member| !member.is_learner() && member.read != Err(Missing::NotServing)).collect();
    if voters.len() < 2 {
        return Vec::new();
    }
    let revision = voters.iter().filter_map(|voter| Some(voter.status.as_ref().ok()?.header?.revision)).min();
    let revision = revision.unwrap_or(1);
    // Asked for the compact revision, a member that has not restarted since the compaction returns the hash from before
    // the compaction.
    let is_compacted = |voter: &&Member| voter.metric("etcd_debugging_mvcc_compact_revision") == Ok(revision as f64);
    let requested = if voters.iter().any(is_compacted) { 0 } else { revision };
    let timeout = migration.and_then(|migration| migration.hash_timeout).unwrap_or_default();
    let session = Session { end: session.end.max(Instant::now() + timeout), ..session.clone() };
    let mut asked = Vec::new();
    for voter in voters {
        let may_hash = if migration.is_some() { Ok(true) } else { voter.is_cheap_to_hash() };
        let (id, session) = (voter.id, session.as_root(&voter.conditions));
        let client = session.member_client(id, &voter.url);
        asked.push(async move {
            let answer = match may_hash {
                Ok(true) => session.within(TOTAL_TIMEOUT.max(timeout), client.hash_kv(requested)).await,
                Ok(false) => Err(Missing::TooLarge),
                Err(missing) => Err(missing),
            };
            let answer = of_member(id, answer, |answer| answer.header).and_then(|answer| match answer.header {
                Some(header) if requested == 0 && header.revision != revision => {
                    Err(Missing::Failed("hashed a later revision; run doctor again".to_owned()))
                }
                _ => Ok(answer),
            });
            (id, answer)
        });
    }
    all(asked).await
}

async fn changes(client: &Client) -> Result<BTreeMap<Bytes, Changes>, Error> {
    let coverage = client.history_coverage().await?;
    let (first, last) = (coverage.first.unwrap_or_default().revision, coverage.last.unwrap_or_default().revision);
    let moment = |revision| Some(v1::Moment { revision, time: 0 });
    let everything = Bytes::from_static(&[0]);
    let request = v1::ChangesRequest {
        key: everything.clone(),
        range_end: everything,
        from: moment(last.saturating_sub(SAMPLED_REVISIONS).max(first).max(1)),
        to: moment(last),
        keys_only: true,
    };
    let mut pages = client.history_changes(request).await?;
    let (mut keys, mut read) = (BTreeMap::new(), 0);
    while read < MAX_CHANGES
        && let Some(page) = pages.next().await
    {
        for change in page?.changes {
            let key = change.kv.unwrap_or_default().key;
            let of_key = keys.entry(key).or_insert(Changes { since: change.time, ..Changes::default() });
            of_key.count += 1;
            of_key.largest_value = of_key.largest_value.max(change.value_size);
            read += 1;
        }
    }
    Ok(keys)
}
