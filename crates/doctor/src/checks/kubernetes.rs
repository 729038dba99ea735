//! What a Kubernetes API server keeps in the cluster.

use dolmen_cli::escape;

use super::space::pressure;
use super::{check_cluster, percent, size};
use crate::observations::{Cluster, Member, Missing, Observed, Secrets, Store};
use crate::report::{Status, Verdict};

const MANY_EVENTS: i64 = 10_000;
/// Doctor warns if one Kubernetes resource takes this fraction of the storage quota.
const LARGE_RESOURCE: f64 = 0.25;

/// The observations of the store and the main member, if the cluster may belong to Kubernetes.
fn store(cluster: &Cluster) -> Option<(&Store, &Member)> {
    cluster.secrets.as_ref()?;
    cluster.store.as_ref().zip(cluster.main())
}

/// A warning, or a failure if the quota is full, because the finding is then the cause of the full quota.
fn severity(main: &Member) -> Observed<Status> {
    Ok(pressure(main)?.min(Status::Warn))
}

pub fn events(cluster: &Cluster) -> Option<Verdict> {
    let (store, main) = store(cluster)?;
    check_cluster("whether Kubernetes' Events flood the store", || {
        let (events, keys) = (*store.events.as_ref()?, main.metric("etcd_debugging_mvcc_keys_total")?);
        let verdict = if events >= MANY_EVENTS && events as f64 > keys / 2.0 {
            Verdict::new(severity(main)?, "Most keys are Events of Kubernetes.")
                .fix("Find the source of the Events, and lower the API server's --event-ttl.")
        } else {
            Verdict::pass("Kubernetes' Events do not flood the store.")
        };
        Ok(Some(verdict.evidence([format!("{events} Events among {keys} keys")])))
    })
}

pub fn resources(cluster: &Cluster) -> Option<Verdict> {
    let (store, main) = store(cluster)?;
    check_cluster("whether a Kubernetes resource is too large", || {
        // With a full quota, users would mistake the largest resource for the cause. `space.restricted` reports which
        // keys grow.
        if pressure(main)? == Status::Fail {
            return Ok(None);
        }
        let resources =
            store.usage.as_ref()?.groups.iter().filter(|group| !["", "(none)"].contains(&group.name.as_str()));
        let Some(largest) = resources.max_by_key(|group| group.bytes) else { return Ok(None) };
        let (name, quota) = (escape::name(&largest.name), main.quota()?);
        let evidence = [format!("{name}: {} objects, {}", largest.keys, size(largest.bytes))];
        let share = largest.bytes as f64 / quota as f64;
        let verdict = if quota > 0 && share >= LARGE_RESOURCE {
            Verdict::warn(format!("The resource {name} takes {} of the quota.", percent(share)))
                .fix(
                    "If that is more than you expect, find the client that writes these objects. Otherwise, \
                     consider a larger quota.",
                )
                .command(cluster.ctl_at(main, "top").top_level().flag("by", "namespace"))
        } else {
            Verdict::pass("No Kubernetes resource takes a quarter of the quota.")
        };
        Ok(Some(verdict.evidence(evidence)))
    })
}

pub fn secrets(cluster: &Cluster) -> Option<Verdict> {
    let secrets = cluster.secrets.as_ref()?;
    check_cluster("whether Kubernetes' Secrets are encrypted", || {
        let Secrets { plain, encrypted } = *secrets.as_ref()?;
        let verdict = match (plain, encrypted) {
            (0, 0) => return Err(Missing::Failed("there is no Secret".to_owned())),
            (0, _) => Verdict::pass("The sampled Secrets of Kubernetes are encrypted."),
            _ => Verdict::warn("Secrets of Kubernetes are stored unencrypted, including in snapshots.")
                .fix("Give the API server an --encryption-provider-config, and write all Secrets again."),
        };
        Ok(Some(verdict.evidence([format!("{plain} of the first {} are not encrypted", plain + encrypted)])))
    })
}
