//! Backups and restores. Everything is on one disk, so each copy of the data is deleted as soon as it is not needed.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use dolmen_harness::wait;

use super::{LOOK, Store, TIMEOUT, field};
use crate::big::etcdctl;
use crate::go::GoBinary;
use crate::member::{Cluster, Restored, disk_mib};
use crate::results::Figures;
use crate::run::{self, Result};
use crate::{backup, disk};

impl Store<'_> {
    pub(super) fn back_up_and_restore(&mut self, mut cluster: Cluster) -> Result {
        let (bench, is_ours) = (self.bench, self.side == 0);
        let [backup, from_backup, from_file] =
            ["backup", "restore-from", "restore"].map(|step| bench.request.wanted(step));
        // A snapshot file is all that etcd has.
        let from_file = from_file || (from_backup && !is_ours);
        let [snapshots, repository] = ["snapshots", "repository"].map(|name| bench.scratch.tmp().join(name));
        if from_file || (backup && !is_ours) {
            self.save_snapshot(&mut cluster, &snapshots)?;
        }
        if is_ours && (backup || from_backup) {
            self.back_up(&mut cluster, &repository)?;
        }
        cluster.stop();
        run::remove(&bench.data())?;
        if is_ours && from_backup {
            let mut cluster = Cluster::prepare_on(&bench.servers[0], &bench.data(), &Restored::new()?)?;
            cluster.set_flag(0, "--restore-from", &format!("{}?to=latest", repository.display()));
            disk::settle(&self.bench.scratch.tmp());
            self.first_read("restore_from", 0.0, cluster)?;
        }
        if from_file { self.restore_snapshot(&snapshots) } else { Ok(()) }
    }

    fn save_snapshot(&mut self, cluster: &mut Cluster, folder: &Path) -> Result {
        run::make_dir(folder)?;
        let mut save = etcdctl(&cluster.endpoints(), &["snapshot", "save", &backup::snapshot_file(folder)]);
        if self.side == 0 {
            let mut ours = Command::new(&self.bench.tool);
            ours.arg("ctl").args(save.get_args());
            save = ours;
        }
        self.before("snapshot", cluster)?;
        let took = self.during("snapshot", cluster, |_| {
            let begin = Instant::now();
            run::text(&mut save).map(|_| begin.elapsed())
        })?;
        self.note("snapshot_s", took.as_secs_f64());
        self.note("snapshot_mib", disk_mib(folder));
        Ok(())
    }

    /// A repository from the start would also hold the whole load, as its archive. So the member gets an empty one now,
    /// makes a backup at once, and logs how long that took.
    fn back_up(&mut self, cluster: &mut Cluster, repository: &Path) -> Result {
        self.before("backup", cluster)?;
        cluster.set_flag(0, "--backup-repo", &repository.display().to_string());
        cluster.set_flag(0, "--log-level", "info");
        cluster.stop();
        cluster.restart()?;
        let seconds = self.during("backup", cluster, |cluster| {
            wait::until(TIMEOUT, || {
                std::thread::sleep(LOOK);
                let log = cluster.said(0);
                match log.lines().find(|line| line.contains("made a backup and verified it")) {
                    Some(line) => Ok(field(line, "seconds")),
                    None if log.contains("no backup could be made") || !cluster.runs(0) => Ok(Err(log.clone())),
                    None => Err("no backup is finished".to_owned()),
                }
            })?
        })?;
        self.note("backup_s", seconds);
        self.note("backup_mib", disk_mib(repository));
        Ok(())
    }

    fn restore_snapshot(&mut self, folder: &Path) -> Result {
        let is_ours = self.side == 0;
        let mut restore = Command::new(if is_ours { self.bench.tool.clone() } else { GoBinary::Etcdutl.path() });
        restore.args(is_ours.then_some("utl")).args(["snapshot", "restore", &backup::snapshot_file(folder)]);
        disk::settle(&self.bench.scratch.tmp());
        let cluster = backup::restore_with(self.bench, self.side, restore, &mut self.figures)?;
        self.first_read("restore_file", self.figures["restore_s"], cluster)?;
        // A baseline may lack the flag.
        let help = run::text(Command::new(&self.bench.tool).args(["restore", "--help"]))?;
        if is_ours && help.contains("--direct") { self.restore_snapshot_directly(folder) } else { Ok(()) }
    }

    fn restore_snapshot_directly(&mut self, folder: &Path) -> Result {
        let (mut restore, mut figures) = (Command::new(&self.bench.tool), Figures::new());
        restore.args(["restore", "--direct", &backup::snapshot_file(folder)]);
        disk::settle(&self.bench.scratch.tmp());
        let cluster = backup::restore_with(self.bench, self.side, restore, &mut figures)?;
        self.first_read("restore_direct", figures["restore_s"], cluster)
    }

    /// Starts a member, checks and deletes its data, and notes its disk space and the time until its first read.
    fn first_read(&mut self, step: &str, seconds_before: f64, mut cluster: Cluster) -> Result {
        let seconds = self.start(&mut cluster)?;
        self.note(&format!("{step}_s"), seconds_before + seconds);
        self.note(&format!("{step}_disk_mib"), disk_mib(cluster.data(0)));
        self.has_all_keys(cluster.client(0))?;
        cluster.kill();
        run::remove(cluster.data(0))
    }
}
