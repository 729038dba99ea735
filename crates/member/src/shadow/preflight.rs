//! What is checked and printed before a shadow adds itself to a cluster.

use dolmen_admin::v2::{self, V2Api};
use dolmen_cli::humanize;
use dolmen_client::{Client, pb};
use dolmen_transport::{PeerClient, PeerUrl};

use super::{Shadow, explain};
use crate::config::Config;
use crate::peers::ANSWER_TIMEOUT;
use crate::process::disk::Disk;

const VERSIONS: [&str; 3] = ["3.5.", "3.6.", "3.7."];
/// Managers that promote every learner, and a key that each keeps in etcd.
const PROMOTERS: [(&str, &str); 2] = [("k3s", "k3s/apiaddresses"), ("RKE2", "rke2/apiaddresses")];
/// Disk space for the write-ahead log, in addition to a received snapshot and the store that is made from it.
const LOG_BYTES: u64 = 256 << 20;

/// Checks that the shadow can follow the members `others`, and returns a text on what it costs them.
pub(super) async fn check(
    shadow: &Shadow,
    config: &Config,
    etcd: &Client,
    peers: &PeerClient,
    others: &[pb::Member],
) -> Result<String, String> {
    check_peer_port(config, others)?;
    // This needs the same permission as adding a member.
    etcd.user_list()
        .await
        .map_err(|error| format!("cannot confirm the role root, which a shadow needs: {}", explain(&error)))?;
    if !shadow.settings.allows_promotion {
        check_manager(etcd).await?;
    }
    let learners = others.iter().filter(|member| member.is_learner).count();
    if learners >= config.max_learners as usize {
        return Err(format!(
            "the cluster has no room for another learner: it has {learners}. Promote or remove one; if etcd allows more, give the \
             shadow the same --max-learners"
        ));
    }
    for voter in others.iter().filter(|member| !member.is_learner) {
        let (name, urls) = (&voter.name, voter.peer_ur_ls.join(","));
        let version = version_of(peers, voter).await.map_err(|error| {
            format!(
                "cannot reach member {name:?} at {urls}: {error}; check that it runs, the firewall, and that \
                 --peer-cert-file is valid for this machine's address"
            )
        })?;
        if !VERSIONS.iter().any(|known| version.starts_with(known)) {
            return Err(format!("member {name:?} runs etcd {version:?}; a shadow follows 3.5, 3.6 and 3.7"));
        }
    }
    let (mut size, mut cluster) = (0, None);
    for endpoint in etcd.endpoints() {
        let status = etcd.at(endpoint).status().await.map_err(|error| format!("{endpoint}: {}", explain(&error)))?;
        let id = status.header.unwrap_or_default().cluster_id;
        if status.is_learner || *cluster.get_or_insert(id) != id {
            return Err(format!("--endpoints must name voting members of one cluster; remove {endpoint}"));
        }
        if status.version.starts_with("3.5.") && !config.drops_v2 {
            check_v2(shadow, endpoint).await?;
        }
        size = size.max(status.db_size.unsigned_abs());
    }
    let needed = size.saturating_mul(2).saturating_add(LOG_BYTES);
    if let Some(disk) = Disk::of(&config.data_dir).filter(|disk| disk.free < needed) {
        let (dir, free, needed) = (config.data_dir.display(), humanize::bytes(disk.free), humanize::bytes(needed));
        return Err(format!("{dir} has {free} free, and the shadow needs {needed}; choose another --data-dir"));
    }
    Ok(format!(
        "The checks passed. What a shadow costs this cluster:
  * The leader sends it a snapshot of {}, then every write, and another snapshot after each long absence.
  * If it is paused during a snapshot, the leader's memory and database grow, and a defrag blocks the leader. Kill or remove it.
  * It is a learner, and etcd allows one by default. Remove it before `kubeadm join --control-plane` or `member add --learner`.
  * Managers such as k0s, Cluster API, Talos and Kubespray promote it, remove it or stall. With one, leave out --peer-url.
  * Also remove it before `kubeadm reset`, a restore or --force-new-cluster. Never use `member promote` or `member update` on it.
  * While it is down, an upgrade of etcd does not raise the cluster version. A downgrade does not finish until it is removed.
  * Comparisons read up to 100 keys and 100 revisions each.
  * A member with at most {} of data (--hash-limit-bytes) is hashed for 0.1% of the time. Its writes wait meanwhile.
  * If it shares a disk with etcd, it competes for space and syncs.
To remove it: {}
",
        humanize::bytes(size),
        humanize::bytes(shadow.settings.hash_limit_bytes),
        shadow.settings.leave
    ))
}

async fn check_manager(etcd: &Client) -> Result<(), String> {
    for (manager, key) in PROMOTERS {
        if etcd.get(key).await.map_err(|error| format!("cannot read {key}: {}", explain(&error)))?.count > 0 {
            return Err(format!(
                "etcd has the key {key}, and {manager} promotes every learner, so losing the shadow could stop etcd. Leave \
                 out --peer-url to follow as a client, or add --allow-promotion"
            ));
        }
    }
    Ok(())
}

/// Checks for v2 data, which is impossible at an endpoint that serves only gRPC. The shadow then logs v2 data when it
/// arrives.
async fn check_v2(shadow: &Shadow, endpoint: &str) -> Result<(), String> {
    let probe = v2::probe(endpoint, shadow.settings.etcd.tls.as_ref());
    match tokio::time::timeout(shadow.settings.call_timeout, probe).await {
        Ok(Ok(V2Api::InUse(evidence))) => Err(format!(
            "{endpoint} has data of the v2 API, which the shadow and its backups would lack: {evidence}. {} To follow only \
             the v3 keys, add --v2-deprecation=write-only-drop-data after --",
            v2::REMEDY
        )),
        _ => Ok(()),
    }
}

/// Raft forwards the proposals that reach the peer port, so anyone who can connect to it has the rights of the peer
/// certificate.
fn check_peer_port(config: &Config, others: &[pb::Member]) -> Result<(), String> {
    let tls = &config.peer_tls;
    let etcd_has_tls = others.iter().flat_map(|member| &member.peer_ur_ls).all(|url| url.starts_with("https://"));
    let verifies = tls.trusted_ca_file.is_some() && config.listen_peer.iter().all(|url| url.scheme.is_tls());
    if etcd_has_tls && tls.cert_file.is_some() && !verifies {
        return Err(
            "the shadow connects to etcd with --peer-cert-file, so it must verify its own peers: use https in \
             --peer-url and --listen-peer-urls, and give --cacert or --peer-trusted-ca-file"
                .into(),
        );
    }
    Ok(())
}

async fn version_of(peers: &PeerClient, member: &pb::Member) -> Result<String, String> {
    let mut last_error = "no valid peer URL".to_owned();
    for url in member.peer_ur_ls.iter().filter_map(|url| PeerUrl::parse(url).ok()) {
        match peers.get_version(&url, ANSWER_TIMEOUT).await {
            Ok(json) => {
                let json: serde_json::Value = serde_json::from_slice(&json).unwrap_or_default();
                return Ok(json["etcdserver"].as_str().unwrap_or_default().to_owned());
            }
            Err(error) => last_error = dolmen_types::error_chain(&error),
        }
    }
    Err(last_error)
}
