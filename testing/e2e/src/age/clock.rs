//! A time of day that the test steps forward. Programs get it from a preloaded library; their monotonic clock stays real.

use std::fs::{File, Permissions};
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jiff::Timestamp;

use crate::run::{self, Result};

pub const DAY: Duration = Duration::from_secs(86_400);

pub struct Clock {
    offset_seconds: AtomicU64,
    /// The same offset, for the programs.
    file: File,
}

/// Whether a program names a dynamic loader, without which nothing can be preloaded.
pub fn can_step(program: &Path) -> Result<bool> {
    let mut head = Vec::new();
    let read = File::open(program).and_then(|file| file.take(4096).read_to_end(&mut head));
    read.map_err(|error| format!("cannot read {}: {error}", program.display()))?;
    Ok(head.windows(4).any(|bytes| bytes == b"/ld-"))
}

impl Clock {
    /// Puts `etcd`, `etcdctl` and `etcdutl` into `dir`: scripts that run `server` with this clock, and with no other
    /// environment.
    pub fn install(server: &Path, dir: &Path) -> Result<Self> {
        let failed = |error: std::io::Error| format!("cannot write to {}: {error}", dir.display());
        run::make_dir(&dir.join("real"))?;
        run::write(&dir.join("clock.c"), include_str!("clock.c"))?;
        run::text(
            Command::new("cc")
                .args(["-std=c23", "-shared", "-fPIC", "-o", "clock.so", "clock.c", "-ldl"])
                .current_dir(dir),
        )?;
        for name in ["etcd", "etcdctl", "etcdutl"] {
            run::place(server, &dir.join("real").join(name))?;
            let variables = r#"LD_PRELOAD="$dir/clock.so" CLOCK_OFFSET="$dir/offset""#;
            let script = format!("#!/bin/sh\ndir=${{0%/*}}\nexec env -i {variables} \"$dir/real/{name}\" \"$@\"\n");
            run::write(&dir.join(name), &script)?;
            std::fs::set_permissions(dir.join(name), Permissions::from_mode(0o755)).map_err(failed)?;
        }
        let clock = Self { offset_seconds: AtomicU64::new(0), file: File::create(dir.join("offset")).map_err(failed)? };
        clock.advance(Duration::ZERO)?;
        Ok(clock)
    }

    /// Steps forward by the whole seconds of a duration.
    pub fn advance(&self, by: Duration) -> Result {
        let offset = self.offset_seconds.fetch_add(by.as_secs(), Ordering::Relaxed) + by.as_secs();
        self.file.write_all_at(&offset.to_ne_bytes(), 0).map_err(|error| format!("cannot step the clock: {error}"))
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::now() + Duration::from_secs(self.offset_seconds.load(Ordering::Relaxed))
    }
}
