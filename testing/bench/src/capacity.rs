//! `cargo xtask bench capacity`: one member with gigabytes of pods. Measures its memory, a restart, a backup, the restore,
//! and a new member that catches up.
//!
//! Everything is on one disk, so each copy of the data is deleted as soon as the next exists. The new member comes last
//! and joins the restored one, whose log is empty: it needs the most space, and must get a snapshot.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dolmen_harness::wait;
use serde_json::Value;

use super::big::{AFTERMATH, etcdctl, impact};
use super::results::Figures;
use super::{Bench, backup, disk};
use crate::member::{self, Cluster, disk_mib};
use crate::run::{self, Result};

/// The start of the keys of this part in [`Results`](super::results::Results); the gigabytes follow.
pub const KEY: &str = "capacity/";

/// Time limit of each step.
const TIMEOUT: Duration = Duration::from_secs(3_600);
/// With less free space than this, the new member is stopped: a full disk would stop the other one too.
const RESERVE_MIB: f64 = 1_536.0;
/// What Dolmen logs when it refuses a snapshot before the disk is full. The leader would send it again and again.
const NO_ROOM: &str = "the disk has no room for it";
/// Interval at which long steps are checked.
const LOOK: Duration = Duration::from_millis(100);

/// Measures one server; `side` 0 is Dolmen.
///
/// # Errors
/// A server or a tool fails, or a copy of the store lacks pods.
pub fn measure(bench: &Bench, side: usize) -> Result<Figures> {
    let mut figures = Figures::from([("gigabytes".to_owned(), bench.request.gigabytes)]);
    let quota = format!("--quota-backend-bytes={}", (2e9 * bench.request.gigabytes.max(4.0)) as u64);
    let mut cluster = Cluster::start(&bench.servers[side], 1, &bench.data(), &[&quota])?;
    cluster.set_timeout(TIMEOUT);
    load(bench, &cluster, &mut figures)?;
    cluster.kill();
    figures.insert("restart_killed_s".into(), cluster.restart()?.as_secs_f64());
    cluster.stop();
    figures.insert("restart_stopped_s".into(), cluster.restart()?.as_secs_f64());
    figures.insert("restarted_anonymous_mib".into(), cluster.anonymous_mib());

    let away = bench.scratch.tmp().join("backup");
    run::make_dir(&away)?;
    save(bench, side, &mut cluster, &away, &mut figures)?;
    figures.insert("backup_mib".into(), disk_mib(&away));
    cluster.stop();
    run::remove(&bench.data())?;

    let mut cluster = backup::restore(bench, side, &away, &mut figures)?;
    run::remove(&away)?;
    let (flag, bytes) = quota.split_once('=').unwrap_or_default();
    cluster.set_flag(0, flag, bytes);
    cluster.set_flag(0, "--log-level", "warn");
    cluster.set_timeout(TIMEOUT);
    figures.insert("restored_start_s".into(), cluster.restart()?.as_secs_f64());
    has_all_pods(cluster.client(0), &figures)?;
    if side == 0 {
        // Dolmen keeps the restored files beside the store that it has built from them.
        run::remove(&cluster.data(0).join("member.etcd"))?;
    }
    join(bench, &mut cluster, &mut figures)?;
    Ok(figures)
}

fn load(bench: &Bench, cluster: &Cluster, figures: &mut Figures) -> Result {
    let mut fill = Command::new(&bench.load);
    fill.args(["replay", "--endpoints", &cluster.endpoints()]).arg(format!("--fill-pods={}", bench.request.gigabytes));
    let said = run::text(&mut fill)?;
    let report: Value = serde_json::from_str(&said).map_err(|error| format!("dolmen-load said {said:?}: {error}"))?;
    for (figure, field) in [("pods", "pods"), ("load_s", "seconds")] {
        figures.insert(figure.into(), report[field].as_f64().ok_or_else(|| format!("no {field} in {said}"))?);
    }
    std::thread::sleep(AFTERMATH);
    rustix::fs::sync();
    figures.insert("anonymous_mib".into(), cluster.anonymous_mib());
    figures.insert("disk_mib".into(), disk_mib(cluster.data(0)));
    Ok(())
}

/// Makes a backup in the folder `away`.
fn save(bench: &Bench, side: usize, cluster: &mut Cluster, away: &Path, figures: &mut Figures) -> Result {
    if side != 0 {
        let mut save = etcdctl(&cluster.endpoints(), &["snapshot", "save", &backup::snapshot_file(away)]);
        return impact(figures, "save", bench, cluster, || run::text(&mut save).map(drop));
    }
    // A repository from the start would also hold the whole load, as its archive. A member that finds its repository
    // empty makes a backup a second after its start, which is when `impact` starts its clock.
    let flag = backup::repository_flag(away);
    let (flag, repository) = flag.split_once('=').unwrap_or_default();
    cluster.set_flag(0, flag, repository);
    cluster.set_flag(0, "--log-level", "info");
    cluster.stop();
    cluster.restart()?;
    let ended = || {
        std::thread::sleep(LOOK);
        let log = cluster.said(0);
        match log.lines().find(|line| line.contains("no backup could be made")) {
            Some(failure) => Ok(Err(failure.to_owned())),
            None if log.contains("made a backup and verified it") => Ok(Ok(())),
            None => Err("no backup is finished".to_owned()),
        }
    };
    impact(figures, "save", bench, cluster, || wait::until(TIMEOUT, ended)?)
}

/// Adds a learner, and waits until it serves a linearizable read. If the disk is too small for that, the figures of this
/// step are left out.
fn join(bench: &Bench, cluster: &mut Cluster, figures: &mut Figures) -> Result {
    rustix::fs::sync();
    let (learner, begin) = (cluster.add_learner()?, Instant::now());
    let (mut taken, mut memory) = (0.0f64, 0.0f64);
    // A health check may take seconds, in which the disk could fill up.
    let check = |address: String| std::thread::spawn(move || member::healthy(&address));
    let mut health = check(cluster.client(learner).to_owned());
    loop {
        std::thread::sleep(LOOK);
        taken = taken.max(disk_mib(cluster.data(learner)));
        memory = memory.max(cluster.anonymous_mib());
        if health.is_finished() {
            if health.join().unwrap_or(false) {
                break;
            }
            health = check(cluster.client(learner).to_owned());
        }
        if disk::free_mib(&bench.scratch.dir)? < RESERVE_MIB || cluster.said(learner).contains(NO_ROOM) {
            run::skip("capacity, a new member", &format!("the disk is full after it has taken {taken:.0} MiB"));
            return Ok(());
        }
        if !cluster.runs(learner) || begin.elapsed() > TIMEOUT {
            return Err(format!("the new member has not caught up: {}", cluster.said(learner)));
        }
    }
    figures.insert("join_s".into(), begin.elapsed().as_secs_f64());
    figures.insert("join_disk_mib".into(), taken);
    figures.insert("join_anonymous_mib".into(), memory);
    has_all_pods(cluster.client(learner), figures)
}

fn has_all_pods(endpoint: &str, figures: &Figures) -> Result {
    let count = ["get", "/registry/pods/", "--prefix", "--count-only", "--consistency=s", "--write-out=fields"];
    let said = run::text(&mut etcdctl(endpoint, &count))?;
    let found = said.lines().find_map(|line| line.strip_prefix("\"Count\" : ")?.parse::<f64>().ok());
    if found == Some(figures["pods"]) {
        Ok(())
    } else {
        Err(format!("{endpoint} lacks some of {} pods: {said}", figures["pods"]))
    }
}
