//! etcd is started on the directory of a migrated member, as kubeadm may do. Afterwards Dolmen must start by itself, or
//! print commands of which each brings the member back with all acknowledged writes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::outcome::log_entries;

use super::ledger::Ledger;
use super::{etcdctl, past};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::wait;

/// Where the member's log begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Log {
    /// At its first entry, so that etcd can fill a new database from it.
    Young,
    /// After a snapshot. etcd serves only if its files from before the migration are put back.
    Old,
}

/// What etcd does on the directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Etcd {
    Fails,
    ServesBriefly,
    DeletesSegment,
}

pub const CASES: [(&str, Log, Etcd); 6] = [
    ("young-failed", Log::Young, Etcd::Fails),
    ("young-served", Log::Young, Etcd::ServesBriefly),
    ("young-deleted", Log::Young, Etcd::DeletesSegment),
    ("old-failed", Log::Old, Etcd::Fails),
    ("old-served", Log::Old, Etcd::ServesBriefly),
    ("old-deleted", Log::Old, Etcd::DeletesSegment),
];

const TIMEOUT: Duration = Duration::from_secs(90);
/// So many values of this size fill more than a segment of the log.
const LARGE_VALUES: usize = 50;
const LARGE_VALUE_BYTES: usize = 1_400_000;

struct Case<'a> {
    cluster: Cluster,
    ledger: Ledger,
    dolmen: &'a Path,
    /// The same binary, under the name that printed commands use.
    tools: &'a Path,
}

pub fn run(log: Log, etcd: Etcd, dolmen: &Path, tools: &Path, dir: &Path) -> Result<String> {
    let mut case = Case::migrated(log, dolmen, tools, dir)?;
    if etcd == Etcd::Fails {
        return case.fail(log);
    }
    if log == Log::Old {
        case.shell("cp member.etcd/snap/* member/snap")?;
    }
    case.start(&GoBinary::Etcd37.path())?;
    case.ledger.write(&case.cluster.endpoints(), 5)?;
    case.check_doctor()?;
    if etcd == Etcd::DeletesSegment {
        case.outgrow_first_segment(dir)?;
    }
    case.cluster.kill();
    let ways = case.ways_out()?;
    // Without the segment, only the database can be served.
    let wanted = if etcd == Etcd::DeletesSegment { 1 } else { 2 };
    if ways.len() != wanted {
        return Err(format!("expected {wanted} ways out: {ways:#?}"));
    }
    for way in &ways {
        case.on_copy(|case| {
            case.shell(way)?;
            case.serves(dolmen).map_err(|why| format!("after {way}: {why}"))
        })?;
    }
    Ok(format!("{wanted} ways out keep all writes"))
}

