//! Connections that are rejected before they say anything: operators look for them in the log.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write};
use std::net::TcpStream;
use std::time::Instant;

use rustix::fs::{CWD, Mode, OFlags};

use crate::server::{PATIENCE, Server, Start};

#[test]
fn rejected_handshakes_are_logged_with_etcds_message_and_fields() {
    let mut server = Server::start();
    for (port, message) in [
        (server.client[1], "rejected connection on client endpoint"),
        (server.peer[1], "rejected connection on peer endpoint"),
    ] {
        let mut stream = TcpStream::connect(port.address).expect("it listens");
        stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").expect("it reads");
        let from = format!("\"remote-addr\":\"{}\"", stream.local_addr().expect("connected"));
        let begin = Instant::now();
        let line = loop {
            let log = server.log();
            if let Some(line) = log.lines().find(|line| line.contains(message)) {
                break line.to_owned();
            }
            assert!(begin.elapsed() < PATIENCE, "nothing about it: {log}");
            std::thread::sleep(std::time::Duration::from_millis(10));
        };
        assert!(line.contains("\"level\":\"warn\"") && line.contains(&from), "{line}");
        assert!(line.contains("\"error\":\"tls: first record does not look like a TLS handshake\""), "{line}");
        assert!(line.contains("\"server-name\":\"\""), "{line}");
    }
    server.is_well();
}

/// A full named pipe blocks its writer as a file on a disk that hangs does.
#[test]
fn a_blocked_log_output_blocks_no_port_and_no_other_output() {
    let scratch = tempfile::tempdir().expect("a directory");
    let path = scratch.path().join("pipe");
    rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).expect("a pipe");
    let mut pipe = File::from(
        rustix::fs::open(&path, OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).expect("opens"),
    );
    let flags = ["--log-outputs", &format!("{},stderr", path.display())];
    let mut server = Start { flags: &flags, ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    while pipe.write(b"\n").is_ok() {}
    for port in [server.client[1], server.client[1], server.peer[1]] {
        let mut stream = TcpStream::connect(port.address).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        stream.write_all(b"G").expect("it reads");
        stream.shutdown(std::net::Shutdown::Write).expect("a socket");
        stream.read_to_end(&mut Vec::new()).expect("it is closed");
    }
    server.is_well();
    let lines = BufReader::new(File::open(&path).expect("opens")).lines();
    drop(pipe);
    let is_rejection = |line: &str| line.contains("rejected connection");
    let logged = server.log().lines().filter(|line| is_rejection(line)).count();
    assert!(logged >= 2, "{}", server.log());
    // The lines have waited.
    let reader = std::thread::spawn(move || lines.map_while(Result::ok).filter(|line| is_rejection(line)).count());
    server.stop();
    assert!(reader.join().expect("no panic") >= logged);
}

#[test]
fn the_limits_on_tls_versions_apply_to_auto_tls() {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut server = Start { flags: &["--tls-max-version=TLS1.2"], ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    for port in [server.client[1], server.peer[1]] {
        let name = "localhost".try_into().expect("a name");
        let mut session = rustls::ClientConnection::new(crate::wire::trusting(&[]), name).expect("a session");
        session.complete_io(&mut TcpStream::connect(port.address).expect("it listens")).expect("a handshake");
        assert_eq!(session.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_2));
    }
}
