//! A cluster of one release, with a past and a fault. The ports are fixed, because the network is the scenario's own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dolmen_harness::outcome::{Outcome, Running};
use jiff::Timestamp;
use rustix::process::Signal;

use super::Fault;
use crate::hostile::divergent;
use crate::member::{self, Cluster};
use crate::run::{self, Result, Scratch};
use crate::wait;

/// For each member: clients, peers, and no metrics.
const PORTS: [u16; 9] = [21000, 22000, 0, 21001, 22001, 0, 21002, 22002, 0];
pub const LAST_CLIENT_PORT: u16 = PORTS[6];
/// The group of `m0`, by which a firewall rule knows it.
const FIRST_GROUP: usize = 7000;
const LEADER: usize = 1;
const TIMEOUT: Duration = Duration::from_secs(90);
/// For so long, a member must be connected to count in a change of members.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// A little more than the time after which a member closes a silent stream.
const STREAMS_CLOSED_AFTER: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Site {
    cluster: Cluster,
    pub program: PathBuf,
    pub fault: Fault,
    /// The folder of the members, and the one in which commands run.
    pub dir: PathBuf,
    /// By member.
    ids: Vec<u64>,
    /// The id of an earlier undo.
    run: String,
}

impl Site {
    /// Starts a cluster, and waits until its members have noticed the fault.
    pub fn start(scratch: &Scratch, program: &Path, fault: Fault) -> Result<Self> {
        let dir = scratch.dir.join("site");
        if dir.exists() {
            run::remove(&dir)?;
        }
        let flags = ["--heartbeat-interval=200", "--election-timeout=2000", "--auto-disarm=false"];
        let mut cluster = Cluster::prepare(program, &PORTS, &dir, &flags, None)?;
        cluster.leave_unhealthy("it has a fault, or has just lost a member");
        let repository = dir.join("repository").display().to_string();
        cluster.set_flag(LEADER, "--backup-repo", &repository);
        cluster.restart()?;
        let mut site = Self { cluster, program: program.to_owned(), fault, dir, ids: Vec::new(), run: String::new() };
        site.ids = site.member_ids()?;
        site.restore_leader()?;
        site.share_backups(&repository)?;
        site.write_past()?;
        site.stage_fault()?;
        Ok(site)
    }

    pub fn first_endpoint(&self) -> &str {
        self.cluster.client(0)
    }

    pub fn all_endpoints(&self) -> String {
        self.cluster.endpoints()
    }

    /// Replaces `{run}`, and `{m2}`, which stands for that member's id.
    pub fn fill_in(&self, line: &str) -> String {
        line.replace("{run}", &self.run).replace("{m2}", &format!("{:x}", self.ids[2]))
    }

