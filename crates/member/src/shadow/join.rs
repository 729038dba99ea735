//! A shadow adds itself to the cluster, or resumes. It removes itself if it ends before it has joined, or as a voter.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dolmen_admin::shadow::membership;
use dolmen_cli::complain;
use dolmen_client::{Client, Error, pb};
use dolmen_env::{Disk, RealDisk};
use dolmen_host::start_failure::Reason;
use dolmen_net::ClientTls;
use dolmen_node::{Bootstrap, Handle, Layout, PeerAddress, StartError};
use dolmen_transport::{PeerClient, Transport};
use dolmen_types::{Index, MemberId};

use super::{Shadow, explain, preflight, report};
use crate::config::Config;
use crate::peers::DIAL_TIMEOUT;
use crate::process::failure::Failure;
use crate::startup::bootstrap::{self, Identity};

/// How long the leader may take to connect to a new shadow.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a new shadow may take to catch up. The transfer of snapshots has its own limit, and does not count.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_FAILED_SNAPSHOTS: u64 = 3;
const LEAVE_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The failure of a shadow's start.
pub fn refused(text: String) -> Failure {
    Failure::new(Reason::Shadow, text)
}

impl Shadow {
    async fn members(&self) -> Result<(Client, pb::MemberListResponse), Error> {
        let etcd = self.etcd().await?;
        let list = etcd.member_list(true).await?;
        Ok((etcd, list))
    }

