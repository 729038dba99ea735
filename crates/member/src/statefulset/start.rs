//! The start of a pod. One with data starts from it. One with an empty volume observes until it may found or join.

use std::time::Duration;

use dolmen_datadir::Imported;
use dolmen_machine::Member;
use dolmen_node::first_start::{self, Past};
use dolmen_node::{Bootstrap, PeerAddress, cluster_id, member_id};
use dolmen_statefulset::start::{self, Start};
use dolmen_statefulset::{MAX_PODS, Nonce, Record, Report};
use dolmen_transport::StartupPort;
use dolmen_transport::ext::FIRST_REVISION;
use dolmen_types::{ClusterId, error_chain, hex_id};

use super::copied::Copied;
use super::messages::{self, CANNOT_START, Notice, Notices};
use super::{Pod, Round};
use crate::config::{Config, machine_config};
use crate::ports::TlsConfigs;
use crate::process::failure::Failure;
use crate::startup::bootstrap::{self, Identity};
use crate::startup::restore::{self, Prepared};

/// Pause between two rounds.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The same after the pod has begun to log why it waits.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// Pause before a repository is read again, which may download all of it.
const RESTORE_PAUSE: Duration = Duration::from_secs(10);
/// How long a member with data waits for the API before it starts without the record.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Determines the identity of the pod's member, and returns it with the files that a fork has left. Waits for as long
/// as continuing could lose data or make a second cluster.
///
/// # Errors
/// The volume cannot be read or written.
pub async fn identify(
    pod: &Pod,
    config: &Config,
    startup_port: &StartupPort,
    secrets: &TlsConfigs,
) -> Result<(Identity, Option<Imported>), Failure> {
    let (disk, layout) = (&pod.volume.disk, &pod.volume.layout);
    if pod.volume.nonce().is_some() {
        // Only this pod can have started the unfinished restore, so it is safe to remove.
        pod.volume.remove_unfinished_restore()?;
    }
    pod.volume.end_fork()?;
    bootstrap::prepare(config, disk, layout, !Copied::is_ruled_out(pod))?;
    if let Some(copied) = Copied::detect(pod, config)? {
        copied.wait_for_fork(startup_port).await?;
        if let Some(forked) = bootstrap::import(config, disk, layout)? {
            return Ok((resume(pod, config, None)?, Some(forked)));
        }
    }
    if dolmen_node::is_initialized(&**disk, layout)? {
        let record = confirm(pod, dolmen_node::identity(&**disk, layout)?.cluster_id).await;
        if dolmen_node::alone::is_forced_at_next_start(&**disk, layout)? {
            return Ok((
                bootstrap::identify(config, disk, layout, startup_port, secrets.peer_client.clone()).await?,
                None,
            ));
        }
        return Ok((resume(pod, config, record.as_ref())?, None));
    }
    let started = Empty { pod, config, prepared: None }.run(startup_port).await;
    pod.announce(startup_port, Report::Other);
    match started? {
        Some(identity) => Ok((identity, None)),
        None => Ok((resume(pod, config, None)?, None)),
    }
}

/// Waits while the record names another cluster. Returns the record, if the API answers.
async fn confirm(pod: &Pod, own: ClusterId) -> Option<Record> {
    let mut notices = Notices::new(CANNOT_START);
    let mut record = tokio::time::timeout(CONFIRM_TIMEOUT, pod.api.record()).await.ok()?.ok()?.record;
    while let Some(other) = record.as_ref().map(|record| record.cluster).filter(|cluster| *cluster != own) {
        let (reason, remedy) = messages::other_cluster(&pod.set, own, other);
        notices.log(reason, remedy);
        tokio::time::sleep(LONG_PAUSE).await;
        // If the API does not answer, the record that was last read stays valid.
        record = pod.api.record().await.map_or(record, |map| map.record);
    }
    record
}

