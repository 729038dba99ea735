//! Faults that only the members' own conditions explain.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::access::{Authority, certificate, enable_users};
use super::cluster::NO_BACKUPS;
use super::{PATIENCE, Suite, base64, ensure};
use crate::member::{self, Cluster, free_ports};
use crate::run::{self, Result};
use crate::settings::PASSWORD;
use crate::wait;

pub const PAGE: &str = "/dolmen/v1/conditions";

/// Sends a GET request. The returned function waits for the response.
fn request(address: &str, path: &str, login: &str) -> Result<impl FnOnce() -> String + use<>> {
    let mut stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
    let head = format!("GET {path} HTTP/1.0\r\nAuthorization: Basic {}\r\n\r\n", base64(login));
    stream
        .set_read_timeout(Some(PATIENCE))
        .and(stream.write_all(head.as_bytes()))
        .map_err(|error| error.to_string())?;
    Ok(move || {
        let mut response = String::new();
        stream.read_to_string(&mut response).map_or_else(|error| error.to_string(), |_| response)
    })
}

fn first_start(suite: &Suite) -> Result {
    let mut cluster = suite.prepare_empty(3, &[])?;
    cluster.spawn_one(0)?;
    let ctl = suite.ctl(cluster.client(0));
    suite.fault("a first start without the others", &ctl, "fail reach.starting", "waiting for the other");
    let early = request(cluster.client(0), "/version", "")?;
    cluster.restart()?;
    let response = early();
    suite.check("a client that came early is served", ensure(response.contains("etcdserver"), response));
    Ok(())
}

