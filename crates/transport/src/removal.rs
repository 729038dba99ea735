//! Verifies a peer's claim that this member has been removed.
//!
//! Removed ids are never reused, and a peer knows of a removal from its log, so the claim is correct for the peer's cluster.
//! But a member started with `--force-new-cluster` has removed all others by itself, under the same cluster id, and must not
//! stop a cluster that continues without it. So the peer is asked to confirm that it has a quorum. Only then is the node
//! told, which stops unless it has a leader ([`RaftSink::removed_from_cluster`]).
//!
//! [`RaftSink::removed_from_cluster`]: dolmen_node::RaftSink::removed_from_cluster

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::client::PeerClient;
use crate::shared::Shared;
use crate::url::PeerUrl;

/// Time limit for the confirmation by the peer's quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time between two such requests, because streams are rejected several times a second.
const PAUSE: Duration = Duration::from_millis(500);

/// Whether a peer is being asked. Only one request is made at a time.
#[derive(Default)]
pub(crate) struct RemovalCheck(AtomicBool);

/// Verifies the claim of the peer at `url`.
pub(crate) fn verify_claim(shared: &Arc<Shared>, url: &PeerUrl) {
    if shared.removal.0.swap(true, Relaxed) {
        return;
    }
    let (shared, url) = (Arc::clone(shared), url.clone());
    tokio::spawn(async move {
        // This request requires a linearizable read in the peer's cluster; the response itself does not matter.
        let client = PeerClient::over(Arc::clone(&shared.http));
        match client.get_downgrade_enabled(&url, CONFIRM_TIMEOUT).await {
            Ok(_) => shared.sink.removed_from_cluster(),
            Err(error) => tracing::warn!(
                remote_peer_url = url.as_str(),
                %error,
                "a peer says that this member was removed, but no quorum has confirmed the removal"
            ),
        }
        tokio::time::sleep(PAUSE).await;
        shared.removal.0.store(false, Relaxed);
    });
}
