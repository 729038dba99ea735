//! Passwords and tokens stay within TLS, and out of pages, logs and reports.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use dolmen_harness::member;
use dolmen_harness::process::Process;
use serde_json::{Value, json};

use crate::outputs::{Outcome, Running, command, run};
use crate::ports;
use crate::server::{PATIENCE, Port, Server, Start, wait_for};
use crate::timelines::Cluster;

const PASSWORD: &str = "open-sesame";
const FLAGS: &str = "--insecure-skip-tls-verify --dial-timeout=60s --command-timeout=60s";
const REASON: &str = "the login would be sent without TLS";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs `dolmen LINE` as root at the TLS ports of these members.
fn with_tls(members: &[Server], line: &str) -> Outcome {
    let urls: Vec<String> = members.iter().map(|member| format!("https://{}", member.client[1].address)).collect();
    run(&words(&format!("{line} {FLAGS} --user=root:{PASSWORD} --endpoints={}", urls.join(","))))
}

fn enable_authentication(member: &Server) {
    for line in [&format!("user add root:{PASSWORD}"), "user grant-role root root", "auth enable"] {
        member.run(&format!("--command-timeout=60s {line}")).ok();
    }
}

/// Starts `dolmen LINE`, with `folder` in place of the machine's files.
fn spawn(folder: &Path, line: &str) -> Process {
    std::fs::create_dir_all(folder.join("tmp")).expect("a folder");
    let mut command = command(&words(line));
    command.current_dir(folder).env("DOLMEN_HOST_ROOT", ".");
    Process::spawn(&mut command, &folder.join("log")).expect("it starts")
}

#[test]
fn commands_do_not_log_in_at_advertised_urls_without_tls() {
    let cluster = Cluster::new();
    let advertised = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let url = |n: usize| format!("http://{}", advertised[n].local_addr().expect("bound"));
    let mut members = [0, 1, 2].map(|n| cluster.spawn(n, &["--bcrypt-cost=4", "--advertise-client-urls", &url(n)]));
    members.iter_mut().for_each(Server::wait_until_ready);
    cluster.put(0, "key", "value");
    let first = &members[..1];
    enable_authentication(&members[0]);
    with_tls(first, "ctl del key").ok();

    with_tls(first, "undo key").ok();
    with_tls(first, "ctl get key --at=rev:2").ok().names("value");
    with_tls(first, "restore points").ok();
    with_tls(first, "history status").exits(1).names(REASON).names(&url(1)).names(&url(2)).omits(&url(0));
    with_tls(first, "history purge key").exits(3).names(REASON);
    for line in ["space --cluster", "ctl member drain m2", "ctl move-leader --auto"] {
        for member in members.chunks(1) {
            with_tls(member, line).exits(1).names(REASON);
        }
    }
    for line in ["history status", "ctl member drain m2", "ctl move-leader --auto"] {
        with_tls(&members, line).ok().omits(REASON);
    }
    for listener in advertised {
        listener.set_nonblocking(true).expect("a socket");
        assert_eq!(listener.accept().expect_err("nothing has connected").kind(), ErrorKind::WouldBlock);
    }
}

#[test]
fn advertised_urls_without_tls_serve_until_they_need_a_login() {
    let cluster = Cluster::new();
    let members = cluster.start([0, 1, 2]);
    let first = &members[..1];
    for line in ["history status", "space --cluster"] {
        with_tls(first, line).ok().names(&members[2].client[0].address.to_string());
    }
    enable_authentication(&members[0]);
    with_tls(first, "history status").exits(1).names(REASON);
    // etcdctl's own commands log in there, as etcd's do.
    with_tls(first, "ctl endpoint status --cluster").ok();
}

#[test]
fn the_proxy_keeps_tls_when_it_updates_its_endpoints() {
    let (member, folder, [address]) = (Server::start(), tempfile::tempdir().expect("a folder"), ports::free());
    let line = format!(
        "grpc-proxy start --listen-addr={address} --insecure-skip-tls-verify --endpoints-auto-sync-interval=100ms \
         --endpoints=https://root:{PASSWORD}@{}",
        member.client[1].address
    );
    let mut proxy = spawn(folder.path(), &line);
    proxy.wait_for_log(PATIENCE, &member.client[0].address.to_string()).unwrap_or_else(|why| panic!("{why}"));
    run(&words(&format!("ctl put key value --command-timeout=60s --endpoints={address}"))).ok();
    let log = proxy.log();
    assert!(log.contains("without TLS") && !log.contains("autoSync") && !log.contains(PASSWORD), "{log}");
}

/// Whether any process has an established connection to this port of 127.0.0.1.
fn is_connected_to(address: SocketAddr) -> bool {
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
    table.contains(&format!(" 0100007F:{:04X} 01 ", address.port()))
}

