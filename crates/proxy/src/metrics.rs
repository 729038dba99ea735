//! The proxy's own metrics, and the log of its calls.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use dolmen_grpc::{Code, Status};
use parking_lot::Mutex;

use crate::methods::{self, Kind};
use crate::watch::Stats;

/// The numbers of calls, by the path of their method.
pub struct Calls {
    counts: Mutex<BTreeMap<&'static str, Counts>>,
    is_logged: bool,
}

#[derive(Default)]
struct Counts {
    started: u64,
    handled: BTreeMap<Code, u64>,
}

/// Counts the end of a call when it is dropped: as cancelled, unless [`Record::end`] says otherwise.
pub struct Record {
    calls: Arc<Calls>,
    path: &'static str,
    remote: Option<SocketAddr>,
    started: Instant,
    code: Code,
}

impl Calls {
    pub fn new(is_logged: bool) -> Arc<Self> {
        Arc::new(Self { counts: Mutex::default(), is_logged })
    }

    /// Counts the start of a call.
    pub fn start(self: &Arc<Self>, path: &'static str, remote: Option<SocketAddr>) -> Record {
        self.counts.lock().entry(path).or_default().started += 1;
        Record { calls: self.clone(), path, remote, started: Instant::now(), code: Code::Canceled }
    }

    /// All metrics in Prometheus's text format.
    pub fn page(&self, watches: Stats, healthy_endpoints: usize) -> String {
        let mut page = String::new();
        let mut family = |name: &str, kind: &str, help: &str, samples: Vec<(String, u64)>| {
            let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
            for (labels, value) in samples {
                let _ = writeln!(page, "{name}{labels} {value}");
            }
        };
        let Stats {
            watchers,
            upstream_streams,
            upstream_watchers,
            merged_watchers,
            merged_events,
            pauses,
            queued_bytes,
        } = watches;
        let unused = "Always 0: the proxy has no cache.";
        for (name, kind, help, value) in [
            (
                "dolmen_grpc_proxy_healthy_endpoints",
                "gauge",
                "Endpoints that have passed their last health check.",
                healthy_endpoints as u64,
            ),
            (
                "dolmen_grpc_proxy_upstream_watch_streams",
                "gauge",
                "Watch streams that the proxy has to the cluster.",
                upstream_streams,
            ),
            (
                "dolmen_grpc_proxy_upstream_watchers",
                "gauge",
                "Watchers that the proxy has in the cluster.",
                upstream_watchers,
            ),
            (
                "dolmen_grpc_proxy_watch_pauses_total",
                "counter",
                "Times that watchers waited for a slow client.",
                pauses,
            ),
            ("dolmen_grpc_proxy_watch_queue_bytes", "gauge", "Memory of watch responses for clients.", queued_bytes),
            ("dolmen_grpc_proxy_watchers", "gauge", "Watchers of clients.", watchers),
            ("etcd_grpc_proxy_cache_hits_total", "gauge", unused, 0),
            ("etcd_grpc_proxy_cache_keys_total", "gauge", unused, 0),
            ("etcd_grpc_proxy_cache_misses_total", "gauge", unused, 0),
            (
                "etcd_grpc_proxy_events_coalescing_total",
                "counter",
                "Responses saved by merging watchers.",
                merged_events,
            ),
            ("etcd_grpc_proxy_watchers_coalescing_total", "gauge", "Watchers saved by merging.", merged_watchers),
        ] {
            family(name, kind, help, vec![(String::new(), value)]);
        }
        let counts = self.counts.lock();
        let handled = counts.iter().flat_map(|(path, counts)| {
            let sample =
                move |(code, count): (&Code, &u64)| (format!("{{grpc_code=\"{code}\",{}}}", labels(path)), *count);
            counts.handled.iter().map(sample)
        });
        family("grpc_server_handled_total", "counter", "Calls that have ended.", handled.collect());
        let started = counts.iter().map(|(path, counts)| (format!("{{{}}}", labels(path)), counts.started));
        family("grpc_server_started_total", "counter", "Calls that have begun.", started.collect());
        page
    }
}

fn labels(path: &str) -> String {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    let kind = match methods::find(path).kind {
        Kind::Unary => "unary",
        Kind::ServerStream | Kind::Observe => "server_stream",
        Kind::Watch | Kind::KeepAlive => "bidi_stream",
    };
    format!("grpc_method=\"{method}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
}

impl Record {
    /// Ends the call with this outcome.
    pub fn end<T>(mut self, outcome: &Result<T, Status>) {
        self.code = outcome.as_ref().map_or_else(|status| status.code, |_| Code::Ok);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        *self.calls.counts.lock().entry(self.path).or_default().handled.entry(self.code).or_default() += 1;
        if self.calls.is_logged {
            let (remote, took) = (self.remote.map(tracing::field::display), self.started.elapsed());
            tracing::info!(method = self.path, remote, code = %self.code, ?took, "finished call");
        }
    }
}
