//! How much a cluster of N nodes holds and asks.
//!
//! Leases and node status follow the kubelet's defaults. The rest is assumed for three sizes, after published tests of
//! large clusters. It is linear between them, proportional below the first, and keeps its slope above the last.

/// The sizes, in nodes, for which the rows below have a value.
const NODES: [f64; 3] = [5_000.0, 50_000.0, 100_000.0];
const PODS: [f64; 3] = [150_000.0, 500_000.0, 900_000.0];
const LIFECYCLES_PER_SECOND: [f64; 3] = [100.0, 300.0, 500.0];
const GETS_PER_SECOND: [f64; 3] = [500.0, 2_500.0, 5_000.0];
const API_SERVERS: [f64; 3] = [3.0, 6.0, 6.0];

const LEASE_SECONDS: f64 = 10.0;
const NODE_STATUS_SECONDS: f64 = 300.0;
/// Six puts and the deletion.
const POD_WRITES: f64 = 7.0;
pub const EVENTS_PER_POD: usize = 4;
/// Watches of one API server.
pub const WATCHES: usize = 60;

/// The size of a cluster, and its rates per second.
#[derive(Clone, Debug, Default)]
pub struct Rates {
    pub nodes: f64,
    pub pods: f64,
    pub api_servers: usize,
    pub leases: f64,
    pub node_updates: f64,
    /// Pods that are created, and pods that are deleted.
    pub lifecycles: f64,
    pub gets: f64,
    /// Consistent reads from the caches of pods, nodes and leases.
    pub cache_reads: f64,
    /// The same from all caches in turn, each once a minute.
    pub periodic_cache_reads: f64,
    /// Paged lists of the pods or the events of a namespace.
    pub lists: f64,
}

impl Rates {
    /// The traffic of a busy cluster.
    pub fn of(nodes: u32) -> Self {
        let idle = Self::idle(nodes);
        let (lifecycles, gets) = (between(LIFECYCLES_PER_SECOND, idle.nodes), between(GETS_PER_SECOND, idle.nodes));
        Self {
            pods: between(PODS, idle.nodes),
            lifecycles,
            gets,
            cache_reads: gets / 10.0,
            periodic_cache_reads: (idle.api_servers * WATCHES) as f64 / 60.0,
            lists: lifecycles / 100.0,
            ..idle
        }
    }

    /// The traffic of nodes without pods.
    pub fn idle(nodes: u32) -> Self {
        let nodes = f64::from(nodes);
        Self {
            nodes,
            // A small cluster has three as well, for availability.
            api_servers: between(API_SERVERS, nodes.max(NODES[0])).round() as usize,
            leases: nodes / LEASE_SECONDS,
            node_updates: nodes / NODE_STATUS_SECONDS,
            ..Self::default()
        }
    }

    /// Writes that every API server's watches see.
    pub fn watched_writes(&self) -> f64 {
        self.leases + self.node_updates + self.lifecycles * POD_WRITES
    }

    pub fn writes(&self) -> f64 {
        self.watched_writes() + self.lifecycles * EVENTS_PER_POD as f64
    }
}

/// The value of a row at this number of nodes.
fn between(row: [f64; 3], nodes: f64) -> f64 {
    let upper = NODES.iter().position(|size| nodes <= *size).unwrap_or(NODES.len() - 1);
    let (from_nodes, from) = upper.checked_sub(1).map_or((0.0, 0.0), |lower| (NODES[lower], row[lower]));
    from + (row[upper] - from) * (nodes - from_nodes) / (NODES[upper] - from_nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_three_sizes_have_their_rates() {
        let of = |nodes| {
            let rates = Rates::of(nodes);
            (rates.writes().round(), rates.gets, rates.pods, rates.api_servers)
        };
        assert_eq!(of(5_000), (1_617.0, 500.0, 150_000.0, 3));
        assert_eq!(of(50_000), (8_467.0, 2_500.0, 500_000.0, 6));
        assert_eq!(of(100_000), (15_833.0, 5_000.0, 900_000.0, 6));
        assert_eq!(of(500), (162.0, 50.0, 15_000.0, 3));
        assert_eq!(of(200_000), (30_567.0, 10_000.0, 1_700_000.0, 6));
    }

    #[test]
    fn rates_grow_without_a_jump() {
        for nodes in (100..150_000).step_by(100) {
            let growth = Rates::of(nodes + 100).writes() - Rates::of(nodes).writes();
            assert!((14.0..33.0).contains(&growth), "{growth} at {nodes}");
        }
    }
}