#[test]
fn a_shadow_neither_shows_its_password_nor_sends_it_to_its_plain_port() {
    let member = Server::start();
    enable_authentication(&member);
    let (folder, [address]) = (tempfile::tempdir().expect("a folder"), ports::free());
    let line = format!(
        "shadow {FLAGS} --endpoints=https://root:{PASSWORD}@{} --user root:{PASSWORD} --data-dir=shadow \
         --compare-interval=1s -- --listen-client-urls=http://{address} --enable-pprof --log-level=debug",
        member.client[1].address
    );
    let mut shadow = spawn(folder.path(), &line);
    let page = |path| member::get(&address.to_string(), path).unwrap_or_default();
    let has_compared = || {
        page("/metrics").lines().any(|line| line.strip_prefix("dolmen_shadow_rounds_total ").is_some_and(|n| n != "0"))
    };
    shadow.wait_until(PATIENCE, has_compared).unwrap_or_else(|why| panic!("{why}"));
    wait_for("the end of the test's own connections", || (!is_connected_to(address)).then_some(()));

    for text in ["/debug/vars", "/debug/pprof/cmdline"].map(page) {
        assert!(text.contains("--data-dir=shadow") && !text.contains(PASSWORD), "{text}");
    }
    let report = format!("shadow report -w json {FLAGS} --user=root:{PASSWORD} --endpoints=http://{address}");
    run(&words(&report)).names(&member.client[1].address.to_string()).omits(PASSWORD);
    assert!(!shadow.log().contains(PASSWORD), "{}", shadow.log());
}

#[test]
fn no_output_repeats_the_password_in_a_url() {
    let (member, folder) = (Server::start(), tempfile::tempdir().expect("a folder"));
    member.run("--command-timeout=60s put key value").ok();
    member.run("--command-timeout=60s del key").ok();
    let address = member.client[0].address.to_string();
    let url = format!("http://root:{PASSWORD}@{address}");
    let check = |line: &str| {
        let mut command = command(&words(line));
        command.current_dir(&folder).env("ETCDCTL_ENDPOINT", &url).env("ETCDCTL_USERNAME", format!("root:{PASSWORD}"));
        Running::start(&mut command).finish().names(&address).omits(PASSWORD)
    };
    for line in ["history status", "space", "undo key", "ctl endpoint status --debug"] {
        check(&format!("{line} --command-timeout=60s --endpoints={url}")).ok();
    }
    // These refuse their settings.
    check(&format!("serve --listen-client-urls={url}/path"));
    check(&format!("serve --election-timeout=1 --discovery-endpoints={url} --discovery-password {PASSWORD}"));
    check(&format!("serve --election-timeout=1 {url}"));
    check(&format!("shadow --endpoints={url} --peer-url={url}/path"));
    check(&format!("gateway start --endpoints={url} --listen-addr=invalid"));
}

#[test]
fn the_console_reports_a_failed_login_after_the_password_was_changed() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut server = Start { flags: &["--bcrypt-cost=4"], ..Start::on(&folder.path().join("data")) }.spawn();
    server.wait_until_ready();
    for line in ["user add root:pw", "user grant-role root root", "user add blue:old", "auth enable"] {
        server.run(&format!("{line} --command-timeout=60s")).ok();
    }
    let ([address], endpoint) = (ports::free(), server.client[0].address);
    let line =
        format!("console --endpoints={endpoint} --user=blue:old --dial-timeout=5s --no-open --port={}", address.port());
    let mut console = Process::spawn(&mut command(&words(&line)), &folder.path().join("console")).expect("it starts");
    console.wait_for_log(PATIENCE, "Ctrl-C").expect("a link");
    let call = |name: &str, token: &str, body: Value| {
        let body = body.to_string();
        let answer = Port { address, tls: false }.connect().http1(&format!(
            "POST /api/{name} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ));
        let (_, body) = answer.split_once("\r\n\r\n").expect("a response");
        serde_json::from_str::<Value>(body).expect("JSON")
    };
    let log = console.log();
    let code = log.lines().find_map(|line| line.split_once("#code=")).expect("a code").1;
    let login = call("login", "", json!({"code": code}));
    let token = login["result"]["token"].as_str().expect("a token");
    assert_eq!(call("cluster", token, json!({}))["result"]["user"], "blue");

    for line in ["user delete blue", "user add blue:new"] {
        server.run(&format!("{line} --user=root:pw --command-timeout=60s --dial-timeout=60s")).ok();
    }
    wait_for("the refusal", || (call("cluster", token, json!({}))["problem"]["kind"] == "denied").then_some(()));
    // A member that delays its answer to another attempt does not change the diagnosis.
    server.signal(libc::SIGSTOP);
    std::thread::sleep(Duration::from_secs(1));
    for (name, body) in
        [("cluster", json!({})), ("children", json!({"key": "/"})), ("moment", json!({"text": "-1s", "zone": "UTC"}))]
    {
        let answer = call(name, token, body);
        assert!(answer["problem"]["message"].as_str().is_some_and(|it| it.contains("login has failed")), "{answer}");
    }
}
