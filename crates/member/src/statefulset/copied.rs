//! The start of a pod whose volume was written at another peer URL. It contacts only the pods of its own StatefulSet.
//!
//! The ids of a fork derive from the id of the original cluster, and from the URL and the nonce of the pod that forks. So
//! every pod can tell whether the record names a fork of its data, and only the volume with that nonce can found it.

use std::time::Duration;

use dolmen_datadir::{ExportError, MemberError, RestoreOptions, StoredPeers};
use dolmen_host::start_failure::Reason;
use dolmen_node::{Identity, StartError, cluster_id, member_id};
use dolmen_statefulset::copied::{self, Finding};
use dolmen_statefulset::{MAX_PODS, Nonce, Ordinal, Record, Report};
use dolmen_transport::StartupPort;
use dolmen_types::{ClusterId, LogPosition, hex_id};

use super::Pod;
use super::messages::{self, CANNOT_START, Notices};
use crate::config::{Config, machine_config};
use crate::process::failure::{Failure, explained};
use crate::services::backup::on_normal_thread;
use crate::startup::bootstrap::Logged;
use crate::startup::restore;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);

/// A pod whose volume was written at another peer URL.
pub struct Copied<'a> {
    pod: &'a Pod,
    config: &'a Config,
    own: Identity,
    /// The URL that the volume has in place of the pod's.
    stored_url: String,
    last: LogPosition,
}

impl<'a> Copied<'a> {
    /// Whether an earlier start has found that the volume's member belongs to this pod.
    pub fn is_ruled_out(pod: &Pod) -> bool {
        let (volume, url) = (&pod.volume, pod.set.url(pod.set.ordinal).to_string());
        dolmen_node::identity(&*volume.disk, &volume.layout).is_ok_and(|own| volume.is_verified(own.member_id, &url))
    }

    /// `None` if the volume is empty, or belongs to this pod.
    ///
    /// # Errors
    /// The volume cannot be read.
    pub fn detect(pod: &'a Pod, config: &'a Config) -> Result<Option<Self>, Failure> {
        let (volume, url) = (&pod.volume, pod.set.url(pod.set.ordinal).to_string());
        if !dolmen_node::is_initialized(&*volume.disk, &volume.layout)? {
            return Ok(None);
        }
        let own = dolmen_node::identity(&*volume.disk, &volume.layout)?;
        if volume.is_verified(own.member_id, &url) {
            return Ok(None);
        }
        // A member that has lost only its store may be able to rebuild it from the log.
        if dolmen_revlog::is_absent(&*volume.disk, &volume.layout.store()) {
            drop(dolmen_node::open_machine(&volume.disk, &volume.layout, &machine_config(config))?);
        }
        let stored = dolmen_datadir::stored_peers(&volume.disk, &volume.data_dir, machine_config(config));
        let StoredPeers { urls, last } = stored.map_err(unreadable)?;
        let other = match urls.get(&own.member_id) {
            Some(stored) if stored.contains(&url) => {
                volume.set_verified(own.member_id, &url);
                None
            }
            Some(stored) => stored.last(),
            // A member that is joining, or was removed, knows only others.
            None if urls.values().any(|stored| pod.set.ordinal_of(stored).is_some()) => None,
            None => urls.values().flatten().next(),
        };
        Ok(other.map(|stored| Self { pod, config, own, stored_url: stored.clone(), last }))
    }

