//! Health checks over gRPC (`grpc.health.v1`) and HTTP (`/health`, `/livez`, `/readyz`).

use std::collections::BTreeSet;
use std::fmt::Write as _;

use bytes::Bytes;
use dolmen_grpc::Deadline;
use dolmen_proto::etcdserverpb::{AlarmType, RangeRequest};
use dolmen_proto::grpc::health::v1::health_check_response::ServingStatus;
use dolmen_proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use dolmen_types::conditions::Kind;
use tokio::time::Instant;

use crate::codec::answer::{Answer, Answers};
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::request::space::{Shortage, quota};
use crate::services::{conditions, kv};
use crate::state::server::Local;
use crate::status::{self, Code, Status};

const NO_LEADER: &str = "RAFT NO LEADER";

fn serving_status(service: &str) -> ServingStatus {
    // The empty name means the server as a whole, the only service with a status.
    if service.is_empty() { ServingStatus::Serving } else { ServingStatus::ServiceUnknown }
}

/// Answers the standard gRPC health check.
///
/// # Errors
/// An unknown service.
pub async fn check(_: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: HealthCheckRequest = decode(message)?;
    match serving_status(&request.service) {
        ServingStatus::ServiceUnknown => Err(Status::new(Code::NotFound, "unknown service")),
        status => Ok(Answer::new(&HealthCheckResponse { status: status as i32 })),
    }
}

/// Returns the status of all services.
///
/// # Errors
/// A request that cannot be decoded.
pub async fn list(_: &Call, message: Bytes) -> Result<Answer, Status> {
    let _: HealthListRequest = decode(message)?;
    let statuses = [(String::new(), HealthCheckResponse { status: ServingStatus::Serving as i32 })].into();
    Ok(Answer::new(&HealthListResponse { statuses }))
}

/// Sends the status once. The protocol would then send changes, but the status never changes.
///
/// # Errors
/// A request that cannot be decoded.
pub async fn watch(_: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    let request: HealthCheckRequest = decode(message)?;
    let status = serving_status(&request.service) as i32;
    answers.send(Answer::new(&HealthCheckResponse { status })).await?;
    std::future::pending().await
}

/// The individual checks behind `/livez` and `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    /// The name in paths, reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }
}

/// The two sets of checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Livez,
    Readyz,
}

impl Probe {
    /// Both probes, in the order of `HealthStats::checks`.
    pub const ALL: [Probe; 2] = [Probe::Livez, Probe::Readyz];

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Probe::Livez => "livez",
            Probe::Readyz => "readyz",
        }
    }

    /// The checks that make up the probe, in the order of the report.
    pub fn checks(self) -> &'static [Check] {
        match self {
            Probe::Livez => &[Check::SerializableRead],
            Probe::Readyz => {
                &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner]
            }
        }
    }
}

/// The result of a probe: whether all checks passed, and a line for each.
pub struct Report {
    pub healthy: bool,
    pub lines: String,
}

impl Report {
    fn add(&mut self, check: Check, result: Result<(), &str>) {
        let name = check.name();
        let _ = match result {
            Ok(()) => writeln!(self.lines, "[+]{name} ok"),
            Err(error) => writeln!(self.lines, "[-]{name} failed: {error}"),
        };
        self.healthy &= result.is_ok();
    }
}

/// The checks to run, with their positions: all of a probe that are not excluded, or only one.
fn selected_checks(
    probe: Probe,
    only: Option<Check>,
    excluded: &BTreeSet<String>,
) -> impl Iterator<Item = (usize, Check)> {
    probe.checks().iter().copied().enumerate().filter(move |(_, check)| match only {
        Some(only) => only == *check,
        None => !excluded.contains(check.name()),
    })
}

/// Runs a probe's checks, or only one of them.
pub async fn probe(local: &Local, probe: Probe, only: Option<Check>, excluded: &BTreeSet<String>) -> Report {
    let mut report = Report { healthy: true, lines: String::new() };
    for (index, check) in selected_checks(probe, only, excluded) {
        let result = run(local, check).await;
        let stats = &local.server.health.checks[probe as usize][index];
        stats.last.store(result.is_ok(), std::sync::atomic::Ordering::Relaxed);
        if result.is_ok() {
            stats.successes.add(1)
        } else {
            stats.failures.add(1)
        }
        report.add(check, result.as_ref().copied().map_err(String::as_str));
    }
    if !report.healthy {
        tracing::warn!(path = format!("/{}", probe.name()), reason = report.lines, "Health check error");
    }
    report
}

