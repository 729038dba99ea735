//! Starts servers as processes on loopback, checks that they are ready, measures and stops them.

mod health;
mod machine;
mod membership;

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use self::health::Expectation;
pub use self::health::with_health_checks;
use self::machine::Machine;
pub use self::machine::make_private_dir;
pub use crate::ports::free_ports;
use crate::process::{self, Process};
use crate::run::{self, Result};

/// Time limit for a member to get ready; a large store has to be read first.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Time that a member gets to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster of members that run the same program. Dropping it kills them, in a scenario after a
/// [check of their health](with_health_checks).
pub struct Cluster {
    members: Vec<Member>,
    /// Time limit for a member to get ready.
    timeout: Duration,
    expectation: Expectation,
}

struct Member {
    program: PathBuf,
    arguments: Vec<String>,
    client: String,
    /// Address that serves `/health` without TLS: the client address, or the metrics address if clients use TLS.
    health: String,
    data: PathBuf,
    log: PathBuf,
    /// Length of the log when the process was started.
    log_start: usize,
    process: Option<Process>,
    /// After the process, which has to end before its volumes are unmounted.
    machine: Machine,
}

impl Cluster {
    /// Starts `count` members with fresh data below `dir` and waits until they are ready. For Dolmen, `program` has to
    /// be named `etcd`, since its file name selects the command.
    ///
    /// # Errors
    /// A member does not get ready; the error quotes its log.
    pub fn start(program: &Path, count: usize, dir: &Path, extra: &[&str]) -> Result<Self> {
        Self::start_at(program, &free_ports(3 * count)?, dir, extra, None)
    }

    /// Like [`Cluster::start`], with TLS for clients. `tls` is the folder with etcd's test fixtures: `server.crt` is
    /// the certificate of servers and clients, signed by `ca.crt`, for the host `localhost`.
    ///
    /// # Errors
    /// Like [`Cluster::start`].
    pub fn start_tls(program: &Path, count: usize, dir: &Path, tls: &Path) -> Result<Self> {
        Self::start_at(program, &free_ports(3 * count)?, dir, &[], Some(tls))
    }