/// The identity of a member that has a log.
fn resume(pod: &Pod, config: &Config, record: Option<&Record>) -> Result<Identity, Failure> {
    let (disk, layout) = (&pod.volume.disk, &pod.volume.layout);
    let own = dolmen_node::identity(&**disk, layout)?;
    let (known, founded) = match first_start::past(disk, layout, &machine_config(config))? {
        Past::Founding { members, revision, .. } => (members, Some(revision)),
        Past::None | Past::Member => (Vec::new(), None),
    };
    // The list of initial members is needed if this member's first start was interrupted before its first entries were
    // durable.
    let founders = record.map(|record| bootstrap::founders(&founding(pod, config, &record.founders)));
    let founders = founders.filter(|members| members.iter().any(|member| member.id == own.member_id));
    Ok(Identity {
        member_id: own.member_id,
        cluster_id: own.cluster_id,
        bootstrap: founders.map_or(Bootstrap::Join, |members| Bootstrap::New { members }),
        peers: bootstrap::peers_of(&known, own.member_id),
        initialized: true,
        founded,
    })
}

/// The configuration of a new cluster whose founders have these nonces. The nonces form the cluster token, from which
/// all ids are derived.
fn founding(pod: &Pod, config: &Config, founders: &[Nonce]) -> Config {
    let pods = (0..).zip(founders).map(|(ordinal, _)| (pod.set.pod(ordinal), vec![pod.set.url(ordinal).to_string()]));
    let nonces: Vec<String> = founders.iter().map(Nonce::to_string).collect();
    Config { initial_cluster: pods.collect(), initial_cluster_token: nonces.join(" "), ..config.clone() }
}

fn cluster_of(founders: &[Member]) -> ClusterId {
    cluster_id(&founders.iter().map(|member| member.id).collect::<Vec<_>>())
}

/// A pod with an empty volume.
struct Empty<'a> {
    pod: &'a Pod,
    config: &'a Config,
    /// The backup that was downloaded last, and the record of a founding from it.
    prepared: Option<(Record, Prepared)>,
}

/// The result of a round.
enum Next {
    /// `None`: a backup was restored, and the volume now has a member.
    Start(Option<Identity>),
    Again,
    RenewNonce,
    Wait(Notice),
    /// The repository cannot be used.
    Retry(Notice),
}