    /// Gives `command` the words of a line, on a machine without a set-up of its own.
    pub fn prepare<'c>(&self, command: &'c mut Command, endpoints: &str, line: &str) -> &'c mut Command {
        command.args(line.split(' ')).arg(format!("--endpoints={endpoints}"));
        command.current_dir(&self.dir).env("DOLMEN_HOST_ROOT", &self.dir).env("TMPDIR", &self.dir)
    }

    /// Makes `m1` lead, also after a command has moved the leadership.
    pub fn restore_leader(&self) -> Result {
        wait::until(TIMEOUT, || {
            // A frozen member would delay each attempt, so `m2` is asked last.
            let leader = [LEADER, 0, 2].into_iter().find(|at| self.cluster.is_leader(*at)).ok_or("no member leads")?;
            if leader == LEADER {
                return Ok(());
            }
            let target = format!(r#"{{"targetID":"{}"}}"#, self.ids[LEADER]);
            let answer = member::post(self.cluster.client(leader), "/v3/maintenance/transfer-leadership", &target);
            Err(format!("m{leader} leads, and answers {answer:?}"))
        })
    }

    /// Runs a command of the set-up at `m0`.
    fn must(&self, line: &str) -> Result<Outcome> {
        self.must_at(0, line)
    }

    fn must_at(&self, at: usize, line: &str) -> Result<Outcome> {
        let mut command = Command::new(&self.program);
        let line = format!("{line} --command-timeout={}s", TIMEOUT.as_secs());
        let outcome = Running::start(self.prepare(&mut command, self.cluster.client(at), &line)).finish();
        if outcome.code == Some(0) { Ok(outcome) } else { Err(format!("the set-up fails: {outcome:#?}")) }
    }

    fn member_ids(&self) -> Result<Vec<u64>> {
        wait::until(TIMEOUT, || {
            let list = self.must("ctl member list -w json")?.json();
            let id = |at| list["members"].as_array()?.iter().find(|it| it["name"] == format!("m{at}"))?["ID"].as_u64();
            (0..3).map(id).collect::<Option<_>>().ok_or_else(|| format!("a member is not listed: {list}"))
        })
    }

    /// Gives the followers the leader's repository. With it from the start, any of them could make the first backup.
    fn share_backups(&mut self, repository: &str) -> Result {
        self.wait_for_backup(LEADER)?;
        for at in [0, 2] {
            self.cluster.stop_one(at);
            self.cluster.set_flag(at, "--backup-repo", repository);
            self.cluster.spawn_under(at, &in_group(at))?;
            self.cluster.wait_one(at)?;
        }
        [0, 2].into_iter().try_for_each(|at| self.wait_for_backup(at))?;
        self.wait_for_healthy_peers()
    }

    fn wait_for_backup(&self, at: usize) -> Result {
        wait::until(TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            let status = self.must_at(at, "backup status -w json")?.json();
            let has_backup = status["repositories"][0]["newest"].is_object();
            has_backup.then_some(()).ok_or_else(|| format!("m{at} knows no backup: {status}"))
        })
    }

    /// Gives each command something to show. All keys have their first value at revision 6.
    fn write_past(&mut self) -> Result {
        // `restore points` has a row for each minute of the clock, so all writes must fall into one.
        while Timestamp::now().as_second() % 60 >= 45 {
            std::thread::sleep(POLL_INTERVAL);
        }
        let mut put = Command::new(&self.program);
        let value = String::from_utf8_lossy(divergent::RIGHT);
        run::text(self.prepare(&mut put, self.first_endpoint(), "ctl put /app/kept").arg(&*value))?;
        for line in [
            "ctl put /app/lost first",
            "ctl put /app/changed first",
            "ctl put /app/undone first",
            "ctl put /limited/key first",
            "ctl put /app/changed second",
            "ctl del /app/lost /app/z --range",
            "quota set /limited/ --keys=5",
        ] {
            self.must(line)?;
        }
        let plan = self.must("undo /app/undone")?;
        self.must(&format!("undo /app/undone --apply --plan-hash={}", plan.value_of("--plan-hash")))?;
        self.run = self.must("undo list -w json")?.json()["id"].to_string().replace('"', "");
        self.must("backup now")?;
        (0..3).try_for_each(|at| self.cluster.wait_one(at))
    }

    fn stage_fault(&mut self) -> Result {
        match self.fault {
            Fault::None => return Ok(()),
            Fault::Dead => self.cluster.kill_one(2),
            Fault::Silent => self.freeze(2)?,
            Fault::TwoDead => [2, 1].into_iter().for_each(|at| self.cluster.kill_one(at)),
            Fault::TwoSilent => [2, 1].into_iter().try_for_each(|at| self.freeze(at))?,
            Fault::CutOff => cut_off_first()?,
            Fault::NoSpace => return self.raise("NOSPACE", 0),
            Fault::Corrupt => return self.raise("CORRUPT", 2),
            Fault::Divergent => return self.alter_first(),
        }
        if matches!(self.fault, Fault::Silent | Fault::TwoSilent | Fault::CutOff) {
            // A peer is inactive once its first stream has timed out, but `rescue` hears it until the last one has.
            std::thread::sleep(STREAMS_CLOSED_AFTER);
        }
        if self.fault.leaves_quorum() {
            return self.wait_for_peers(&[0, 1]);
        }
        self.wait_for_peers(&[0])?;
        self.wait_for_page(0, "/metrics", |page| page.contains("\netcd_server_has_leader 0"))
    }

    fn freeze(&self, at: usize) -> Result {
        let is_frozen = self.cluster.id(at).is_some_and(|id| run::signal(id, Signal::STOP));
        is_frozen.then_some(()).ok_or_else(|| format!("m{at} has ended: {}", self.cluster.said(at)))
    }

    fn raise(&self, alarm: &str, at: usize) -> Result {
        let request = format!(r#"{{"action":"ACTIVATE","memberID":"{}","alarm":"{alarm}"}}"#, self.ids[at]);
        member::post(self.first_endpoint(), "/v3/maintenance/alarm", &request);
        (0..3).try_for_each(|at| self.wait_for_page(at, "/health", |page| page.contains(alarm)))
    }

    fn alter_first(&mut self) -> Result {
        self.cluster.stop_one(0);
        divergent::alter(&self.cluster.data(0).join("member/store"))?;
        // Whether it would fork the backups' timeline before it notices the difference is a matter of chance.
        self.cluster.remove_flag(0, "--backup-repo");
        self.cluster.spawn_one(0)?;
        self.wait_for_page(0, "/health", |page| page.contains("CORRUPT"))?;
        self.wait_for_healthy_peers()
    }

    /// Waits until all members count each other as healthy. Before that, they refuse to remove one.
    fn wait_for_healthy_peers(&self) -> Result {
        self.wait_for_peers(&[0, 1, 2])?;
        std::thread::sleep(HEALTHY_AFTER);
        Ok(())
    }

    /// Waits until these members are connected to each other, and to no other.
    fn wait_for_peers(&self, members: &[usize]) -> Result {
        let is_active = |line: &&str| line.starts_with("etcd_network_active_peers{") && line.ends_with(" 1");
        let has_peers = |page: &str| page.lines().filter(is_active).count() + 1 == members.len();
        members.iter().try_for_each(|at| self.wait_for_page(*at, "/metrics", has_peers))
    }

    fn wait_for_page(&self, at: usize, path: &str, holds: impl Fn(&str) -> bool) -> Result {
        wait::until(TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            let page = member::get(self.cluster.client(at), path);
            page.filter(|page| holds(page)).map(drop).ok_or_else(|| format!("{path} of m{at} does not show its state"))
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if self.fault == Fault::CutOff {
            // If the rules stay, the next cluster does not get ready.
            let _reported_there = run::text(Command::new("nft").arg("delete table inet incidents"));
        }
    }
}

fn in_group(at: usize) -> [String; 3] {
    ["setpriv".to_owned(), format!("--regid={}", FIRST_GROUP + at), "--clear-groups".to_owned()]
}

fn cut_off_first() -> Result {
    let [_, own, _, _, second, _, _, third, _] = PORTS;
    let rules = format!(
        "add table inet incidents; add chain inet incidents output {{ type filter hook output priority 0; }}; \
         add rule inet incidents output tcp dport {own} drop; add rule inet incidents output tcp sport {own} drop; \
         add rule inet incidents output meta skgid {FIRST_GROUP} tcp dport {{ {second}, {third} }} drop"
    );
    run::text(Command::new("nft").arg(rules)).map(drop)
}
