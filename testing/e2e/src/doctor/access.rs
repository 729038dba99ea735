//! Faults of certificates and users, and ports that are open to everybody.

use std::path::Path;
use std::process::{Command, Stdio};

use dolmen_harness::netns;
use dolmen_harness::process::{Process, READY};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

use super::cluster::NO_BACKUPS;
use super::{Ctl, PATIENCE, Suite, ensure};
use crate::member::{self, Cluster, free_ports};
use crate::run::{self, Result};
use crate::settings::PASSWORD;

const VALUE: &str = "a-value-to-keep";

/// A certificate for `localhost` that expires in so many days.
pub fn certificate(name: &str, days: i64) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(["localhost".to_owned()]).map_err(|error| error.to_string())?;
    params.distinguished_name.push(DnType::CommonName, name);
    let end = (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * days))
        .to_zoned_datetime(jiff::tz::TimeZone::UTC);
    params.not_after = rcgen::date_time_ymd(end.year().into(), end.month() as u8, end.day() as u8);
    Ok(params)
}

/// An authority that writes its files to one folder.
pub struct Authority<'d> {
    dir: &'d Path,
    issuer: Issuer<'static, KeyPair>,
}

impl<'d> Authority<'d> {
    pub fn new(dir: &'d Path, name: &str, days: i64) -> Result<Self> {
        let mut params = certificate(name, days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().map_err(|error| error.to_string())?;
        let own = params.self_signed(&key).map_err(|error| error.to_string())?;
        run::write(&dir.join(format!("{name}.crt")), &own.pem())?;
        Ok(Self { dir, issuer: Issuer::new(params, key) })
    }

    pub fn issue(&self, name: &str, params: &CertificateParams) -> Result {
        let key = KeyPair::generate().map_err(|error| error.to_string())?;
        let signed = params.signed_by(&key, &self.issuer).map_err(|error| error.to_string())?;
        run::write(&self.dir.join(format!("{name}.crt")), &signed.pem())?;
        run::write(&self.dir.join(format!("{name}.key.insecure")), &key.serialize_pem())
    }
}

pub fn tls(suite: &Suite) -> Result {
    let dir = suite.dir();
    let (ca, other) = (Authority::new(dir, "ca", 900)?, Authority::new(dir, "other-ca", 900)?);
    for (authority, name, days) in
        [(&ca, "server", 90), (&ca, "client", 90), (&ca, "old", -2), (&other, "stranger", 90)]
    {
        authority.issue(name, &certificate(name, days)?)?;
    }
    let mut member = Cluster::start_tls(&suite.world.server, 1, &dir.join("member"), dir)?;
    let url = format!("https://{}", member.client(0));
    let file = |flag: &str, name: &str, extension: &str| format!("--{flag}={}/{name}.{extension}", dir.display());
    let as_client = |url: &str, ca: &str, name: &str| {
        suite.ctl(url).with(&[
            &file("cacert", ca, "crt"),
            &file("cert", name, "crt"),
            &file("key", name, "key.insecure"),
        ])
    };
    let ctl = as_client(&url, "ca", "client");
    suite.healthy("a healthy member with mutual TLS", &ctl, NO_BACKUPS);

    const TLS: &str = "fail reach.tls";
    suite.fault("plain text to a TLS port", &suite.ctl(member.client(0)), TLS, "in plain text");
    suite.fault("the wrong authority", &as_client(&url, "other-ca", "client"), TLS, "unknown authority");
    let by_address = url.replace("localhost", "127.0.0.1");
    suite.fault("a name that the certificate lacks", &as_client(&by_address, "ca", "client"), TLS, "another name");
    let anonymous = suite.ctl(&url).with(&[&file("cacert", "ca", "crt")]);
    suite.fault("no client certificate", &anonymous, TLS, "requires a client certificate");
    suite.fault("a stranger's certificate", &as_client(&url, "ca", "stranger"), TLS, "rejects the client certificate");
    suite.fault("an expired client certificate", &as_client(&url, "ca", "old"), "fail reach.expiry", "old");

    let mut for_clients = certificate("server", 90)?;
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for (name, params, cause, words) in [
        ("an expired server certificate", certificate("server", -2)?, TLS, "has expired"),
        ("a client's certificate on the server", for_clients, TLS, "not meant for servers"),
        ("a server certificate about to expire", certificate("server", 9)?, "warn reach.expiry", "certificate server"),
    ] {
        member.kill();
        ca.issue("server", &params)?;
        member.restart()?;
        suite.fault(name, &ctl, cause, words);
    }
    member.kill();
    let ending = Authority::new(dir, "ca", 9)?;
    ["server", "client"].iter().try_for_each(|name| ending.issue(name, &certificate(name, 90)?))?;
    member.restart()?;
    suite.fault("an authority about to expire", &ctl, "warn reach.expiry", "The authority");
    suite.eventually("its fix is that of an expired authority on the member's machine", || {
        let shown = ctl.run(&["doctor"])?;
        ensure(shown.contains("Fix: Reissue the CA certificate with the same key"), shown)
    });
    Ok(())
}

pub fn enable_users(ctl: &Ctl) -> Result {
    ["root", "ann"].iter().try_for_each(|user| ctl.run(&["user", "add", &format!("{user}:{PASSWORD}")]).map(drop))?;
    ctl.run(&["auth", "enable"]).map(drop)
}

pub fn users(suite: &Suite) -> Result {
    let mut cluster = suite.start(3, &["--bcrypt-cost=4"])?;
    cluster.leave_unhealthy("it loses its quorum");
    let first = suite.ctl(cluster.client(0));
    for key in ["/registry/namespaces/default", "/registry/secrets/default/a"] {
        first.run(&["put", key, &format!("k8s:enc:aescbc:v1:key1:{VALUE}")])?;
    }
    enable_users(&first)?;
    let login = |ctl: &Ctl, user: &str| ctl.with(&[&format!("--user={user}:{PASSWORD}")]);

    suite.fault("no login", &first, "fail reach.login", "requires a login");
    suite.fault("a wrong password", &first.with(&["--user=root:wrong"]), "fail reach.login", "is refused");
    suite
        .healthy("a user without a role", &login(&first, "ann"), &[])
        .and_finds("what needs root is unknown", &["unknown machine.disk"]);
    suite.eventually("one finding says so", || {
        let shown = login(&first, "ann").run(&["doctor"])?;
        ensure(shown.contains("Use a user with the role root") && !shown.contains("machine.disk"), shown)
    });

    let got_a_token = || {
        let metrics = member::get(cluster.client(1), "/metrics").unwrap_or_default();
        let is_status =
            |line: &&str| line.starts_with("grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Status\"");
        metrics.lines().filter(is_status).any(|line| !line.ends_with(" 0"))
    };
    let healthy = suite.healthy("a healthy cluster with users", &login(&first, "root"), NO_BACKUPS);
    suite.check("a member that was not named gets no token", ensure(!got_a_token(), "it answered a call"));
    healthy.follow("unknown reach.advertised");
    suite.eventually("with --cluster it does", || ensure(got_a_token(), "it answered no call"));

    let bundle = suite.dir().join("bundle.json.gz");
    let with_userinfo = suite.ctl(&format!("http://root:{PASSWORD}@{}", cluster.client(0)));
    let write =
        || login(&with_userinfo, "root").run(&["doctor", "--cluster", &format!("--bundle={}", bundle.display())]);
    write()?;
    let content = run::text(Command::new("gzip").arg("-dc").arg(&bundle))?;
    let json: serde_json::Value = serde_json::from_str(&content).map_err(|error| error.to_string())?;
    let is_whole =
        json["members"][2]["metrics"]["etcd_server_has_leader"].is_array() && json["report"]["findings"].is_array();
    suite.check("the bundle has the report and all members", ensure(is_whole, "it has not"));
    let leaks = [PASSWORD, VALUE, &super::base64(VALUE)].into_iter().any(|secret| content.contains(secret));
    suite.check("it has no value or password", ensure(!leaks, "it has"));
    suite.check("it overwrites no file", ensure(write().is_err_and(|why| why.contains("file exists")), "it does"));

    let all = login(&suite.ctl(&cluster.endpoints()), "root");
    (1..3).for_each(|member| cluster.kill_one(member));
    let lacks_leader =
        || ensure(!member::get(cluster.client(0), "/metrics").unwrap_or_default().contains("has_leader 1"), "led");
    crate::wait::until(PATIENCE, lacks_leader)?;
    suite
        .fault("no quorum to log in with", &all, "fail members.down", "is down")
        .and_finds("the login is not blamed", &["unknown reach.login", "fail consensus.leader"]);
    Ok(())
}

/// The client certificate names a user without permissions, as whom doctor must make no call.
pub fn identity(suite: &Suite) -> Result {
    let dir = suite.dir();
    Authority::new(dir, "ca", 900)?.issue("server", &certificate("server", 90)?)?;
    let flags = ["--bcrypt-cost=4", "--client-cert-auth"];
    let mut cluster = Cluster::start_at(&suite.world.server, &free_ports(9)?, &dir.join("three"), &flags, Some(dir))?;
    cluster.leave_unhealthy("it loses its quorum");
    let file = |flag: &str, name: &str| format!("--{flag}={}", dir.join(name).display());
    let certified = suite.ctl(&format!("https://{}", cluster.client(0))).with(&[
        &file("cacert", "ca.crt"),
        &file("cert", "server.crt"),
        &file("key", "server.key.insecure"),
    ]);
    enable_users(&certified)?;

    for (user, words) in [("root", "the password of root is empty"), (":a", "the name in --user is empty")] {
        let mut doctor = certified.with(&["--user", user]).command(&["doctor"]);
        let output = run::output(doctor.stdin(Stdio::null()))?;
        let said = String::from_utf8_lossy(&output.stderr);
        suite.check(words, ensure(!output.status.success() && said.contains(words), said));
    }

    let root = certified.with(&[&format!("--user=root:{PASSWORD}")]);
    suite
        .healthy("a certificate and a password", &root, NO_BACKUPS)
        .and_finds("the login shows that users are on", &["pass exposure.authentication"]);
    (1..3).for_each(|member| cluster.kill_one(member));
    (0..2).try_for_each(|_| root.report().map(drop))?;
    suite
        .fault("no quorum for the login of a client with a certificate", &root, "fail members.down", "is down")
        .and_finds("no call was denied", &["pass clients.denied", "unknown reach.login"]);
    Ok(())
}

/// The members listen on all addresses, so they get a network namespace of their own.
pub fn exposure(suite: &Suite) -> Result {
    if !rustix::process::geteuid().is_root() || run::text(&mut netns::command("true")).is_err() {
        for fault in ["an open client port", "passwords in plain text", "an open peer port"] {
            run::skip(fault, "a network namespace needs root, unshare and ip");
        }
        return Ok(());
    }
    let start = |name: &str, client_host: &str, peer_host: &str| {
        let ports = free_ports(2)?;
        let mut command = netns::command(&suite.world.server);
        command.arg("--data-dir").arg(suite.dir().join(name)).arg("--bcrypt-cost=4");
        command.arg(format!("--listen-client-urls=http://{client_host}:{}", ports[0]));
        command.arg(format!("--advertise-client-urls=http://127.0.0.1:{}", ports[0]));
        command.arg(format!("--listen-peer-urls=http://{peer_host}:{}", ports[1]));
        let mut member = Process::spawn(&mut command, &suite.dir().join(format!("{name}.log")))?;
        member.wait_for_log(PATIENCE, READY)?;
        let enter = ["nsenter".to_owned(), format!("--net=/proc/{}/ns/net", member.id())];
        let ctl = Ctl(enter.into_iter().chain(suite.ctl(&format!("127.0.0.1:{}", ports[0])).0).collect());
        Result::Ok((member, ctl))
    };
    let (_member, ctl) = start("clients", "0.0.0.0", "127.0.0.1")?;
    suite.fault("an open client port", &ctl, "warn exposure.authentication", "Anybody");
    enable_users(&ctl)?;
    let root = ctl.with(&[&format!("--user=root:{PASSWORD}")]);
    suite.fault("passwords in plain text", &root, "warn exposure.plain_text", "plain text");
    let (_member, ctl) = start("peers", "127.0.0.1", "0.0.0.0")?;
    suite.fault("an open peer port", &ctl, "warn exposure.peers", "act as a member");
    Ok(())
}
