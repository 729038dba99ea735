//! Grows a cluster from one member to three and shrinks it to another single one during writes, and checks that removed
//! members stop.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::Cluster;
use crate::run::Result;
use crate::world::TENANT_KEYS;

const THRESHOLD: &str =
    "1 -> 3 -> 1 under writes: learners promoted, one removed while away and replaced, no acknowledged put lost";

/// Growing and shrinking with Dolmen members.
pub const SCENARIO: Scenario =
    Scenario { name: "growing", threshold: THRESHOLD, quick: true, run: |world| run(world, None, None) };

/// Dolmen members that join a cluster of Go etcd.
pub const INTO_GO: Scenario = Scenario {
    name: "growing-into-go",
    threshold: "the same, where Dolmen's members join one of Go's etcd 3.6",
    quick: true,
    run: |world| run(world, Some(GoBinary::Etcd36.build()?), None),
};

/// A Go member that joins a cluster of Dolmen.
pub const WITH_GO: Scenario = Scenario {
    name: "growing-with-go",
    threshold: "the same, where one of Go's etcd 3.7 joins Dolmen's members",
    quick: false,
    run: |world| run(world, None, Some(GoBinary::Etcd37.build()?)),
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// `first` and `second`: the programs of members 0 and 1, if not Dolmen.
fn run(world: &World, first: Option<PathBuf>, second: Option<PathBuf>) -> Result<String> {
    let mut growing = Growing { world, cluster: world.prepare_with_spares(1, 2, "cluster", &["--log-level=warn"])? };
    let programs: [(usize, Option<PathBuf>); 2] = [(0, first), (1, second)];
    for (member, program) in &programs {
        if let Some(program) = program {
            growing.cluster.set_program_of(*member, program);
        }
    }
    growing.cluster.spawn_one(0)?;
    growing.cluster.wait_one(0)?;

    let (endpoints, stop, written) = (growing.cluster.endpoints(), AtomicBool::new(false), AtomicUsize::new(0));
    let changed = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let next = written.load(Ordering::Relaxed);
                // A failed put may have been applied; it is repeated.
                if world.ctl_as_caller(&endpoints, &["put", &format!("{TENANT_KEYS}{next:05}"), "v"]).is_ok() {
                    written.store(next + 1, Ordering::Relaxed);
                }
            }
        });
        let changed = growing.grow_and_shrink();
        stop.store(true, Ordering::Relaxed);
        changed
    });
    changed?;
    let written = written.into_inner();
    let found = world.ctl_as_caller(growing.cluster.client(2), &["get", TENANT_KEYS, "--prefix", "--keys-only"])?;
    let found = found.lines().filter(|line| !line.is_empty()).count();
    // The last put may have been applied without an acknowledgement.
    if found < written { Err(format!("{found} of {written} puts are there")) } else { Ok(format!("{written} puts")) }
}

struct Growing<'a> {
    world: &'a World,
    cluster: Cluster,
}

impl Growing<'_> {
    fn grow_and_shrink(&mut self) -> Result {
        self.join(1, &[0, 1])?;
        self.join(2, &[0, 1, 2])?;
        // This member is stopped during its removal, and must be told afterwards.
        let id = self.id(1)?;
        self.cluster.stop_one(1);
        self.member(0, &["remove", &id])?;
        self.cluster.spawn_one(1)?;
        self.told(1)?;
        self.cluster.wipe(1)?;
        self.join(1, &[0, 1, 2])?;
        // These are running, and one of them may be the leader.
        for member in [0, 1] {
            let id = self.id(member)?;
            self.member(2, &["remove", &id])?;
            self.told(member)?;
        }
        self.cluster.wait_one(2)
    }

    /// Adds an empty member as a learner, as `kubeadm join` does, and promotes it.
    fn join(&mut self, member: usize, all: &[usize]) -> Result {
        let (name, peer) = (format!("m{member}"), format!("--peer-urls={}", self.cluster.peer(member)));
        self.member(0, &["add", &name, "--learner", &peer])?;
        self.cluster.set_flag(member, "--initial-cluster", &self.cluster.initial_cluster(all.iter().copied()));
        self.cluster.set_flag(member, "--initial-cluster-state", "existing");
        self.cluster.spawn_one(member)?;
        let begin = Instant::now();
        while !self.list(0)?.contains(&format!("started, {name},")) {
            if !self.cluster.runs(member) || begin.elapsed() > TIMEOUT {
                return Err(format!("{name} does not join: {}", self.cluster.said(member)));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let id = self.id(member)?;
        self.member(0, &["promote", &id])?;
        self.cluster.wait_one(member)
    }

    /// Checks that a removed member ends by itself and reports the reason.
    fn told(&mut self, member: usize) -> Result {
        let (code, said) = self.cluster.ended(member)?;
        let words = "the member has been permanently removed from the cluster";
        // A Go member may be told before it serves clients.
        let ended_well = code == 0 || code == 1 && said.contains("server is stopping");
        if ended_well && said.contains(words) { Ok(()) } else { Err(format!("m{member} ended with {code}: {said}")) }
    }

    fn list(&self, asked: usize) -> Result<String> {
        self.world.ctl(self.cluster.client(asked), &["member", "list"])
    }

    fn id(&self, member: usize) -> Result<String> {
        let (list, peer) = (self.list(2).or_else(|_| self.list(0))?, self.cluster.peer(member));
        let line = list.lines().find(|line| line.contains(peer)).ok_or(format!("{peer} is not in {list}"))?;
        Ok(line.split(',').next().unwrap_or_default().to_owned())
    }

    /// Runs `etcdctl member`, and repeats it until the cluster is ready: members have to be connected for five seconds.
    fn member(&self, asked: usize, arguments: &[&str]) -> Result {
        let begin = Instant::now();
        let arguments: Vec<&str> = ["member"].iter().chain(arguments).copied().collect();
        while let Err(why) = self.world.ctl(self.cluster.client(asked), &arguments) {
            if begin.elapsed() > TIMEOUT {
                return Err(format!("{arguments:?}: {why}"));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }
}
