//! Migrates clusters of etcd 3.5 after a seeded sequence of added, removed and moved members, a restore, and an upgrade from
//! 3.4. After each replacement, every member must list the members as etcd did.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::wait;

use super::{Release, etcdctl};
use crate::member::{self, Cluster, free_ports};
use crate::namespaces;
use crate::run::{self, Result};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Three founders, two replacements, one that has moved, and three that are restored.
const ALL_MEMBERS: usize = 9;
/// The variable for a folder with `etcd` and `etcdctl` of 3.4.
const ETCD34: &str = "DOLMEN_ETCD34";

/// etcd 3.4, unpacked from the distribution's packages. Debian 12 has it.
pub fn etcd34() -> Result<Release> {
    let remedy = |why: String| format!("{why}; set {ETCD34} to a folder with etcd and etcdctl 3.4");
    let (given, packages) = (std::env::var_os(ETCD34), run::target().join("judges/etcd-3.4"));
    let _lock = run::lock(&packages.with_added_extension("lock"))?;
    if given.is_none() && !packages.join("usr/bin/etcd").is_file() {
        run::make_dir(&packages)?;
        let script = r#"apt-get download -qq etcd-server etcd-client; for deb in *.deb; do dpkg -x "$deb" .; done"#;
        run::text(namespaces::downloader("sh").args(["-ec", script]).current_dir(&packages)).map_err(remedy)?;
    }
    let dir = given.map_or(packages.join("usr/bin"), Into::into);
    if !run::text(Command::new(dir.join("etcd")).arg("--version")).map_err(remedy)?.contains("Version: 3.4.") {
        return Err(remedy(format!("{} has another release", dir.display())));
    }
    Ok(Release { name: "3.4", program: dir.join("etcd"), etcdutl: Some(dir.join("etcdctl")) })
}

#[derive(Clone, Copy, Debug)]
enum Event {
    ReplaceByVoter,
    ReplaceByLearner,
    Move,
    Restore,
    Upgrade,
}

/// Founds a cluster with `first`, upgrades it to `last` at some point, and then migrates it.
pub fn run(seed: u64, first: &Release, last: &Release, dolmen: &Path, dir: &Path) -> Result<String> {
    let mut state = seed;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    let mut events = [Event::ReplaceByVoter, Event::ReplaceByLearner, Event::Move, Event::Restore, Event::Upgrade];
    (1..events.len()).for_each(|at| events.swap(at, below(at + 1)));
    // Without raft snapshots, all changes since the restore have to be replayed.
    let snapshots = seed.is_multiple_of(2);
    let what = format!("etcd {} to {}, {events:?}, raft snapshots: {snapshots}", first.name, last.name);

    let mut flags = vec!["--pre-vote", "--strict-reconfig-check=false"];
    flags.extend(snapshots.then_some("--snapshot-count=50"));
    let mut cluster = Cluster::prepare(&first.program, &free_ports(3 * ALL_MEMBERS)?, dir, &flags, None)?;
    cluster.set_timeout(TIMEOUT);
    let mut past = Past { dir, release: first, snapshots, cluster, members: Vec::new(), unused: 0..ALL_MEMBERS };
    past.members = (0..3).map(|_| past.new_member()).collect();
    past.start_all()?;
    for event in events {
        past.write(below(80) + 1)?;
        past.members.rotate_left(below(3));
        match event {
            Event::ReplaceByVoter => past.replace(false),
            Event::ReplaceByLearner => past.replace(true),
            Event::Move => past.relocate(),
            Event::Restore => past.restore(),
            Event::Upgrade => past.upgrade(last),
        }
        .map_err(|why| format!("{what}: {event:?}: {why}"))?;
    }
    past.migrate(dolmen).map_err(|why| format!("{what}: {why}"))?;
    Ok(format!("past {seed}: {what}: the same members and keys"))
}

struct Past<'a> {
    dir: &'a Path,
    release: &'a Release,
    snapshots: bool,
    /// Also has the former and the future members.
    cluster: Cluster,
    /// The numbers in `cluster` of the current members. Methods take a place in this list.
    members: Vec<usize>,
    unused: Range<usize>,
}

impl<'a> Past<'a> {
    fn new_member(&mut self) -> usize {
        self.unused.next().expect("each event happens once")
    }

    fn client(&self, at: usize) -> &str {
        self.cluster.client(self.members[at])
    }

    fn ctl(&self, at: usize, line: &str) -> Result<String> {
        wait::until(TIMEOUT, || run::text(etcdctl(self.client(at)).args(line.split(' '))))
    }

    fn set_initial_cluster(&mut self, at: usize) {
        let all = self.cluster.initial_cluster(self.members.iter().copied());
        self.cluster.set_flag(self.members[at], "--initial-cluster", &all);
    }

    fn spawn(&mut self, at: usize, program: &Path, state: &str) -> Result {
        self.set_initial_cluster(at);
        self.cluster.set_flag(self.members[at], "--initial-cluster-state", state);
        self.cluster.set_program_of(self.members[at], program);
        self.cluster.spawn_one(self.members[at])
    }

    fn stop(&mut self, at: usize) -> Result {
        self.cluster.terminate(self.members[at])
    }

    fn wait(&mut self) -> Result {
        self.members.iter().try_for_each(|member| self.cluster.wait_one(*member))
    }

