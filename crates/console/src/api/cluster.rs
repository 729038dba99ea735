//! The members, their recent metrics and events, and doctor's findings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dolmen_admin::browse::{is_unimplemented, samples};
use dolmen_admin::cluster::view::{Member, Server, View, cause, own_answer};
use dolmen_admin::metrics;
use dolmen_cli::shell::Suggestion;
use dolmen_client::history::{Moment, RecentRequest, RecentResponse};
use dolmen_doctor as doctor;
use dolmen_types::hex_id;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::Outcome;
use crate::Settings;
use crate::session::Session;
use crate::wire::{Kind, Problem, raw};

/// Time limit for a member's metrics, so that one that hangs does not stop the charts.
const RECENT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the version of a member that keeps answering is remembered.
const VERSION_AGE: Duration = Duration::from_secs(15);

pub async fn members(settings: &Settings, session: &Session) -> Outcome {
    let members = session.members_within(Duration::from_secs(1)).await?;
    let view = &members.view;
    let errors = view.members.iter().filter_map(|member| member.server.as_ref().err());
    if let Some(denied) = errors.map(|it| Problem::from(it.error.clone())).find(|problem| problem.kind == Kind::Denied)
        && view.best().is_none()
        && view.members.iter().all(|member| member.report.is_none())
    {
        return Err(denied);
    }
    if let Some(error) = &view.list_error {
        return Err(error.clone().into());
    }
    read_versions(session, view).await;
    let moment = |moment: Option<Moment>| {
        let Moment { revision, time } = moment.unwrap_or_default();
        json!({"revision": revision.to_string(), "time": time})
    };
    let history = members.longest_history().map(|(_, it)| json!({"first": moment(it.first), "last": moment(it.last)}));
    let header = view.best().map(Server::header).unwrap_or_default();
    Ok(json!({
        "id": hex_id(view.cluster_id),
        "name": settings.name,
        "revision": header.revision.to_string(),
        "leader": view.leader().map(hex_id),
        "members": view.members.iter().map(|one| member(session, one)).collect::<Value>(),
        "dolmen": view.verified().any(|member| member.is_dolmen),
        "history": history,
        "write": settings.write,
        "kubernetes": settings.layout.ranges().iter().map(|(root, _)| raw(root)).collect::<Value>(),
        "user": session.user(),
        "migration": Suggestion::here("dolmen doctor --migration").to_string(),
        "undo": Suggestion::here("dolmen undo").to_string(),
    }))
}

/// Reads each member's Dolmen version from its metrics, which need no role. Its status only has the version of etcd's
/// API.
async fn read_versions(session: &Session, view: &View) {
    let dolmens = || view.servers().filter(|it| it.is_dolmen).map(|it| (it.header().member_id, &it.endpoint));
    session.versions.borrow_mut().retain(|id, (at, _)| at.elapsed() < VERSION_AGE && dolmens().any(|it| it.0 == *id));
    let mut asked = JoinSet::new();
    for (id, endpoint) in dolmens().filter(|(id, _)| !session.versions.borrow().contains_key(id)) {
        let (endpoint, config) = (endpoint.clone(), session.config.clone());
        asked.spawn(async move {
            let fetched = tokio::time::timeout(RECENT_TIMEOUT, metrics::fetch_own(id, &endpoint, &config)).await;
            let version =
                |it: metrics::Metrics| Some(it.series("dolmen_build_info").next()?.label("version").to_owned());
            (id, (Instant::now(), fetched.ok().and_then(Result::ok).and_then(version)))
        });
    }
    let read = asked.join_all().await;
    session.versions.borrow_mut().extend(read);
}

fn member(session: &Session, Member { listed: member, server, report, is_heard, .. }: &Member) -> Value {
    let status = |Server { endpoint, status, is_dolmen, .. }: &Server| {
        json!({
            "endpoint": endpoint,
            "dolmen": is_dolmen,
            "version": status.version,
            "dolmenVersion": session.versions.borrow().get(&member.id).and_then(|(_, version)| version.clone()),
            "term": status.raft_term.to_string(),
            "applied": status.raft_applied_index.to_string(),
            "size": status.db_size,
            "sizeInUse": status.db_size_in_use,
            "quota": status.db_size_quota,
            "errors": status.errors,
        })
    };
    json!({
        "id": hex_id(member.id),
        "name": member.name,
        "learner": member.is_learner,
        "shadow": dolmen_admin::shadow::membership::is_shadow(member),
        "urls": member.client_ur_ls,
        "status": server.as_ref().ok().map(status),
        "connected": is_heard,
        "conditions": report.as_ref().map(|report| &report.conditions),
        "error": server.as_ref().map_or_else(|absence| Some(&absence.error), |server| server.doubt.as_ref()).map(cause),
    })
}

