//! Migrates clusters of etcd 3.5 after a seeded sequence of added, removed and moved members, a restore, and an upgrade from
//! 3.4. After each replacement, every member must list the members as etcd did.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::process::Process;
use dolmen_harness::wait;

use super::{Release, etcdctl};
use crate::member::{self, free_ports};
use crate::namespaces;
use crate::run::{self, Result};

const TIMEOUT: Duration = Duration::from_secs(90);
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

    run::make_dir(dir)?;
    let members = (0..3).map(|_| Member::new()).collect::<Result<_>>()?;
    let mut cluster = Cluster { dir, release: first, snapshots, members };
    cluster.start_all()?;
    for event in events {
        cluster.write(below(80) + 1)?;
        cluster.members.rotate_left(below(3));
        match event {
            Event::ReplaceByVoter => cluster.replace(false),
            Event::ReplaceByLearner => cluster.replace(true),
            Event::Move => cluster.relocate(),
            Event::Restore => cluster.restore(),
            Event::Upgrade => cluster.upgrade(last),
        }
        .map_err(|why| format!("{what}: {event:?}: {why}"))?;
    }
    cluster.migrate(dolmen).map_err(|why| format!("{what}: {why}"))?;
    Ok(format!("past {seed}: {what}: the same members and keys"))
}

struct Member {
    name: String,
    client: String,
    peer: String,
    process: Option<Process>,
}

impl Member {
    fn new() -> Result<Self> {
        let ports = free_ports(2)?;
        let (client, peer) = (format!("127.0.0.1:{}", ports[0]), format!("http://127.0.0.1:{}", ports[1]));
        Ok(Self { name: format!("m{}", ports[0]), client, peer, process: None })
    }

    fn ctl(&self, line: &str) -> Result<String> {
        wait::until(TIMEOUT, || run::text(etcdctl(&self.client).args(line.split(' '))))
    }

    fn stop(&mut self) -> Result {
        self.process.take().map_or(Ok(()), |mut process| process.stop(TIMEOUT).map(drop))
    }

    fn wait(&mut self) -> Result {
        self.process.as_mut().ok_or("not started")?.wait_until(TIMEOUT, || member::healthy(&self.client))
    }
}

struct Cluster<'a> {
    dir: &'a Path,
    release: &'a Release,
    snapshots: bool,
    members: Vec<Member>,
}

impl<'a> Cluster<'a> {
    /// `program` with the flags that identify a member.
    fn command(&self, at: usize, program: &Path, words: &[&str]) -> Command {
        let all: Vec<String> = self.members.iter().map(|it| format!("{}={}", it.name, it.peer)).collect();
        let (Member { name, peer, .. }, mut command) = (&self.members[at], Command::new(program));
        command.current_dir(self.dir).args(words).args(["--name", name, "--data-dir", name]);
        command.args(["--initial-advertise-peer-urls", peer, "--initial-cluster", &all.join(",")]);
        command
    }