    /// Waits until a separate cluster (a fork) is created from the copied data. On return, the volume is empty, or
    /// holds the fork as an etcd directory.
    ///
    /// # Errors
    /// The volume cannot be read or written.
    pub async fn wait_for_fork(self, startup_port: &StartupPort) -> Result<(), Failure> {
        let (pod, set) = (self.pod, &self.pod.set);
        let (Identity { member_id: id, cluster_id: cluster }, last) = (self.own, self.last);
        pod.announce(startup_port, Report::Copied { cluster, id, term: last.term.get(), index: last.index.get() });
        let mut notices = Notices::new(CANNOT_START);
        loop {
            let notice = match pod.observe(set.ordinal + 1).await {
                Err(error) => messages::api(set, &error),
                Ok(round) => {
                    let founder = round.seen.record.as_ref().and_then(|record| self.founder_of(record));
                    if let Some(nonce) = pod.volume.nonce().filter(|nonce| founder == Some((set.ordinal, *nonce))) {
                        pod.announce(startup_port, Report::Other);
                        return self.fork(nonce).await;
                    }
                    match copied::decide(set.ordinal, founder.is_some(), &round.seen) {
                        Finding::Join => return self.set_aside(),
                        Finding::Fork => {
                            let record = self.new_record(round.seen.pods())?;
                            match pod.api.write_record(&round.map, Some(&record)).await {
                                Ok(()) => continue,
                                Err(error) => messages::api(set, &error),
                            }
                        }
                        Finding::MayFork { member, ordinal } => messages::may_fork(set, self.config, member, ordinal),
                        Finding::Occupied(pods) => messages::occupied(set, &pods),
                        Finding::Silent(pods) => messages::silent(set, &pods, &round),
                    }
                }
            };
            let (reason, remedy) = messages::copied(set, &self.stored_url, notice);
            notices.log(reason, remedy);
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn token(&self, nonce: Nonce) -> String {
        format!("{} {nonce}", hex_id(self.own.cluster_id))
    }

    fn fork_id(&self, ordinal: Ordinal, nonce: Nonce) -> ClusterId {
        cluster_id(&[member_id(&[self.pod.set.url(ordinal).to_string()], &self.token(nonce))])
    }

    /// The pod that founds the cluster of `record`, if that is a fork of this volume's.
    fn founder_of(&self, record: &Record) -> Option<(Ordinal, Nonce)> {
        let nonce = *record.founders.first()?;
        Some(((0..MAX_PODS).find(|ordinal| self.fork_id(*ordinal, nonce) == record.cluster)?, nonce))
    }

    fn new_record(&self, pods: Ordinal) -> Result<Record, Failure> {
        let nonce = self.pod.volume.nonce().map_or_else(|| self.pod.volume.renew_nonce(), Ok)?;
        let cluster = self.fork_id(self.pod.set.ordinal, nonce);
        Ok(Record { cluster, founders: vec![nonce], restore_token: None, pods })
    }

    async fn fork(&self, nonce: Nonce) -> Result<(), Failure> {
        let Pod { set, volume, .. } = self.pod;
        let cluster_id = hex_id(self.fork_id(set.ordinal, nonce));
        tracing::warn!(cluster_id, "founding a separate cluster from this volume, as the operator has asked");
        let data_dir = volume.begin_fork()?;
        let to = RestoreOptions {
            data_dir,
            initial_cluster: format!("{}={}", self.config.name, set.url(set.ordinal)),
            initial_cluster_token: self.token(nonce),
            ..restore::options(self.config)
        };
        let (disk, from, config) = (volume.disk.clone(), volume.data_dir.clone(), machine_config(self.config));
        let fork = move || dolmen_datadir::fork(&disk, &from, config, &to, &mut Logged).map_err(|it| explained(&it));
        let failed = |text| Failure::new(Reason::Fork, text);
        on_normal_thread(fork).await.map_err(failed)?;
        self.set_aside()?;
        volume.end_fork()
    }

    fn set_aside(&self) -> Result<(), Failure> {
        let path = self.pod.volume.set_aside()?;
        tracing::info!(path = %path.display(), "the data of the original cluster was set aside");
        Ok(())
    }
}

/// The failure that a start of the member would report.
fn unreadable(error: ExportError) -> Failure {
    match error {
        ExportError::Wal(error) => StartError::from(error).into(),
        ExportError::Member(MemberError::Open(error)) => StartError::from(error).into(),
        ExportError::Refused(refusal) => Failure::of_refusal(&refusal, ""),
        error => Failure::new(Reason::DataDirectory, explained(&error)),
    }
}
