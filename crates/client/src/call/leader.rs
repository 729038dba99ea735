//! Ends the calls that wait for a quorum in vain.
//!
//! A slow call and one that waits for a leader look alike. So while a call is pending, the endpoints are asked whether
//! they have a leader, and only their answer ends it.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dolmen_proto::Code;
use dolmen_proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Core;
use crate::error::{Error, text};
use crate::wire::frame;

/// The services whose calls may wait for a quorum. Others, such as those for snapshots and backups, must be able to go on
/// for long without one.
const SERVICES: [&str; 4] = ["/etcdserverpb.KV/", "/etcdserverpb.Auth/", "/dolmen.v1.History/", "/dolmen.v1.Space/"];
/// A cheap call that needs no role.
const PROBE: &str = "/etcdserverpb.Cluster/MemberList";
/// The pause before each round of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// See [`crate::Client::with_leader_timeout`].
pub(super) struct LeaderTimeout {
    limit: Duration,
    /// A call has failed for lack of a leader, and no probe has seen one since. Later calls do not wait as long again.
    has_expired: AtomicBool,
}

impl LeaderTimeout {
    pub fn new(limit: Duration) -> Self {
        Self { limit, has_expired: AtomicBool::new(false) }
    }
}

impl Core {
    /// Runs the call to `path`, unless the endpoints have no leader for too long.
    pub(super) async fn unless_leaderless<T>(
        &self,
        path: &'static str,
        call: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        let may_need_quorum = || SERVICES.iter().any(|service| path.starts_with(service));
        let Some(timeout) = self.leader_timeout.as_deref().filter(|_| may_need_quorum()) else { return call.await };
        let is_leaderless = AtomicBool::new(false);
        tokio::select! {
            biased;
            outcome = call => {
                let has_timed_out = outcome.as_ref().is_err_and(Error::is_timeout);
                if !has_timed_out || !is_leaderless.load(Ordering::Relaxed) {
                    return outcome;
                }
            }
            () = Box::pin(self.until_expired(timeout, &is_leaderless)) => {}
        }
        timeout.has_expired.store(true, Ordering::Relaxed);
        Err(Error::status(Code::Unavailable, text::NO_LEADER))
    }

    /// Returns when there has been no leader for the limit. Keeps the result of the last round in `is_leaderless`.
    async fn until_expired(&self, timeout: &LeaderTimeout, is_leaderless: &AtomicBool) {
        let mut since = Instant::now();
        sleep(PROBE_INTERVAL).await;
        // Probes through the call's own pool would decide to which endpoint its retries go.
        let endpoints = match &self.endpoints[..] {
            [_] => vec![self.clone()],
            all => all.iter().map(|endpoint| self.at(endpoint)).collect(),
        };
        loop {
            let has_leader = any_has_leader(&endpoints).await;
            is_leaderless.store(has_leader == Some(false), Ordering::Relaxed);
            match has_leader {
                Some(true) => {
                    since = Instant::now();
                    timeout.has_expired.store(false, Ordering::Relaxed);
                }
                Some(false) if since.elapsed() >= timeout.limit || timeout.has_expired.load(Ordering::Relaxed) => {
                    return;
                }
                Some(false) | None => {}
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Whether the only endpoint has a leader; `None` if it does not tell.
    async fn has_leader(self) -> Option<bool> {
        let probe = self.with_timeout(Some(PROBE_TIMEOUT)).with_require_leader();
        let deadline = probe.deadline();
        probe.dial().await.ok()?;
        let request =
            frame(&pb::MemberListRequest { linearizable: false }, self.shared.config.max_request_bytes).ok()?;
        let Err(failure) = probe.attempt(PROBE, request, deadline, true, None).await else { return Some(true) };
        match failure.error {
            error if error.is(text::NO_LEADER) => Some(false),
            error if error.is(text::NOT_SUPPORTED_FOR_LEARNER) => None,
            error if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) => None,
            // A server checks for a leader before it checks the token.
            _ => Some(true),
        }
    }
}

/// Whether one of the endpoints has a leader; `None` if none tells.
async fn any_has_leader(endpoints: &[Core]) -> Option<bool> {
    let mut probes: JoinSet<_> = endpoints.iter().cloned().map(Core::has_leader).collect();
    let mut found = None;
    while found != Some(true)
        && let Some(answer) = probes.join_next().await
    {
        found = answer.ok().flatten().or(found);
    }
    found
}
