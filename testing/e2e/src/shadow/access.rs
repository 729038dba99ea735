//! Joining: credentials, and starts that fail.

use dolmen_harness::ports::free;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::{Shadow, TIMEOUT, World, contains, refused};
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::wait;

/// The files of [`Cluster::start_tls`], with their contents.
pub fn certificates() -> std::result::Result<[(&'static str, String); 3], rcgen::Error> {
    let (mut ca, ca_key, key) = (CertificateParams::default(), KeyPair::generate()?, KeyPair::generate()?);
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let mut own = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()])?;
    own.distinguished_name.push(DnType::CommonName, "node");
    Ok([
        ("ca.crt", ca.self_signed(&ca_key)?.pem()),
        ("server.crt", own.signed_by(&key, &Issuer::new(ca, ca_key))?.pem()),
        ("server.key.insecure", key.serialize_pem()),
    ])
}

/// Mutual TLS on all ports, as under kubeadm, and users. The shadow lends its credentials to nobody.
pub fn certificates_and_users(world: &World) -> Result {
    for (name, pem) in certificates().map_err(|error| error.to_string())? {
        run::write(&world.dir.join(name), &pem)?;
    }
    let [etcd_peer, client, peer] = free().map(|address| format!("https://{address}"));
    let dir = world.dir.display();
    let peer_tls = format!("--peer-cert-file={dir}/server.crt --peer-key-file={dir}/server.key.insecure");
    let flags = format!(
        "{peer_tls} --peer-trusted-ca-file={dir}/ca.crt --peer-client-cert-auth --bcrypt-cost=4 --listen-peer-urls={etcd_peer} \
         --initial-advertise-peer-urls={etcd_peer} --initial-cluster=m0={etcd_peer}"
    );
    let (ports, flags) = (dolmen_harness::member::free_ports(3)?, flags.split(' ').collect::<Vec<_>>());
    let etcd = Cluster::start_at(&world.etcd, &ports, &world.dir, &flags, Some(&world.dir))?;
    let tls = "--cacert=ca.crt --cert=server.crt --key=server.key.insecure";
    let endpoint = format!("https://{} {tls}", etcd.client(0));
    for line in ["user add root:pw", "user add guest:pw", "auth enable"] {
        world.ctl(&endpoint, line)?;
    }
    let line = format!(
        "shadow --endpoints={endpoint} --user=root:pw --peer-url={peer} --compare-interval=100ms -- {peer_tls} --listen-client-urls"
    );
    refused(world.dolmen(&format!("{line} {}", client.replace("https", "http"))), "must verify the certificates")?;
    let guest = line.replace("--user=root:pw", "--user=guest:pw --dry-run");
    refused(world.dolmen(&format!("{guest} {client}")), "the role root")?;
    refused(world.dolmen(&format!("{} {client}", line.replace(&peer_tls, ""))), "needs --peer-cert-file")?;
    let plain_peers = line.replace("--peer-url=https", "--peer-url=http");
    refused(world.dolmen(&format!("{plain_peers} {client}")), "must verify its own peers")?;
    let shadow =
        Shadow { world, line: format!("{line} {client}"), client: format!("{client} {tls} --user=root:pw"), peer };
    let _process = shadow.start()?;
    shadow.ctl("put key by-root")?;
    refused(shadow.ctl("member promote 1"), "not supported for learner")?;
    for user in ["--user=guest:pw", ""] {
        refused(world.ctl(&client, &format!("{tls} {user} put key by-other")), "etcdserver: ")?;
    }
    refused(world.dolmen(&format!("ctl --endpoints={client} --cacert=ca.crt --user=root:pw get key")), "certificate")?;
    contains(&world.ctl(&endpoint, "--user=root:pw get key")?, "by-root")?;
    shadow.agrees()
}

pub fn refusals(world: &World) -> Result {
    let etcd = world.etcd(1, &[])?;
    let (endpoint, shadow) = (etcd.endpoints(), world.shadow(&etcd, ""));
    let with = |flag: &str| world.dolmen(&shadow.line.replace(" -- ", &format!(" {flag} -- ")));
    with("--dry-run")?;
    refused(with("--dry-run --peer-url=http://0.0.0.0:1"), "can connect to")?;
    refused(with("--data-dir=m0"), "a member that is no shadow")?;
    refused(world.dolmen(&format!("{} --force-new-cluster", shadow.line)), "does not take")?;
    refused(world.dolmen(&format!("shadow report --endpoints={endpoint}")), "is no shadow")?;
    // The folder for snapshots is created after the learner was added.
    run::make_dir(&world.dir.join("dolmen-shadow/member"))?;
    for file in ["shadow-report", "member/snap"] {
        run::write(&world.dir.join("dolmen-shadow").join(file), "")?;
    }
    refused(world.dolmen("serve --data-dir=dolmen-shadow"), "belongs to a shadow")?;
    refused(world.dolmen(&shadow.line), "is not in the member list")?;
    run::remove(&world.dir.join("dolmen-shadow/member"))?;
    world.has_members(&etcd, 1)?;

    // What a shadow leaves that is killed while it joins.
    wait::until(TIMEOUT, || {
        world.ctl(&endpoint, &format!("member add s --learner --peer-urls=http://{}", shadow.peer))
    })?;
    refused(world.dolmen(&world.shadow(&etcd, "").line), "no room for another learner")?;
    refused(world.dolmen(&format!("shadow leave --endpoints={endpoint}")), &shadow.peer)?;
    let shadow = Shadow { line: shadow.line.replace(" -- ", " --hash-limit-bytes=1 -- "), ..shadow };
    let _process = shadow.start()?;
    let report = shadow.report_when(|report| report["rounds"].as_i64() > Some(0))?;
    super::ensure(report["hashes"] == 0, &report)?;
    let advice = world.json(&format!("ctl --endpoints={endpoint} doctor"))?.to_string();
    super::ensure(!advice.contains("member promote"), advice)?;
    wait::until(TIMEOUT, || contains(&world.ctl(&endpoint, "member list")?, "dolmen-shadow"))
}
