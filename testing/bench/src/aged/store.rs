//! The filled data directories. They are kept in `target/bench/aged`, and each measurement gets a copy, so all builds of
//! Dolmen start on the same bytes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::Size;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::usage::{self, IDLE};
use crate::{Bench, QUOTA};

/// The changes between two compactions.
const CHANGES_PER_STEP: u64 = 500_000;
/// The default limit of the history on a large disk.
pub const HISTORY_BYTES: f64 = (4u64 << 30) as f64;
/// A transaction of the fill stands for a hundred writes, so the raft log is cut as much earlier.
const FILL_FLAGS: [&str; 3] = ["--unsafe-no-fsync", "--snapshot-count=100", "--snapshot-catchup-entries=50"];
const TIMEOUT: Duration = Duration::from_secs(900);

/// A member that is not started, on a copy of the store of this size.
///
/// # Errors
/// The store cannot be filled or copied.
pub fn member_on_copy(bench: &Bench, side: usize, size: Size) -> Result<Cluster> {
    let kept = path(side, size);
    if !kept.exists() {
        fill(bench, side, size, &kept)?;
    }
    let cluster = prepare(bench, side)?;
    run::text(Command::new("cp").arg("-a").arg(&kept).arg(cluster.data(0)))?;
    Ok(cluster)
}

fn path(side: usize, size: Size) -> PathBuf {
    let server = if side == 0 { "dolmen" } else { "etcd" };
    run::target().join(format!("bench/aged/{server}-{}-{}", size.objects, size.changes))
}

fn prepare(bench: &Bench, side: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&bench.servers[side], &member::free_ports(3)?, &bench.data(), &[QUOTA], None)?;
    cluster.set_timeout(TIMEOUT);
    if side == 0 {
        cluster.set_flag(0, "--history-max-bytes", &format!("{:.0}", HISTORY_BYTES * bench.request.scale));
        // A kept history must not expire, and the scrub's reads must not count for a list.
        cluster.add_flags(&["--history-keep=87600h", "--scrub-interval=0"]);
    }
    Ok(cluster)
}

/// Fills a new member, and moves its directory to `kept` once that is complete.
fn fill(bench: &Bench, side: usize, size: Size, kept: &Path) -> Result {
    let mut cluster = prepare(bench, side)?;
    cluster.add_flags(&FILL_FLAGS);
    cluster.restart()?;
    let steps = size.changes.div_ceil(CHANGES_PER_STEP).max(1);
    for step in 1..=steps {
        println!("filling {}: step {step} of {steps}", kept.display());
        let mut load = Command::new(&bench.load);
        load.args(["replay", "--endpoints", &cluster.endpoints()]).args((step > 1).then_some("--force"));
        run::text(load.arg(format!("--fill-aged={},{},{step}/{steps}", size.objects, size.changes)))?;
        // A member that falls behind with compression would drop history that fits at a real cluster's pace.
        usage::wait_until_idle(&cluster, Duration::from_secs(1))?;
    }
    usage::wait_until_idle(&cluster, IDLE)?;
    if !cluster.is_healthy(0) {
        return Err(format!("the member has failed after the fill: {}", cluster.said(0)));
    }
    cluster.terminate(0)?;
    kept.parent().map_or(Ok(()), run::make_dir)?;
    std::fs::rename(cluster.data(0), kept).map_err(|error| format!("{}: {error}", kept.display()))
}
