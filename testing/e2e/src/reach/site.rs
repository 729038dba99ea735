//! The two clusters, and what stands between them and the user. The ports are fixed, because the network is the
//! scenario's own.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dolmen_harness::balancer::Balancer;
use dolmen_harness::outcome::{Outcome, Running};

use super::{Advertised, Case, Fault, Program, WAYS, Way, ensure};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result, Scratch};
use crate::wait;

/// In each key and value that only the cluster for development has.
pub const DEVELOPMENT: &str = "development";
/// The cluster for development has more keys and revisions than this, and the other never does.
pub const MANY: i64 = 100;
pub const TIMEOUT: Duration = Duration::from_secs(90);
pub const FAULTY: usize = 2;

const DEVELOPMENT_PORTS: [u16; 3] = [2379, 2381, 2383];
const PRODUCTION_PORTS: [u16; 3] = [21000, 21001, 21002];
/// Both clusters are founded with these, which gives them the same ids.
const PEER_PORTS: [u16; 3] = [22000, 22001, 22002];
const MOVED_PEER_PORTS: [u16; 3] = [23000, 23001, 23002];
/// Each member runs with its own group, by which a firewall rule knows it.
const FIRST_GROUP: usize = 7000;
const TIMING: [&str; 2] = ["--heartbeat-interval=200", "--election-timeout=2000"];
/// The calls that change a cluster, or read its past.
const FORBIDDEN_CALLS: [&str; 12] = [
    "Put",
    "Txn",
    "DeleteRange",
    "Compact",
    "LeaseGrant",
    "MoveLeader",
    "Purge",
    "Announce",
    "RangeAt",
    "Changes",
    "QueryKeys",
    "QueryChanges",
];

/// The user's machine, with the cluster for development.
pub struct Site {
    development: Cluster,
    /// Accepts connections, and never answers.
    silent: TcpListener,
    server: PathBuf,
    pub scratch: Scratch,
}

/// The cluster that the user means.
pub struct Production {
    pub cluster: Cluster,
    /// By member.
    pub ids: Vec<u64>,
    balancer: Balancer,
    forwarder: Balancer,
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

fn prepare(program: &Path, client_ports: [u16; 3], dir: &Path) -> Result<Cluster> {
    let ports: Vec<u16> =
        client_ports.into_iter().zip(PEER_PORTS).flat_map(|(client, peer)| [client, peer, 0]).collect();
    if dir.exists() {
        run::remove(dir)?;
    }
    let mut cluster = Cluster::prepare(program, &ports, dir, &TIMING, None)?;
    cluster.leave_unhealthy("it has wrong URLs, a lost member, or a second cluster with its ids");
    Ok(cluster)
}

/// The key that is lost and restored in one way.
pub fn lost_key(way: Way) -> String {
    format!("/app/{way:?}/db")
}

impl Site {
    pub fn new(server: &Path) -> Result<Self> {
        let scratch = Scratch::new("reach")?;
        let program = scratch.dir.join("dolmen");
        run::place(server, &program)?;
        let silent = TcpListener::bind("127.0.0.1:0").map_err(|error| error.to_string())?;
        let development = prepare(&program, DEVELOPMENT_PORTS, &scratch.dir.join(DEVELOPMENT))?;
        let mut site = Self { development, silent, server: program, scratch };
        site.found_development()?;
        Ok(site)
    }

