//! Builds the result of `Inspect.Recent` from Prometheus metrics, for members that do not implement that call.

use dolmen_client::history::{PeerLink, Sample};

use crate::metrics::Metrics;

/// The status codes that are not the caller's fault.
const FAILURES: [&str; 5] = ["Unavailable", "DeadlineExceeded", "ResourceExhausted", "Internal", "DataLoss"];
const WRITES: [&str; 3] = ["Put", "Txn", "DeleteRange"];

/// The sample between two readings, each with its time in milliseconds since 1970.
pub fn between((then, earlier): &(i64, Metrics), (time, now): &(i64, Metrics)) -> Sample {
    let seconds = (time - then).max(1) as f64 / 1000.0;
    let rate = |name: &str, labels: &[(&str, &str)]| {
        let count = |metrics: &Metrics| metrics.sum(name, labels).unwrap_or(0.0);
        // Counters reset when a member restarts.
        (count(now) - count(earlier)).max(0.0) / seconds
    };
    let p99 = |name: &str, labels: &[(&str, &str)]| {
        let both = now.histogram(name, labels).zip(earlier.histogram(name, labels));
        both.and_then(|(now, earlier)| now.since(&earlier).quantile(0.99)).unwrap_or(0.0)
    };
    let calls = |method: &str| rate("grpc_server_started_total", &[("grpc_method", method)]);
    let failed = |code: &str| rate("grpc_server_handled_total", &[("grpc_code", code), ("grpc_type", "unary")]);
    let latency = |method: &str| p99("etcd_server_request_duration_seconds", &[("type", method)]);
    let gauge = |name: &str| now.sum(name, &[]).unwrap_or(0.0) as i64;
    Sample {
        time: *time,
        reads: calls("Range"),
        writes: WRITES.map(calls).iter().sum(),
        failures: FAILURES.map(failed).iter().sum(),
        read_p99: latency("Range"),
        write_p99: WRITES.map(latency).into_iter().fold(0.0, f64::max),
        fsync_p99: p99("etcd_disk_wal_fsync_duration_seconds", &[]),
        live_bytes: gauge("etcd_mvcc_db_total_size_in_use_in_bytes"),
        keys: gauge("etcd_debugging_mvcc_keys_total"),
        watchers: gauge("etcd_debugging_mvcc_watcher_total"),
        revision: gauge("etcd_debugging_mvcc_current_revision"),
        resident_bytes: gauge("process_resident_memory_bytes"),
        cpu: rate("process_cpu_seconds_total", &[]),
    }
}

/// The links to other members. Metrics do not tell the two directions apart, and their round trip is the mean since the
/// member's start.
pub fn peers(metrics: &Metrics) -> Vec<PeerLink> {
    let links = metrics.series("etcd_network_active_peers").filter_map(|series| {
        let remote = series.labels.get("Remote")?;
        let total = |part: &str| {
            metrics.sum(&format!("etcd_network_peer_round_trip_time_seconds_{part}"), &[("To", remote.as_str())])
        };
        let round_trip = total("sum").zip(total("count")).map_or(0.0, |(sum, count)| sum / count.max(1.0));
        let is_active = series.value > 0.0;
        Some(PeerLink {
            id: u64::from_str_radix(remote, 16).ok()?,
            sending: is_active,
            receiving: is_active,
            round_trip,
        })
    });
    links.collect()
}
