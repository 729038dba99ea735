//! Waits until Kubernetes has stopped deleting in the scope of an undo.

use std::time::{Duration, Instant};

use dolmen_admin::undo::layout::NAMESPACES;
use dolmen_admin::undo::ongoing::Ongoing;
use dolmen_admin::undo::scope::Scope;
use dolmen_cli::{Failure, escape, note};
use dolmen_client::Client;
use jiff::Timestamp;

const POLL: Duration = Duration::from_millis(500);
/// How long to wait for deletions outside a marked namespace or CRD. In a busy scope they never end.
const CHURN: Duration = Duration::from_secs(30);
/// The time between two lines of progress.
const PROGRESS: Duration = Duration::from_secs(15);

/// Returns when no deletion is under way, and at once if `limit` is zero.
///
/// # Errors
/// A namespace or CRD is still being deleted after `limit`; a connection error.
pub async fn until_at_rest(client: &Client, scope: Scope, limit: Duration) -> Result<(), Failure> {
    if limit.is_zero() {
        return Ok(());
    }
    let (mut ongoing, time, begun) = (Ongoing::new(scope.clone()), Timestamp::now().as_millisecond(), Instant::now());
    let mut next_line = Duration::ZERO;
    loop {
        let waited = begun.elapsed();
        let Some(key) = ongoing.check(client, time + waited.as_millis() as i64).await.map_err(super::failure)? else {
            return Ok(());
        };
        let is_namespace = scope.layout.name(&key).is_some_and(|name| name.resource == NAMESPACES);
        let is_container = scope.layout.name(&key).is_some_and(|name| name.is_container());
        let key = escape::name(key);
        if !is_container && waited >= limit.min(CHURN) {
            note(format!("warning: objects in this scope keep being deleted, such as {key}; planning all the same"));
            return Ok(());
        }
        if waited >= limit {
            return Err(Failure::error(format!(
                "Kubernetes is still deleting after {limit:?} ({key}): nothing was changed"
            ))
            .hint("repeat the command, with a longer --wait if the deletion is large")
            .hint("--wait 0s plans at once, but Kubernetes may then delete objects again"));
        }
        if waited >= next_line {
            note(format!(
                "waiting for Kubernetes to stop deleting ({}s of at most {limit:?}): {key}",
                waited.as_secs()
            ));
            if next_line.is_zero() && is_namespace {
                note(
                    "hint: unless a volume's reclaim policy is Retain, its disk is erased with its claim: set that now",
                );
            }
            next_line += PROGRESS;
        }
        tokio::time::sleep(POLL).await;
    }
}
