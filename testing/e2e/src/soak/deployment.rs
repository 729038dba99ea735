//! The cluster of the soak test, and its faults.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use dolmen_harness::process::Process;

use crate::member::{self, Cluster};
use crate::recovery::client::Client;
use crate::run::{self, Result, Scratch};
use crate::tls::{self, Authority};
use crate::wait;

const TIMEOUT: Duration = Duration::from_secs(120);
const SYNC_DELAY: Duration = Duration::from_millis(300);
/// The user of the replay.
const USER: &str = "apiserver";
/// History and backups reach their limits in the first minutes. The archive refuses a shorter `--history-keep`.
const FLAGS: &[&str] = &[
    "--history-keep=1h",
    "--history-max-bytes=16777216",
    "--backup-interval=1m",
    "--backup-keep=within=3m",
    "--peer-client-cert-auth",
    "--bcrypt-cost=4",
];

pub struct Deployment {
    pub cluster: Cluster,
    pub repository: PathBuf,
    /// For each member, a tunnel for gRPC with the certificate of [`USER`].
    pub grpc: Vec<String>,
    /// For each member, a tunnel to the JSON gateway, which needs a login.
    pub gateways: Vec<String>,
    peers: Vec<String>,
    scratch: Scratch,
}

impl Deployment {
    pub fn start(server: &Path) -> Result<Self> {
        let (scratch, ports) = (Scratch::new("soak")?, member::free_ports(9)?);
        let (dir, repository) = (&scratch.dir, scratch.dir.join("backups"));
        ["etcd", "etcdctl"].iter().try_for_each(|name| run::place(server, &dir.join(name)))?;
        let authority = Authority::create(dir)?;
        let tunnels = |protocol, user| -> Result<Vec<String>> {
            let open =
                |ports: &[u16]| tls::tunnel(&authority, ports[0], protocol, user).map_err(|error| error.to_string());
            ports.chunks(3).map(open).collect()
        };
        let (grpc, gateways) = (tunnels("h2", Some(USER))?, tunnels("http/1.1", None)?);
        let peers: Vec<_> = ports.chunks(3).map(|ports| format!("https://127.0.0.1:{}", ports[1])).collect();
        let mut cluster = Cluster::prepare(&dir.join("etcd"), &ports, dir, FLAGS, Some(dir))?;
        for (member, peer) in peers.iter().enumerate() {
            let mut set = |flag, value: &str| cluster.set_flag(member, flag, value);
            set("--initial-cluster", &format!("m0={},m1={},m2={}", peers[0], peers[1], peers[2]));
            set("--listen-peer-urls", peer);
            set("--initial-advertise-peer-urls", peer);
            set("--peer-cert-file", &dir.join("server.crt").to_string_lossy());
            set("--peer-key-file", &dir.join("server.key.insecure").to_string_lossy());
            set("--peer-trusted-ca-file", &dir.join("ca.crt").to_string_lossy());
            set("--backup-repo", &repository.to_string_lossy());
        }
        cluster.restart()?;
        Client::anonymous(&gateways[0]).enable_auth()?;
        let deployment = Self { cluster, repository, grpc, gateways, peers, scratch };
        deployment.ctl(&["user", "add", USER, "--no-password"])?;
        // It compacts.
        deployment.ctl(&["user", "grant-role", USER, "root"])?;
        Ok(deployment)
    }

    fn ctl(&self, arguments: &[&str]) -> Result<String> {
        let mut ctl = Command::new(self.scratch.dir.join("etcdctl"));
        ctl.args(["--cacert=ca.crt", "--cert=server.crt", "--key=server.key.insecure", "--command-timeout=2m"]);
        ctl.arg("--endpoints").arg(self.cluster.endpoints()).current_dir(&self.scratch.dir).env_clear();
        run::text(ctl.args(arguments))
    }

    /// Repeats a command that the cluster refuses until its members are connected, or have caught up.
    fn retry(&self, arguments: &[&str]) -> Result {
        wait::until(TIMEOUT, || self.ctl(arguments).map(drop).inspect_err(|_| sleep(Duration::from_millis(500))))
    }

    pub fn client(&self, member: usize) -> Result<Client> {
        wait::until(TIMEOUT, || Client::login(&self.gateways[member], "root"))
    }

    pub fn pid(&self, member: usize) -> Result<u32> {
        self.cluster.ids().nth(member).ok_or_else(|| format!("member {member} is not running"))
    }

    /// A member's id, in hexadecimal.
    fn id(&self, member: usize) -> Result<String> {
        let list = wait::until(TIMEOUT, || self.ctl(&["member", "list"]))?;
        let row = list.lines().find(|row| row.contains(&self.peers[member])).and_then(|row| row.split_once(','));
        row.map(|(id, _)| id.trim().to_owned()).ok_or_else(|| format!("member {member} is not in {list}"))
    }

    pub fn delete(&self, prefix: &str) -> Result {
        self.retry(&["del", "--prefix", prefix])
    }

    pub fn move_leader(&self, member: usize) -> Result {
        self.retry(&["move-leader", &self.id(member)?])
    }

    pub fn kill_for(&mut self, member: usize, time: Duration) -> Result {
        self.check_running()?;
        self.cluster.kill_one(member);
        sleep(time);
        self.cluster.restart().map(drop)
    }

    pub fn slow_disk_for(&self, member: usize, time: Duration) -> Result {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-o/dev/null", "-etrace=fsync,fdatasync", &format!("-p{}", self.pid(member)?)]);
        strace.arg(format!("-einject=fsync,fdatasync:delay_enter={}", SYNC_DELAY.as_micros()));
        let mut strace = Process::spawn(&mut strace, &self.scratch.dir.join("strace.log"))?;
        strace.wait_for_log(TIMEOUT, "attached")?;
        sleep(time);
        strace.stop(TIMEOUT).map(drop)
    }

    /// Replaces a member by an empty one at the same addresses.
    pub fn replace(&mut self, member: usize) -> Result {
        self.check_running()?;
        self.cluster.kill_one(member);
        run::remove(self.cluster.data(member))?;
        self.retry(&["member", "remove", &self.id(member)?])?;
        self.retry(&["member", "add", &format!("m{member}"), "--learner", "--peer-urls", &self.peers[member]])?;
        let id = self.id(member)?;
        self.cluster.set_flag(member, "--initial-cluster-state", "existing");
        self.cluster.spawn_one(member)?;
        self.retry(&["member", "promote", &id])?;
        self.cluster.wait_one(member)
    }

    pub fn check_running(&mut self) -> Result {
        let exited = (0..3).find(|member| !self.cluster.runs(*member));
        exited.map_or(Ok(()), |member| Err(format!("member {member} has exited")))
    }

    /// Restores the newest state in a drill. `backup status` then fails if anything is wrong with the backups.
    pub fn check_backups(&self) -> Result {
        print!("{}", self.ctl(&["backup", "drill"])?);
        self.retry(&["backup", "status"])
    }

    pub fn logs(&self) -> String {
        (0..3).map(|member| self.cluster.said(member)).collect()
    }
}
