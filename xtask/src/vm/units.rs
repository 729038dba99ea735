//! Runs the package's units and doctor under cgroup v2. The labs cannot, because they share the host's kernel.

use std::path::Path;
use std::process::Command;

use super::machine::{self, Architecture, Machine};
use crate::dist;
use crate::run::{self, Result, Scratch};

/// The last line of `testing/labs/vm/units.sh`.
const FINISHED: &str = "all checks have run";

const PARAMETERS: &str = "systemd.run=/srv/units.sh systemd.hostname=m1 systemd.show_status=no \
                          systemd.run_success_action=reboot-immediate systemd.run_failure_action=reboot-immediate";

/// Checks that the package can be built and booted; the error says what is missing.
pub fn check_tools() -> Result {
    Architecture::HOST.check_tools()?;
    dist::check_package_tools()?;
    run::text(Command::new("mke2fs").arg("-V")).map_err(|_| "mke2fs is missing: install Debian's e2fsprogs")?;
    if rustix::process::geteuid().is_root() { Ok(()) } else { Err("it needs root, to set up Debian's files".into()) }
}

pub fn run(server: &Path) -> Result {
    let architecture = Architecture::of(server)?;
    if architecture != Architecture::HOST {
        let (host, server) = (Architecture::HOST.name(), server.display());
        return Err(format!("{server} is not built for {host}: only a server that runs here can be packaged"));
    }
    let scratch = Scratch::new("vm-units")?;
    let (files, packages, disk) = (scratch.dir.join("files"), scratch.dir.join("packages"), scratch.dir.join("disk"));
    dist::package_for_lab(server, &packages)?;

    let package = format!("dolmen_{}_{}.deb", dist::VERSION, architecture.name());
    run::make_dir(&files.join("payload"))?;
    run::place(&packages.join(&package), &files.join("payload").join(package))?;
    run::place(&machine::scripts().join("units.sh"), &files.join("payload/units.sh"))?;
    run::place(&machine::scripts().join("init-debian.sh"), &files.join("init"))?;

    let debian = run::text(Command::new(run::root().join("testing/labs/systemd.sh")).arg(&scratch.dir).arg("image"))?;
    run::text(Command::new("mke2fs").args(["-q", "-t", "ext4", "-d", debian.trim()]).arg(&disk).arg("16G"))?;

    // The clock counts instructions, so that a busy host causes no timeouts. It also runs while the disk works.
    let drive = format!("file={},format=raw,if=virtio,cache=unsafe", disk.to_string_lossy().replace(',', ",,"));
    let (mut failed, mut has_finished) = (0, false);
    Machine::new(architecture, &files)?.boot(PARAMETERS, &["-icount", "shift=1", "-drive", &drive], &mut |line| {
        println!("{line}");
        let has_failed = u64::from(line.starts_with("FAILED: "));
        run::count(u64::from(line.starts_with("ok: ")), has_failed);
        failed += has_failed;
        has_finished |= line == FINISHED;
    })?;
    match failed {
        0 if has_finished => Ok(()),
        0 => Err("the machine has ended before its last check".into()),
        _ => Err(format!("{failed} checks have failed")),
    }
}
