//! The check with which a cluster ends: its members have compared themselves, none reports a fault, and doctor has no failure.
//!
//! Within [`with_health_checks`], a cluster of several members makes the check when it is dropped, if the server under test
//! still runs on one of them. A scenario that leaves a fault on purpose calls [`Cluster::leave_unhealthy`].

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Cluster, Member, get};
use crate::run::{self, Result};
use crate::wait;

/// How long members may take to compare themselves, and to notice that a fault has ended.
const PATIENCE: Duration = Duration::from_secs(90);
/// Between two attempts, which must leave the processors to the members.
const PAUSE: Duration = Duration::from_millis(200);
/// In this time, a release that does not count its comparisons has made three. It confirms a difference after two.
const THREE_COMPARISONS: Duration = Duration::from_secs(7);

const COMPARISONS: &str = "dolmen_comparisons_total";
const SUBJECTS: [&str; 3] = ["entries", "revision", "keys"];
/// What Dolmen and etcd log when they have found a difference.
const INCONSISTENCY: &str = "found data inconsistency";
/// The conditions that no healthy member has. The others are warnings, or tell of the past.
const FAULTS: [&str; 11] = [
    "Starting",
    "NoLeader",
    "Alarm",
    "Damage",
    "TimelineConflict",
    "SyncStalled",
    "WritesStalled",
    "DiskFull",
    "DataRemoved",
    "CertificateExpired",
    "PeerUnreachable",
];
/// The checks of doctor that judge the speed of the machine that runs the tests.
const OF_THIS_MACHINE: [&str; 2] = ["machine.fsync", "consensus.round_trip"];

/// The server under test.
struct Server {
    path: PathBuf,
    /// Members run copies and links under other names, which have this length too.
    len: u64,
}

static SERVER: OnceLock<Server> = OnceLock::new();
/// Of the clusters that have been dropped.
static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs the one scenario of this process, and checks each of its clusters at that cluster's end.
///
/// # Errors
/// The scenario's own, or else those of the checks.
pub fn with_health_checks(server: &Path, scenario: impl FnOnce() -> Result) -> Result {
    let len = server.metadata().map_err(|error| format!("cannot read {}: {error}", server.display()))?.len();
    SERVER.get_or_init(|| Server { path: server.to_owned(), len });
    let outcome = scenario();
    let failures = std::mem::take(&mut *FAILURES.lock().unwrap_or_else(PoisonError::into_inner));
    outcome.and(if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) })
}

/// What a scenario has said about the check of a cluster.
#[derive(Default)]
pub(super) struct Expectation {
    /// The fault that the cluster ends with.
    fault: Option<&'static str>,
    /// `USER:PASSWORD`
    login: Option<String>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let Some(server) = SERVER.get() else { return };
        let has_server = self.members.iter().any(|member| member.program_len() == Some(server.len));
        if std::thread::panicking() || self.members.len() < 2 || !has_server {
            return;
        }
        if let Some(fault) = self.expectation.fault {
            println!("a cluster ends unchecked: {fault}");
        } else if let Err(why) = self.check_health() {
            FAILURES.lock().unwrap_or_else(PoisonError::into_inner).push(why);
        }
    }
}

impl Cluster {
    /// Says that this cluster ends with a fault on purpose, so that it is not checked then.
    pub fn leave_unhealthy(&mut self, fault: &'static str) {
        self.expectation.fault = Some(fault);
    }

    /// Gives doctor a user with the role root, for a cluster with authentication.
    pub fn set_login(&mut self, user: &str, password: &str) {
        self.expectation.login = Some(format!("{user}:{password}"));
    }

    /// Makes the check now: for a cluster of one member, or one that is then stopped or broken.
    ///
    /// # Errors
    /// At once, if a running member has found a difference since its start. Otherwise, if a fault lasts.
    pub fn check_health(&self) -> Result {
        let server = SERVER.get().ok_or("only a scenario can check the health of a cluster")?;
        let running: Vec<&Member> = self.members.iter().filter(|member| member.program_len().is_some()).collect();
        let begin = Instant::now();
        check(&server.path, &running, self.expectation.login.as_deref()).map_err(|why| {
            format!("the cluster in {} is not healthy: {why}", self.members[0].data.with_file_name("").display())
        })?;
        println!("a cluster is healthy; its check took {:.1} s", begin.elapsed().as_secs_f64());
        Ok(())
    }

    /// The value of one series of a member's metrics, such as `name` or `name{label="value"}`.
    pub fn metric(&self, member: usize, series: &str) -> Option<f64> {
        Metrics::of(&self.members[member]).ok()?.value(series)
    }
}

impl Member {
    /// The length of the program that runs now, which a wrapper may have started; `None` if the process has ended.
    fn program_len(&self) -> Option<u64> {
        let program = format!("/proc/{}/exe", self.process.as_ref()?.id());
        std::fs::metadata(program).ok().map(|metadata| metadata.len())
    }
}

fn check(server: &Path, members: &[&Member], login: Option<&str>) -> Result {
    let read = || members.iter().map(|member| Metrics::of(member)).collect::<Result<Vec<_>>>();
    let before = poll(read)?;
    let begin = Instant::now();
    let dolmen_members = before.iter().filter(|metrics| metrics.is_dolmen()).count();
    let others = match (dolmen_members, members.len()) {
        (0, _) => return Err("no member runs Dolmen".to_owned()),
        (1, 1) => Others::None,
        (1, _) => Others::OnlyEtcd,
        _ => Others::Dolmen,
    };
    // The inner error is final.
    poll(|| {
        let now = read()?;
        if let Err(why) = now.iter().try_for_each(Metrics::never_differed) {
            return Ok(Err(why));
        }
        for (now, before) in now.iter().zip(&before) {
            now.has_compared(before, others, begin.elapsed())?;
            now.has_no_fault()?;
        }
        let voters: Vec<&Member> = now.iter().filter(|now| !now.is_learner()).map(|now| now.member).collect();
        voters.iter().try_for_each(|member| passes_health(member))?;
        passes_doctor(server, &voters, login).map(Ok)
    })?
}

