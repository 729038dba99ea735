//! Sets a member's machine up as a [`Setting`] says: its user, the volume of its log, and TLS between the members.

use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Cluster, Member};
use crate::run::{self, Result};
use crate::setting::{Setting, Value};

/// The user and the group of members that have their own.
const NOBODY: u32 = 65534;

#[derive(Default)]
pub(super) struct Machine {
    setting: Setting,
    /// The volume's log directory, while it is mounted at `member/wal`.
    bound: Option<Mount>,
    /// For the log, unless that is inside.
    volume: Option<Mount>,
}

impl Machine {
    pub(super) fn user(&self) -> Option<u32> {
        self.setting.has(Value::User).then_some(NOBODY)
    }
}

/// A mount point, which is unmounted when this is dropped.
struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        // The mount ends with its namespace at the latest.
        let _left = run::text(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

/// Removes a directory, or empties it if it is a mount point.
fn clear(dir: &Path) -> Result {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy && is_empty(dir) => Ok(()),
        outcome => outcome.map_err(|error| format!("cannot remove {}: {error}", dir.display())),
    }
}

fn is_empty(dir: &Path) -> bool {
    dir.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}

/// Creates a directory that only the members of a setting can use, unless it exists.
///
/// # Errors
/// It cannot be created, or given to their user.
pub fn make_private_dir(setting: Setting, dir: &Path) -> Result {
    let user = setting.has(Value::User).then_some(NOBODY);
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.and_then(|()| chown(dir, user, user)).map_err(|error| format!("cannot make {}: {error}", dir.display()))
}

impl Cluster {
    /// Like [`Cluster::prepare`], with the user, the log and the TLS of a setting. The members have no data yet.
    /// `certificates` is as in [`Cluster::start_tls`], and also serves the peers.
    ///
    /// If [`Setting::needs_root`], the caller should have a mount namespace of its own.
    ///
    /// # Errors
    /// A folder cannot be created, or a volume cannot be mounted.
    pub fn prepare_in(
        setting: Setting,
        program: &Path,
        ports: &[u16],
        dir: &Path,
        certificates: &Path,
    ) -> Result<Self> {
        let tls = setting.is_secured().then_some(certificates);
        let mut cluster = Self::prepare(program, ports, dir, &[], tls)?;
        for at in 0..cluster.members.len() {
            let member = &mut cluster.members[at];
            member.machine.setting = setting;
            if !setting.has(Value::Inside) {
                let volume = member.data.with_extension("volume");
                run::make_dir(&volume)?;
                run::text(
                    Command::new("mount").args(["-t", "tmpfs", "-o", "size=4g,mode=0700", "tmpfs"]).arg(&volume),
                )?;
                member.machine.volume = Some(Mount(volume.clone()));
                make_private_dir(setting, &volume)?;
            }
            member.make_dirs()?;
            if setting.has(Value::Flag) {
                cluster.set_flag(at, "--wal-dir", &cluster.log_dir(at).to_string_lossy());
            }
            if let Some(certificates) = tls {
                cluster.secure_peer(at, certificates);
            }
        }
        Ok(cluster)
    }

    fn secure_peer(&mut self, member: usize, certificates: &Path) {
        for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster"] {
            self.set_flag(member, flag, &self.members[member].flag(flag).replace("http://", "https://"));
        }
        for (flag, file) in [
            ("--peer-cert-file", "server.crt"),
            ("--peer-key-file", "server.key.insecure"),
            ("--peer-trusted-ca-file", "ca.crt"),
        ] {
            self.set_flag(member, flag, &certificates.join(file).to_string_lossy());
        }
        self.set_flag(member, "--peer-client-cert-auth", "true");
    }

    /// The directory that holds a member's log: on its volume, if it has one.
    pub fn log_dir(&self, member: usize) -> PathBuf {
        self.members[member].log_dir()
    }

    /// The flags that tell an offline tool where a member's log is: none, or `--wal-dir`.
    pub fn log_flags(&self, member: usize) -> Vec<String> {
        self.members[member].flags(&["--wal-dir"])
    }

    /// The flags with which a restore creates a member's directories.
    pub fn restore_flags(&self, member: usize) -> Vec<String> {
        let names = ["--name", "--data-dir", "--wal-dir", "--initial-cluster", "--initial-advertise-peer-urls"];
        self.members[member].flags(&names)
    }

    /// Deletes the data and the log of a stopped member, with the mount or link between them.
    ///
    /// # Errors
    /// A directory cannot be removed, or created again.
    pub fn wipe(&mut self, member: usize) -> Result {
        let member = &mut self.members[member];
        member.machine.bound = None;
        for dir in [member.data.clone(), member.log_dir()] {
            if dir.exists() {
                clear(&dir)?;
            }
        }
        member.make_dirs()
    }

    /// Moves a stopped member's log to its volume, and puts the setting's mount or link in its place. Each start does
    /// that, so a member is founded, restored or joined with its log inside, as in `docs/guide/log-disk.md`.
    ///
    /// # Errors
    /// The files cannot be moved, or the volume cannot be mounted.
    pub fn attach_log(&mut self, member: usize) -> Result {
        self.members[member].attach_log()
    }
}

impl Member {
    fn flags(&self, names: &[&str]) -> Vec<String> {
        let is_wanted = |argument: &&String| argument.split_once('=').is_some_and(|(name, _)| names.contains(&name));
        self.arguments.iter().filter(is_wanted).cloned().collect()
    }

    fn log_dir(&self) -> PathBuf {
        self.machine.volume.as_ref().map_or_else(|| self.data.join("member/wal"), |volume| volume.0.join("wal"))
    }

    /// Creates the directories that an operator provides.
    fn make_dirs(&self) -> Result {
        if self.machine.user().is_some() {
            make_private_dir(self.machine.setting, &self.data)?;
        }
        if self.machine.volume.is_some() {
            make_private_dir(self.machine.setting, &self.log_dir())?;
        }
        Ok(())
    }

    pub(super) fn attach_log(&mut self) -> Result {
        let setting = self.machine.setting;
        let inside = self.data.join("member/wal");
        let is_inside = inside.is_dir() && !inside.is_symlink() && self.machine.bound.is_none();
        if !is_inside || !(setting.has(Value::Mount) || setting.has(Value::Link)) {
            return Ok(());
        }
        let outside = self.log_dir();
        run::text(Command::new("cp").args(["-a", "--sparse=always"]).arg(inside.join(".")).arg(&outside))?;
        run::remove(&inside)?;
        if setting.has(Value::Link) {
            return symlink(&outside, &inside).map_err(|error| format!("cannot link {}: {error}", inside.display()));
        }
        make_private_dir(setting, &inside)?;
        run::text(Command::new("mount").arg("--bind").arg(&outside).arg(&inside))?;
        self.machine.bound = Some(Mount(inside));
        Ok(())
    }
}