    /// Like [`Cluster::start`], on given ports, three per member: for clients, for peers, and for metrics if clients
    /// use TLS. A second cluster on the same ports has the same ids. `tls` is as in [`Cluster::start_tls`].
    ///
    /// # Errors
    /// Like [`Cluster::start`].
    pub fn start_at(program: &Path, ports: &[u16], dir: &Path, extra: &[&str], tls: Option<&Path>) -> Result<Self> {
        let mut cluster = Self::prepare(program, ports, dir, extra, tls)?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Like [`Cluster::start_at`], without starting the members.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn prepare(program: &Path, ports: &[u16], dir: &Path, extra: &[&str], tls: Option<&Path>) -> Result<Self> {
        let count = ports.len() / 3;
        let mut extra: Vec<String> = extra.iter().map(ToString::to_string).collect();
        if let Some(tls) = tls {
            let file = |name: &str| tls.join(name).display().to_string();
            extra.push(format!("--cert-file={}", file("server.crt")));
            extra.push(format!("--key-file={}", file("server.key.insecure")));
            extra.push(format!("--trusted-ca-file={}", file("ca.crt")));
            extra.push("--client-cert-auth".to_owned());
        }
        let tls = tls.is_some();
        let peer = |i: usize| format!("http://127.0.0.1:{}", ports[3 * i + 1]);
        let initial: Vec<String> = (0..count).map(|i| format!("m{i}={}", peer(i))).collect();
        let (scheme, host) = if tls { ("https", "localhost") } else { ("http", "127.0.0.1") };
        run::make_dir(dir)?;
        let mut members = Vec::new();
        for i in 0..count {
            let client = format!("{host}:{}", ports[3 * i]);
            let metrics = format!("127.0.0.1:{}", ports[3 * i + 2]);
            let data = dir.join(format!("m{i}"));
            let mut arguments = vec![
                format!("--name=m{i}"),
                format!("--data-dir={}", data.display()),
                format!("--listen-client-urls={scheme}://127.0.0.1:{}", ports[3 * i]),
                format!("--advertise-client-urls={scheme}://{client}"),
                format!("--listen-peer-urls={}", peer(i)),
                format!("--initial-advertise-peer-urls={}", peer(i)),
                format!("--initial-cluster={}", initial.join(",")),
                "--log-level=error".to_owned(),
            ];
            if tls {
                arguments.push(format!("--listen-metrics-urls=http://{metrics}"));
            }
            arguments.extend(extra.iter().cloned());
            let log = dir.join(format!("m{i}.log"));
            let health = if tls { metrics } else { client.clone() };
            members.push(Member {
                program: program.to_owned(),
                arguments,
                client,
                health,
                data,
                log,
                log_start: 0,
                process: None,
                machine: Machine::default(),
            });
        }
        Ok(Self { members, timeout: TIMEOUT, expectation: Expectation::default() })
    }

    /// Starts a member on an existing data folder, such as a restored snapshot. `restored` is what the folder was made
    /// for.
    ///
    /// # Errors
    /// Like [`Cluster::start`].
    pub fn start_on(program: &Path, data: &Path, restored: &Restored) -> Result<Self> {
        let mut cluster = Self::prepare_on(program, data, restored)?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Like [`Cluster::start_on`], without starting the member.
    ///
    /// # Errors
    /// No port is free.
    pub fn prepare_on(program: &Path, data: &Path, restored: &Restored) -> Result<Self> {
        let ports = free_ports(1)?;
        let client = format!("127.0.0.1:{}", ports[0]);
        let arguments = vec![
            format!("--name={}", restored.name),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls={}", restored.peer),
            format!("--initial-advertise-peer-urls={}", restored.peer),
            format!("--initial-cluster={}={}", restored.name, restored.peer),
        ];
        let log = data.with_extension("log");
        let (program, data, health) = (program.to_owned(), data.to_owned(), client.clone());
        let machine = Machine::default();
        let member = Member { program, arguments, client, health, data, log, log_start: 0, process: None, machine };
        Ok(Self { members: vec![member], timeout: TIMEOUT, expectation: Expectation::default() })
    }

    /// Sets the time limit for a member to get ready, in place of three minutes.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Starts the members that are not running, waits until all are ready, and returns how long that took.
    ///
    /// # Errors
    /// A member does not get ready.
    pub fn restart(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        for member in self.members.iter_mut().filter(|member| member.process.is_none()) {
            member.spawn(&[])?;
        }
        for member in &mut self.members {
            member.wait_ready(self.timeout.saturating_sub(begin.elapsed()))?;
        }
        Ok(begin.elapsed())
    }

    /// Sets the program that members run from their next start on, with their existing data.
    pub fn set_program(&mut self, program: &Path) {
        (0..self.members.len()).for_each(|member| self.set_program_of(member, program));
    }

    /// Like [`Cluster::set_program`], for one member.
    pub fn set_program_of(&mut self, member: usize, program: &Path) {
        self.members[member].program = program.to_owned();
    }

    /// Runs a member as `WRAPPER FILE PROGRAM FLAGS...` from its next start on. The wrapper has to `exec` the program.
    pub fn wrap(&mut self, member: usize, wrapper: &Path, file: &Path) {
        let member = &mut self.members[member];
        let program = std::mem::replace(&mut member.program, wrapper.to_owned());
        member.arguments.splice(..0, [file, &program].map(|path| path.display().to_string()));
    }

    /// Starts one member without waiting for it.
    ///
    /// # Errors
    /// The program or the log cannot be opened.
    pub fn spawn_one(&mut self, member: usize) -> Result {
        self.spawn_under(member, &[])
    }

    /// Like [`Cluster::spawn_one`], as `WRAPPER... PROGRAM FLAGS...`. The program has to keep the wrapper's process id.
    ///
    /// # Errors
    /// Like [`Cluster::spawn_one`].
    pub fn spawn_under(&mut self, member: usize, wrapper: &[String]) -> Result {
        self.members[member].spawn(wrapper)
    }

    /// Waits until one member is ready.
    ///
    /// # Errors
    /// It exits, or does not get ready in time.
    pub fn wait_one(&mut self, member: usize) -> Result {
        self.members[member].wait_ready(self.timeout)
    }

    /// Waits for a member that cannot serve to exit, and returns its exit code and its log since the start.
    ///
    /// # Errors
    /// It was not started, or is still running after three minutes.
    pub fn ended(&mut self, member: usize) -> Result<(i32, String)> {
        let member = &mut self.members[member];
        let Some(process) = &mut member.process else { return Err("it was not started".to_owned()) };
        let status = process.wait_for_exit(TIMEOUT)?;
        member.process = None;
        Ok((status.code().unwrap_or(-1), member.said()))
    }

    /// Whether a member's process is running.
    pub fn runs(&mut self, member: usize) -> bool {
        self.members[member].process.as_mut().is_some_and(|process| process.exit_status().is_none())
    }

    /// A member's log since its last start.
    pub fn said(&self, member: usize) -> String {
        self.members[member].said()
    }

    /// Adds or replaces a flag of a member, from its next start on.
    pub fn set_flag(&mut self, member: usize, name: &str, value: &str) {
        self.remove_flag(member, name);
        self.members[member].arguments.push(format!("{name}={value}"));
    }

    /// Removes a flag with a value from a member, from its next start on.
    pub fn remove_flag(&mut self, member: usize, name: &str) {
        self.members[member]
            .arguments
            .retain(|argument| argument.split_once('=').is_none_or(|(known, _)| known != name));
    }

    /// Appends flags to those of every member, from their next start on.
    pub fn add_flags(&mut self, flags: &[&str]) {
        for member in &mut self.members {
            member.arguments.extend(flags.iter().map(ToString::to_string));
        }
    }

    /// Kills one member with SIGKILL.
    pub fn kill_one(&mut self, member: usize) {
        self.members[member].process = None;
    }

    /// Stops one member with SIGTERM, or with SIGKILL after 20 s.
    pub fn stop_one(&mut self, member: usize) {
        let Some(mut process) = self.members[member].process.take() else { return };
        let _killed_on_drop = process.stop(STOP_TIMEOUT);
    }

    /// Stops one member with SIGTERM, if it runs.
    ///
    /// # Errors
    /// It takes longer than a member may take to get ready.
    pub fn terminate(&mut self, member: usize) -> Result {
        self.members[member].process.take().map_or(Ok(()), |mut process| process.stop(self.timeout).map(drop))
    }

    /// Client addresses, separated by commas, as the tools expect them.
    pub fn endpoints(&self) -> String {
        self.members.iter().map(|member| member.client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Renumbers the members so that the leader is the last.
    ///
    /// # Errors
    /// No member leads.
    pub fn put_leader_last(&mut self) -> Result {
        let leader = self.leader().ok_or("no member leads")?;
        self.members.rotate_left(leader + 1);
        Ok(())
    }

    /// The member that leads, if one does.
    pub fn leader(&self) -> Option<usize> {
        self.members.iter().position(|member| leads(&member.health))
    }

    /// Client address of one member, as `HOST:PORT`.
    pub fn client(&self, member: usize) -> &str {
        &self.members[member].client
    }

    /// Peer URL of one member.
    pub fn peer(&self, member: usize) -> &str {
        self.members[member].flag("--initial-advertise-peer-urls")
    }

    /// The value of `--initial-cluster` for some members.
    pub fn initial_cluster(&self, members: impl IntoIterator<Item = usize>) -> String {
        let named = |member: usize| format!("{}={}", self.members[member].flag("--name"), self.peer(member));
        members.into_iter().map(named).collect::<Vec<_>>().join(",")
    }

    /// Like [`healthy`], also if clients use TLS.
    pub fn is_healthy(&self, member: usize) -> bool {
        healthy(&self.members[member].health)
    }

    /// Like [`leads`], also if clients use TLS.
    pub fn is_leader(&self, member: usize) -> bool {
        leads(&self.members[member].health)
    }

    /// Data folder of one member.
    pub fn data(&self, member: usize) -> &Path {
        &self.members[member].data
    }

    /// CPU time of the running members in microseconds: all threads, user and system.
    pub fn cpu_us(&self) -> f64 {
        self.ids().map(|id| cpu(&format!("/proc/{id}/stat"), 11)).sum()
    }

    /// Anonymous memory of the largest member, in MiB; mapped files do not count.
    pub fn anonymous_mib(&self) -> f64 {
        self.ids().map(anonymous_mib).fold(0.0, f64::max)
    }

    /// Id of a member's process, if it was started.
    pub fn id(&self, member: usize) -> Option<u32> {
        self.members[member].process.as_ref().map(Process::id)
    }

    /// Ids of the running processes.
    pub fn ids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|member| member.process.as_ref().map(Process::id))
    }

    /// Kills all members with SIGKILL.
    pub fn kill(&mut self) {
        (0..self.members.len()).for_each(|member| self.kill_one(member));
    }

    /// Stops all members with SIGTERM, or with SIGKILL after 20 s.
    pub fn stop(&mut self) {
        let mut running: Vec<&mut Process> =
            self.members.iter_mut().filter_map(|member| member.process.as_mut()).collect();
        running.iter_mut().for_each(|process| process.terminate());
        let begin = Instant::now();
        for process in running {
            let _killed_below = process.wait_for_exit(STOP_TIMEOUT.saturating_sub(begin.elapsed()));
        }
        self.kill();
    }
}

/// The name and the peer URL that a restored data folder was made for.
pub struct Restored {
    pub name: String,
    pub peer: String,
}

impl Restored {
    /// Picks a free port for a member to restore.
    ///
    /// # Errors
    /// No port is free.
    pub fn new() -> Result<Self> {
        Ok(Self { name: "restored".into(), peer: format!("http://127.0.0.1:{}", free_ports(1)?[0]) })
    }
}

impl Member {
    fn spawn(&mut self, wrapper: &[String]) -> Result {
        self.attach_log()?;
        self.log_start = std::fs::metadata(&self.log).map_or(0, |metadata| metadata.len() as usize);
        let mut words: Vec<&OsStr> = wrapper.iter().map(OsStr::new).collect();
        words.push(self.program.as_os_str());
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).args(&self.arguments);
        if let Some(user) = self.machine.user() {
            command.uid(user).gid(user);
        }
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_")) {
            command.env_remove(name);
        }
        self.process = Some(Process::spawn(&mut command, &self.log)?);
        Ok(())
    }