fn poll<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait::until(PATIENCE, || attempt().inspect_err(|_| std::thread::sleep(PAUSE)))
}

/// Whom a member of Dolmen can compare itself with.
#[derive(Clone, Copy)]
enum Others {
    None,
    OnlyEtcd,
    Dolmen,
}

/// The metrics of a member at one time.
struct Metrics<'m> {
    member: &'m Member,
    page: String,
}

impl<'m> Metrics<'m> {
    fn of(member: &'m Member) -> Result<Self> {
        let page = get(&member.health, "/metrics").filter(|page| page.contains("\netcd_server_has_leader "));
        Ok(Self { member, page: page.ok_or_else(|| format!("{} serves no metrics", member.flag("--name")))? })
    }

    fn value(&self, series: &str) -> Option<f64> {
        self.page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    fn of_subject(&self, name: &str, subject: &str) -> f64 {
        self.value(&format!("{name}{{subject=\"{subject}\"}}")).unwrap_or_default()
    }

    fn is_dolmen(&self) -> bool {
        self.page.contains("\ndolmen_")
    }

    fn is_learner(&self) -> bool {
        self.value("etcd_server_is_learner") == Some(1.0)
    }

    fn error<T>(&self, what: &str) -> Result<T> {
        Err(format!("{} {what}", self.member.flag("--name")))
    }

    /// The log also shows an alarm that has ended by itself.
    fn never_differed(&self) -> Result {
        let log = self.member.said();
        let entry = log.lines().find(|line| line.contains(INCONSISTENCY));
        let divergence = self.value("dolmen_divergence").unwrap_or_default();
        if entry.is_none() && divergence == 0.0 {
            return Ok(());
        }
        self.error(&format!("has found a difference; dolmen_divergence is {divergence}: {}", entry.unwrap_or_default()))
    }

    /// Members of Dolmen compare their entries and their revisions together, in every round. Keys are compared only after a
    /// change, so any comparison of them counts.
    fn has_compared(&self, before: &Self, others: Others, waited: Duration) -> Result {
        let has_compared = match others {
            Others::None => true,
            _ if !self.is_dolmen() => true,
            _ if !self.page.contains(COMPARISONS) => waited >= THREE_COMPARISONS,
            Others::OnlyEtcd => self.of_subject(COMPARISONS, "keys") > 0.0,
            Others::Dolmen => self.of_subject(COMPARISONS, "revision") > before.of_subject(COMPARISONS, "revision"),
        };
        if !has_compared {
            return self.error("has not compared itself with the others");
        }
        match SUBJECTS.iter().find(|subject| self.of_subject("dolmen_comparison_differs", subject) != 0.0) {
            Some(subject) => self.error(&format!("differs from others in its {subject}")),
            None => Ok(()),
        }
    }

    fn has_no_fault(&self) -> Result {
        let is_fault = |line: &&str| {
            let kind = line.strip_prefix("dolmen_conditions{kind=\"").and_then(|rest| rest.split('"').next());
            kind.is_some_and(|kind| FAULTS.contains(&kind))
        };
        self.page.lines().find(is_fault).map_or(Ok(()), |line| self.error(&format!("reports {line}")))
    }
}

/// Unlike [`super::healthy`], this accepts no alarm.
fn passes_health(member: &Member) -> Result {
    let response = get(&member.health, "/health").unwrap_or_default();
    if response.contains("\"health\":\"true\"") {
        return Ok(());
    }
    Err(format!("/health of {} fails: {}", member.flag("--name"), response.lines().last().unwrap_or_default()))
}

fn passes_doctor(server: &Path, voters: &[&Member], login: Option<&str>) -> Result {
    let first = voters.first().ok_or("no voter runs")?;
    let has_tls = !first.flag("--cert-file").is_empty();
    let scheme = if has_tls { "https" } else { "http" };
    let endpoints: Vec<String> = voters.iter().map(|member| format!("{scheme}://{}", member.client)).collect();
    let mut doctor = Command::new(server);
    doctor.arg0("dolmen").args(["doctor", "--write-out=json", "--endpoints", &endpoints.join(",")]);
    if has_tls {
        for (own, of_member) in [("--cacert", "--trusted-ca-file"), ("--cert", "--cert-file"), ("--key", "--key-file")]
        {
            doctor.args([own, first.flag(of_member)]);
        }
    }
    let output = run::output(doctor.args(login.map(|login| format!("--user={login}"))))?;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let findings = report["findings"].as_array();
    let findings =
        findings.ok_or_else(|| format!("doctor has no report: {}", String::from_utf8_lossy(&output.stderr)))?;
    let failures: Vec<String> = findings
        .iter()
        .filter(|finding| finding["status"] == "fail" && !OF_THIS_MACHINE.iter().any(|name| finding["check"] == *name))
        .map(|finding| format!("{} {} {}", finding["check"], finding["summary"], finding["evidence"]))
        .collect();
    if failures.is_empty() { Ok(()) } else { Err(format!("doctor fails: {}", failures.join("; "))) }
}
