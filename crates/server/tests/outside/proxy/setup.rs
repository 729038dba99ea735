//! Flags, TLS, pages, the member list, and the stop.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;

use dolmen_client::{Client, Code, Config, Forwarder, Tls};
use dolmen_harness::member::{self, Cluster};
use dolmen_harness::ports;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair};

use super::wire::{DOLMEN, PATIENCE, Proxy, Wire, client, key, member_program, members, range, until};

/// Writes `ca.crt`, and `NAME.crt` with `NAME.key.insecure` for `server` and for `nameless`, which has no common name.
fn certificates(dir: &Path) {
    let (mut authority, signer) = (CertificateParams::default(), KeyPair::generate().unwrap());
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(dir.join("ca.crt"), authority.self_signed(&signer).unwrap().pem()).unwrap();
    let issuer = Issuer::new(authority, signer);
    for (name, part) in [("server", DnType::CommonName), ("nameless", DnType::OrganizationName)] {
        let mut params = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(part, name);
        let key = KeyPair::generate().unwrap();
        std::fs::write(dir.join(format!("{name}.crt")), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key.insecure")), key.serialize_pem()).unwrap();
    }
}

/// What a proxy that does not start says.
fn refusal(endpoints: &str, flags: &[&str]) -> String {
    let mut proxy = Proxy::spawn(endpoints, flags);
    assert_eq!(proxy.process.wait_for_exit(PATIENCE).unwrap().code(), Some(1), "{flags:?}");
    proxy.process.log()
}

#[test]
fn doctor_does_not_take_a_proxy_for_a_member() {
    let (cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &["--namespace=shop/"]);
    let output =
        std::process::Command::new(DOLMEN).args(["ctl", "--endpoints", &proxy.address, "doctor"]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && report.contains("gRPC proxy") && !report.contains("quorum"), "{report}");
    assert!(proxy.process.log().contains("shop/"), "the log names the namespace");
}

#[tokio::test]
async fn the_log_names_an_empty_namespace_and_each_outage_of_an_endpoint_once() {
    let (mut cluster, _dir) = members(1, &[]);
    let proxy = Proxy::start(&format!(" {},", cluster.endpoints()), &["--namespace="]);
    let logged = |text: &str| proxy.process.log().matches(text).count();
    assert_eq!(logged("--namespace is empty"), 1);
    let through = client(&proxy.address).await;
    through.put("k", "v").await.unwrap();

    cluster.kill();
    let health = || member::get(&proxy.address, "/health");
    until("the warning", async || health().is_some() && logged("cannot connect to an endpoint") > 0).await;
    // This waits for a second, in which the endpoint is dialed again.
    health();
    cluster.restart().unwrap();
    until("a read", async || through.get("k").await.is_ok()).await;
    until("the recovery", async || logged("that was unreachable") > 0).await;
    assert_eq!([logged("cannot connect to an endpoint"), logged("that was unreachable")], [1, 1]);
}

#[tokio::test]
async fn both_sides_use_tls_and_metrics_have_a_port_of_their_own() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let cluster = Cluster::start_tls(&member_program(), 1, dir.path(), dir.path()).unwrap();
    let endpoint = format!("https://{}", cluster.client(0));
    let flag = |name: &str, file: &str| format!("--{name}={}", dir.path().join(file).display());
    let named = refusal(&endpoint, &[&flag("cert", "server.crt"), &flag("key", "server.key.insecure")]);
    assert!(named.contains("cert has non empty Common Name (server)"), "{named}");

    let [metrics] = ports::free().map(|address| address.to_string());
    let flags = [
        flag("cacert", "ca.crt"),
        flag("cert", "nameless.crt"),
        flag("key", "nameless.key.insecure"),
        flag("trusted-ca-file", "ca.crt"),
        flag("cert-file", "server.crt"),
        flag("key-file", "server.key.insecure"),
        format!("--metrics-addr=http://{metrics}"),
    ];
    let proxy = Proxy::start(&endpoint, &flags.each_ref().map(String::as_str));
    let [ca_file, cert_file, key_file] =
        ["ca.crt", "nameless.crt", "nameless.key.insecure"].map(|file| Some(dir.path().join(file)));
    let anonymous = Tls { ca_file, ..Tls::default() };
    let config = |tls| Config { tls, ..Config::new([&proxy.address]) };
    let certified = config(Some(Tls { cert_file, key_file, ..anonymous.clone() }));
    Client::connect(certified.clone()).await.unwrap().put("k", "v").await.unwrap();
    let page = async |config| Forwarder::new(config, false).unwrap().page("/health", &Default::default()).await.ok();
    assert_eq!(page(certified).await.unwrap(), br#"{"health":"true","reason":""}"#);
    assert_eq!((page(config(Some(anonymous))).await, page(config(None)).await), (None, None));

    for (path, part) in [
        ("/metrics", "\netcd_server_has_leader 1\n"),
        ("/proxy/metrics", "\netcd_grpc_proxy_watchers_coalescing_total 0\n"),
        ("/health", r#""health":"true""#),
        ("/proxy/health", r#""health":"true""#),
        ("/version", "404 page not found"),
    ] {
        let page = member::get(&metrics, path).unwrap();
        assert!(page.contains(part), "{path}: {page}");
    }
    assert!(Wire::to(&metrics).call::<()>("/etcdserverpb.KV/Range", range("k", "")).await.is_err());
}

#[tokio::test]
async fn a_certificate_that_gets_a_common_name_is_not_loaded() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let mut cluster = Cluster::start_tls(&member_program(), 1, dir.path(), dir.path()).unwrap();
    let file = |name: &str| dir.path().join(name);
    let flags = [("cacert", "ca.crt"), ("cert", "nameless.crt"), ("key", "nameless.key.insecure")]
        .map(|(flag, name)| format!("--{flag}={}", file(name).display()));
    let proxy = Proxy::start(&format!("https://{}", cluster.client(0)), &flags.each_ref().map(String::as_str));
    for end in ["crt", "key.insecure"] {
        std::fs::copy(file(&format!("server.{end}")), file(&format!("nameless.{end}"))).unwrap();
    }
    // The files are looked at when a connection is made.
    cluster.kill();
    let wire = Wire::to(&proxy.address);
    let mut stream = wire.watch().await;
    stream.create(key("k"));
    let refused =
        until("the refusal", async || proxy.process.log().contains("cert has non empty Common Name (server)"));
    tokio::select! {
        response = stream.next() => panic!("{response:?}"),
        () = refused => {}
    }
    cluster.restart().unwrap();
    assert!(stream.next().await.unwrap().created, "the previous certificate stays in use");
    assert!(!proxy.process.log().contains("in force"), "{}", proxy.process.log());
}

#[test]
fn the_tcp_gateway_takes_no_host_for_all_addresses() {
    // The port is taken, so that nothing listens beyond loopback.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let own = taken.local_addr().unwrap();
    for (endpoint, why) in
        [("127.0.0.1:1".to_owned(), "address already in use"), (own.to_string(), "should not resolve")]
    {
        let words = ["gateway", "start", "--listen-addr", &format!(":{}", own.port()), "--endpoints", &endpoint];
        let output = std::process::Command::new(DOLMEN).args(words).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains(why), "{said}");
    }
}

#[tokio::test]
async fn flags_that_cannot_be_honoured_are_refused_and_a_loop_is_reported() {
    for (flag, why) in [
        ("--experimental-leasing-prefix=l/", "has no cache"),
        ("--experimental-serializable-ordering", "use linearizable reads"),
        ("--resolver-prefix=p", "invalid resolver-ttl 0"),
        ("--resolver-ttl=5", "invalid resolver-prefix \"\""),
        ("--tls-min-version=TLS1.1", "unexpected TLS version"),
        ("--metrics-addr=https://127.0.0.1:0", "needs a certificate"),
        ("--key-file=missing", "must both be present"),
        ("--endpoints=htp://127.0.0.1:1", "invalid endpoint \"htp://127.0.0.1:1\""),
        ("--endpoints=http://127.0.0.1", "invalid endpoint"),
        ("--endpoints=http:// 127.0.0.1:1", "invalid endpoint"),
        ("--endpoints=127.0.0.1:123456", "invalid endpoint"),
    ] {
        let log = refusal("SELF", &[flag]);
        assert!(log.contains(why), "{flag}: {log}");
    }
    let proxy = Proxy::start("SELF", &[]);
    let without_host = format!("--listen-addr={}", proxy.address.trim_start_matches("127.0.0.1"));
    assert!(refusal("SELF", &[&without_host]).contains("address already in use"));
    let wire = Wire::to(&proxy.address);
    let (code, why) = wire.call::<()>("/etcdserverpb.KV/Range", range("k", "")).await.unwrap_err();
    assert!(code == Code::FailedPrecondition && why.contains("leads back to the proxy"), "{why}");
    let mut stream = wire.watch().await;
    stream.create(key("k"));
    assert_eq!(stream.next().await, Err((code, why)));
    assert!(member::get(&proxy.address, "/metrics").unwrap().contains(" 500 "));
}

#[tokio::test]
async fn proxies_list_each_other_until_they_stop() {
    let (cluster, _dir) = members(1, &[]);
    let flags = ["--advertise-client-url=SELF", "--resolver-prefix=proxies", "--resolver-ttl=600", "--namespace=n/"];
    let [first, mut second] = [(); 2].map(|()| Proxy::start(&cluster.endpoints(), &flags));
    let listed = async |proxy: &Proxy| -> Vec<String> {
        let members = client(&proxy.address).await.member_list(true).await.unwrap().members;
        members.into_iter().flat_map(|member| member.client_ur_ls).collect()
    };
    let mut both = [first.address.clone(), second.address.clone()];
    both.sort();
    until("both registrations", async || listed(&first).await == both).await;
    assert_eq!(client(cluster.client(0)).await.get("n/proxies/").prefix().await.unwrap().count, 2);

    let mut stream = Wire::to(&second.address).watching(key("k")).await;
    second.process.terminate();
    assert_eq!(stream.next().await.unwrap_err().0, Code::Unavailable);
    assert_eq!(second.process.wait_for_exit(PATIENCE).unwrap().signal(), Some(libc::SIGTERM));
    assert_eq!(listed(&first).await, [first.address.as_str()]);

    let alone = Proxy::start(&cluster.endpoints(), &["--advertise-client-url=proxy.example:1"]);
    assert_eq!(listed(&alone).await, ["proxy.example:1"]);
}
