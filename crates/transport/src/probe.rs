//! Measures the round-trip time to peers with a request to `/raft/probing` every few seconds, and responds to theirs.
//!
//! The response contains the time, which also reveals clock differences. The results are only reported, never acted on.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dolmen_node::metrics::nanos;
use dolmen_types::error_chain;
use http::{HeaderMap, Method, StatusCode};
use jiff::Timestamp;
use tokio::time::{MissedTickBehavior, interval};

use crate::http1::Call;
use crate::net::IO_TIMEOUT;
use crate::peer::Peer;

/// Shorter than the time after which a peer closes an idle connection.
const INTERVAL: Duration = Duration::from_secs(4);
/// Time from the first successful probe, which had to connect, to the next.
const SECOND_PROBE: Duration = Duration::from_millis(100);
/// Time between two reports about a peer that responds, and about one that does not.
const REPORT_HEALTHY: Duration = Duration::from_secs(30);
const REPORT_UNHEALTHY: Duration = Duration::from_secs(5);
/// The recent round-trip time is the minimum of this many probes, because a single probe may include connecting.
const RECENT: usize = 3;
/// A larger clock difference than this is logged.
const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(1);

/// Probes a peer until the task is cancelled.
pub(crate) async fn run(peer: Arc<Peer>) {
    let remote_peer_id = peer.id.to_string();
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_report = Instant::now();
    let mut report_after = REPORT_UNHEALTHY;
    let mut recent = VecDeque::with_capacity(RECENT);
    loop {
        ticks.tick().await;
        let outcome = probe(&peer).await;
        recent.truncate(if outcome.is_ok() { RECENT - 1 } else { 0 });
        if let Ok((took, _)) = outcome {
            if recent.is_empty() {
                ticks.reset_after(SECOND_PROBE);
            }
            recent.push_front(took);
        }
        peer.stats.recent_round_trip_nanos.store(recent.iter().min().map_or(0, |took| nanos(*took)), Relaxed);
        if last_report.elapsed() < report_after {
            continue;
        }
        last_report = Instant::now();
        let round_trip = Duration::from_nanos(peer.stats.smoothed_round_trip_nanos.load(Relaxed));
        match outcome {
            Ok((_, drift)) => {
                report_after = REPORT_HEALTHY;
                if drift > MAX_CLOCK_DRIFT {
                    tracing::warn!(
                        remote_peer_id,
                        clock_drift = ?drift,
                        rtt = ?round_trip,
                        "prober found high clock drift"
                    );
                }
            }
            Err(error) => {
                report_after = REPORT_UNHEALTHY;
                tracing::warn!(remote_peer_id, rtt = ?round_trip, error, "prober detected unhealthy status");
            }
        }
        peer.stats.round_trip.observe(nanos(round_trip));
    }
}

/// Makes one round trip, and returns its duration and the difference between the clocks.
async fn probe(peer: &Peer) -> Result<(Duration, Duration), String> {
    let url = peer.picker.pick();
    let began = Instant::now();
    let call = Call {
        method: Method::GET,
        path: "/raft/probing",
        headers: HeaderMap::new(),
        body: Default::default(),
        limit: 4096,
        timeout: IO_TIMEOUT,
    };
    let response = peer.shared.http.call(&url, call).await.map_err(|error| error_chain(&error))?;
    let took = began.elapsed();
    if response.status != StatusCode::OK {
        return Err(format!("status {}", response.status));
    }
    let text = String::from_utf8_lossy(&response.body);
    let theirs = time_in(&text).ok_or_else(|| format!("no timestamp in the probe response {text:?}"))?;
    let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
    let before = peer.stats.smoothed_round_trip_nanos.load(Relaxed);
    let smoothed = if before == 0 { nanos } else { before - before / 8 + nanos / 8 };
    peer.stats.smoothed_round_trip_nanos.store(smoothed, Relaxed);
    // The peer read its clock half a round trip ago.
    let ours = since_epoch().saturating_sub(took / 2);
    Ok((took, ours.abs_diff(theirs)))
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The body of a response, in the format of Go's `probing` package.
pub(crate) fn answer_body() -> String {
    format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", rfc3339(since_epoch()))
}

/// Formats a time since 1970 as `2006-01-02T15:04:05.000000000Z`.
fn rfc3339(time: Duration) -> String {
    format!("{:.9}", dolmen_tls::date::since_epoch(time))
}

/// Parses the `Now` field of a response, in any time zone.
fn time_in(text: &str) -> Option<Duration> {
    let rest = text.split_once("\"Now\"")?.1.split_once('"')?.1;
    parse_rfc3339(rest.split_once('"')?.0)
}

fn parse_rfc3339(text: &str) -> Option<Duration> {
    u64::try_from(text.parse::<Timestamp>().ok()?.as_nanosecond()).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_print_and_parse() {
        let time = Duration::new(1_709_210_096, 5_000_000);
        assert_eq!(rfc3339(time), "2024-02-29T12:34:56.005000000Z");
        for text in ["2024-02-29T12:34:56.005Z", "2024-02-29T13:34:56.005000000+01:00", "2024-02-29T11:04:56.005-01:30"]
        {
            assert_eq!(parse_rfc3339(text), Some(time), "{text}");
        }
        for seconds in (0..4_000_000_000).step_by(8_640_123) {
            let time = Duration::from_secs(seconds);
            assert_eq!(parse_rfc3339(&rfc3339(time)), Some(time));
        }
        for bad in ["", "2024", "2024-02-29T12:34:56", "2024-02-29T12:34:56x", "1024-02-29T12:34:56Z", "é024-02-29T"] {
            assert_eq!(parse_rfc3339(bad), None, "{bad}");
        }
        assert!(time_in(&answer_body()).is_some());
    }
}