impl Empty<'_> {
    async fn run(mut self, startup_port: &StartupPort) -> Result<Option<Identity>, Failure> {
        let pod = self.pod;
        let mut nonce = pod.volume.nonce().map_or_else(|| pod.volume.renew_nonce(), Ok)?;
        let mut notices = Notices::new(CANNOT_START);
        // An interrupted first start leaves an empty store, which a restore would take for data.
        if pod.volume.disk.exists(&pod.volume.layout.store()).unwrap_or(false) {
            pod.volume.remove_unused_files()?;
        }
        loop {
            pod.announce(startup_port, Report::Empty { nonce });
            let next = match pod.observe(0).await {
                Ok(round) => self.step(nonce, round).await,
                Err(error) => Next::Wait(messages::api(&pod.set, &error)),
            };
            match next {
                Next::Start(identity) => return Ok(identity),
                Next::Again => {}
                Next::RenewNonce => nonce = pod.volume.renew_nonce()?,
                Next::Wait((reason, remedy)) => {
                    notices.log(reason, remedy);
                    tokio::time::sleep(if notices.has_logged() { LONG_PAUSE } else { FIRST_PAUSE }).await;
                }
                Next::Retry((reason, remedy)) => {
                    notices.log_now(reason, remedy);
                    tokio::time::sleep(RESTORE_PAUSE).await;
                }
            }
        }
    }

    async fn step(&mut self, nonce: Nonce, mut round: Round) -> Next {
        let pod = self.pod;
        let mut decision = start::decide(pod.set.ordinal, nonce, &round.seen);
        if matches!(decision, Start::Propose { .. }) {
            // Pods that are being scaled away have data, too.
            round.seen.reports = pod.ask(MAX_PODS).await.reports;
            decision = start::decide(pod.set.ordinal, nonce, &round.seen);
        }
        match decision {
            Start::Propose { founders, lost } => self.propose(founders, lost, &round).await,
            Start::Found { record, is_late } => match self.found(&record).await {
                Ok(identity) => Next::Start(identity),
                Err(error) if is_late => {
                    tracing::warn!(error, "cannot start as a founder; this pod joins the others instead");
                    Next::RenewNonce
                }
                Err(error) => Next::Retry(messages::repository(&error)),
            },
            Start::Join { cluster, members } => {
                tracing::info!(cluster_id = hex_id(cluster), "joining the cluster as a learner");
                let peer = |member: &dolmen_statefulset::Member| {
                    let ordinal = member.ordinal.filter(|ordinal| *ordinal < MAX_PODS && member.id != nonce)?;
                    Some(PeerAddress { id: member.id, urls: vec![pod.set.url(ordinal).to_string()] })
                };
                Next::Start(Some(Identity {
                    member_id: nonce,
                    cluster_id: cluster,
                    bootstrap: Bootstrap::Join,
                    peers: members.iter().filter_map(peer).collect(),
                    initialized: false,
                    founded: None,
                }))
            }
            Start::RenewNonce => Next::RenewNonce,
            Start::Wait(wait) => Next::Wait(messages::wait(&pod.set, &wait, &round)),
        }
    }

    /// Writes the record of a new cluster, from a backup if there is one.
    async fn propose(&mut self, founders: Vec<Nonce>, lost: Option<ClusterId>, round: &Round) -> Next {
        let (pod, pods) = (self.pod, round.seen.replicas);
        let config = founding(pod, self.config, &founders);
        let record = match self.prepared.as_ref().filter(|(record, _)| record.founders == founders) {
            Some((record, _)) => record.clone(),
            None => {
                // The previous download is dropped first, because the next one uses the same directory.
                self.prepared = None;
                match (restore::prepare(&config, None).await, lost) {
                    (Err(error), _) => return Next::Retry(messages::repository(&error)),
                    (Ok(None), Some(lost)) => return Next::Retry(messages::all_lost(&pod.set, self.config, lost)),
                    (Ok(None), None) => {
                        let cluster = cluster_of(&bootstrap::founders(&config));
                        Record { cluster, founders, restore_token: None, pods }
                    }
                    (Ok(Some(prepared)), _) => {
                        let restore_token = Some(prepared.token.to_string());
                        self.prepared =
                            Some((Record { cluster: prepared.cluster_id, founders, restore_token, pods }, prepared));
                        // The pods' answers are stale after the download, so they are collected again.
                        return Next::Again;
                    }
                }
            }
        };
        match pod.api.write_record(&round.map, Some(&record)).await {
            Ok(()) => Next::Again,
            Err(error) => Next::Wait(messages::api(&pod.set, &error)),
        }
    }

    /// Starts as a founder of `record`.
    async fn found(&mut self, record: &Record) -> Result<Option<Identity>, String> {
        let config = founding(self.pod, self.config, &record.founders);
        let differs = "the other founders have another --statefulset-peer-url, or read another backup";
        tracing::info!(cluster_id = hex_id(record.cluster), members = record.founders.len(), "founding a cluster");
        let Some(token) = &record.restore_token else {
            let members = bootstrap::founders(&config);
            if cluster_of(&members) != record.cluster {
                return Err(differs.to_owned());
            }
            let own = member_id(&[self.pod.set.url(self.pod.set.ordinal).to_string()], &config.initial_cluster_token);
            return Ok(Some(Identity {
                member_id: own,
                cluster_id: record.cluster,
                peers: bootstrap::peers_of(&members, own),
                bootstrap: Bootstrap::New { members },
                initialized: false,
                founded: Some(FIRST_REVISION),
            }));
        };
        let prepared = match self.prepared.take().filter(|(_, prepared)| prepared.cluster_id == record.cluster) {
            Some((_, prepared)) => Some(prepared),
            None => restore::prepare(&config, Some(token.parse().map_err(|error| error_chain(&error))?)).await?,
        };
        let prepared = prepared.ok_or("the other founders restore a backup, but this pod has no --restore-from")?;
        if prepared.cluster_id != record.cluster {
            return Err(differs.to_owned());
        }
        prepared.install_in_background().await.map(|()| None)
    }
}
