//! A new member catches up.

use std::path::Path;
use std::time::Instant;

use super::{LOOK, Store, TIMEOUT};
use crate::disk;
use crate::member::{self, Cluster, disk_mib};
use crate::run::Result;

/// With less free space than this, the new member is stopped: a full disk would stop the other one too.
const RESERVE_MIB: f64 = 1_536.0;
/// What Dolmen logs when it refuses a snapshot before the disk is full.
const NO_ROOM: &str = "has no room";
const LEARNER: usize = 1;

impl Store<'_> {
    /// Adds a learner that runs `server`, measures it as `{step}_s` and so on, and removes it.
    pub(super) fn join(&mut self, step: &str, cluster: &mut Cluster, server: &Path) -> Result {
        self.before(step, cluster)?;
        // A learner gets the program and the flags of the first member.
        cluster.set_program(server);
        cluster.set_flag(0, "--log-level", "warn");
        let figures = self.during(step, cluster, catch_up)?;
        cluster.set_program(&self.bench.servers[self.side]);
        self.has_all_keys(cluster.client(LEARNER))?;
        let metrics = member::get(cluster.client(LEARNER), "/metrics").ok_or("the new member has no metrics")?;
        for (name, value) in figures.into_iter().chain([("snapshots", snapshots_received(&metrics))]) {
            self.note(&format!("{step}_{name}"), value);
        }
        cluster.remove(LEARNER)
    }
}

/// Adds a learner, and waits until it serves a linearizable read.
fn catch_up(cluster: &mut Cluster) -> Result<[(&'static str, f64); 3]> {
    cluster.add_learner()?;
    let (begin, mut taken, mut memory) = (Instant::now(), 0.0f64, 0.0f64);
    // A read that was sent too early may wait for seconds, so each look sends another.
    let (served, first_served) = std::sync::mpsc::channel();
    loop {
        let (address, served) = (cluster.client(LEARNER).to_owned(), served.clone());
        std::thread::spawn(move || member::healthy(&address) && served.send(begin.elapsed()).is_ok());
        let took = first_served.recv_timeout(2 * LOOK);
        taken = taken.max(disk_mib(cluster.data(LEARNER)));
        memory = memory.max(cluster.anonymous_mib());
        if let Ok(took) = took {
            return Ok([("s", took.as_secs_f64()), ("disk_mib", taken), ("anonymous_mib", memory)]);
        }
        if disk::free_mib(cluster.data(0))? < RESERVE_MIB || cluster.said(LEARNER).contains(NO_ROOM) {
            return Err(format!("the disk is full after the new member has taken {taken:.0} MiB; lower --gigabytes"));
        }
        if !cluster.runs(LEARNER) || begin.elapsed() > TIMEOUT {
            return Err(format!("the new member has not caught up: {}", cluster.said(LEARNER)));
        }
    }
}

fn snapshots_received(metrics: &str) -> f64 {
    let senders = metrics.lines().filter(|line| line.starts_with("etcd_network_snapshot_receive_success"));
    senders.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).fold(0.0, |sum, count| sum + count)
}
