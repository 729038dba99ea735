//! A server in a process of its own, with each kind of port twice: plain and over TLS.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use dolmen_harness::process::{Process, READY};
use dolmen_harness::wait;

use crate::ports;
use crate::wire::Wire;

/// How long anything may take on a machine that is busy with something else.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// A user that owns nothing.
pub const NOBODY: u32 = 65_534;

/// One way in.
#[derive(Clone, Copy, Debug)]
pub struct Port {
    pub address: SocketAddr,
    pub tls: bool,
}

impl Port {
    /// Free ones, as [`Start::ports`] has them.
    pub fn free() -> [Self; 6] {
        let mut tls = true;
        ports::free().map(|address| {
            tls = !tls;
            Self { address, tls }
        })
    }

    pub fn connect(self) -> Wire {
        Wire::connect(self).expect("a server that runs accepts connections")
    }
}

pub struct Server {
    process: Process,
    pub client: [Port; 2],
    pub peer: [Port; 2],
    pub metrics: [Port; 2],
    /// What the directory lies in; kept until the server has ended.
    _scratch: Option<tempfile::TempDir>,
}

/// How a server is started.
pub struct Start<'a> {
    pub dir: &'a Path,
    /// As a user who owns nothing; only where the tests run as root, others are nobody already.
    pub as_nobody: bool,
    pub program: &'a str,
    /// The ports of the time before; a member is known by those of its peers.
    pub ports: Option<[Port; 6]>,
    /// Further flags.
    pub flags: &'a [&'a str],
}

impl<'a> Start<'a> {
    pub fn on(dir: &'a Path) -> Self {
        Self { dir, as_nobody: false, program: env!("CARGO_BIN_EXE_dolmen"), ports: None, flags: &[] }
    }

    /// Starts the process, on ports that are free at the moment unless they are given.
    pub fn spawn(self) -> Server {
        let [a, b, c, d, e, f] = self.ports.unwrap_or_else(Port::free);
        let [client, peer, metrics] = [[a, b], [c, d], [e, f]];
        let url = |port: &Port| format!("http{}://{}", if port.tls { "s" } else { "" }, port.address);
        let urls = |ports: &[Port; 2]| format!("{},{}", url(&ports[0]), url(&ports[1]));
        let log = self.dir.with_extension("log");
        std::fs::write(&log, "").expect("an empty log");
        let mut command = Command::new(self.program);
        command
            .arg("--data-dir")
            .arg(self.dir)
            .args(["--name", "n", "--auto-tls", "--peer-auto-tls"])
            .args(["--listen-client-urls", &urls(&client), "--advertise-client-urls", &url(&client[0])])
            .args(["--listen-peer-urls", &urls(&peer), "--initial-advertise-peer-urls", &url(&peer[0])])
            .args(["--initial-cluster", &format!("n={}", url(&peer[0]))])
            .args(["--listen-metrics-urls", &urls(&metrics)])
            .args(self.flags);
        if self.as_nobody && is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        let process = Process::spawn(&mut command, &log).expect("the binary starts");
        Server { process, client, peer, metrics, _scratch: None }
    }
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Gives everything below a directory to the user who owns nothing else.
pub fn give_to_nobody(dir: &Path) {
    if !is_root() {
        return;
    }
    std::os::unix::fs::chown(dir, Some(NOBODY), Some(NOBODY)).expect("root may");
    if dir.is_dir() {
        for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
            give_to_nobody(&entry.path());
        }
    }
}

impl Server {
    /// A new member that serves.
    pub fn start() -> Self {
        let scratch = tempfile::tempdir().expect("a directory");
        let mut server = Start::on(&scratch.path().join("data")).spawn();
        server._scratch = Some(scratch);
        server.wait_until_ready();
        server
    }

    pub fn ports(&self) -> [Port; 6] {
        let [[a, b], [c, d], [e, f]] = [self.client, self.peer, self.metrics];
        [a, b, c, d, e, f]
    }

    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until this text is in its log. What a line tells of can often be seen before the line.
    pub fn wait_until_it_says(&self, text: &str) {
        let logged = || if self.log().contains(text) { Ok(()) } else { Err(format!("it does not log {text:?}")) };
        wait::until(PATIENCE, logged).unwrap_or_else(|why| panic!("{why}: {}", self.log()));
    }

    /// Waits until the client port is open.
    pub fn wait_until_ready(&mut self) {
        self.process.wait_for_log(PATIENCE, READY).unwrap_or_else(|why| panic!("{why}"));
        for port in self.client {
            wait_for(&format!("a listener on {}", port.address), || Wire::connect(port).ok());
        }
    }

    /// Bytes of memory the process has.
    pub fn memory(&self) -> u64 {
        self.status("VmRSS:")
    }

    /// Bytes that the process has asked for, touched or not: a kernel that gives huge pages makes them resident.
    pub fn reserved(&self) -> u64 {
        self.status("VmData:")
    }

    fn status(&self, name: &str) -> u64 {
        // AddressSanitizer keeps freed memory, so `cargo xtask asan` cannot judge its use.
        if cfg!(feature = "system-allocator") {
            return 0;
        }
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a process has memory");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }

    /// Asserts that it runs, has not panicked, and serves on the client port and the others.
    pub fn is_well(&mut self) {
        assert!(self.process.exit_status().is_none(), "it ended: {}", self.log());
        assert!(!self.log().contains("panicked"), "{}", self.log());
        for port in self.client {
            port.connect().range("a");
        }
        for port in self.metrics {
            let answer = port.connect().http1("GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            assert!(answer.contains("\"health\":\"true\""), "{answer}");
        }
        for port in self.peer {
            let answer = port.connect().http1("GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            assert!(answer.contains("etcdserver"), "{answer}");
        }
    }

    /// Waits for the end of one that cannot serve, and returns the exit code and what the log says.
    pub fn ends(mut self) -> (i32, String) {
        let ended = wait::until(PATIENCE, || {
            let status = self.process.exit_status();
            assert!(status.is_some() || !self.log().contains(READY), "it serves: {}", self.log());
            status.ok_or_else(|| "it neither serves nor ends".to_owned())
        });
        let log = self.log();
        assert!(!log.contains("panicked"), "{log}");
        (ended.unwrap_or_else(|why| panic!("{why}: {log}")).code().unwrap_or(-1), log)
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends a signal by its number.
    pub fn signal(&self, signal: i32) {
        let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {}", self.process.id())]).status();
        assert!(sent.expect("a shell").success(), "{signal}: {}", self.log());
    }

    /// Ends it as whoever runs it does, with SIGTERM.
    pub fn stop(&mut self) -> ExitStatus {
        self.process.stop(PATIENCE).unwrap_or_else(|why| panic!("{why}"))
    }

    /// Ends it at once, as kill -9 does.
    pub fn kill(&mut self) -> ExitStatus {
        self.process.kill()
    }
}

/// Polls until there is a value, and fails the test if none comes in time.
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    wait::until(PATIENCE, || poll().ok_or_else(|| format!("still waiting: {what}")))
        .unwrap_or_else(|why| panic!("{why}"))
}
