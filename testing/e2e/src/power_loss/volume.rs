//! A file system that can be shut down without flushing its journal.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::run::{self, Result};

const IMAGE_BYTES: u64 = 2 << 30;

/// A file system in an image file.
pub struct Volume {
    image: PathBuf,
    at: PathBuf,
}

impl Volume {
    pub fn create(at: &Path, kind: &str) -> Result<Self> {
        run::make_dir(at)?;
        let volume = Self { image: at.with_extension("img"), at: at.to_owned() };
        let created = std::fs::File::create(&volume.image).and_then(|file| file.set_len(IMAGE_BYTES));
        created.map_err(|error| format!("{}: {error}", volume.image.display()))?;
        run::text(Command::new(format!("mkfs.{kind}")).arg("-q").arg(&volume.image))?;
        volume.mount().map(|()| volume)
    }

    pub fn mount(&self) -> Result {
        run::text(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.at)).map(drop)
    }

    pub fn unmount(&self) -> Result {
        run::text(Command::new("umount").arg(&self.at)).map(drop)
    }

    pub fn shell(&self) -> Result<Shell> {
        let device = |path: &Path| path.metadata().map(|it| it.dev()).map_err(|error| error.to_string());
        // A shutdown would otherwise stop the file system that holds the checkout.
        if device(&self.at)? == device(&self.at.join(".."))? {
            return Err(format!("{} is not mounted", self.at.display()));
        }
        Shell::start(&self.at)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _not_mounted = self.unmount();
    }
}

/// An `xfs_io` that waits for commands.
pub struct Shell(Child);

impl Shell {
    fn start(at: &Path) -> Result<Self> {
        let mut command = Command::new("xfs_io");
        command.arg("-x").arg(at).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut shell = Self(run::spawn(&mut command)?);
        // It buffers all output but errors, so only an unknown command shows that it is ready.
        shell.send("ready")?;
        let line = BufReader::new(shell.0.stderr.as_mut().expect("piped")).lines().next();
        match line {
            Some(Ok(line)) if line.contains("\"ready\"") => Ok(shell),
            other => Err(format!("xfs_io has not started: {other:?}")),
        }
    }

    pub fn send(&mut self, command: &str) -> Result {
        writeln!(self.0.stdin.as_mut().expect("piped"), "{command}").map_err(|error| format!("xfs_io: {error}"))
    }

    /// Waits until the commands have run.
    pub fn finish(self) -> Result {
        match self.0.wait_with_output() {
            Ok(output) if output.status.success() && output.stderr.is_empty() => Ok(()),
            other => Err(format!("xfs_io has failed: {other:?}")),
        }
    }
}
