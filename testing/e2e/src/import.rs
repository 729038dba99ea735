//! Moves data between etcd and Dolmen: random data directories from three releases of etcd are imported, restored,
//! exported, and replaced member by member under load. The results must have etcd's hash at every revision, and the
//! same member ids.

mod kept;
mod ledger;
mod past;
mod restores;
mod state;
mod swap;
mod v2;
mod ways_out;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::go::{self, GoBinary};
use crate::member::{Cluster, Restored};
use crate::run::{self, Result, Scratch};
use crate::runner::Test;
use crate::{options, upgrade};

use state::{Auth, kept_buckets};
pub use state::{State, etcdctl};

/// A part that runs once per release: gets Dolmen's server and tools, and a folder to create.
type Part = fn(&Release, &Path, &Path, &Path) -> Result<String>;

/// The releases whose data is imported, the newest first: the name, the server, and its `etcdutl`.
pub const RELEASES: [(&str, GoBinary, Option<GoBinary>); 3] = [
    ("3.7.5", GoBinary::Etcd37, Some(GoBinary::Etcdutl)),
    ("3.6.18", GoBinary::Etcd36, None),
    ("3.5.16", GoBinary::Etcd3516, Some(GoBinary::Etcdutl3516)),
];
const OLDEST: usize = RELEASES.len() - 1;

/// A release of etcd whose data is imported.
pub struct Release {
    pub name: &'static str,
    pub program: PathBuf,
    /// The `etcdutl` of the same release, if available.
    etcdutl: Option<PathBuf>,
}

/// Builds one of [`RELEASES`].
pub fn release(index: usize) -> Result<Release> {
    let (name, server, tool) = RELEASES[index];
    Release::build(name, server, tool)
}

impl Release {
    fn build(name: &'static str, server: GoBinary, tool: Option<GoBinary>) -> Result<Self> {
        Ok(Self { name, program: server.build()?, etcdutl: tool.map(GoBinary::build).transpose()? })
    }
}

/// Exports a Dolmen member for etcd.
fn export(tools: &Path, from: &Path, to: &Path, version: Option<&str>) -> Result {
    let mut export = Command::new(tools);
    export.args(["utl", "export", "--data-dir"]).arg(from).arg("--to").arg(to);
    if let Some(version) = version {
        export.args(["--target-version", version]);
    }
    run::text(&mut export).map(|_| ())
}

/// The server of etcd 3.4.
pub fn etcd34() -> Result<std::path::PathBuf> {
    Ok(past::etcd34()?.program)
}

/// Random databases; `kept`: features that those lack; `swap`; `past`: clusters whose members have changed; `v2`;
/// `restores` by each of etcd's tools; and the `ways-out` after etcd was started on Dolmen's files.
pub fn tests() -> Vec<Test> {
    let (databases, pasts) = if options::QUICK.is_set() { (6, 6) } else { (50, 24) };
    let mut tests = vec![test("v2", |dolmen, tools, dir| v2::run(&release(OLDEST)?, dolmen, tools, dir))];
    for (name, tool) in restores::TOOLS {
        tests.push(test(&format!("restores::{name}"), move |dolmen, _, dir| restores::run(tool, dolmen, dir)));
    }
    for (name, log, event) in ways_out::cases() {
        tests.push(test(&format!("ways-out::current::{name}"), move |dolmen, tools, dir| {
            ways_out::run(log, event, dolmen, dolmen, tools, dir)
        }));
        let on_earlier = test(&format!("ways-out::earlier::{name}"), move |dolmen, tools, dir| {
            let folder = dir.with_file_name("earlier");
            run::make_dir(&folder)?;
            let writer = folder.join("etcd");
            run::place(&upgrade::previous_server()?, &writer)?;
            ways_out::run(log, event, &writer, dolmen, tools, dir)
        });
        // It runs alone, because it may compile the earlier release.
        tests.extend((!options::QUICK.is_set()).then(|| on_earlier.alone()));
    }
    for seed in 0..databases {
        tests.push(test(&format!("databases::{seed}"), move |dolmen, tools, dir| database(seed, dolmen, tools, dir)));
    }
    for seed in 0..pasts {
        tests.push(test(&format!("past::{seed}"), move |dolmen, _, dir| changed_members(seed, dolmen, dir)));
    }
    for (index, (version, ..)) in RELEASES.iter().enumerate() {
        let parts: [(&str, Part); 2] = [("kept", kept::kept), ("swap", swap::swap)];
        tests.extend(parts.map(|(name, part)| {
            test(&format!("{name}::{version}"), move |dolmen, tools, dir| part(&release(index)?, dolmen, tools, dir))
        }));
    }
    tests
}