    fn wait_ready(&mut self, timeout: Duration) -> Result {
        let process = self.process.as_mut().ok_or("the member was not started")?;
        process.wait_until(timeout, || healthy(&self.health))
    }

    fn flag(&self, name: &str) -> &str {
        self.arguments.iter().find_map(|argument| argument.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    fn said(&self) -> String {
        process::read_log(&self.log, self.log_start)
    }
}

/// Sends a plain HTTP GET request and returns the response with its head; `None` if the address does not accept
/// connections.
pub fn get(address: &str, path: &str) -> Option<String> {
    ask(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"))
}

/// Like [`get`], for a POST request with a JSON body.
pub fn post(address: &str, path: &str, body: &str) -> Option<String> {
    post_as(address, "", path, body)
}

/// Like [`post`], with the token of a user unless that is empty.
pub fn post_as(address: &str, token: &str, path: &str, body: &str) -> Option<String> {
    let length = body.len();
    let user = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    ask(address, &format!("POST {path} HTTP/1.0\r\nHost: {address}\r\n{user}Content-Length: {length}\r\n\r\n{body}"))
}

fn ask(address: &str, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = Vec::new();
    // Data received before a reset counts.
    let _reset = stream.read_to_end(&mut answer);
    Some(String::from_utf8_lossy(&answer).into_owned())
}

/// Whether a member serves: `/health` responds after a linearizable read.
pub fn healthy(address: &str) -> bool {
    let Some(answer) = get(address, "/health") else { return false };
    // With a full quota a member reports itself unhealthy, but still serves reads.
    answer.contains("\"health\":\"true\"") || answer.contains("\"reason\":\"ALARM NOSPACE\"")
}

/// Whether a member is the leader, by its metrics.
pub fn leads(address: &str) -> bool {
    get(address, "/metrics").is_some_and(|page| page.contains("\netcd_server_is_leader 1"))
}

/// User and system time from a `stat` file in /proc, in microseconds. `at` is the index of the user time, counted from
/// the field after the program's name.
fn cpu(path: &str, at: usize) -> f64 {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let fields: Vec<&str> = text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
    (ticks(at) + ticks(at + 1)) * 1e6 / rustix::param::clock_ticks_per_second() as f64
}

/// CPU time of the child processes this process has waited for, in microseconds.
pub fn children_cpu_us() -> f64 {
    cpu("/proc/self/stat", 13)
}

/// Peak memory of a process including mapped files, in MiB; 0 if the process is gone.
pub fn peak_mib(id: u32) -> f64 {
    proc_number(id, "status", "VmHWM:") / 1024.0
}

/// The anonymous resident memory of a process.
pub fn anonymous_mib(process: u32) -> f64 {
    proc_number(process, "status", "RssAnon:") / 1024.0
}

fn proc_number(id: u32, file: &str, field: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{id}/{file}")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0.0)
}

/// Disk space used below a folder, without holes, in MiB.
pub fn disk_mib(dir: &Path) -> f64 {
    use std::os::unix::fs::MetadataExt;
    let mut total = 0.0;
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            total += disk_mib(&path);
        } else if let Ok(metadata) = entry.metadata() {
            total += metadata.blocks() as f64 * 512.0 / f64::from(1 << 20);
        }
    }
    total
}