    fn peer_url(&self) -> String {
        self.settings.peer_url.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    fn has_own_url(&self, member: &pb::Member) -> bool {
        member.peer_ur_ls == [self.peer_url()]
    }

    /// Joins the cluster, unless the data directory shows that this was done. `None` after a dry run.
    ///
    /// # Errors
    /// A check fails, or etcd refuses. [`Shadow::abandon`] must follow.
    pub async fn identify(
        &self,
        config: &Config,
        layout: &Layout,
        tls: Option<ClientTls>,
    ) -> Result<Option<Identity>, Failure> {
        let is_initialized = dolmen_node::is_initialized(&RealDisk, layout)?;
        // A shadow imports nothing, and has its own words for a directory without a log.
        if is_initialized && !dolmen_revlog::is_absent(&RealDisk, &layout.store()) {
            bootstrap::prepare(config, &dolmen_datadir::disk_of_member(layout), layout, false)?;
        }
        let own = is_initialized.then(|| dolmen_node::identity(&RealDisk, layout)).transpose()?;
        if self.settings.peer_url.is_none() {
            return self.identify_client(config, own.map(|own| own.cluster_id)).await.map_err(refused);
        }
        if let Some(own) = own {
            return self.resume(config, own).await.map_err(refused);
        }
        // A join that fails deletes the store and the received snapshots, so there must be none from before.
        if has_data(layout)? {
            return Err(refused(format!(
                "{} has data, but {} has no log: mount the log's disk, or use an empty --data-dir to join again",
                layout.member.display(),
                layout.wal.display()
            )));
        }
        self.join(config, &PeerClient::new(tls, DIAL_TIMEOUT, config.local_address())).await.map_err(refused)
    }

    async fn join(&self, config: &Config, peers: &PeerClient) -> Result<Option<Identity>, String> {
        let (url, leave) = (self.peer_url(), &self.settings.leave);
        let (etcd, list) =
            self.members().await.map_err(|error| format!("cannot list the members: {}", explain(&error)))?;
        let (own, others): (Vec<_>, Vec<_>) = list.members.into_iter().partition(|member| self.has_own_url(member));
        match own.first().filter(|own| !membership::is_unstarted(own)) {
            Some(own) if membership::is_shadow(own) => {
                let dir = config.data_dir.display();
                return Err(format!(
                    "the cluster has a shadow at {url}, whose data is not in {dir}; remove it with: {leave}"
                ));
            }
            Some(other) => return Err(format!("member {:x} uses {url}; choose another --peer-url", other.id)),
            None => {}
        }
        complain(preflight::check(self, config, &etcd, peers, &others).await?);
        if self.settings.dry_run {
            return Ok(None);
        }
        *self.report.lock() = Default::default();
        report::save(self)?;
        // Set before adding the member, because etcd may add it even if the call returns an error.
        self.is_joining.store(true, Relaxed);
        let id = match own.first() {
            Some(unstarted) => unstarted.id,
            None => {
                let added = membership::add(&etcd, &url).await;
                added
                    .map_err(|error| format!("cannot add a learner: {}", explain(&error)))?
                    .member
                    .unwrap_or_default()
                    .id
            }
        };
        let id = MemberId::new(id).ok_or("etcd did not return the new member's ID")?;
        Ok(Some(identity(id, list.header.unwrap_or_default().cluster_id, others, false)))
    }

    async fn resume(&self, config: &Config, own: dolmen_node::Identity) -> Result<Option<Identity>, String> {
        let list = match self.members().await {
            Ok((_, list)) => list,
            Err(error) if self.settings.dry_run => return Err(format!("cannot list the members: {}", explain(&error))),
            Err(error) => {
                // If the shadow was promoted, the cluster may need its vote before it can answer.
                tracing::warn!(
                    error = explain(&error),
                    "cannot list the members; resuming with those in the data directory"
                );
                return Ok(Some(identity(own.member_id, own.cluster_id, Vec::new(), true)));
            }
        };
        let dir = config.data_dir.display();
        let listed = list.members.iter().find(|member| member.id == own.member_id.get()).ok_or_else(|| {
            format!(
                "the shadow in {dir} was removed, or follows another cluster; to join again, use an empty --data-dir"
            )
        })?;
        if !self.has_own_url(listed) {
            return Err(format!(
                "the shadow in {dir} joined with --peer-url={}; use that",
                listed.peer_ur_ls.join(",")
            ));
        }
        if self.settings.dry_run {
            complain(format!("The shadow in {dir} is a member of this cluster, and would resume.\n"));
            return Ok(None);
        }
        self.is_joining.store(membership::is_unstarted(listed), Relaxed);
        Ok(Some(identity(own.member_id, own.cluster_id, list.members, true)))
    }

    /// Returns once the shadow has joined. A new one that cannot is stopped.
    pub async fn joined(self: Arc<Self>, node: Handle, transport: Arc<Transport>) {
        if self.is_joining.load(Relaxed)
            && let Err(error) = catch_up(&node, &transport).await
        {
            tracing::error!(error, peer_url = self.peer_url(), "the shadow cannot join");
            self.leave_if_promoted(&node).await;
            node.stop(false);
            return std::future::pending().await;
        }
        self.is_joining.store(false, Relaxed);
    }

    /// Returns once the shadow is no longer a voter. Its node must keep running, because the removal may need its vote.
    pub async fn leave_if_promoted(&self, node: &Handle) {
        while let Err(error) = self.remove_voter(node.status().member_id).await {
            if !is_voter(node) && !self.report.lock().promoted {
                let error = explain(&error);
                tracing::warn!(
                    error,
                    "etcd does not confirm that the shadow is a learner; if it has no quorum, start the shadow again"
                );
                return;
            }
            tracing::error!(
                error = explain(&error),
                remedy = self.settings.leave,
                "the promoted shadow keeps voting until it is removed; killing it can cost etcd its quorum"
            );
            tokio::time::sleep(LEAVE_INTERVAL).await;
        }
    }

    /// Asks etcd for the role, because the shadow may not have applied its promotion yet.
    async fn remove_voter(&self, id: MemberId) -> Result<(), Error> {
        let (etcd, list) = self.members().await?;
        if list.members.iter().all(|member| member.id != id.get() || member.is_learner) {
            return Ok(());
        }
        self.report.lock().promoted = true;
        tracing::warn!("the shadow was promoted, so it leaves the cluster before it stops");
        membership::remove(&etcd, id.get()).await
    }

    /// Removes a shadow that has not finished joining, and its data. Returns whether the join was unfinished.
    pub async fn abandon(&self, layout: &Layout) -> bool {
        if !self.is_joining.load(Relaxed) {
            return false;
        }
        let removed = async {
            let (etcd, list) = self.members().await?;
            match list.members.iter().find(|member| self.has_own_url(member)) {
                Some(own) => membership::remove(&etcd, own.id).await,
                None => Ok(()),
            }
        };
        if let Err(error) = removed.await {
            let (error, remedy) = (explain(&error), &self.settings.leave);
            tracing::error!(error, remedy, "the shadow did not finish joining, and may still be in the member list");
            return true;
        }
        tracing::warn!("the shadow did not finish joining, and is not in the member list");
        // A promoted shadow keeps its data, which prevents it from joining again when it is restarted.
        if !self.report.lock().promoted
            && let Err(error) = remove_own_files(layout)
        {
            tracing::warn!(%error, path = %layout.member.display(), "cannot delete the shadow's data");
        }
        true
    }
}

/// Whether a directory without a log has more than an interrupted first start leaves.
fn has_data(layout: &Layout) -> Result<bool, StartError> {
    if RealDisk.read_dir(&layout.snap()).is_ok_and(|names| !names.is_empty()) {
        return Ok(true);
    }
    Ok(dolmen_node::stored(&RealDisk, layout)?.position.index > Index::ZERO)
}

/// Deletes the files that a join has written. Only directories that are then empty go too.
fn remove_own_files(layout: &Layout) -> Result<(), Box<dyn std::error::Error>> {
    if layout.snap().is_dir() {
        dolmen_node::remove_received_snapshots(&RealDisk, layout)?;
    }
    dolmen_datadir::remove_unused_files(&RealDisk, layout)?;
    for dir in [layout.snap(), layout.store(), layout.member.join("wal"), layout.member.clone()] {
        let _may_be_in_use = std::fs::remove_dir(dir);
    }
    Ok(())
}

/// Whether the shadow has applied its promotion.
pub(super) fn is_voter(node: &Handle) -> bool {
    let own = node.status().member_id;
    node.members().voters().any(|voter| voter.id == own)
}

/// Waits until a new shadow has caught up. The leader must reach it, because only the leader sends snapshots.
async fn catch_up(node: &Handle, transport: &Transport) -> Result<(), String> {
    let is_reached = || node.status().leader.is_some_and(|leader| transport.streams(leader).sending);
    tokio::time::timeout(CONNECT_TIMEOUT, until(is_reached)).await.map_err(|_| match node.status().leader {
        Some(leader) => format!(
            "etcd's leader {leader} does not connect to the shadow; check --peer-url, the addresses in --peer-cert-file, \
             and that the firewall lets every member reach that port"
        ),
        None => "the shadow receives no messages from a leader; check that etcd has one, and the firewall of its \
            peer ports".into(),
    })?;
    let mut waited = Duration::ZERO;
    while !node.is_published() {
        let peers = transport.stats().peers();
        let failed: u64 = peers.iter().map(|peer| peer.snapshot_receive.failures.load(Relaxed)).sum();
        if failed >= MAX_FAILED_SNAPSHOTS || waited > CATCH_UP_TIMEOUT {
            return Err(format!(
                "the shadow does not catch up, and {failed} snapshots have failed; check its earlier warnings, its disk, \
                 and that every member reaches it"
            ));
        }
        if peers.iter().all(|peer| peer.snapshot_receive.inflight.load(Relaxed) == 0) {
            waited += POLL_INTERVAL;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn identity(member_id: MemberId, cluster_id: u64, members: Vec<pb::Member>, initialized: bool) -> Identity {
    let peers =
        members.into_iter().filter_map(|it| Some(PeerAddress { id: MemberId::new(it.id)?, urls: it.peer_ur_ls }));
    let peers = peers.filter(|peer| peer.id != member_id).collect();
    Identity { member_id, cluster_id, bootstrap: Bootstrap::Join, peers, initialized, founded: None }
}
