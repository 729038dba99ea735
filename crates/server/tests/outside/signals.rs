//! Signals, limits and probes, as hooks, units, shells and orchestrators have them.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::Instant;

use crate::server::{PATIENCE, Port, Server, Start};

#[test]
fn signals_that_mean_nothing_to_a_server_do_not_end_it() {
    let mut server = Server::start();
    // From SIGUSR1, which hooks of logrotate send, to the last real-time signal.
    for signal in [10, 12, 14, 24, 25, 26, 27, 29, 30, 35, 40, 64] {
        server.signal(signal);
    }
    server.is_well();
    assert_eq!(server.stop().signal(), Some(15), "{}", server.log());
}

#[test]
fn a_file_size_limit_is_reported() {
    let scratch = tempfile::tempdir().expect("a directory");
    let serve = r#"ulimit -f 100; exec "$0" serve --data-dir "$1" --listen-client-urls "$2" --advertise-client-urls "$2" \
        --listen-peer-urls "$3""#;
    let [client, peer] = crate::ports::free().map(|address| format!("http://{address}"));
    let data = scratch.path().join("data").display().to_string();
    let words = ["-c", serve, env!("CARGO_BIN_EXE_dolmen"), &data, &client, &peer];
    let output = Command::new("sh").args(words).output().expect("a shell");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code().is_some() && log.contains("File too large"), "{}: {log}", output.status);
}

#[test]
fn a_unix_socket_is_gone_when_its_server_has_stopped() {
    let scratch = tempfile::tempdir().expect("a directory");
    let path = scratch.path().join("socket");
    let flags = ["--listen-client-http-urls", &format!("UNIX://{}", path.display())];
    let mut server = Start { flags: &flags, ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    assert!(path.exists());
    server.stop();
    assert!(!path.exists(), "{}", server.log());
}

#[test]
fn a_core_file_has_no_password_and_no_token() {
    let scratch = tempfile::tempdir().expect("a directory");
    let program = scratch.path().join("serve");
    let script = format!(
        "#!/bin/sh\nulimit -c unlimited\ncd {:?}\nexec {} serve \"$@\"\n",
        scratch.path(),
        env!("CARGO_BIN_EXE_dolmen")
    );
    std::fs::write(&program, script).expect("a script");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("ours");
    let mut server =
        Start { program: &program.display().to_string(), ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    let password = "known-to-nobody-else";
    let call = |path: &str, body: &str| {
        let length = body.len();
        let answer = server.client[0].connect().http1(&format!(
            "POST /v3/auth/{path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        ));
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        answer
    };
    let login = format!(r#"{{"name":"root","password":"{password}"}}"#);
    call("user/add", &login);
    call("user/grant", r#"{"user":"root","role":"root"}"#);
    call("enable", "{}");
    let answer = call("authenticate", &login);
    let token = answer.split('"').find(|part| part.contains('.') && !part.contains(' ')).expect("a token").to_owned();

    let filter = std::fs::read_to_string(format!("/proc/{}/coredump_filter", server.id())).expect("it runs");
    assert_eq!(filter.trim(), "00000010", "no memory but the headers of files");
    server.signal(6);
    assert_eq!(server.stop().signal(), Some(6), "{}", server.log());
    // Only where the system writes them to the working directory.
    for entry in std::fs::read_dir(scratch.path()).expect("a directory").flatten() {
        if entry.file_name().to_string_lossy().starts_with("core") {
            let core = std::fs::read(entry.path()).expect("a core file");
            for secret in [password, &token] {
                assert!(!core.windows(secret.len()).any(|bytes| bytes == secret.as_bytes()), "{secret}");
            }
        }
    }
}

/// Whoever kills a member that does not answer would keep it from ever coming, or coming back.
#[test]
fn a_member_that_waits_for_others_answers_its_probes() {
    let scratch = tempfile::tempdir().expect("a directory");
    let ports = [Port::free(), Port::free()];
    let [first, second] = ports.map(|ports| format!("http://{}", ports[2].address));
    let members = format!("n={first},other={second}");
    let start = |member: usize, name: &str| {
        let flags = ["--name", name, "--initial-cluster", &members];
        let data = scratch.path().join(name);
        Start { ports: Some(ports[member]), flags: &flags, ..Start::on(&data) }.spawn()
    };
    let first = start(0, "n");
    waits(&first);
    let mut servers = [first, start(1, "other")];
    servers.iter_mut().for_each(Server::wait_until_ready);
    servers.iter_mut().for_each(|server| _ = server.kill());
    waits(&start(0, "n"));
}

/// Asks a member that has no leader how it is, with TLS and without.
fn waits(server: &Server) {
    for port in server.metrics {
        let ask = |path: &str| {
            let begin = Instant::now();
            loop {
                if let Ok(mut wire) = crate::wire::Wire::connect(port) {
                    return wire.http1(&format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"));
                }
                assert!(begin.elapsed() < PATIENCE, "{}", server.log());
            }
        };
        assert!(ask("/livez").starts_with("HTTP/1.1 200"), "{}", server.log());
        assert!(ask("/health").starts_with("HTTP/1.1 503"), "{}", server.log());
        assert!(ask("/metrics").contains("\netcd_server_has_leader 0\n"), "{}", server.log());
    }
    let answer = dolmen_harness::member::get(&server.client[0].address.to_string(), "/livez");
    assert!(answer.is_some_and(|answer| answer.contains(" 200 OK")), "{}", server.log());
}