/// `scenario` takes Dolmen's server and tools, and a folder to create.
fn test(name: &str, scenario: impl FnOnce(&Path, &Path, &Path) -> Result<String> + Send + 'static) -> Test {
    Test::measuring(format!("import::{name}"), |server| {
        go::build(&[GoBinary::Etcdctl, GoBinary::Etcdutl, GoBinary::Etcd37, GoBinary::Etcd36, GoBinary::Randomdb])?;
        let scratch = Scratch::new("import")?;
        let [dolmen, tools, dir] = ["etcd", "dolmen", "data"].map(|name| scratch.dir.join(name));
        run::place(server, &dolmen)?;
        run::place(server, &tools)?;
        scenario(&dolmen, &tools, &dir)
    })
}

fn database(seed: usize, dolmen: &Path, tools: &Path, dir: &Path) -> Result<String> {
    let release = &release(seed % RELEASES.len())?;
    let members = if seed % 4 == 3 { 3 } else { 1 };
    // Two of three databases per release come from killed members, whose log is ahead of the database.
    let killed = !(seed / RELEASES.len()).is_multiple_of(3);
    println!("etcd {}, {members} members", release.name);
    Case { dir: dir.to_owned(), release, dolmen, tools, seed: seed as u64, members, killed }.run()
}

fn changed_members(seed: u64, dolmen: &Path, dir: &Path) -> Result<String> {
    let last = match seed % 3 {
        2 => Release::build("3.5.37", GoBinary::Etcd35, Some(GoBinary::Etcdutl35))?,
        _ => release(OLDEST)?,
    };
    let first = if seed % 4 == 3 { &last } else { &past::etcd34()? };
    past::run(seed, first, &last, dolmen, dir)
}

/// A random database to import, restore and export.
struct Case<'a> {
    dir: PathBuf,
    release: &'a Release,
    /// The server, named `etcd`.
    dolmen: &'a Path,
    /// The same binary, for its tools.
    tools: &'a Path,
    seed: u64,
    members: usize,
    killed: bool,
}

