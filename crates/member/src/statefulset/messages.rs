//! Why a pod waits, and what the operator can do about it.

use std::time::{Duration, Instant};

use dolmen_statefulset::start::Wait;
use dolmen_statefulset::{Ordinal, Report, View};
use dolmen_types::{ClusterId, MemberId, error_chain, hex_id};

use super::Round;
use super::kubernetes::{ApiError, RECORD, RESCUE};
use crate::config::Config;
use crate::config::statefulset::StatefulSet;
use crate::process::failure::{EXIT_DATA, Failure};

/// The message of a pod that has no running member.
pub const CANNOT_START: &str = "this pod cannot start yet";
/// The remedy for a transient problem.
pub const NONE: &str = "no action needed; this is retried automatically";

/// How long a wait lasts before it is logged.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(5);
/// Time between two equal lines.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A reason and its remedy.
pub type Notice = (String, String);

/// Logs long waits, without repeating them in every round.
pub struct Notices {
    message: &'static str,
    waits_since: Option<Instant>,
    last: Option<(Instant, Notice)>,
}

impl Notices {
    pub fn new(message: &'static str) -> Self {
        Self { message, waits_since: None, last: None }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.message);
    }

    pub fn has_logged(&self) -> bool {
        self.last.is_some()
    }

    pub fn log(&mut self, reason: String, remedy: String) {
        if self.waits_since.get_or_insert_with(Instant::now).elapsed() >= FIRST_LOG_DELAY {
            self.log_now(reason, remedy);
        }
    }

    pub fn log_now(&mut self, reason: String, remedy: String) {
        let notice = (reason, remedy);
        if self.last.as_ref().is_none_or(|(at, last)| *last != notice || at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(reason = notice.0, remedy = notice.1, "{}", self.message);
            self.last = Some((Instant::now(), notice));
        }
    }
}

fn names(set: &StatefulSet, pods: &[Ordinal]) -> String {
    pods.iter().map(|ordinal| set.pod(*ordinal)).collect::<Vec<_>>().join(", ")
}

/// The command that sets a key of the record's ConfigMap to a JSON value.
fn patch(set: &StatefulSet, key: &str, json: &str) -> String {
    format!("kubectl -n {} patch configmap {} -p '{{\"data\":{{\"{key}\":{json}}}}}'", set.namespace, set.record)
}

fn scale(set: &StatefulSet, replicas: Ordinal) -> String {
    format!("kubectl -n {} scale statefulset {} --replicas={replicas}", set.namespace, set.name)
}

fn logs(set: &StatefulSet, ordinal: Ordinal) -> String {
    format!("kubectl -n {} logs {}", set.namespace, set.pod(ordinal))
}

pub fn api(set: &StatefulSet, error: &ApiError) -> Notice {
    let remedy = match error {
        ApiError::Record { .. } => {
            format!("use the release that wrote the cluster record, or clear it: {}", patch(set, RECORD, "null"))
        }
        error if error.is_conflict() => NONE.to_owned(),
        error if error.is_unauthorized() => {
            "the pod's token is refused. If the pod was deleted by force or with its Node object, stop this server, or its \
             node. If the service account was deleted, create it again, and delete the pods one at a time"
                .to_owned()
        }
        error if error.is_not_found() || error.is_denied() => format!(
            "create the ConfigMap {}, without data, if it is missing. The service account needs get and update on it, and get on \
             statefulsets/scale of {}",
            set.record, set.name
        ),
        _ => "check that the pod can reach the Kubernetes API, which a NetworkPolicy may prevent".to_owned(),
    };
    (error_chain(error), remedy)
}

pub fn secret_api(set: &StatefulSet, name: &str, error: &ApiError) -> Notice {
    if error.is_unauthorized() || !(error.is_not_found() || error.is_denied()) {
        return api(set, error);
    }
    let remedy = format!(
        "create the Secret {name}, without data, if it is missing. The service account needs get and update on it"
    );
    (error_chain(error), remedy)
}

pub fn invalid_ca(set: &StatefulSet, name: &str, reason: String) -> Notice {
    let command = format!("kubectl -n {} patch secret {name} -p '{{\"data\":null}}'", set.namespace);
    (reason, format!("correct the Secret, or have the pods create a new CA: {command}"))
}

