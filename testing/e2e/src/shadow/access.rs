//! Joining: credentials, and starts that fail.

use dolmen_harness::certificates::Authority;
use dolmen_harness::ports::free;

use super::{Shadow, TIMEOUT, World, contains, has_members, refused, run_ctl};
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::wait;

/// Writes the files of [`Cluster::start_tls`] to the world's folder. Their certificate names no user.
pub fn certificates(world: &World) -> Result {
    Authority::create(world.dir())?.write(world.dir(), "server", "node")
}

/// Mutual TLS on all ports, as under kubeadm, and users. The shadow lends its credentials to nobody.
pub fn certificates_and_users(world: &World) -> Result {
    certificates(world)?;
    let [etcd_peer, client, peer] = free().map(|address| format!("https://{address}"));
    let dir = world.dir().display();
    let peer_tls = format!("--peer-cert-file={dir}/server.crt --peer-key-file={dir}/server.key.insecure");
    let flags = format!(
        "{peer_tls} --peer-trusted-ca-file={dir}/ca.crt --peer-client-cert-auth --bcrypt-cost=4 --listen-peer-urls={etcd_peer} \
         --initial-advertise-peer-urls={etcd_peer} --initial-cluster=m0={etcd_peer}"
    );
    let (ports, flags) = (dolmen_harness::member::free_ports(3)?, flags.split(' ').collect::<Vec<_>>());
    let etcd = Cluster::start_at(&world.go_etcd(), &ports, world.dir(), &flags, Some(world.dir()))?;
    let tls = "--cacert=ca.crt --cert=server.crt --key=server.key.insecure";
    let endpoint = format!("https://{} {tls}", etcd.client(0));
    for line in ["user add root:pw", "user add guest:pw", "auth enable"] {
        run_ctl(world, &endpoint, line)?;
    }
    let line = format!(
        "shadow --endpoints={endpoint} --user=root:pw --peer-url={peer} --compare-interval=100ms -- {peer_tls} --listen-client-urls"
    );
    refused(world.text(&format!("{line} {}", client.replace("https", "http"))), "must verify the certificates")?;
    let guest = line.replace("--user=root:pw", "--user=guest:pw --dry-run");
    refused(world.text(&format!("{guest} {client}")), "the role root")?;
    refused(world.text(&format!("{} {client}", line.replace(&peer_tls, ""))), "needs --peer-cert-file")?;
    let plain_peers = line.replace("--peer-url=https", "--peer-url=http");
    refused(world.text(&format!("{plain_peers} {client}")), "must verify its own peers")?;
    let shadow =
        Shadow { world, line: format!("{line} {client}"), client: format!("{client} {tls} --user=root:pw"), peer };
    let _process = shadow.start()?;
    shadow.ctl("put key by-root")?;
    refused(shadow.ctl("member promote 1"), "not supported for learner")?;
    for user in ["--user=guest:pw", ""] {
        refused(run_ctl(world, &client, &format!("{tls} {user} put key by-other")), "etcdserver: ")?;
    }
    refused(world.text(&format!("ctl --endpoints={client} --cacert=ca.crt --user=root:pw get key")), "certificate")?;
    contains(&run_ctl(world, &endpoint, "--user=root:pw get key")?, "by-root")?;
    shadow.agrees()
}

pub fn refusals(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, shadow) = (etcd.endpoints(), Shadow::learner(world, &etcd, ""));
    let with = |flag: &str| world.text(&shadow.line.replace(" -- ", &format!(" {flag} -- ")));
    with("--dry-run")?;
    refused(with("--dry-run --peer-url=http://0.0.0.0:1"), "can connect to")?;
    refused(with("--data-dir=m0"), "a member that is no shadow")?;
    refused(world.text(&format!("{} --force-new-cluster", shadow.line)), "does not take")?;
    refused(world.text(&format!("shadow report --endpoints={endpoint}")), "is no shadow")?;
    // The folder for snapshots is created after the learner was added.
    run::make_dir(&world.dir().join("dolmen-shadow/member"))?;
    for file in ["shadow-report", "member/snap"] {
        run::write(&world.dir().join("dolmen-shadow").join(file), "")?;
    }
    refused(world.text("serve --data-dir=dolmen-shadow"), "belongs to a shadow")?;
    refused(world.text(&shadow.line), "is not in the member list")?;
    run::remove(&world.dir().join("dolmen-shadow/member"))?;
    has_members(world, &etcd, 1)?;

    // What a shadow leaves that is killed while it joins.
    wait::until(TIMEOUT, || {
        run_ctl(world, &endpoint, &format!("member add s --learner --peer-urls=http://{}", shadow.peer))
    })?;
    refused(world.text(&Shadow::learner(world, &etcd, "").line), "no room for another learner")?;
    refused(world.text(&format!("shadow leave --endpoints={endpoint}")), &shadow.peer)?;
    let shadow = Shadow { line: shadow.line.replace(" -- ", " --hash-limit-bytes=1 -- "), ..shadow };
    let _process = shadow.start()?;
    let report = shadow.report_when(|report| report["rounds"].as_i64() > Some(0))?;
    super::ensure(report["hashes"] == 0, &report)?;
    let advice = world.json(&format!("ctl --endpoints={endpoint} doctor"))?.to_string();
    super::ensure(!advice.contains("member promote"), advice)?;
    wait::until(TIMEOUT, || contains(&run_ctl(world, &endpoint, "member list")?, "dolmen-shadow"))
}