impl<'a> Case<'a> {
    /// A stopped sole member that has run etcd 3.5, and then Dolmen.
    fn migrated(log: Log, dolmen: &'a Path, tools: &'a Path, dir: &Path) -> Result<Self> {
        let flags = if log == Log::Old { &["--snapshot-count=5"][..] } else { &[] };
        let cluster = Cluster::start(&GoBinary::Etcd3516.build()?, 1, dir, flags)?;
        let mut case = Self { cluster, ledger: Ledger::default(), dolmen, tools };
        let endpoints = case.cluster.endpoints();
        case.ledger.write(&endpoints, 12)?;
        // An etcd that replays this commits its database, which then has keys.
        run::text(etcdctl(&endpoints).args(["compaction", "--physical", &case.ledger.revision().to_string()]))?;
        case.cluster.stop();
        case.cluster.remove_flag(0, "--snapshot-count");
        case.start(dolmen)?;
        // Older releases of etcd stop at the entry that sets this version.
        wait::until(TIMEOUT, || match member::get(&endpoints, "/version") {
            Some(version) if version.contains(r#""etcdcluster":"3.7.0""#) => Ok(()),
            other => Err(format!("the version is {other:?}")),
        })?;
        case.ledger.write(&endpoints, 5)?;
        case.cluster.stop();
        Ok(case)
    }

    /// After each release that fails, Dolmen starts by itself. An export, which doctor offers, also works.
    fn fail(&mut self, log: Log) -> Result<String> {
        let mut programs = vec![past::etcd34()?.program, GoBinary::Etcd3516.path(), GoBinary::Etcd36.path()];
        programs.extend((log == Log::Old).then(|| GoBinary::Etcd37.path()));
        for program in &programs {
            self.cluster.set_program(program);
            for _restart in 0..2 {
                self.cluster.spawn_one(0)?;
                self.cluster.ended(0)?;
            }
            self.on_copy(|case| {
                case.shell("dolmen utl export --data-dir . --in-place")?;
                case.serves(&GoBinary::Etcd37.path())
            })?;
            self.serves(self.dolmen).map_err(|why| format!("after {}: {why}", program.display()))?;
        }
        let kept = self.shell("ls member/snap/db.unused*")?;
        if kept.lines().count() != programs.len() {
            return Err(format!("each etcd has left a database, and these are kept: {kept}"));
        }
        Ok(format!("started by itself after {} releases of etcd", programs.len()))
    }

    /// Doctor must not pass an etcd that serves on Dolmen's files.
    fn check_doctor(&self) -> Result {
        let mut doctor = Command::new(self.tools);
        let report = run::output(doctor.args(["doctor", "-w", "json"]))?.stdout;
        let report: serde_json::Value = serde_json::from_slice(&report).map_err(|error| error.to_string())?;
        let mut findings = report["findings"].as_array().into_iter().flatten();
        if !findings.any(|finding| finding["check"] == "host.data" && finding["status"] == "fail") {
            return Err(format!("host.data does not fail: {report}"));
        }
        Ok(())
    }

    /// Writes until etcd has deleted the segment that Dolmen has written.
    fn outgrow_first_segment(&mut self, dir: &Path) -> Result {
        let (endpoints, value) = (self.cluster.endpoints(), dir.join("value"));
        run::write(&value, &"v".repeat(LARGE_VALUE_BYTES))?;
        for _ in 0..LARGE_VALUES {
            let put = r#""$0" --endpoints "$1" --command-timeout 60s put large <"$2""#;
            run::text(Command::new("sh").args(["-c", put]).arg(GoBinary::Etcdctl.path()).arg(&endpoints).arg(&value))?;
        }
        self.cluster.add_flags(&["--max-wals=1", "--snapshot-count=5"]);
        // The first start records a snapshot, and the second deletes what precedes it without waiting for a timer.
        for _ in 0..2 {
            self.cluster.stop();
            self.cluster.restart()?;
            self.ledger.write(&endpoints, 7)?;
        }
        wait::until(TIMEOUT, || self.shell("test ! -e member/wal/0000000000000000-*.wal").map(drop))
    }

    /// The commands in Dolmen's refusal.
    fn ways_out(&mut self) -> Result<Vec<String>> {
        self.cluster.set_program(self.dolmen);
        self.cluster.spawn_one(0)?;
        let (code, log) = self.cluster.ended(0)?;
        let refusal = log_entries(&log).next_back().filter(|last| code == 1 && last["reason"] == "data-directory");
        let refusal = refusal.ok_or_else(|| format!("exit code {code}: {log}"))?;
        let error = refusal["error"].as_str().unwrap_or_default();
        Ok(error.split('`').skip(1).step_by(2).map(str::to_owned).collect())
    }

    /// Runs `attempt`, and puts the data directory back as it was.
    fn on_copy(&mut self, attempt: impl FnOnce(&mut Self) -> Result) -> Result {
        self.shell("cp -a --sparse=always . ../before")?;
        attempt(self)?;
        let data = self.cluster.data(0);
        run::remove(data)?;
        std::fs::rename(data.with_file_name("before"), data).map_err(|error| error.to_string())
    }

    fn start(&mut self, program: &Path) -> Result {
        self.cluster.set_program(program);
        self.cluster.restart().map(drop)
    }

    fn serves(&mut self, program: &Path) -> Result {
        self.start(program)?;
        self.ledger.check(&self.cluster.endpoints())?;
        self.cluster.stop();
        Ok(())
    }

    /// Runs a command line in the data directory.
    fn shell(&self, line: &str) -> Result<String> {
        let programs = self.tools.parent().unwrap_or(self.tools);
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        run::text(Command::new("sh").args(["-c", line]).env("PATH", path).current_dir(self.cluster.data(0)))
    }
}
