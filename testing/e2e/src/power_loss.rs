//! The suite `power-loss`: three members on real file systems lose power under writes, and keep every acknowledged one.
//!
//! Each member has ext4 or XFS in an image file. Shutting such a file system down without flushing its journal discards
//! all that has not reached the device. Sectors that a drive tears or reorders are left to the simulated disk.

mod transfers;
mod volume;

use std::num::NonZeroUsize;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use self::volume::{Shell, Volume};
use crate::ledger::Ledger;
use crate::member::{self, Cluster};
use crate::recovery::client::Client;
use crate::run::{self, Result, Scratch};
use crate::runner::{self, Test};
use crate::{options, wait};

const PATIENCE: Duration = Duration::from_secs(90);
/// Acknowledged writes between two faults.
const WRITES: usize = 300;
/// The members that lose power at once, round by round.
const VICTIMS: [&[usize]; 6] = [&[0, 1, 2], &[0], &[1, 2], &[0, 1, 2], &[2], &[0, 1]];
/// Small limits, so that snapshots are sent and history is reclaimed.
const FLAGS: &[&str] = &["--snapshot-count=200", "--snapshot-catchup-entries=50", "--history-max-bytes=4MiB"];

pub fn tests() -> [Test; 2] {
    ["ext4", "xfs"].map(|kind| Test::new(format!("power-loss::{kind}"), |server| run(server, kind)).alone())
}

fn run(server: &Path, kind: &str) -> Result {
    if !runner::is_root() || run::text(Command::new("xfs_io").arg("-V")).is_err() {
        return runner::skip("it needs root, and the package xfsprogs");
    }
    let rounds = options::ROUNDS.get().map_or(24, NonZeroUsize::get);
    control(server, kind)?;
    let (mut site, ledger) = (Site::start(server, kind)?, Ledger::default());
    for victims in VICTIMS.iter().cycle().take(rounds) {
        site.cut_under_load(victims, &ledger)?;
        site.check(&ledger)?;
        println!("members {victims:?} lost power; all have the {} acknowledged writes", ledger.count());
    }
    // The rounds leave garbage, which a member without room would reclaim.
    drop(site);
    transfers::run(&mut Site::start(server, kind)?, &Ledger::default(), rounds)
}

/// Shows that the test can fail: members that do not sync must not pass it.
fn control(server: &Path, kind: &str) -> Result {
    let (mut site, ledger) = (Site::start(server, kind)?, Ledger::default());
    site.cluster.leave_unhealthy("its members lose acknowledged writes");
    site.cluster.stop();
    (0..3).for_each(|member| site.cluster.set_flag(member, "--unsafe-no-fsync", "true"));
    site.cluster.restart()?;
    site.cut_under_load(&[0, 1, 2], &ledger)?;
    let why = site.check(&ledger).err().ok_or("members that do not sync lost nothing, so the test proves nothing")?;
    println!("with --unsafe-no-fsync, as expected: {}", why.lines().next().unwrap_or_default());
    Ok(())
}

/// The fields are dropped in this order.
struct Site {
    cluster: Cluster,
    volumes: Vec<Volume>,
    _scratch: Scratch,
}

impl Site {
    fn start(server: &Path, kind: &str) -> Result<Self> {
        let scratch = Scratch::new("power-loss")?;
        let program = scratch.dir.join("etcd");
        run::place(server, &program)?;
        let cluster = Cluster::prepare(&program, &member::free_ports(9)?, &scratch.dir, FLAGS, None)?;
        let volumes = (0..3).map(|member| Volume::create(cluster.data(member), kind)).collect::<Result<_>>()?;
        let mut site = Self { cluster, volumes, _scratch: scratch };
        site.cluster.restart()?;
        Ok(site)
    }

    fn clients(&self) -> [Client; 3] {
        std::array::from_fn(|member| Client::anonymous(self.cluster.client(member)))
    }

    /// Cuts the power of `victims` while clients write to all members, and mounts their volumes again.
    fn cut_under_load(&mut self, victims: &[usize], ledger: &Ledger) -> Result {
        let (clients, stop) = (self.clients(), &AtomicBool::new(false));
        std::thread::scope(|scope| {
            for client in clients.iter().chain(&clients) {
                scope.spawn(move || write_until(ledger, client, stop));
            }
            let cut = wait_for_writes(ledger).and_then(|()| self.cut(victims));
            // A majority goes on, so that the victim needs a snapshot.
            let outcome = cut.and_then(|()| if victims.len() == 1 { wait_for_writes(ledger) } else { Ok(()) });
            stop.store(true, Relaxed);
            outcome
        })?;
        self.remount(victims)
    }

    fn remount(&self, victims: &[usize]) -> Result {
        victims.iter().map(|victim| &self.volumes[*victim]).try_for_each(|it| it.unmount().and_then(|()| it.mount()))
    }

    fn cut(&mut self, victims: &[usize]) -> Result {
        if let Some(dead) = (0..3).find(|member| !self.cluster.runs(*member)) {
            return Err(format!("member {dead} has exited: {}", self.cluster.said(dead)));
        }
        // Started in advance, so that syncs in progress have no time to finish.
        let mut shells = victims.iter().map(|victim| self.volumes[*victim].shell()).collect::<Result<Vec<_>>>()?;
        let ids: Vec<u32> = self.cluster.ids().collect();
        for (victim, shell) in victims.iter().zip(&mut shells) {
            // ext4 may report success for a sync that its shutdown has cut off. A machine without power cannot act on that.
            run::signal(ids[*victim], Signal::STOP);
            // ext4 implements the same ioctl as XFS.
            shell.send("shutdown")?;
        }
        shells.into_iter().try_for_each(Shell::finish)?;
        victims.iter().for_each(|victim| self.cluster.kill_one(*victim));
        Ok(())
    }

    /// Starts the stopped members, compares all with the ledger and with each other, and compacts.
    fn check(&mut self, ledger: &Ledger) -> Result {
        self.cluster.restart()?;
        let clients = self.clients();
        let revision = json!({"revision": ledger.check(&clients)?});
        clients[0].call("kv/compaction", &revision).map(drop)
    }
}

fn write_until(ledger: &Ledger, client: &Client, stop: &AtomicBool) {
    while !stop.load(Relaxed) {
        if ledger.write(client).is_err() {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn wait_for_writes(ledger: &Ledger) -> Result {
    let goal = ledger.count() + WRITES;
    wait::until(PATIENCE, || if ledger.count() >= goal { Ok(()) } else { Err("too few writes succeed".into()) })
}
