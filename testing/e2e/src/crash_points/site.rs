//! A member just before an operation, which can be reset to that state, and what must hold for it afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use dolmen_harness::setting::Value;
use rustix::process::Signal;
use serde_json::json;

use super::operations::{Operation, Others, Victim};
use super::strace::{self, Point};
use crate::member::Cluster;
use crate::recovery::client::{items, number, text};
use crate::run::{self, Result};
use crate::wait;
use crate::world::World;

const PATIENCE: Duration = Duration::from_secs(60);
/// etcd waits for an election at each start, even alone.
const FLAGS: &[&str] = &["--heartbeat-interval=10", "--election-timeout=100"];

/// What the operator keeps in a directory of the member.
const FILES_INSIDE: [&str; 2] = ["notes.txt", "saved/snapshot.db"];
/// The endings of the operator's folders beside it.
const FOLDERS_BESIDE: [&str; 2] = ["bak", "old"];

/// Values by key, both in base64.
type Keys = BTreeMap<String, String>;

pub struct Site<'a> {
    pub world: &'a World,
    pub cluster: Cluster,
    /// The member whose files the operation changes: the last one.
    pub member: usize,
    operation: &'a Operation,
    /// All that the cluster has acknowledged.
    keys: Keys,
    saved_keys: Keys,
    /// What was beside the members' directories when they were saved.
    saved_neighbours: BTreeSet<PathBuf>,
    operators_files: Vec<PathBuf>,
}

impl<'a> Site<'a> {
    /// Makes a cluster with keys, brings it to the state before the operation, and saves that.
    pub fn new(world: &'a World, operation: &'a Operation) -> Result<Self> {
        let (count, spares) = match operation.others {
            Others::None => (1, 0),
            Others::Lost => (2, 0),
            Others::Leader => (1, 1),
        };
        let mut cluster = world.prepare_with_spares(count, spares, "cluster", FLAGS)?;
        cluster.leave_unhealthy("the member under test stays down");
        if operation.begins_on_etcd {
            cluster.set_program(&world.go_etcd());
        }
        (0..count).try_for_each(|member| cluster.spawn_one(member))?;
        let mut site = Self {
            world,
            cluster,
            member: count + spares - 1,
            operation,
            keys: Keys::new(),
            saved_keys: Keys::new(),
            saved_neighbours: BTreeSet::new(),
            operators_files: Vec::new(),
        };
        site.keys = wait::until(PATIENCE, || site.read(0, false))?;
        (0..3).try_for_each(|_| site.write().map(drop))?;
        (0..count).try_for_each(|member| site.cluster.wait_one(member))?;
        (operation.prepare)(&mut site)?;
        site.cluster.stop();
        site.cluster.set_program(&world.server);
        site.save()?;
        Ok(site)
    }

    /// The members' directories, each with the path of its copy. A mount or link is saved as a directory.
    fn copies(&self) -> Vec<(PathBuf, PathBuf)> {
        let mut dirs: Vec<PathBuf> = (0..=self.member).map(|member| self.cluster.data(member).to_owned()).collect();
        if self.world.setup.setting.has(Value::Flag) {
            dirs.extend((0..=self.member).map(|member| self.cluster.log_dir(member)));
        }
        let copy = |number: usize| self.world.scratch.tmp().join(number.to_string());
        dirs.into_iter().enumerate().map(|(number, dir)| (dir, copy(number))).collect()
    }

    /// The member's data directory, and its log directory if that is on a volume.
    fn roots(&self) -> Vec<PathBuf> {
        let mut roots = vec![self.cluster.data(self.member).to_owned()];
        roots.extend((!self.world.setup.setting.has(Value::Inside)).then(|| self.cluster.log_dir(self.member)));
        roots
    }

    fn neighbours(&self) -> BTreeSet<PathBuf> {
        let parents = self.roots().into_iter().flat_map(|root| std::fs::read_dir(root.with_file_name("")));
        parents.flatten().flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
    }

