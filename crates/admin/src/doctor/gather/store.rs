//! Reads what concerns the keys. No value is kept.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::{Client, Error};
use dolmen_proto::dolmen::v1;

use super::{Found, QUORUM, STEP, Session, TOTAL, all};
use crate::doctor::observations::{Changes, Missing, Secrets, Seen, Store};
use crate::kubernetes::Encryption;

/// Where Kubernetes and OpenShift keep their objects.
const ROOTS: [&str; 2] = ["/registry", "/kubernetes.io"];
const SAMPLED_SECRETS: i64 = 5;
/// How much of the latest history is read.
const SAMPLED_REVISIONS: i64 = 2000;
const MAX_CHANGES: usize = 20_000;

/// The sample of Secrets if this is Kubernetes' cluster, and unless `quick` the costly observations.
pub async fn examine(session: &Session, found: &[Found], quick: bool) -> (Option<Seen<Secrets>>, Option<Store>) {
    // A follower if there is one, to spare the leader; and one that has a leader and answers this user.
    let fitness = |(id, _, identity): &&Found| {
        let status = identity.status.as_ref().ok();
        status.map(|status| (!status.is_learner, status.leader != 0, status.leader != *id))
    };
    let Some((_, contact, _)) = found.iter().max_by_key(fitness) else { return (None, None) };
    let client = session.client(&contact.url);

    let kubernetes = async {
        let root = session.within(STEP, kubernetes_root(&client)).await;
        let Some(root) = root.transpose() else { return (None, Err(Missing::Unsupported)) };
        let root = match root {
            Ok(root) => root,
            Err(missing) => return (Some(Err(missing.clone())), Err(missing)),
        };
        let events = async {
            if quick {
                return Err(Missing::Unsupported);
            }
            let count = client.get(format!("{root}/events/")).prefix().count_only(true).serializable(true);
            Ok(session.within(TOTAL, count.into_future()).await?.count)
        };
        let (secrets, events) = tokio::join!(session.within(STEP, secrets(&client, root)), events);
        (Some(secrets), events)
    };
    if quick {
        return (kubernetes.await.0, None);
    }
    let by = v1::usage_request::Grouping::Resource.into();
    let ((secrets, events), hashes, usage, leases, changes) = tokio::join!(
        kubernetes,
        hashes(session, found),
        session.within(TOTAL, client.space_usage(v1::UsageRequest { by, depth: 0 })),
        session.within(QUORUM, client.leases()),
        session.within(QUORUM, changes(&client)),
    );
    (secrets, Some(Store { hashes, usage, leases: leases.map(|list| list.leases.len()), changes, events }))
}

/// Looks for a namespace that every cluster has, because the cost of a range grows with its keys.
async fn kubernetes_root(client: &Client) -> Result<Option<&'static str>, Error> {
    for root in ROOTS {
        if client.get(format!("{root}/namespaces/default")).count_only(true).serializable(true).await?.count > 0 {
            return Ok(Some(root));
        }
    }
    Ok(None)
}

async fn secrets(client: &Client, root: &str) -> Result<Secrets, Error> {
    let first = client.get(format!("{root}/secrets/")).prefix().limit(SAMPLED_SECRETS).serializable(true).await?;
    let encrypted = first.kvs.iter().filter(|secret| Encryption::of(&secret.value).is_some()).count();
    Ok(Secrets { plain: first.kvs.len() - encrypted, encrypted })
}

/// The hashes of the voters at the last revision that all of them have; none if there is only one voter.
async fn hashes(session: &Session, found: &[Found]) -> Vec<(u64, Seen<dolmen_client::pb::HashKvResponse>)> {
    let voters: Vec<&Found> = found
        .iter()
        .filter(|(_, _, identity)| !identity.status.as_ref().is_ok_and(|status| status.is_learner))
        .collect();
    if voters.len() < 2 {
        return Vec::new();
    }
    let revisions = voters.iter().filter_map(|(_, _, identity)| Some(identity.status.as_ref().ok()?.header?.revision));
    let revision = revisions.min().unwrap_or(1);
    let mut asked = Vec::new();
    for (id, contact, _) in voters {
        let (id, client, session) = (*id, session.client(&contact.url), session.clone());
        asked.push(async move { (id, session.within(TOTAL, client.hash_kv(revision)).await) });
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