    fn spawn(&mut self, at: usize, program: &Path, state: &str) -> Result {
        let mut command = self.command(at, program, &["--initial-cluster-state", state, "--pre-vote"]);
        let member = &mut self.members[at];
        let url = format!("http://{}", member.client);
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &member.peer, "--strict-reconfig-check=false"]);
        command.args(self.snapshots.then_some("--snapshot-count=50"));
        member.process = Some(Process::spawn(&mut command, &self.dir.join(format!("{}.log", member.name)))?);
        Ok(())
    }

    fn wait(&mut self) -> Result {
        self.members.iter_mut().try_for_each(Member::wait)
    }

    fn start_all(&mut self) -> Result {
        (0..3).try_for_each(|at| self.spawn(at, &self.release.program, "new"))?;
        self.wait()
    }

    fn restart(&mut self, at: usize, program: &Path) -> Result {
        self.members[at].stop()?;
        self.spawn(at, program, "existing")?;
        self.wait()
    }

    /// Makes at least `count` puts through the third member.
    fn write(&self, count: usize) -> Result {
        const WRITERS: usize = 16;
        let client = &self.members[2].client;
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
        let list = self.members[1].ctl("member list")?;
        let line = list.lines().find(|line| line.contains(&format!("{},", self.members[at].peer)));
        Ok(line.and_then(|line| line.split(',').next()).ok_or(format!("a member is missing in {list}"))?.to_owned())
    }

    /// Waits until all members have applied what is committed.
    fn settle(&self) -> Result {
        self.members.iter().try_for_each(|member| member.ctl("get k").map(drop))
    }

    fn replace(&mut self, by_learner: bool) -> Result {
        let new = Member::new()?;
        self.members[1].ctl(&format!("member add {} --peer-urls={} --learner={by_learner}", new.name, new.peer))?;
        self.settle()?;
        self.members.push(new);
        self.spawn(3, &self.release.program, "existing")?;
        if by_learner {
            self.members[1].ctl(&format!("member promote {}", self.id(3)?))?;
        }
        self.wait()?;
        let old = self.id(0)?;
        self.members.remove(0).stop()?;
        self.wait()?;
        self.members[0].ctl(&format!("member remove {old}"))?;
        self.settle()
    }

    /// Gives the first member another name and other URLs.
    fn relocate(&mut self) -> Result {
        let (id, new) = (self.id(0)?, Member::new()?);
        self.members[0].stop()?;
        self.members[1].ctl(&format!("member update {id} --peer-urls={}", new.peer))?;
        std::fs::rename(self.dir.join(&self.members[0].name), self.dir.join(&new.name)).map_err(|it| it.to_string())?;
        self.members[0] = new;
        self.restart(0, &self.release.program)
    }

    fn restore(&mut self) -> Result {
        run::text(etcdctl(&self.members[0].client).args(["snapshot", "save", "saved.db"]).current_dir(self.dir))?;
        self.members = (0..3).map(|_| Member::new()).collect::<Result<_>>()?;
        let tool = self.release.etcdutl.as_ref().ok_or("no tool to restore with")?;
        for at in 0..3 {
            run::text(&mut self.command(at, tool, &["snapshot", "restore", "saved.db"]))?;
        }
        self.start_all()
    }

    fn upgrade(&mut self, to: &'a Release) -> Result {
        self.release = to;
        (0..3).try_for_each(|at| self.restart(at, &to.program))?;
        wait::until(TIMEOUT, || match member::get(&self.members[0].client, "/version") {
            Some(page) if page.contains(r#""3.5.0""#) => Ok(()),
            other => Err(format!("the cluster version is not raised: {other:?}")),
        })
    }

    fn migrate(&mut self, dolmen: &Path) -> Result {
        self.settle()?;
        let listed = self.members[2].ctl("member list")?;
        self.members[0].stop()?;
        self.write(150)?;
        if self.snapshots {
            // After a restart, etcd has no entries before its last raft snapshot, and must send the first member a snapshot.
            self.members[1..].iter_mut().for_each(|member| member.process = None);
            (1..3).try_for_each(|at| self.spawn(at, &self.release.program, "existing"))?;
            self.members[1..].iter_mut().try_for_each(Member::wait)?;
        }
        let key = |member: &Member| -> Result<Vec<String>> {
            let fields = member.ctl("get k -w fields")?;
            Ok(fields.lines().skip_while(|line| !line.starts_with(r#""Key""#)).map(str::to_owned).collect())
        };
        let expected = (listed, key(&self.members[2])?);
        for at in 0..3 {
            self.restart(at, dolmen)?;
            for member in &self.members {
                let found = (member.ctl("member list")?, key(member)?);
                if found != expected {
                    return Err(format!("after replacement {at}, {} has {found:?}, not {expected:?}", member.name));
                }
            }
        }
        let metrics = member::get(&self.members[0].client, "/metrics").unwrap_or_default();
        if self.snapshots && metrics.contains("\ndolmen_snapshots_installed_total 0") {
            return Err("the first member has caught up without a snapshot".into());
        }
        // The other two must be a quorum.
        self.members[1].stop()?;
        self.write(1)
    }
}