/// Adds the cause to a notice of a pod whose volume has another peer URL.
pub fn copied(set: &StatefulSet, stored_url: &str, (reason, remedy): Notice) -> Notice {
    (
        format!("the volume has the peer URL {stored_url}, but this pod has {}; {reason}", set.url(set.ordinal)),
        format!("if --statefulset-peer-url was changed by mistake, change it back. If the volume is a copy, {remedy}"),
    )
}

pub fn may_fork(set: &StatefulSet, config: &Config, member: MemberId, ordinal: Ordinal) -> Notice {
    let backups = if config.backup.is_some() { "make sure that --backup-repo is not the original's, and " } else { "" };
    (
        format!("{} has the newest data", set.pod(ordinal)),
        format!("{backups}continue as a separate cluster: {}", patch(set, RESCUE, &format!("\"{member}\""))),
    )
}

pub fn occupied(set: &StatefulSet, pods: &[Ordinal]) -> Notice {
    let remedy = format!(
        "and this lasts, see {}. To give up this volume and join them, delete its PersistentVolumeClaim and this pod",
        logs(set, pods.first().copied().unwrap_or(0))
    );
    (format!("other pods run a member or try to start one: {}", names(set, pods)), remedy)
}

pub fn wait(set: &StatefulSet, wait: &Wait, round: &Round) -> Notice {
    match wait {
        Wait::NotWanted => {
            (
                format!("the StatefulSet has {} replicas", round.seen.replicas),
                "no action needed; this pod is being removed".into(),
            )
        }
        Wait::Duplicate => (
            format!("another pod answers at {}", set.url(set.ordinal)),
            "stop the earlier pod of this name; if it was deleted by force, it may still run on its node".into(),
        ),
        Wait::Admission => {
            let leads =
                |(_, report): &(&Ordinal, &Report)| matches!(report, Report::Running(it) if it.roster.is_some());
            let leader = round.seen.reports.iter().find(leads).map_or(0, |(ordinal, _)| *ordinal);
            ("the leader has not added this pod yet".into(), format!("if this lasts, see {}", logs(set, leader)))
        }
        Wait::NoLeader(_) if round.seen.has_unmanaged() => (
            "the volume is empty, and etcd, which adds no member by itself, still runs in other pods".into(),
            "give leadership to a pod that runs Dolmen, with `etcdctl move-leader`. If there is none, delete an etcd pod, so that it \
             returns as Dolmen, provided that the others keep a quorum; otherwise go back to etcd and replace this member there"
                .into(),
        ),
        Wait::NoLeader(pods) => (
            format!(
                "the volume is empty, so a leader must add this pod as a member, but \
                 the pods with data have no leader of this cluster: {}",
                names(set, pods)
            ),
            format!("the log of those pods says what to do: {}", logs(set, pods.first().copied().unwrap_or(0))),
        ),
        Wait::HiddenLeader(pods) => (
            format!("the other pods report a leader that is none of them: {}", names(set, pods)),
            format!(
                "an earlier pod of this name may still run and lead, if it was deleted by force or with its Node object: \
                 stop it, or its node. Otherwise see {}",
                logs(set, pods.first().copied().unwrap_or(0))
            ),
        ),
        Wait::Silent(pods) => silent(set, pods, round),
        Wait::Founding => {
            ("the initial members have not started yet".into(), "if this lasts, see the logs of the other pods".into())
        }
    }
}

pub fn silent(set: &StatefulSet, pods: &[Ordinal], round: &Round) -> Notice {
    let cause = pods.iter().find_map(|ordinal| round.errors.get(ordinal)).map_or("no answer", String::as_str);
    let reason = format!("pods that may have data do not answer: {} ({cause})", names(set, pods));
    // Without the record, only the member's own log knows of pods that were scaled away.
    let needed = pods.iter().map(|ordinal| ordinal + 1).fold(round.seen.pods(), Ordinal::max);
    if needed > round.seen.replicas {
        return (reason, format!("scale back up, and down again once all are ready: {}", scale(set, needed)));
    }
    let remedy = "see why they do not run or cannot be reached. If a pod's volume is permanently lost, delete its \
        PersistentVolumeClaim and the pod. The StatefulSet needs podManagementPolicy: Parallel, and its Service \
        publishNotReadyAddresses";
    (reason, remedy.into())
}

