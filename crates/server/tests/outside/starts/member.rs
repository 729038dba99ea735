//! A member started with somebody else's lines.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use dolmen_harness::process::Process;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

use super::ports;

/// How long anything may take on a machine that is busy with something else.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The machines' addresses beside 127.0.0.1; Linux has all of 127.0.0.0/8.
const NODES: [&str; 3] = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
/// Whom the certificates name.
pub const COMMON_NAME: &str = "operator";

/// How a member is started. In all texts `{dir}`, `{pki}`, `{node}` and the ports `{client}`, `{http}`, `{peer}` and
/// `{metrics}` are filled in.
pub struct Start<'a> {
    /// Parted by blanks.
    pub arguments: &'a str,
    /// `NAME=value`, one a line.
    pub environment: &'static str,
    /// What is in `{dir}/config`.
    pub file: &'static str,
    /// URLs that have to answer 200.
    pub probes: &'static [&'static str],
    /// Where `etcdctl` finds it.
    pub client: &'static str,
}

impl Start<'_> {
    pub const NEW: Self =
        Self { arguments: "", environment: "", file: "", probes: &[], client: "https://127.0.0.1:{client}" };
}

/// Where a member runs: an address, ports and a folder of its own, and certificates that other machines trust.
pub struct Machine {
    all: Rc<tempfile::TempDir>,
    node: &'static str,
    /// Client, plain HTTP, peer, metrics.
    ports: [String; 4],
}

impl Machine {
    pub fn new() -> Self {
        let all = tempfile::tempdir().expect("a folder");
        certificates(&all.path().join("pki"));
        Self::at(NODES[0], Rc::new(all))
    }

    /// The machine that joins.
    pub fn second(&self) -> Self {
        Self::at(NODES[1], self.all.clone())
    }

    /// The one after it.
    pub fn third(&self) -> Self {
        Self::at(NODES[2], self.all.clone())
    }

    fn at(node: &'static str, all: Rc<tempfile::TempDir>) -> Self {
        let ports = ports::free().map(|address| address.port().to_string());
        let machine = Self { all, node, ports };
        fs::create_dir(machine.dir()).expect("a folder");
        machine
    }

    fn dir(&self) -> PathBuf {
        self.all.path().join(self.node)
    }

    fn pki(&self) -> PathBuf {
        self.all.path().join("pki")
    }

    /// The text with this machine's places in it.
    pub fn fill(&self, text: &str) -> String {
        let text = text
            .replace("{dir}", &self.dir().to_string_lossy())
            .replace("{pki}", &self.pki().to_string_lossy())
            .replace("{node}", self.node);
        let names = ["{client}", "{http}", "{peer}", "{metrics}"];
        names.iter().zip(&self.ports).fold(text, |text, (name, port)| text.replace(name, port))
    }

    /// Starts a member, and waits until it answers its probes.
    pub fn start(&self, start: &Start<'_>) -> Member {
        fs::write(self.dir().join("config"), self.fill(start.file)).expect("a file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
        command.arg("serve").args(self.fill(start.arguments).split_whitespace()).current_dir(self.dir());
        for (name, value) in self.fill(start.environment).lines().filter_map(|line| line.trim().split_once('=')) {
            command.env(name, value);
        }
        let mut member =
            Member { process: Process::spawn(&mut command, &self.dir().join("log")).expect("the binary starts") };
        for url in start.probes {
            member.answers(&self.fill(url));
        }
        member
    }

    /// What `etcdctl` prints, if it succeeds.
    pub fn etcdctl(&self, endpoint: &str, arguments: &[&str]) -> Option<String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
        command.args(["ctl", "--endpoints", endpoint]);
        if endpoint.starts_with("https") {
            for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "server.crt"), ("--key", "server.key")] {
                command.arg(flag).arg(self.pki().join(file));
            }
        }
        let output = command.args(arguments).output().expect("the binary starts");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

pub struct Member {
    process: Process,
}

impl Member {
    /// Starts one, probes it, writes and reads, and stops it. Returns its log.
    pub fn runs(start: &Start<'_>) -> String {
        let machine = Machine::new();
        let mut member = machine.start(start);
        let client = machine.fill(start.client);
        member.waits_for(|| machine.etcdctl(&client, &["put", "key", "value"]).is_some_and(|output| output == "OK\n"));
        assert_eq!(machine.etcdctl(&client, &["get", "key"]).as_deref(), Some("key\nvalue\n"));
        member.stops()
    }

    /// Waits until its log has a text.
    pub fn says(&mut self, text: &str) {
        self.process.wait_for_log(TIMEOUT, text).unwrap_or_else(|why| panic!("{why}"));
    }

    pub fn waits_for(&mut self, done: impl FnMut() -> bool) {
        self.process.wait_until(TIMEOUT, done).unwrap_or_else(|why| panic!("{why}"));
    }

    pub fn answers(&mut self, url: &str) {
        let address = url.strip_prefix("http://").expect("a plain URL");
        let (authority, path) = address.split_at(address.find('/').expect("a path"));
        self.waits_for(|| {
            let Ok(mut stream) = TcpStream::connect(authority) else { return false };
            let request = format!("GET {path} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n");
            let mut answer = Vec::new();
            let read = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_end(&mut answer));
            read.is_ok() && answer.starts_with(b"HTTP/1.1 200")
        });
    }

    /// Stops it as a container's engine does.
    pub fn stops(mut self) -> String {
        assert_eq!(self.process.exit_status(), None, "it has exited: {}", self.process.log());
        self.process.stop(TIMEOUT).unwrap_or_else(|why| panic!("{why}"));
        let log = self.process.log();
        assert!(!log.contains("panicked") && !log.contains("\"level\":\"error\""), "{log}");
        log
    }
}

/// An authority, one certificate of it for servers and clients, and a key for tokens.
fn certificates(folder: &Path) {
    fs::create_dir_all(folder).expect("a folder");
    let mut authority = CertificateParams::new(Vec::new()).expect("no names");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_key = KeyPair::generate().expect("a key");
    let authority_certificate = authority.self_signed(&authority_key).expect("signed");
    let issuer = Issuer::new(authority, authority_key);
    let names = ["127.0.0.1", NODES[0], NODES[1], NODES[2], "::1", "0.0.0.0", "localhost"].map(str::to_owned);
    let mut server = CertificateParams::new(names).expect("names");
    server.distinguished_name.push(DnType::CommonName, COMMON_NAME);
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let server_key = KeyPair::generate().expect("a key");
    let server_certificate = server.signed_by(&server_key, &issuer).expect("signed");
    for (name, text) in [
        ("ca.crt", authority_certificate.pem()),
        ("server.crt", server_certificate.pem()),
        ("server.key", server_key.serialize_pem()),
        ("token.pem", include_str!("../../../../tls/tests/fixtures/rsa4096.pem").to_owned()),
    ] {
        fs::write(folder.join(name), text).expect("a file");
    }
}