impl Case<'_> {
    fn run(&self) -> Result<String> {
        run::make_dir(&self.dir)?;
        // Some have short snapshot intervals, so that the log contains snapshot marks with entries after them.
        let interval = format!("--snapshot-count={}", [100_000, 150, 700][self.seed as usize % 3]);
        let mut cluster =
            Cluster::start(&self.release.program, self.members, &self.dir.join("cluster"), &[interval.as_str()])?;
        let mut fill = Command::new(GoBinary::Randomdb.path());
        fill.args(["--endpoints", &cluster.endpoints(), "--seed", &self.seed.to_string()]);
        fill.arg("--ops").arg((300 + 97 * (self.seed % 20)).to_string());
        if self.members == 3 && self.seed % 8 == 3 {
            fill.args(["--learner", "http://127.0.0.1:1"]);
        }
        let filled = run::text(&mut fill)?;
        let endpoints = cluster.endpoints();
        let (theirs, auth) = (State::of(&endpoints)?, Auth::of_as(&endpoints, None)?);
        let snapshot = self.dir.join("snapshot.db");
        // A snapshot is requested from exactly one member.
        let one = endpoints.split(',').next().unwrap_or_default();
        let mut save = Command::new(GoBinary::Etcdctl.path());
        run::text(save.args(["--endpoints", one, "snapshot", "save"]).arg(&snapshot))?;
        if self.killed {
            cluster.kill()
        } else {
            cluster.stop()
        }

        cluster.set_program(self.dolmen);
        let imported = cluster.restart()?;
        theirs.expect("imported", &State::of(&endpoints)?)?;
        // Restarts once more, from Dolmen's own files only.
        cluster.kill();
        cluster.restart()?;
        theirs.expect("started again", &State::of(&endpoints)?)?;
        cluster.stop();

        for member in 0..self.members {
            let (data, ours) = (cluster.data(member).to_owned(), cluster.data(member).with_extension("ours"));
            std::fs::rename(&data, &ours).map_err(|error| error.to_string())?;
        }
        // By now the cluster has version 3.7, whatever release it came from.
        for (version, binary) in [(None, GoBinary::Etcd37), (Some("3.6"), GoBinary::Etcd36)] {
            let what = format!("exported for etcd {}", version.unwrap_or("3.7"));
            for member in 0..self.members {
                let (data, ours) = (cluster.data(member).to_owned(), cluster.data(member).with_extension("ours"));
                if data.exists() {
                    run::remove(&data)?;
                }
                export(self.tools, &ours, &data, version)?;
                let original = kept_buckets(self.tools, &ours.join("member.etcd/snap/db"))?;
                let exported = kept_buckets(self.tools, &data.join("member/snap/db"))?;
                if original != exported {
                    return Err(format!("{what}: buckets were {original:?}, are {exported:?}"));
                }
            }
            cluster.set_program(&binary.path());
            cluster.restart()?;
            theirs.expect(&what, &State::of(&endpoints)?)?;
            auth.expect(&what, &Auth::of_as(&endpoints, None)?)?;
            cluster.stop();
        }

        let ours = || {
            let mut tool = Command::new(self.tools);
            tool.arg("utl");
            tool
        };
        let etcd37 = GoBinary::Etcd37.path();
        self.restore("ours-theirs", ours(), &snapshot, &self.release.program, &theirs)?;
        if self.release.program != etcd37 {
            self.restore("ours-newest", ours(), &snapshot, &etcd37, &theirs)?;
        }
        self.restore("newest-ours", Command::new(GoBinary::Etcdutl.path()), &snapshot, self.dolmen, &theirs)?;
        if let Some(tool) = self.release.etcdutl.as_ref().filter(|tool| **tool != GoBinary::Etcdutl.path()) {
            self.restore("theirs-ours", Command::new(tool), &snapshot, self.dolmen, &theirs)?;
        }
        Ok(format!(
            "etcd {}, {} members, {}: {}; imported in {} ms; import, export for 3.7 and 3.6, restores: hash {}",
            self.release.name,
            self.members,
            if self.killed { "killed" } else { "stopped" },
            filled.trim(),
            imported.as_millis(),
            theirs.hash()
        ))
    }

    /// Restores a snapshot with one side's tool, and starts the other side's server.
    fn restore(&self, name: &str, mut tool: Command, snapshot: &Path, program: &Path, theirs: &State) -> Result {
        let data = self.dir.join(format!("{name}.etcd"));
        let restored = Restored::new()?;
        tool.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(&data);
        tool.args(["--name", &restored.name, "--initial-advertise-peer-urls", &restored.peer]);
        tool.arg(format!("--initial-cluster={}={}", restored.name, restored.peer));
        run::text(&mut tool)?;
        let mut cluster = Cluster::start_on(program, &data, &restored)?;
        let found = State::of(&cluster.endpoints())?;
        cluster.stop();
        // The members are new, but the keys must be the same.
        theirs.expect_keys(&run::shown(&tool), &found)
    }
}
