//! Metrics of the ports and of the transport, under etcd's names.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dolmen_api::ExtraMetrics;
use dolmen_api::prometheus::{Page, Type};
use dolmen_machine::Membership;
use dolmen_net::ConnectionLimit;
use dolmen_node::Handle;
use dolmen_transport::{NetworkStats, PeerStats, SnapshotCounts};

use crate::ports::ConnectionLimits;

/// The metric families of ports and peers.
pub fn families(node: Handle, stats: Arc<NetworkStats>, connection_limits: ConnectionLimits) -> ExtraMetrics {
    Box::new(move |page| {
        connections(page, &connection_limits);
        let peers = stats.peers();
        let local = node.status().member_id.to_string();
        known_peers(page, &local, &node.members());
        pairs(page, &local, &peers);
        bytes(page, &peers);
        page.family(
            "etcd_network_peer_round_trip_time_seconds",
            Type::Histogram,
            "Round-Trip-Time histogram between peers",
        );
        for peer in &peers {
            let id = peer.id.to_string();
            page.histogram("etcd_network_peer_round_trip_time_seconds", &[("To", &id)], &peer.round_trip);
        }
        snapshots(page, "send", "To", &peers, |peer| &peer.snapshot_send);
        snapshots(page, "receive", "From", &peers, |peer| &peer.snapshot_receive);
    })
}

fn connections(page: &mut Page, connection_limits: &ConnectionLimits) {
    type Value = fn(&ConnectionLimit) -> f64;
    let families: [(&str, Type, &str, Value); 3] = [
        ("dolmen_connections_limit", Type::Gauge, "Maximum number of connections on a port.", |limit| {
            limit.capacity() as f64
        }),
        (
            "dolmen_connections_closed_idle_total",
            Type::Counter,
            "Connections without a stream that were closed to make room for others.",
            |limit| limit.evicted() as f64,
        ),
        (
            "dolmen_connections_refused_total",
            Type::Counter,
            "Connections that were refused because all others had streams.",
            |limit| limit.refused() as f64,
        ),
    ];
    for (name, kind, help, value) in families {
        page.family(name, kind, help);
        for (port, limit) in [("client", &connection_limits.clients), ("peer", &connection_limits.peers)] {
            page.sample(name, &[("Port", port)], value(limit));
        }
    }
}

/// As in etcd, each member counts 1, this one too, and each removed member 0.
fn known_peers(page: &mut Page, local: &str, membership: &Membership) {
    page.family("etcd_network_known_peers", Type::Gauge, "The current number of known peers.");
    let members = membership.members.keys().map(|id| (id, 1.0));
    for (remote, value) in members.chain(membership.removed.iter().map(|id| (id, 0.0))) {
        page.sample("etcd_network_known_peers", &[("Local", local), ("Remote", &remote.to_string())], value);
    }
}

fn pairs(page: &mut Page, local: &str, peers: &[Arc<PeerStats>]) {
    page.family("etcd_network_active_peers", Type::Gauge, "The current number of active peer connections.");
    for peer in peers {
        let labels = [("Local", local), ("Remote", &peer.id.to_string())];
        page.sample("etcd_network_active_peers", &labels, f64::from(u8::from(peer.is_active())));
    }
    page.family("etcd_network_disconnected_peers_total", Type::Counter, "The total number of disconnected peers.");
    for peer in peers {
        let labels = [("Local", local), ("Remote", &peer.id.to_string())];
        page.sample("etcd_network_disconnected_peers_total", &labels, peer.disconnected.load(Relaxed) as f64);
    }
}

fn bytes(page: &mut Page, peers: &[Arc<PeerStats>]) {
    type Count = fn(&PeerStats) -> u64;
    let families: [(&str, &str, &str, Count); 4] = [
        ("etcd_network_peer_sent_bytes_total", "To", "The total number of bytes sent to peers.", |peer| {
            peer.sent_bytes.load(Relaxed)
        }),
        ("etcd_network_peer_received_bytes_total", "From", "The total number of bytes received from peers.", |peer| {
            peer.received_bytes.load(Relaxed)
        }),
        ("etcd_network_peer_sent_failures_total", "To", "The total number of send failures from peers.", |peer| {
            peer.sent_failures.load(Relaxed)
        }),
        (
            "etcd_network_peer_received_failures_total",
            "From",
            "The total number of receive failures from peers.",
            |peer| peer.received_failures.load(Relaxed),
        ),
    ];
    for (name, label, help, count) in families {
        page.family(name, Type::Counter, help);
        for peer in peers {
            page.sample(name, &[(label, &peer.id.to_string())], count(peer) as f64);
        }
    }
}

fn snapshots(
    page: &mut Page,
    direction: &str,
    label: &str,
    peers: &[Arc<PeerStats>],
    counts: fn(&PeerStats) -> &SnapshotCounts,
) {
    let name = |what: &str| format!("etcd_network_snapshot_{direction}_{what}");
    type Value = fn(&SnapshotCounts) -> f64;
    let families: [(String, Type, &str, Value); 3] = [
        (name("success"), Type::Counter, "Successful", |counts| counts.success.load(Relaxed) as f64),
        (name("failures"), Type::Counter, "Failed", |counts| counts.failures.load(Relaxed) as f64),
        (name("inflights_total"), Type::Gauge, "Running", |counts| counts.inflight.load(Relaxed) as f64),
    ];
    for (name, kind, state, value) in families {
        page.family(&name, kind, &format!("{state} attempts to {direction} a snapshot."));
        for peer in peers {
            page.sample(&name, &[(label, &peer.id.to_string())], value(counts(peer)));
        }
    }
    let name = name("total_duration_seconds");
    page.family(&name, Type::Histogram, "Total latency distributions of v3 snapshot transfers");
    for peer in peers {
        page.histogram(&name, &[(label, &peer.id.to_string())], &counts(peer).seconds);
    }
}
