//! etcd is started on the directory of a migrated member, as kubeadm may do. Afterwards Dolmen must start by itself, or
//! print ways out of which each brings the member back, and the first has all acknowledged writes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::outcome::log_entries;
use serde_json::Value;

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

/// What happens to the directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Event {
    EtcdFails,
    EtcdServes,
    EtcdDeletesSegment,
    EtcdFailsBeside(Damage),
    EtcdServesBeside(Damage),
    /// A restore of an earlier snapshot takes the place of `snap` and `wal`.
    Restore,
}

/// The file that is damaged after etcd has run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    Store,
    Log,
}

/// What a printed way out does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Keep,
    KeepAndRescue,
    KeepAndSalvage,
    ServeDatabase,
}

/// Each event on each log, with its name.
pub fn cases() -> impl Iterator<Item = (String, Log, Event)> {
    let events = [
        ("failed", Event::EtcdFails),
        ("served", Event::EtcdServes),
        ("deleted", Event::EtcdDeletesSegment),
        ("damaged-store-failed", Event::EtcdFailsBeside(Damage::Store)),
        ("damaged-store-served", Event::EtcdServesBeside(Damage::Store)),
        ("damaged-log-failed", Event::EtcdFailsBeside(Damage::Log)),
        ("damaged-log-served", Event::EtcdServesBeside(Damage::Log)),
        ("restored", Event::Restore),
    ];
    let logs = [("young", Log::Young), ("old", Log::Old)].into_iter();
    logs.flat_map(move |(age, log)| events.map(|(name, event)| (format!("{age}-{name}"), log, event)))
}

/// The exit code of a start on damaged files, and that of a salvage which is in doubt about its result.
const EXIT_DATA: i32 = 65;
const EXIT_INCOMPLETE: i32 = 3;

const TIMEOUT: Duration = Duration::from_secs(90);
/// So many values of this size fill more than a segment of the log.
const LARGE_VALUES: usize = 50;
const LARGE_VALUE_BYTES: usize = 1_400_000;

struct Case<'a> {
    cluster: Cluster,
    ledger: Ledger,
    /// The writes in `saved.db`, which lies beside the data directory.
    saved: Ledger,
    dolmen: &'a Path,
    /// The same binary, under the name that printed commands use.
    tools: &'a Path,
    /// How many copies of the data directory were made.
    copies: usize,
}

/// `writer` is the release of Dolmen that migrates the member, and runs on it before the event.
pub fn run(log: Log, event: Event, writer: &Path, dolmen: &Path, tools: &Path, dir: &Path) -> Result<String> {
    let mut case = Case::migrated(log, writer, dolmen, tools, dir)?;
    let wanted: &[Way] = match event {
        Event::EtcdFails => return case.fail(log, writer),
        Event::EtcdServes => {
            case.serve_with_etcd(log)?;
            &[Way::Keep, Way::ServeDatabase]
        }
        Event::EtcdDeletesSegment => {
            case.serve_with_etcd(log)?;
            case.outgrow_first_segment(dir)?;
            &[Way::ServeDatabase]
        }
        Event::EtcdFailsBeside(damage) => {
            case.fail_twice(&GoBinary::Etcd36.path())?;
            case.damage(damage)?;
            // On a young log, etcd has replayed some writes before it failed.
            if log == Log::Young { &[Way::KeepAndSalvage, Way::ServeDatabase] } else { &[Way::KeepAndSalvage] }
        }
        Event::EtcdServesBeside(damage) => {
            case.serve_with_etcd(log)?;
            case.cluster.stop();
            case.damage(damage)?;
            &[Way::ServeDatabase, Way::KeepAndSalvage]
        }
        Event::Restore => {
            case.restore(&format!("'{}'", GoBinary::Etcdutl.path().display()), "../saved.db")?;
            case.shell("rm -r member/snap member/wal && mv ../restored/member/* member")?;
            &[Way::KeepAndRescue, Way::ServeDatabase]
        }
    };
    case.cluster.kill();
    let ways = case.ways_out()?;
    if !ways.iter().map(|(way, _)| way).eq(wanted) {
        return Err(format!("expected {wanted:?}: {ways:#?}"));
    }
    for (way, commands) in &ways {
        case.on_copy(|case| case.follow(event, *way, commands).map_err(|why| format!("{commands:?}: {why}")))?;
    }
    Ok(format!("followed {wanted:?}"))
}