    /// Founds the cluster at the peer ports, fills it, and then frees those ports.
    fn found_development(&mut self) -> Result {
        for (at, (first, moved)) in PEER_PORTS.into_iter().zip(MOVED_PEER_PORTS).enumerate() {
            self.development.set_flag(at, "--listen-peer-urls", &format!("{},{}", url(first), url(moved)));
        }
        self.development.restart()?;
        let endpoint = self.development.client(0).to_owned();
        for way in WAYS {
            self.must(&endpoint, &format!("ctl put {} {DEVELOPMENT}", lost_key(way)))?;
            self.must(&endpoint, &format!("ctl del {}", lost_key(way)))?;
        }
        for number in 0..=MANY {
            let body = format!(r#"{{"key":"{}"}}"#, STANDARD.encode(format!("/{DEVELOPMENT}/{number}")));
            let put = || member::post(&endpoint, "/v3/kv/put", &body).filter(|answer| answer.contains("revision"));
            wait::until(TIMEOUT, || put().ok_or_else(|| "a put fails".to_owned()))?;
        }
        for (at, moved) in MOVED_PEER_PORTS.map(url).iter().enumerate() {
            self.must(&endpoint, &format!("ctl member update m{at} --peer-urls={moved}"))?;
            self.development.set_flag(at, "--listen-peer-urls", moved);
            self.development.set_flag(at, "--initial-advertise-peer-urls", moved);
        }
        (0..3).try_for_each(|at| self.must(self.development.client(at), "ctl get any").map(drop))?;
        self.development.kill();
        self.development.restart().map(drop)
    }

    /// Checks that the cluster for development has got none of the forbidden calls since it was filled.
    pub fn check_development(&self) -> Result {
        for at in 0..3 {
            let page = member::get(self.development.client(at), "/metrics").unwrap_or_default();
            let calls: Vec<&str> = page.lines().filter(|line| line.starts_with("grpc_server_started_total{")).collect();
            ensure(!calls.is_empty(), || "the other cluster counts no calls".to_owned())?;
            let is_forbidden =
                |line: &str| FORBIDDEN_CALLS.iter().any(|call| line.contains(&format!("method=\"{call}\"")));
            if let Some(line) = calls.iter().find(|line| is_forbidden(line) && !line.ends_with(" 0")) {
                return Err(format!("the other cluster was used: {line}"));
            }
        }
        Ok(())
    }

    /// `dolmen LINE`, on a machine without a set-up of its own.
    pub fn command(&self, endpoints: &str, line: &str) -> Command {
        let mut command = Command::new(&self.server);
        command.args(line.split(' ')).arg(format!("--endpoints={endpoints}"));
        command.env("DOLMEN_HOST_ROOT", self.scratch.tmp());
        command
    }

    pub fn run(&self, endpoints: &str, line: &str) -> Outcome {
        Running::start(&mut self.command(endpoints, line)).finish()
    }

    /// Repeats a command until it succeeds.
    pub fn must(&self, endpoints: &str, line: &str) -> Result<Outcome> {
        wait::until(TIMEOUT, || match self.run(endpoints, line) {
            outcome if outcome.code == Some(0) => Ok(outcome),
            outcome => Err(format!("{outcome:?}")),
        })
    }

    fn member_ids(&self, cluster: &Cluster) -> Result<Vec<u64>> {
        let list = self.must(cluster.client(0), "ctl member list -w json")?.json();
        let id = |at| list["members"].as_array()?.iter().find(|it| it["name"] == format!("m{at}"))?["ID"].as_u64();
        (0..3).map(id).collect::<Option<_>>().ok_or_else(|| format!("a member is not listed: {list}"))
    }

    /// Starts a new cluster, and waits until its members have noticed the fault.
    pub fn start(&self, case: &Case) -> Result<Production> {
        let program = if case.program == Program::Etcd { GoBinary::Etcd37.build()? } else { self.server.clone() };
        run::text(Command::new("nft").arg("flush ruleset"))?;
        let mut cluster = prepare(&program, PRODUCTION_PORTS, &self.scratch.dir.join("production"))?;
        let (balancer, forwarder) = (Balancer::start(&cluster.endpoints())?, Balancer::start(cluster.client(0))?);
        let silent = self.silent.local_addr().map_err(|error| error.to_string())?;
        for at in 0..3 {
            let (own, shared) = (url(PRODUCTION_PORTS[at]), format!("http://{}", balancer.address()));
            let advertised = match case.advertised {
                Advertised::Own => own,
                Advertised::Shared => shared,
                Advertised::Both => format!("{own},{shared}"),
                Advertised::Wildcard => "http://0.0.0.0:2379".to_owned(),
                Advertised::Loopback => url(DEVELOPMENT_PORTS[at]),
                Advertised::Unreachable => format!("http://{silent}"),
            };
            cluster.set_flag(at, "--advertise-client-urls", &advertised);
            spawn(&mut cluster, at)?;
        }
        (0..3).try_for_each(|at| cluster.wait_one(at))?;
        let ids = self.member_ids(&cluster)?;
        ensure(ids == self.member_ids(&self.development)?, || "the two clusters have different ids".to_owned())?;
        let mut production = Production { cluster, ids, balancer, forwarder };
        production.wait_for_peers(&[0, 1, 2])?;
        if case.fault != Fault::None {
            self.must(&production.cluster.endpoints(), "ctl move-leader m0")?;
            production.disable_last(case.fault)?;
        }
        Ok(production)
    }
}

fn spawn(cluster: &mut Cluster, at: usize) -> Result {
    cluster.spawn_under(at, &["setpriv".into(), format!("--regid={}", FIRST_GROUP + at), "--clear-groups".into()])
}

impl Production {
    pub fn endpoints(&self, way: Way) -> String {
        match way {
            Way::AllMembers => self.cluster.endpoints(),
            Way::OneMember => self.cluster.client(0).to_owned(),
            Way::ForwardedPort => self.forwarder.address().to_owned(),
            Way::Balancer => self.balancer.address().to_owned(),
        }
    }

    pub fn leader(&self) -> Result<usize> {
        wait::until(TIMEOUT, || (0..3).find(|at| self.cluster.is_leader(*at)).ok_or_else(|| "no leader".to_owned()))
    }

    /// Starts a member of a healthy cluster again.
    pub fn restart(&mut self, at: usize) -> Result {
        spawn(&mut self.cluster, at)?;
        self.cluster.wait_one(at)?;
        self.wait_for_peers(&[0, 1, 2])
    }

    fn disable_last(&mut self, fault: Fault) -> Result {
        if fault == Fault::Dead {
            self.cluster.kill_one(FAULTY);
            return self.wait_for_peers(&[0, 1]);
        }
        let ([first, second, own], group) = (PEER_PORTS, FIRST_GROUP + FAULTY);
        run::text(Command::new("nft").arg(format!(
            "add table inet t; add chain inet t o {{ type filter hook output priority 0; }}; \
             add rule inet t o tcp dport {own} drop; add rule inet t o tcp sport {own} drop; \
             add rule inet t o meta skgid {group} tcp dport {{ {first}, {second} }} drop"
        )))?;
        self.wait_for_peers(&[0, 1])?;
        self.wait_for_metrics(FAULTY, |page| page.contains("\netcd_server_has_leader 0"))
    }

    /// Waits until these members are connected to each other, and to no other.
    fn wait_for_peers(&self, members: &[usize]) -> Result {
        let is_active = |line: &&str| line.starts_with("etcd_network_active_peers{") && line.ends_with(" 1");
        let has_peers = |page: &str| page.lines().filter(is_active).count() + 1 == members.len();
        members.iter().try_for_each(|at| self.wait_for_metrics(*at, has_peers))
    }

    fn wait_for_metrics(&self, at: usize, holds: impl Fn(&str) -> bool) -> Result {
        wait::until(TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(100));
            let page = member::get(self.cluster.client(at), "/metrics").unwrap_or_default();
            ensure(holds(&page), || format!("m{at} has not noticed the state of its peers"))
        })
    }
}