#[derive(Deserialize)]
pub struct RecentParams {
    /// The time of the last sample that the page has, by member id.
    since: BTreeMap<String, i64>,
}

/// What a member has recorded, or else its metrics with the time of reading.
enum Reading {
    Recent(RecentResponse),
    Metrics(i64, metrics::Metrics),
}

pub async fn recent(session: &Session, RecentParams { since }: RecentParams) -> Outcome {
    let mut asked = JoinSet::new();
    for member in session.members().await?.view.verified() {
        let (id, config) = (member.header().member_id, session.config.clone());
        let (client, endpoint) = (member.client.with_timeout(Some(RECENT_TIMEOUT)), member.endpoint.clone());
        let request = RecentRequest { since: since.get(&hex_id(id)).copied().unwrap_or(0) };
        asked.spawn(async move {
            let reading = match client.inspect_recent(request).await {
                Err(error) if is_unimplemented(&error) => {
                    let fetched =
                        tokio::time::timeout(RECENT_TIMEOUT, metrics::fetch_own(id, &endpoint, &config)).await;
                    fetched.ok()?.ok().map(|metrics| Reading::Metrics(Timestamp::now().as_millisecond(), metrics))
                }
                recent => recent.ok().filter(|recent| own_answer(id, recent.header).is_ok()).map(Reading::Recent),
            };
            Some((id, reading?))
        });
    }
    let readings = asked.join_all().await.into_iter().flatten();
    let of_member = |(id, reading)| match reading {
        Reading::Recent(recent) => recorded(id, &recent, true),
        Reading::Metrics(time, metrics) => {
            let (peers, now, mut known) = (samples::peers(&metrics), (time, metrics), session.metrics.borrow_mut());
            let samples = known.get(&id).map(|earlier| samples::between(earlier, &now)).into_iter().collect();
            known.insert(id, now);
            recorded(id, &RecentResponse { samples, peers, ..RecentResponse::default() }, false)
        }
    };
    Ok(readings.map(of_member).collect())
}

fn recorded(id: u64, recent: &RecentResponse, has_recorder: bool) -> Value {
    let samples = recent.samples.iter().map(|it| {
        json!({
            "time": it.time, "reads": it.reads, "writes": it.writes, "failures": it.failures, "readP99": it.read_p99,
            "writeP99": it.write_p99, "fsyncP99": it.fsync_p99, "liveBytes": it.live_bytes, "keys": it.keys,
            "watchers": it.watchers, "residentBytes": it.resident_bytes, "cpu": it.cpu,
        })
    });
    let events = recent
        .events
        .iter()
        .map(|it| json!({"time": it.time, "kind": it.kind, "text": it.text, "prefix": raw(&it.prefix)}));
    let peers = recent.peers.iter().map(
        |it| json!({"id": hex_id(it.id), "sending": it.sending, "receiving": it.receiving, "roundTrip": it.round_trip}),
    );
    let callers = recent.callers.iter().map(|it| {
        json!({
            "address": it.address, "user": it.user, "prefix": raw(&it.prefix), "requests": it.requests,
            "connections": it.connections,
        })
    });
    let slow = recent.slow_requests.iter();
    let slow =
        slow.map(|it| json!({"time": it.time, "method": it.method, "duration": it.duration, "detail": it.detail}));
    json!({
        "id": hex_id(id),
        "recorder": has_recorder,
        "samples": samples.collect::<Value>(),
        "events": events.collect::<Value>(),
        "peers": peers.collect::<Value>(),
        "callers": callers.collect::<Value>(),
        "slow": slow.collect::<Value>(),
    })
}

#[derive(Deserialize)]
pub struct DoctorParams {
    /// Includes the checks that read the whole store.
    full: bool,
}

pub async fn doctor(
    settings: &Settings,
    session: &Session,
    DoctorParams { full }: DoctorParams,
) -> Result<Value, Problem> {
    let mut options = doctor::Options {
        quick: !full,
        read_only: !(full && settings.write),
        ctl: Some(Suggestion::here("etcdctl")),
        local: settings.local.clone(),
        ..doctor::Options::default()
    };
    let mut config = settings.etcd.as_ref().unwrap_or(&session.config).clone();
    if settings.etcd.is_none() {
        // Passing the members that the console already knows lets doctor work when the configured endpoints are down.
        let members = session.members().await.unwrap_or_default();
        let found = members.view.verified().map(|server| server.endpoint.clone()).collect::<BTreeSet<_>>();
        options.discovered =
            found.into_iter().filter(|endpoint| !session.config.endpoints.contains(endpoint)).collect();
        config.endpoints.extend_from_slice(&options.discovered);
    }
    let report = doctor::examine(&config, &options).await;
    Ok(json!({"report": report, "command": Suggestion::here("dolmen doctor").to_string()}))
}