    fn save(&mut self) -> Result {
        self.copies().iter().filter(|(dir, _)| dir.exists()).try_for_each(|(dir, copy)| copy_dir(dir, copy))?;
        self.saved_keys = self.keys.clone();
        self.saved_neighbours = self.neighbours();
        Ok(())
    }

    fn reset(&mut self) -> Result {
        self.cluster.kill();
        (0..=self.member).try_for_each(|member| self.cluster.wipe(member))?;
        self.neighbours().difference(&self.saved_neighbours).try_for_each(|dir| run::remove(dir))?;
        self.copies().iter().filter(|(_, copy)| copy.exists()).try_for_each(|(dir, copy)| copy_dir(copy, dir))?;
        self.cluster.attach_log(self.member)?;
        self.cluster.set_program(&self.world.server);
        self.keys = self.saved_keys.clone();
        self.plant_operators_files()?;
        if self.operation.others == Others::Leader {
            self.cluster.spawn_one(0)?;
            self.cluster.wait_one(0)?;
        }
        Ok(())
    }

    fn plant_operators_files(&mut self) -> Result {
        let data = self.cluster.data(self.member);
        let mut dirs = vec![data.to_owned(), data.join("member"), self.cluster.log_dir(self.member)];
        dirs.retain(|dir| dir.exists() && !self.operation.needs_empty_dirs);
        dirs.extend(self.roots().iter().flat_map(|root| FOLDERS_BESIDE.map(|ending| root.with_extension(ending))));
        self.operators_files = dirs.iter().flat_map(|dir| FILES_INSIDE.map(|name| dir.join(name))).collect();
        self.operators_files.iter().try_for_each(|file| {
            run::make_dir(&file.with_file_name(""))?;
            run::write(file, &file.to_string_lossy())
        })
    }

    /// Checks that the operator's files are as they were, and that the log is still on its volume.
    pub fn check_operators_files(&self) -> Result {
        for file in &self.operators_files {
            if run::read(file)? != file.to_string_lossy() {
                return Err(format!("{} has changed", file.display()));
            }
        }
        let inside = self.cluster.data(self.member).join("member/wal");
        let identity = |dir: &Path| dir.metadata().map(|metadata| (metadata.dev(), metadata.ino())).ok();
        let is_moved = identity(&inside) != identity(&self.cluster.log_dir(self.member));
        if is_moved && !self.world.setup.setting.has(Value::Flag) {
            return Err(format!("{} no longer leads to the log's volume", inside.display()));
        }
        Ok(())
    }

    /// Runs the operation to its end, checks the result, and returns its points.
    pub fn record(&mut self) -> Result<Vec<Point>> {
        let trace = self.world.private_dir("trace")?.join("calls");
        if self.run_under(&strace::recording(&trace))? {
            return Err("the undisturbed operation was killed".to_owned());
        }
        let points = strace::points(&run::read(&trace)?, &self.world.scratch.dir);
        self.cluster.kill_one(self.member);
        let outcome = (self.operation.recoveries[0].run)(self).and_then(|()| self.check_operators_files());
        outcome.map(|()| points).map_err(|why| format!("after the undisturbed operation: {why}"))
    }

    /// Runs the operation until a point. Returns false if it has finished without getting there.
    pub fn kill_at(&mut self, point: &Point) -> Result<bool> {
        self.run_under(&strace::killing(point, &self.world.scratch.dir))
    }

    /// Resets the site, and runs the operation under a wrapper. Returns whether it was killed; otherwise it must succeed.
    fn run_under(&mut self, wrapper: &[String]) -> Result<bool> {
        self.reset()?;
        let Some(tool) = self.tool() else {
            self.cluster.spawn_under(self.member, wrapper)?;
            return match self.first_answer()? {
                None => Ok(false),
                Some((-1, _)) => Ok(true),
                Some((code, log)) => Err(format!("the member exits with {code}: {log}")),
            };
        };
        let output = run::output(Command::new(&wrapper[0]).args(&wrapper[1..]).arg(self.world.dolmen()).args(tool))?;
        if output.status.success() || output.status.signal() == Some(Signal::KILL.as_raw()) {
            return Ok(!output.status.success());
        }
        Err(format!("the command fails ({}): {}", output.status, String::from_utf8_lossy(&output.stderr)))
    }

