//! Tries the peer ports about which no member reports: those of etcd, and of members that have not joined.

use dolmen_client::{get_page, probe_with_cause};

use super::{CALL_TIMEOUT, MAX_ADVERTISED, RespondingMember, Session, all, is_local_to_member};
use crate::observations::{Cluster, Contact, Missing, PeerPort, is_from_dolmen, is_tls};

const MAX_LIST_BYTES: usize = 1 << 20;

#[derive(serde::Deserialize)]
struct ListedMember {
    id: u64,
}

/// Probes the peer ports. A TLS port logs each rejected handshake, so it is probed only if an etcd member is missing a
/// peer connection. In that case all ports are probed, for comparison.
pub async fn examine(session: &Session, cluster: &Cluster, found: &[RespondingMember]) -> Vec<PeerPort> {
    let etcd_members =
        found.iter().filter_map(|(.., identity)| identity.metrics.as_ref().ok()).filter(|it| !is_from_dolmen(it));
    let fewest_peers = etcd_members.map(|it| it.sum("etcd_network_active_peers", &[]).unwrap_or(0.0) as usize).min();
    let lacks_peer = fewest_peers.is_some_and(|peers| peers + 1 < cluster.listed.len());
    let ids: Vec<u64> = cluster.listed.iter().map(|member| member.id).collect();
    let mut visits = Vec::new();
    for member in cluster.listed.iter().take(MAX_ADVERTISED) {
        let is_unreported = member.name.is_empty() || fewest_peers.is_some() && ids.len() > 1 && !session.quick;
        let is_wanted =
            |url: &&String| (lacks_peer || is_unreported && !is_tls(url)) && !is_local_to_member(cluster, url);
        let url = member.peer_ur_ls.iter().find(is_wanted);
        visits.extend(url.map(|url| visit(session.clone(), member.id, url.clone(), ids.clone())));
    }
    all(visits).await
}

async fn visit(session: Session, id: u64, url: String, ids: Vec<u64>) -> PeerPort {
    let tls = session.config.tls.as_ref().filter(|_| is_tls(&url));
    let page = session.within(CALL_TIMEOUT, get_page(&url, tls, "/members", MAX_LIST_BYTES));
    let ((probe, cause), page) = tokio::join!(probe_with_cause(&url, tls, CALL_TIMEOUT), page);
    let list: Vec<ListedMember> =
        page.ok().and_then(|page| serde_json::from_slice(&page.body).ok()).unwrap_or_default();
    let is_foreign = !list.is_empty() && !list.iter().any(|listed| ids.contains(&listed.id));
    PeerPort {
        id,
        contact: Contact {
            url,
            probe,
            cause,
            closes_all: false,
            conditions: Err(Missing::Unsupported),
            identity: None,
        },
        is_foreign,
    }
}