/// Like [`probe`], before the node exists: reports a member without a leader and with a readable store.
pub fn probe_before_start(probe: Probe, only: Option<Check>, excluded: &BTreeSet<String>) -> Report {
    let mut report = Report { healthy: true, lines: String::new() };
    for (_, check) in selected_checks(probe, only, excluded) {
        let result = if check == Check::LinearizableRead { Err(&*status::NO_LEADER.message) } else { Ok(()) };
        report.add(check, result);
    }
    report
}

async fn run(local: &Local, check: Check) -> Result<(), String> {
    match check {
        Check::DataCorruption => {
            let corrupt = AlarmType::Corrupt as i32;
            if local.node().alarms().iter().any(|alarm| alarm.alarm == corrupt) {
                return Err("alarm activated: CORRUPT".into());
            }
            Ok(())
        }
        Check::SerializableRead => read(local, true, None).await,
        // Scripts depend on etcd's list of checks, so a stall is reported here instead of in a new check.
        Check::LinearizableRead => match conditions::stall(&local.server) {
            Some(stall) => Err(stall),
            None => read(local, false, None).await,
        },
        Check::NonLearner if !local.node().status().serves_clients() => Err("not supported for learner".into()),
        Check::NonLearner => Ok(()),
    }
}

async fn read(local: &Local, serializable: bool, deadline: Deadline) -> Result<(), String> {
    // The empty key, which clients cannot request and no store contains.
    let request = RangeRequest { limit: 1, keys_only: true, serializable, ..Default::default() };
    kv::read_range(local, &request, deadline).await.map(drop).map_err(|status| status.message.into_owned())
}

/// The reason why a member is unhealthy.
pub struct HealthFailure {
    /// etcd's text, which probes look for.
    pub reason: String,
    /// The cause and remedy, if known.
    pub detail: Option<String>,
}

impl From<String> for HealthFailure {
    fn from(reason: String) -> Self {
        Self { reason, detail: None }
    }
}

/// The result of `/health`: `None` if healthy.
pub async fn health(local: &Local, excluded: &BTreeSet<String>, serializable: bool) -> Option<HealthFailure> {
    let mut failure = first_failure(local, excluded, serializable).await;
    if let Some(failure) = &mut failure {
        failure.detail = failure.detail.take().or_else(|| conditions::evidence(&local.server, Kind::TimelineConflict));
        tracing::warn!(reason = failure.reason, "/health error");
    }
    let stats = &local.server.health;
    if failure.is_none() {
        stats.success.add(1)
    } else {
        stats.failures.add(1)
    }
    failure
}

/// Like [`health`], before the node exists.
pub fn before_start(serializable: bool) -> Option<HealthFailure> {
    (!serializable).then(|| NO_LEADER.to_owned().into())
}

/// Reports a NOSPACE alarm. The cause is only known for this member.
fn no_space(local: &Local, member: u64) -> HealthFailure {
    let own = member == local.node().status().member_id.get();
    let shortage = Shortage::of(local.node(), quota(local.config().quota_bytes)).filter(|_| own);
    HealthFailure { reason: "ALARM NOSPACE".into(), detail: shortage.map(|shortage| shortage.to_string()) }
}

async fn first_failure(local: &Local, excluded: &BTreeSet<String>, serializable: bool) -> Option<HealthFailure> {
    for alarm in local.node().alarms().iter() {
        let kind = AlarmType::try_from(alarm.alarm);
        if kind.is_ok_and(|kind| excluded.contains(kind.as_str_name())) {
            continue;
        }
        return Some(match kind {
            Ok(AlarmType::Nospace) => no_space(local, alarm.member_id),
            Ok(AlarmType::Corrupt) => "ALARM CORRUPT".to_owned().into(),
            _ => "ALARM UNKNOWN".to_owned().into(),
        });
    }
    let shortage = Shortage::of(local.node(), quota(local.config().quota_bytes));
    if let Some(shortage) = shortage.filter(|_| !serializable && !excluded.contains("NOSPACE")) {
        return Some(HealthFailure { reason: "NOSPACE".into(), detail: Some(shortage.to_string()) });
    }
    // Liveness probes ask with `serializable`, and must pass: a restart would not end a suspension, nor repair a record.
    if let Some(cause) = local.server.suspension.cause().filter(|_| !serializable) {
        return Some(cause.to_string().into());
    }
    let current = conditions::current(&local.server);
    let failing: &[Kind] =
        if serializable { &[] } else { &[Kind::Damage, Kind::NoLeader, Kind::WritesStalled, Kind::SyncStalled] };
    if let Some(found) = failing.iter().find_map(|kind| current.iter().find(|condition| condition.kind == *kind)) {
        return Some(if found.kind == Kind::NoLeader { NO_LEADER } else { &found.evidence }.to_owned().into());
    }
    let deadline = Some(Instant::now() + local.config().request_timeout);
    read(local, serializable, deadline).await.err().map(|error| format!("RANGE ERROR:{error}").into())
}