pub fn starts(suite: &Suite) -> Result {
    first_start(suite)?;

    let mut cluster = suite.start(3, &["--bcrypt-cost=4"])?;
    cluster.leave_unhealthy("one member becomes a cluster of its own");
    let address = cluster.client(0).to_owned();
    let (anonymous, login) = (suite.ctl(&address), format!("--user=root:{PASSWORD}"));
    enable_users(&anonymous)?;
    let root = anonymous.with(&[&login]);
    (0..3).try_for_each(|_| ensure(anonymous.run(&["--user=ann:old", "get", "a"]).is_err(), "logged in"))?;
    suite.fault("a client with an old password", &root, "warn clients.denied", "password");
    for (user, sees_clients) in [("root", true), ("ann", false)] {
        let page = request(&address, PAGE, &format!("{user}:{PASSWORD}"))?();
        let is_right = page.contains("AccessDenied") && page.contains(r#""subject":"127.0.0.1""#) == sees_clients;
        suite.check("only root sees the addresses of clients", ensure(is_right, page));
    }

    cluster.kill();
    cluster.spawn_one(0)?;
    suite
        .fault("one member returns after a power failure", &root, "fail members.down", "m1 is down")
        .follow("fail members.quorum");
    suite.eventually("rescue needs no quorum to log in", || {
        let advice = root.run(&["cluster", "rescue"])?;
        ensure(
            ["m0 cannot connect to m2", "let m0 go on alone", "confirm"].iter().all(|it| advice.contains(it)),
            advice,
        )
    });
    for page in [member::get(&address, PAGE).unwrap_or_default(), request(&address, PAGE, "root:wrong")?()] {
        suite.check("only users see the conditions", ensure(page.contains(" 401 ") && !page.contains("m1"), page));
    }

    cluster.restart()?;
    cluster.kill_one(0);
    cluster.wipe(0)?;
    cluster.set_flag(0, "--initial-cluster", &cluster.initial_cluster([0]));
    cluster.restart()?;
    suite.fault("a wiped first member, asked itself", &anonymous, "fail members.cluster_id", "its own cluster");
    let other = suite.ctl(cluster.client(1)).with(&[&login]);
    suite.fault("a wiped first member, seen by another", &other, "fail members.cluster_id", "address of m0");
    Ok(())
}

pub fn restarts(suite: &Suite) -> Result {
    let mut member = suite.start(1, &["--max-request-bytes=1000"])?;
    let ctl = suite.ctl(member.client(0));
    (0..3).try_for_each(|_| ensure(suite.put(member.client(0), "large", 3000).is_err(), "it was accepted"))?;
    suite.fault("requests that are too large", &ctl, "warn clients.limits", "too large");
    for _ in 0..3 {
        member.kill();
        member.restart()?;
    }
    suite.fault("a crash loop", &ctl, "warn members.restarts", "3 times");
    member.stop();
    member.restart()?;
    suite.healthy("an orderly restart", &ctl, NO_BACKUPS);
    Ok(())
}

pub fn peer_tls(suite: &Suite) -> Result {
    let (dir, ports) = (suite.dir(), free_ports(9)?);
    let (ca, other) = (Authority::new(dir, "ca", 900)?, Authority::new(dir, "other-ca", 900)?);
    let file = |name: &str| dir.join(name).display().to_string();
    ["server", "m0", "m1", "m2"].iter().try_for_each(|name| ca.issue(name, &certificate(name, 90)?))?;
    let mut cluster = Cluster::prepare(&suite.world.server, &ports, &dir.join("three"), &[], Some(dir))?;
    let peer = |at: usize| format!("https://localhost:{}", ports[3 * at + 1]);
    for at in 0..3 {
        cluster.set_flag(at, "--initial-cluster", &format!("m0={},m1={},m2={}", peer(0), peer(1), peer(2)));
        cluster.set_flag(at, "--initial-advertise-peer-urls", &peer(at));
        cluster.set_flag(at, "--listen-peer-urls", &peer(at).replace("localhost", "127.0.0.1"));
        cluster.set_flag(at, "--peer-cert-file", &file(&format!("m{at}.crt")));
        cluster.set_flag(at, "--peer-key-file", &file(&format!("m{at}.key.insecure")));
        cluster.set_flag(at, "--peer-trusted-ca-file", &file("ca.crt"));
    }
    cluster.restart()?;
    let anonymous = suite.ctl(&format!("https://{}", cluster.client(0))).with(&["--cacert", &file("ca.crt")]);
    let ctl = anonymous.with(&["--cert", &file("server.crt"), "--key", &file("server.key.insecure")]);
    wait::until(PATIENCE, || ctl.run(&["endpoint", "health", "--cluster"]))?;
    (0..3).try_for_each(|_| anonymous.report().map(drop))?;
    suite.fault("another client has no certificate", &ctl, "warn clients.handshakes", "certificate of a client");

    for (name, authority, days, cause, words) in [
        ("an expired peer certificate", &ca, -2, "fail reach.expiry", "m2.crt has expired"),
        (
            "a peer certificate of another authority",
            &other,
            90,
            "fail members.connections",
            "of m2: certificate signed",
        ),
    ] {
        cluster.stop_one(2);
        authority.issue("m2", &certificate("m2", days)?)?;
        cluster.spawn_one(2)?;
        suite.fault(name, &ctl, cause, words);
    }

    cluster.kill();
    ca.issue("client", &certificate("client", 90)?)?;
    ca.issue("server", &certificate("server", -2)?)?;
    cluster.spawn_one(0)?;
    let ctl = anonymous.with(&["--cert", &file("client.crt"), "--key", &file("client.key.insecure")]);
    suite.fault("an expired certificate on a member without a leader", &ctl, "fail reach.tls", "has expired");

    cluster.kill();
    let mut for_servers = certificate("server", 90)?;
    for_servers.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    ca.issue("server", &for_servers)?;
    ca.issue("m2", &certificate("m2", 90)?)?;
    (0..3).try_for_each(|member| run::remove(cluster.data(member)))?;
    cluster.set_program(&suite.etcd()?);
    cluster.restart()?;
    cluster.kill_one(2);
    ca.issue("m2", &certificate("m2", -2)?)?;
    cluster.spawn_one(2)?;
    suite
        .fault("an expired peer certificate on etcd", &ctl, "fail members.connections", "of m2 has expired")
        .and_finds("its gateway lacks a client certificate", &["warn reach.gateway"]);
    Ok(())
}