    fn start_all(&mut self) -> Result {
        (0..3).try_for_each(|at| self.spawn(at, &self.release.program, "new"))?;
        self.wait()
    }

    fn restart(&mut self, at: usize, program: &Path) -> Result {
        self.stop(at)?;
        self.spawn(at, program, "existing")?;
        self.wait()
    }

    /// Makes at least `count` puts through the third member.
    fn write(&self, count: usize) -> Result {
        const WRITERS: usize = 16;
        let client = self.client(2);
        let put = || match member::post(client, "/v3/kv/put", r#"{"key":"aw=="}"#) {
            Some(answer) if answer.contains("revision") => Ok(()),
            other => Err(format!("a put: {other:?}")),
        };
        std::thread::scope(|scope| {
            let write = || (0..count.div_ceil(WRITERS)).try_for_each(|_| wait::until(TIMEOUT, put));
            let writers: Vec<_> = (0..WRITERS).map(|_| scope.spawn(write)).collect();
            writers.into_iter().try_for_each(|writer| writer.join().map_err(|_| "a writer panicked")?)
        })
    }

    fn id(&self, at: usize) -> Result<String> {
        let list = self.ctl(1, "member list")?;
        let line = list.lines().find(|line| line.contains(&format!("{},", self.cluster.peer(self.members[at]))));
        Ok(line.and_then(|line| line.split(',').next()).ok_or(format!("a member is missing in {list}"))?.to_owned())
    }

    /// Waits until all members have applied what is committed.
    fn settle(&self) -> Result {
        (0..self.members.len()).try_for_each(|at| self.ctl(at, "get k").map(drop))
    }

    fn replace(&mut self, by_learner: bool) -> Result {
        let new = self.new_member();
        self.ctl(1, &format!("member add m{new} --peer-urls={} --learner={by_learner}", self.cluster.peer(new)))?;
        self.settle()?;
        self.members.push(new);
        self.spawn(3, &self.release.program, "existing")?;
        if by_learner {
            self.ctl(1, &format!("member promote {}", self.id(3)?))?;
        }
        self.wait()?;
        let old = self.id(0)?;
        self.stop(0)?;
        self.members.remove(0);
        self.wait()?;
        self.ctl(0, &format!("member remove {old}"))?;
        self.settle()
    }

    /// Gives the first member another name and other URLs.
    fn relocate(&mut self) -> Result {
        let (id, new) = (self.id(0)?, self.new_member());
        self.stop(0)?;
        self.ctl(1, &format!("member update {id} --peer-urls={}", self.cluster.peer(new)))?;
        std::fs::rename(self.cluster.data(self.members[0]), self.cluster.data(new)).map_err(|it| it.to_string())?;
        self.members[0] = new;
        self.restart(0, &self.release.program)
    }

    fn restore(&mut self) -> Result {
        run::text(etcdctl(self.client(0)).args(["snapshot", "save", "saved.db"]).current_dir(self.dir))?;
        self.cluster.kill();
        self.members = (0..3).map(|_| self.new_member()).collect();
        let tool = self.release.etcdutl.as_ref().ok_or("no tool to restore with")?;
        for at in 0..3 {
            self.set_initial_cluster(at);
            let flags = self.cluster.restore_flags(self.members[at]);
            run::text(Command::new(tool).current_dir(self.dir).args(["snapshot", "restore", "saved.db"]).args(flags))?;
        }
        self.start_all()
    }

    fn upgrade(&mut self, to: &'a Release) -> Result {
        self.release = to;
        (0..3).try_for_each(|at| self.restart(at, &to.program))?;
        wait::until(TIMEOUT, || match member::get(self.client(0), "/version") {
            Some(page) if page.contains(r#""3.5.0""#) => Ok(()),
            other => Err(format!("the cluster version is not raised: {other:?}")),
        })
    }

    /// The fields of the key that [`Past::write`] puts.
    fn key(&self, at: usize) -> Result<Vec<String>> {
        let fields = self.ctl(at, "get k -w fields")?;
        Ok(fields.lines().skip_while(|line| !line.starts_with(r#""Key""#)).map(str::to_owned).collect())
    }

    fn migrate(&mut self, dolmen: &Path) -> Result {
        self.settle()?;
        let listed = self.ctl(2, "member list")?;
        self.stop(0)?;
        self.write(150)?;
        if self.snapshots {
            // After a restart, etcd has no entries before its last raft snapshot, and must send the first member a snapshot.
            self.cluster.kill();
            (1..3).try_for_each(|at| self.spawn(at, &self.release.program, "existing"))?;
            (1..3).try_for_each(|at| self.cluster.wait_one(self.members[at]))?;
        }
        let expected = (listed, self.key(2)?);
        for at in 0..3 {
            self.restart(at, dolmen)?;
            for (asked, number) in self.members.iter().enumerate() {
                let found = (self.ctl(asked, "member list")?, self.key(asked)?);
                if found != expected {
                    return Err(format!("after replacement {at}, m{number} has {found:?}, not {expected:?}"));
                }
            }
        }
        let metrics = member::get(self.client(0), "/metrics").unwrap_or_default();
        if self.snapshots && metrics.contains("\ndolmen_snapshots_installed_total 0") {
            return Err("the first member has caught up without a snapshot".into());
        }
        self.cluster.check_health()?;
        self.cluster.leave_unhealthy("one member stays down");
        // The other two must be a quorum.
        self.stop(1)?;
        self.write(1)
    }
}
