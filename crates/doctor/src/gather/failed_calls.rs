//! Finds out which calls fail on etcd now. Its counters have no times, so they are read twice.

use std::collections::BTreeMap;
use std::time::Duration;

use dolmen_admin::metrics::Metrics;
use tokio::time::Instant;

use super::{Session, all};
use crate::observations::{FailedCalls, Member, Missing, Observed};

const WINDOW: Duration = Duration::from_secs(3);
/// The time before doctor's deadline that is set aside for reading the metrics a second time.
const MARGIN: Duration = Duration::from_millis(500);
/// The counters are read a second time only if a method has failed this often with one code since etcd started.
const MIN_FAILURES: f64 = 3.0;
const METHODS: [&str; 6] = ["Range", "Put", "Txn", "DeleteRange", "LeaseGrant", "Authenticate"];
/// Failures to ignore, as method and gRPC code: health checks without a login, and logins while authentication is off.
const HARMLESS: [(&str, &str); 2] = [("Range", "InvalidArgument"), ("Authenticate", "FailedPrecondition")];

/// Must run after doctor's own calls, so that their failures are not counted.
pub async fn examine(session: &Session, members: &mut [Member]) {
    let mut etcd_members: Vec<&mut Member> = members.iter_mut().filter(|member| member.is_etcd()).collect();
    let watches = etcd_members.iter().map(|member| {
        let has_failures = member.metrics.as_ref().map(|metrics| !totals(metrics).is_empty()).map_err(Missing::from);
        let (session, id, url) = (session.clone(), member.id, member.url.clone());
        async move { if has_failures? { watch(&session, id, &url).await } else { Ok(Vec::new()) } }
    });
    let found = all(watches.collect()).await;
    etcd_members.iter_mut().zip(found).for_each(|(member, calls)| member.failed_calls = calls);
}

async fn watch(session: &Session, id: u64, url: &str) -> Observed<Vec<FailedCalls>> {
    if session.quick {
        return Err(Missing::Failed("not measured in a quick examination".to_owned()));
    }
    let read = || async { session.own_metrics(id, url).await.map(|metrics| totals(&metrics)) };
    let before = read().await?;
    tokio::time::sleep_until((Instant::now() + WINDOW).min(session.end - MARGIN)).await;
    let after = read().await?;
    let calls = before.into_iter().filter_map(|(key, earlier)| {
        let total = *after.get(&key)?;
        Some(FailedCalls { method: key.0, code: key.1, total, new: total - earlier })
    });
    Ok(calls.collect())
}

/// The numbers of failed calls, by method and gRPC code.
fn totals(metrics: &Metrics) -> BTreeMap<(String, String), f64> {
    let failed = metrics.series("grpc_server_handled_total").filter_map(|calls| {
        let (method, code) = (calls.label("grpc_method"), calls.label("grpc_code"));
        let counts = METHODS.contains(&method) && code != "OK" && !HARMLESS.contains(&(method, code));
        (counts && calls.value >= MIN_FAILURES).then(|| ((method.to_owned(), code.to_owned()), calls.value))
    });
    failed.collect()
}