impl<'a> Case<'a> {
    /// A stopped sole member that has run etcd 3.5, and then `writer`.
    fn migrated(log: Log, writer: &Path, dolmen: &'a Path, tools: &'a Path, dir: &Path) -> Result<Self> {
        let flags = if log == Log::Old { &["--snapshot-count=5"][..] } else { &[] };
        let cluster = Cluster::start(&GoBinary::Etcd3516.build()?, 1, dir, flags)?;
        let mut case = Self { cluster, ledger: Ledger::default(), saved: Ledger::default(), dolmen, tools, copies: 0 };
        let endpoints = case.cluster.endpoints();
        case.ledger.write(&endpoints, 12)?;
        run::text(etcdctl(&endpoints).args(["snapshot", "save"]).arg(dir.join("saved.db")))?;
        case.saved = case.ledger.clone();
        // An etcd that replays this commits its database, which then has keys.
        run::text(etcdctl(&endpoints).args(["compaction", "--physical", &case.ledger.revision().to_string()]))?;
        case.cluster.stop();
        case.cluster.remove_flag(0, "--snapshot-count");
        case.start(writer)?;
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
    fn fail(&mut self, log: Log, writer: &Path) -> Result<String> {
        let mut programs = vec![past::etcd34()?.program, GoBinary::Etcd3516.path(), GoBinary::Etcd36.path()];
        programs.extend((log == Log::Old).then(|| GoBinary::Etcd37.path()));
        if writer != self.dolmen {
            // In the second loop, only the first release gets the directory as `writer` has left it.
            for program in &programs[1..] {
                self.on_copy(|case| case.starts_after(program))?;
            }
        }
        for program in &programs {
            self.starts_after(program)?;
        }
        let kept = self.shell("ls member/snap/db.unused*")?;
        if kept.lines().count() != programs.len() {
            return Err(format!("each etcd has left a database, and these are kept: {kept}"));
        }
        Ok(format!("started by itself after {} releases of etcd", programs.len()))
    }

    fn starts_after(&mut self, etcd: &Path) -> Result {
        self.fail_twice(etcd)?;
        self.on_copy(|case| {
            case.shell("dolmen utl export --data-dir . --in-place")?;
            case.serves(&GoBinary::Etcd37.path())
        })?;
        self.serves(self.dolmen).map_err(|why| format!("after {}: {why}", etcd.display()))
    }

    fn fail_twice(&mut self, etcd: &Path) -> Result {
        self.cluster.set_program(etcd);
        for _restart in 0..2 {
            self.cluster.spawn_one(0)?;
            self.cluster.ended(0)?;
        }
        Ok(())
    }

    /// Starts etcd 3.7, and writes to it.
    fn serve_with_etcd(&mut self, log: Log) -> Result {
        if log == Log::Old {
            self.shell("cp member.etcd/snap/* member/snap")?;
        }
        self.start(&GoBinary::Etcd37.path())?;
        self.ledger.write(&self.cluster.endpoints(), 5)?;
        self.check_doctor()
    }

    /// Changes a byte of the store's MANIFEST, or of an entry that Dolmen has both logged and stored.
    fn damage(&self, damage: Damage) -> Result {
        let (file, offset) = match damage {
            Damage::Store => ("member/store/MANIFEST", "16"),
            Damage::Log => ("$(ls member/wal/*.wal)", "$(grep -abom1 ledger/0014 member/wal/*.wal | cut -d: -f1)"),
        };
        self.shell(&format!("printf '?' | dd of={file} bs=1 seek={offset} conv=notrunc")).map(drop)
    }

    /// Restores `snapshot` for this member into the folder `restored` beside the data directory.
    fn restore(&self, tool: &str, snapshot: &str) -> Result {
        let (peer, members) = (self.cluster.peer(0), self.cluster.initial_cluster([0]));
        let member = format!("--name m0 --initial-advertise-peer-urls {peer} --initial-cluster {members}");
        self.shell(&format!("{tool} snapshot restore {snapshot} --data-dir ../restored {member}")).map(drop)
    }

    /// Runs the commands of a way out, and checks the member against the writes that this way has to keep.
    fn follow(&mut self, event: Event, way: Way, commands: &[String]) -> Result {
        self.shell(&commands[0])?;
        match way {
            Way::Keep | Way::ServeDatabase => {}
            Way::KeepAndRescue => {
                self.refusal(EXIT_DATA)?;
                self.shell(&commands[1])?;
            }
            Way::KeepAndSalvage => {
                self.refusal(EXIT_DATA)?;
                self.shell(&format!("{} || test $? = {EXIT_INCOMPLETE}", commands[1]))?;
                self.restore("dolmen utl", "~/salvaged.db")?;
                self.shell("rm -r member && mv ../restored/member .")?;
            }
        }
        // A database that is older than the store has the writes up to the snapshot and its compaction.
        let is_older = way == Way::ServeDatabase && matches!(event, Event::Restore | Event::EtcdFailsBeside(_));
        self.start(self.dolmen)?;
        let ledger = if is_older { &self.saved } else { &self.ledger };
        ledger.check(&self.cluster.endpoints())?;
        self.cluster.stop();
        Ok(())
    }

    /// Doctor must not pass an etcd that serves on Dolmen's files.
    fn check_doctor(&self) -> Result {
        let mut doctor = Command::new(self.tools);
        let report = run::output(doctor.args(["doctor", "-w", "json"]))?.stdout;
        let report: Value = serde_json::from_slice(&report).map_err(|error| error.to_string())?;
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

    /// Starts Dolmen, which has to refuse the directory with this exit code. Returns the last entry of its log.
    fn refusal(&mut self, wanted: i32) -> Result<Value> {
        self.cluster.set_program(self.dolmen);
        self.cluster.spawn_one(0)?;
        let (code, log) = self.cluster.ended(0)?;
        log_entries(&log).next_back().filter(|_| code == wanted).ok_or_else(|| format!("exit code {code}: {log}"))
    }

    /// The ways out in Dolmen's refusal, in their order, each with its commands.
    fn ways_out(&mut self) -> Result<Vec<(Way, Vec<String>)>> {
        let refusal = self.refusal(1)?;
        if refusal["reason"] != "data-directory" {
            return Err(format!("the refusal has another reason: {refusal}"));
        }
        let mut ways: Vec<(Way, Vec<String>)> = Vec::new();
        for command in refusal["error"].as_str().unwrap_or_default().split('`').skip(1).step_by(2) {
            let (way, mut commands) = match command.split(' ').nth(1) {
                Some(tool @ ("rescue" | "salvage")) => {
                    let keep = ways.pop().filter(|(way, _)| *way == Way::Keep);
                    let (_, commands) = keep.ok_or_else(|| format!("{tool} does not follow a move: {refusal}"))?;
                    (if tool == "rescue" { Way::KeepAndRescue } else { Way::KeepAndSalvage }, commands)
                }
                _ if command.contains("mkdir member.unused") => (Way::Keep, Vec::new()),
                _ => (Way::ServeDatabase, Vec::new()),
            };
            commands.push(command.to_owned());
            ways.push((way, commands));
        }
        Ok(ways)
    }

    /// Runs `attempt`, and puts the data directory back as it was.
    fn on_copy(&mut self, attempt: impl FnOnce(&mut Self) -> Result) -> Result {
        self.copies += 1;
        let copy = format!("copy-{}", self.copies);
        self.shell(&format!("cp -a --sparse=always . ../{copy}"))?;
        attempt(self)?;
        let data = self.cluster.data(0);
        run::remove(data)?;
        std::fs::rename(data.with_file_name(copy), data).map_err(|error| error.to_string())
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

    /// Runs a command line in the data directory, with the folder above as its home.
    fn shell(&self, line: &str) -> Result<String> {
        let programs = self.tools.parent().unwrap_or(self.tools);
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let (data, mut shell) = (self.cluster.data(0), Command::new("sh"));
        shell.args(["-c", line]).env("PATH", path).env("HOME", data.parent().unwrap_or(data));
        run::text(shell.current_dir(data))
    }
}
