//! Real file systems on block devices that answer late.
//!
//! ```text
//! member ─> ext4 ─> loop device ─> FUSE file ─> memory of a server process, which holds back each answer
//! ```
//!
//! This needs no driver but loop and FUSE; few kernels of build machines have dm-delay. The server is another process,
//! because a process that exits with a file system mounted would wait for its own answers.

mod delay;
mod server;

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

pub use self::delay::Delay;
pub use self::server::serve;
use crate::run::{self, Result};

/// The first argument of this program as the server of a disk.
pub const SERVER_ROLE: &str = "--serve-slow-disk";

/// Checks that disks can be made.
///
/// # Errors
/// Says what is missing.
pub fn check_needs() -> Result {
    let has_devices = ["/dev/fuse", "/dev/loop-control"].iter().all(|device| Path::new(device).exists());
    if rustix::process::geteuid().is_root() && has_devices {
        return Ok(());
    }
    Err("delayed disks need root, /dev/fuse and loop devices".into())
}

/// A disk for each member. They are unmounted on drop.
pub struct SlowDisks(Vec<SlowDisk>);

impl SlowDisks {
    /// Mounts `count` empty disks below `dir`, without a delay.
    ///
    /// # Errors
    /// A device or file system cannot be made.
    pub fn mount(dir: &Path, count: usize) -> Result<Self> {
        (0..count).map(|disk| SlowDisk::mount(dir.join(format!("disk{disk}")))).collect::<Result<_>>().map(Self)
    }

    /// Where a disk is mounted.
    pub fn path(&self, disk: usize) -> &Path {
        &self.0[disk].path
    }

    /// Sets the delay of all later requests.
    ///
    /// # Errors
    /// A disk's server has exited.
    pub fn set_delay(&mut self, delay: Delay) -> Result {
        self.0.iter_mut().try_for_each(|disk| disk.set_delay(delay))
    }
}

struct SlowDisk {
    path: PathBuf,
    /// The FUSE file behind the loop device.
    image: PathBuf,
    server: Child,
    confirmations: BufReader<ChildStdout>,
}

impl SlowDisk {
    fn mount(path: PathBuf) -> Result<Self> {
        let image = path.with_extension("image");
        run::make_dir(&path)?;
        run::write(&image, "")?;
        let mut command = Command::new(std::env::current_exe().map_err(|error| error.to_string())?);
        let mut server = run::spawn(command.arg(SERVER_ROLE).arg(&image).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let confirmations = BufReader::new(server.stdout.take().expect("stdout is a pipe"));
        let mut disk = Self { path, image, server, confirmations };
        disk.set_delay(Delay::NONE)?;

        let device = run::text(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(&disk.image))?;
        let mounted = check_direct_io(device.trim()).and_then(|()| format_and_mount(device.trim(), &disk.path));
        // A device that is in use is detached when it is unmounted.
        run::text(Command::new("losetup").args(["--detach", device.trim()]))?;
        mounted.map(|()| disk)
    }

    fn set_delay(&mut self, delay: Delay) -> Result {
        let requests = self.server.stdin.as_mut().expect("stdin is a pipe");
        let line = serde_json::to_string(&delay).map_err(|error| error.to_string())?;
        match writeln!(requests, "{line}").and_then(|()| self.confirmations.read_line(&mut String::new())) {
            Ok(1..) => Ok(()),
            _ => Err(format!("the server of {} has exited", self.image.display())),
        }
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        let _has_exited = self.set_delay(Delay::NONE);
        for mounted in [&self.path, &self.image] {
            let _never_mounted = run::text(Command::new("umount").arg("--lazy").arg(mounted));
        }
        // The server exits at the end of its input, which `wait` closes.
        let _status = self.server.wait();
    }
}

/// Without direct I/O, a loop device passes on one request at a time.
fn check_direct_io(device: &str) -> Result {
    let state = run::text(Command::new("losetup").args(["--noheadings", "--output=DIO", device]))?;
    if state.trim() == "1" { Ok(()) } else { Err(format!("this kernel does not let {device} use direct I/O on FUSE")) }
}

fn format_and_mount(device: &str, path: &Path) -> Result {
    // Otherwise the kernel would initialize the inode tables during the measurement.
    let options = "lazy_itable_init=0,nodiscard";
    run::text(Command::new("mkfs.ext4").args(["-q", "-N", "8192", "-J", "size=32", "-E", options, device]))?;
    run::text(Command::new("mount").arg(device).arg(path)).map(drop)
}