    /// The arguments of the operation's command; `None` if it is a start.
    fn tool(&self) -> Option<Vec<String>> {
        match self.operation.victim {
            Victim::Start => None,
            Victim::Tool(arguments) => Some(arguments(self)),
        }
    }

    /// Repeats the operation's command, if it has one. Then `program` must serve all keys, also after a restart.
    /// Returns its revision.
    pub fn retry(&mut self, program: &Path) -> Result<i64> {
        // It may refuse if the first attempt had finished, which the start shows.
        let refusal = self.tool().and_then(|tool| run::text(Command::new(self.world.dolmen()).args(tool)).err());
        let context = refusal.map(|why| format!("{why}; then ")).unwrap_or_default();
        let mut serve = || self.start(program)?.map_err(|(code, log)| format!("the member exits with {code}: {log}"));
        serve().map_err(|why| format!("{context}{why}"))?;
        serve().map_err(|why| format!("at the second start, {why}"))
    }

    /// Starts `program`, which may refuse to serve. Otherwise it must have all keys, and gets one more.
    pub fn try_start(&mut self, program: &Path) -> Result {
        self.start(program).map(drop)
    }

    /// Returns the revision of a new key, or the exit code and the log of a refusal. The member is stopped afterwards.
    fn start(&mut self, program: &Path) -> Result<std::result::Result<i64, (i32, String)>> {
        self.cluster.set_program_of(self.member, program);
        self.cluster.spawn_one(self.member)?;
        if let Some(refusal) = self.first_answer()? {
            return Ok(Err(refusal));
        }
        let revision = self.write()?;
        wait::until(PATIENCE, || self.compare(&self.read(self.member, true)?))?;
        self.cluster.stop_one(self.member);
        Ok(Ok(revision))
    }

    /// Waits for the member's first answer, which must have all keys. Returns its exit code and log if it ends instead.
    fn first_answer(&mut self) -> Result<Option<(i32, String)>> {
        let answer = wait::until(PATIENCE, || {
            if self.cluster.runs(self.member) { self.read(self.member, true).map(Some) } else { Ok(None) }
        });
        match answer.map_err(|why| format!("the member does not serve: {why}: {}", self.cluster.said(self.member)))? {
            Some(found) => self.compare(&found).map(|()| None),
            None => self.cluster.ended(self.member).map(Some),
        }
    }

    fn compare(&self, found: &Keys) -> Result {
        if *found == self.keys {
            return Ok(());
        }
        let right = self.keys.iter().filter(|(key, value)| found.get(*key) == Some(value)).count();
        Err(format!("the member serves {} keys, and {right} of the {} that it should", found.len(), self.keys.len()))
    }

    fn read(&self, member: usize, is_serializable: bool) -> Result<Keys> {
        let range = json!({"key": "AA==", "range_end": "AA==", "serializable": is_serializable});
        let response = self.world.call(self.cluster.client(member), "kv/range", &range)?;
        Ok(items(&response["kvs"]).map(|pair| (text(&pair["key"]), text(&pair["value"]))).collect())
    }

    /// Writes a new key, and returns its revision.
    fn write(&mut self) -> Result<i64> {
        let key = BASE64_STANDARD.encode(format!("key{}", self.keys.len()));
        let address = self.cluster.client(if self.operation.others == Others::Leader { 0 } else { self.member });
        let response =
            wait::until(PATIENCE, || self.world.call(address, "kv/put", &json!({"key": key, "value": key})))?;
        self.keys.insert(key.clone(), key);
        Ok(number(&response["header"]["revision"]))
    }
}

fn copy_dir(from: &Path, to: &Path) -> Result {
    run::text(Command::new("cp").args(["-aLT", "--sparse=always"]).arg(from).arg(to)).map(drop)
}
