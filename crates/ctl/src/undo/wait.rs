//! Waits until Kubernetes has stopped deleting in the scope of an undo.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_admin::undo::UndoError;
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

/// What to do while a namespace is being deleted.
pub const RETAIN_HINT: &str =
    "unless a volume's reclaim policy is Retain, its disk is erased with its claim: set that now";

/// How waiting has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Rest {
    /// No deletion is under way.
    Reached,
    /// Objects such as this one keep being deleted.
    Churning(Bytes),
    /// This namespace or CRD is still being deleted.
    Deleting(Bytes),
}

/// Waits for at most `limit`. Calls `waiting` now and then, with the time so far and what is being deleted.
///
/// # Errors
/// A connection error.
pub async fn rest(
    client: &Client,
    scope: Scope,
    limit: Duration,
    mut waiting: impl FnMut(Duration, &Bytes),
) -> Result<Rest, UndoError> {
    let (mut ongoing, time, begun) = (Ongoing::new(scope.clone()), Timestamp::now().as_millisecond(), Instant::now());
    loop {
        let waited = begun.elapsed();
        let Some(key) = ongoing.check(client, time + waited.as_millis() as i64).await? else {
            return Ok(Rest::Reached);
        };
        let is_container = scope.layout.name(&key).is_some_and(|name| name.is_container());
        if let Some(end) = give_up(&key, is_container, waited, limit) {
            return Ok(end);
        }
        waiting(waited, &key);
        tokio::time::sleep(POLL).await;
    }
}

/// How waiting ends, if it has taken too long.
fn give_up(key: &Bytes, is_container: bool, waited: Duration, limit: Duration) -> Option<Rest> {
    if is_container {
        (waited >= limit).then(|| Rest::Deleting(key.clone()))
    } else {
        (waited >= limit.min(CHURN)).then(|| Rest::Churning(key.clone()))
    }
}

/// The text for [`Rest::Churning`].
pub fn churn_warning(key: &[u8]) -> String {
    format!("objects in this scope keep being deleted, such as {}; planning all the same", escape::name(key))
}

/// Returns when no deletion is under way, and at once if `limit` is zero. Prints its progress.
///
/// # Errors
/// A namespace or CRD is still being deleted after `limit`; a connection error.
pub async fn until_at_rest(client: &Client, scope: Scope, limit: Duration) -> Result<(), Failure> {
    if limit.is_zero() {
        return Ok(());
    }
    let (layout, mut next_line) = (scope.layout.clone(), Duration::ZERO);
    let waiting = |waited: Duration, key: &Bytes| {
        if waited >= next_line {
            let (seconds, name) = (waited.as_secs(), escape::name(key));
            note(format!("waiting for Kubernetes to stop deleting ({seconds}s of at most {limit:?}): {name}"));
            if next_line.is_zero() && layout.name(key).is_some_and(|name| name.resource == NAMESPACES) {
                note(format!("hint: {RETAIN_HINT}"));
            }
            next_line += PROGRESS;
        }
    };
    match rest(client, scope, limit, waiting).await.map_err(super::failure)? {
        Rest::Reached => {}
        Rest::Churning(key) => note(format!("warning: {}", churn_warning(&key))),
        Rest::Deleting(key) => {
            let text =
                format!("Kubernetes is still deleting after {limit:?} ({}): nothing was changed", escape::name(key));
            return Err(Failure::error(text)
                .hint("repeat the command, with a longer --wait if the deletion is large")
                .hint("--wait 0s plans at once, but Kubernetes may then delete objects again"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_namespace_or_crd_is_waited_for_up_to_the_limit() {
        let key = Bytes::from("k");
        let end = |is_container, waited, limit| {
            give_up(&key, is_container, Duration::from_secs(waited), Duration::from_secs(limit))
        };
        assert_eq!([end(false, 29, 300), end(true, 299, 300)], [None, None]);
        assert_eq!(end(false, 30, 300), Some(Rest::Churning(key.clone())));
        assert_eq!(end(false, 5, 5), Some(Rest::Churning(key.clone())));
        assert_eq!(end(true, 300, 300), Some(Rest::Deleting(key.clone())));
    }
}
