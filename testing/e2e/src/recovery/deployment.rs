//! A cluster at fixed addresses, and what its operator does with it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::client::{Client, PASSWORD, Writer};
use super::history::{History, State};
use super::tools::{Tools, outcome};
use super::{PATIENCE, expect};
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::wait;
use crate::world::World;

pub const RPO: Duration = Duration::from_secs(1);
/// What a restore may lack: the RPO, and the time that it takes to write the archive on a busy machine.
pub const ALLOWED_LOSS: Duration = RPO.saturating_add(Duration::from_secs(3));

const FLAGS: &[&str] = &["--bcrypt-cost=4", "--log-level=info"];

pub struct Deployment {
    pub cluster: Cluster,
    tools: Tools,
    count: usize,
}

impl Deployment {
    /// Configures `count` members that make no backups.
    pub fn new(tools: &Tools, count: usize, dir: &Path) -> Result<Self> {
        let ports = member::free_ports(3 * count)?;
        let cluster = Cluster::prepare(&tools.server(), &ports, dir, FLAGS, None)?;
        Ok(Self { cluster, tools: tools.clone(), count })
    }

    /// Like [`Deployment::new`], in the setting of a world, and with its past.
    pub fn with_past(world: &World, tools: &Tools, count: usize, name: &str) -> Result<Self> {
        Ok(Self { cluster: world.prepare(count, name, FLAGS)?, tools: tools.clone(), count })
    }

    /// Like [`Deployment::with_past`], for members without data.
    pub fn empty(world: &World, tools: &Tools, count: usize, name: &str) -> Result<Self> {
        Ok(Self { cluster: world.prepare_with_spares(0, count, name, FLAGS)?, tools: tools.clone(), count })
    }

    /// Like [`Deployment::new`] and [`Deployment::backing_up`].
    pub fn with_backups(tools: &Tools, count: usize, dir: &Path, interval: &str) -> Result<Self> {
        Ok(Self::new(tools, count, dir)?.backing_up(interval))
    }

    /// Lets the members make a base backup after each `interval`, and archive what is between.
    pub fn backing_up(mut self, interval: &str) -> Self {
        self.set_flag("--backup-repo", &self.tools.repository.clone());
        self.set_flag("--backup-rpo", &format!("{}s", RPO.as_secs()));
        self.set_flag("--backup-interval", interval);
        self
    }

    pub fn members(&self) -> std::ops::Range<usize> {
        0..self.count
    }

    pub fn set_flag(&mut self, name: &str, value: &str) {
        self.members().for_each(|member| self.cluster.set_flag(member, name, value));
    }

    /// Starts a cluster with authentication but without keys and leases, and a writer.
    pub fn found(&mut self) -> Result<Writer> {
        self.cluster.restart()?;
        let client = Client::anonymous(self.cluster.client(0));
        client.clear()?;
        client.enable_auth()?;
        self.cluster.set_login("root", PASSWORD);
        Ok(self.write(History::default()))
    }

    /// Starts a writer. `history` must lead to the cluster's state.
    pub fn write(&self, history: History) -> Writer {
        Writer::start(self.members().map(|member| self.cluster.client(member).to_owned()).collect(), history)
    }

    /// Kills all members and deletes their data.
    pub fn destroy(&mut self) -> Result {
        self.cluster.kill();
        self.members().try_for_each(|member| self.cluster.wipe(member))
    }

    /// Runs `etcdutl backup restore` for one member, with the words of `request`.
    pub fn restore(&self, member: usize, request: &str) -> Result {
        run::text(self.tools.backup(&format!("restore {request}")).args(self.cluster.restore_flags(member))).map(drop)
    }

    /// Restores and starts all members, and returns their state.
    pub fn restore_all(&mut self, request: &str) -> Result<State> {
        self.members().try_for_each(|member| self.restore(member, request))?;
        self.cluster.restart()?;
        self.state()
    }

    pub fn state_of(&self, member: usize) -> Result<State> {
        Client::login(self.cluster.client(member), "root")?.state()
    }

    /// The state of all members, which must be the same.
    pub fn state(&self) -> Result<State> {
        let first = self.state_of(0)?;
        for member in self.members().skip(1) {
            expect(&format!("the state of member {member}"), &self.state_of(member)?, &first)?;
        }
        Ok(first)
    }

    /// `etcdctl` with the words of `line`, as root on one member.
    pub fn ctl(&self, member: usize, line: &str) -> Command {
        let mut command = Command::new(self.tools.dir.join("etcdctl"));
        command.args(["--endpoints", self.cluster.client(member), "--user", &format!("root:{PASSWORD}")]);
        command.args(["--dial-timeout=60s", "--command-timeout=60s"]).args(line.split_whitespace());
        command
    }

    /// Waits until `backup status` succeeds on a member.
    pub fn wait_for_backup(&self, member: usize) -> Result {
        poll(|| run::text(&mut self.ctl(member, "backup status")).map(drop))
    }

    /// Waits until `backup status` and the metric report a timeline conflict on all members, or all is well on all.
    pub fn wait_for_status(&self, is_conflict: bool) -> Result {
        for member in self.members() {
            poll(|| {
                let (code, said) = outcome(&mut self.ctl(member, "backup status"))?;
                let expected = (if is_conflict { 3 } else { 0 }, is_conflict);
                expect(&format!("backup status: {said}"), (code, said.contains("timeline conflict")), expected)?;
                let page = member::get(self.cluster.client(member), "/metrics").unwrap_or_default();
                let metric = page.lines().find(|line| line.starts_with("dolmen_backup_timeline_conflict"));
                let value = metric.and_then(|line| line.rsplit(' ').next());
                expect(&format!("the metric of member {member}"), value, Some(if is_conflict { "1" } else { "0" }))
            })?;
        }
        Ok(())
    }
}

/// Repeats an attempt that starts a program, slowly enough to leave the processors to the members.
pub fn poll<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait::until(PATIENCE, || attempt().inspect_err(|_| std::thread::sleep(Duration::from_millis(200))))
}

/// The state that a request restores, as a member without backups serves it.
pub fn restored_state(tools: &Tools, dir: &Path, request: &str) -> Result<State> {
    let mut alone = Deployment::new(tools, 1, dir)?;
    let state = alone.restore_all(request)?;
    alone.destroy().map(|()| state)
}