pub fn electing(set: &StatefulSet, round: &Round) -> Notice {
    let not_started =
        round.seen.reports.iter().find(|(_, report)| matches!(report, Report::Copied { .. } | Report::Other));
    match not_started {
        Some((ordinal, _)) => {
            (format!("{} has not started", set.pod(*ordinal)), format!("if this lasts, see {}", logs(set, *ordinal)))
        }
        None => ("all pods answer, but no election has succeeded".into(), "check the network and the disks".into()),
    }
}

/// Why the leader cannot reach the desired membership although it has no step left, if the operator has to act.
pub fn unsettled(set: &StatefulSet, view: &View, round: &Round) -> Option<Notice> {
    let members = &view.roster.members;
    if let Some(member) = members.iter().find(|member| member.ordinal.is_none()) {
        return Some((
            format!("the peer URL of member {} does not match --statefulset-peer-url", member.id),
            "correct the flag, or the member with `etcdctl member update` or `etcdctl member remove`".into(),
        ));
    }
    let is_doubled = |member: &&dolmen_statefulset::Member| {
        let report = member.ordinal.and_then(|ordinal| round.seen.reports.get(&ordinal));
        view.connected.contains(&member.id) && matches!(report, Some(Report::Empty { .. }))
    };
    if let Some(ordinal) = members.iter().find(is_doubled).and_then(|member| member.ordinal) {
        let reason = format!("two pods run as {}: one with data, and one with an empty volume", set.pod(ordinal));
        return Some((
            reason,
            "stop the one that should not exist; if it was deleted by force or with its Node object, it still runs on its node"
                .into(),
        ));
    }
    let silent: Vec<Ordinal> = (0..round.seen.replicas).filter(|ordinal| round.errors.contains_key(ordinal)).collect();
    (round.seen.replicas > 0 && view.roster.pods() != round.seen.replicas && !silent.is_empty())
        .then(|| self::silent(set, &silent, round))
}

pub fn quorum_lost(set: &StatefulSet, survivor: MemberId, ordinal: Ordinal) -> Notice {
    let reason =
        format!("too many volumes are lost for a quorum; {} has the newest data that is left", set.pod(ordinal));
    let remedy = format!(
        "bring the volumes back, or continue with that member, which may lack the last writes: {}",
        patch(set, RESCUE, &format!("\"{survivor}\""))
    );
    (reason, remedy)
}

pub fn all_lost(set: &StatefulSet, config: &Config, lost: ClusterId) -> Notice {
    let backup =
        if config.restore_from.is_some() { "--restore-from has no backup" } else { "--restore-from is not set" };
    let reason = format!("all volumes of cluster {} are lost, and {backup}", hex_id(lost));
    let remedy = format!(
        "bring the volumes back, or name a repository with a backup in --restore-from (in the chart: restore). \
         To start without any data instead: {}",
        patch(set, RECORD, "null")
    );
    (reason, remedy)
}

pub fn repository(error: &str) -> Notice {
    let remedy = "correct --restore-from or the access to it. No cluster is founded until it can be read";
    (format!("cannot start from the backup: {error}"), remedy.into())
}

pub fn other_cluster(set: &StatefulSet, own: ClusterId, other: ClusterId) -> Notice {
    let reason = format!("the volume holds cluster {}, but the cluster record names {}", hex_id(own), hex_id(other));
    let remedy = format!(
        "to give up this volume, delete its PersistentVolumeClaim and this pod. If it is the right one, stop all pods of the other \
         cluster, and run: {}",
        patch(set, RECORD, "null")
    );
    (reason, remedy)
}

pub fn failed(set: &StatefulSet, failure: &Failure) -> Notice {
    let remedy = match failure.code {
        EXIT_DATA => format!(
            "to give up this volume, delete the PersistentVolumeClaim of {} and the pod. It then joins again; if \
             the others have no quorum, their log says what to do next",
            set.pod(set.ordinal)
        ),
        _ => "remove the cause, and keep the volume; the pod tries again by itself".to_owned(),
    };
    (format!("{}: {}", failure.reason.message(), failure.text), remedy)
}
