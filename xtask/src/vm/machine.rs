//! A machine that qemu emulates, with Debian's kernel and without a network device.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dolmen_harness::draw;

use crate::plan::Need;
use crate::run::{self, Result};

/// The host's time for one boot. It only ends a machine that hangs.
const LIMIT: Duration = Duration::from_secs(30 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub const HOST: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// The one that a program was built for.
    pub fn of(program: &Path) -> Result<Self> {
        let mut header = [0; 20];
        let read = File::open(program).and_then(|mut file| file.read_exact(&mut header));
        read.map_err(|error| format!("{}: {error}", program.display()))?;
        match header {
            [0x7f, b'E', b'L', b'F', .., 62, 0] => Ok(Self::Amd64),
            [0x7f, b'E', b'L', b'F', .., 183, 0] => Ok(Self::Arm64),
            _ => Err(format!("{} is not a program for x86-64 or arm64", program.display())),
        }
    }

    /// Debian and Go use the same name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Checks that such a machine can run; the error says what to install.
    pub fn check_tools(self) -> Result {
        for (program, package) in [self.qemu(), ("cpio", "cpio"), ("readelf", "binutils"), ("apt-get", "apt")] {
            Need::Program(program, "")
                .check(true)
                .map_err(|_| format!("{program} is missing: install Debian's {package}"))?;
        }
        Ok(())
    }

    /// The emulator's program, and Debian's package of it.
    fn qemu(self) -> (&'static str, &'static str) {
        match self {
            Self::Amd64 => ("qemu-system-x86_64", "qemu-system-x86"),
            Self::Arm64 => ("qemu-system-aarch64", "qemu-system-arm"),
        }
    }

    fn emulator(self) -> Command {
        let model = match self {
            Self::Amd64 => ["-machine", "pc", "-cpu", "Westmere,+rdrand"],
            Self::Arm64 => ["-machine", "virt", "-cpu", "neoverse-n1"],
        };
        let (program, _) = self.qemu();
        let mut command = Command::new(program);
        command.args(model);
        command
    }

    fn console(self) -> &'static str {
        match self {
            Self::Amd64 => "ttyS0",
            Self::Arm64 => "ttyAMA0",
        }
    }
}

pub struct Machine {
    architecture: Architecture,
    kernel: PathBuf,
    initramfs: PathBuf,
}

pub fn scripts() -> PathBuf {
    run::root().join("testing/labs/vm")
}

impl Machine {
    /// A machine with the base files and those in the folder `files`, which must have `init`. The initramfs is written
    /// beside that folder.
    pub fn new(architecture: Architecture, files: &Path) -> Result<Self> {
        let image = image(architecture)?;
        let initramfs = files.with_extension("cpio");
        let output = File::create(&initramfs).map_err(|error| format!("{}: {error}", initramfs.display()))?;
        run::text(Command::new(scripts().join("pack.sh")).arg(image.join("root")).arg(files).stdout(output))?;
        Ok(Self { architecture, kernel: image.join("kernel"), initramfs })
    }

    /// Names all that decides a run besides its seed: qemu's version, and a hash of the kernel and all files.
    pub fn identity(&self) -> Result<String> {
        let version = run::text(self.architecture.emulator().arg("--version"))?;
        let mut hash = Command::new("sh");
        let hash = run::text(hash.args(["-c", "cat \"$@\" | sha256sum", "sh"]).args([&self.kernel, &self.initramfs]))?;
        Ok(format!("{}, files {}", version.lines().next().unwrap_or_default(), hash.get(..16).unwrap_or_default()))
    }

    /// Runs the machine until it reboots or panics, and passes on each line of its console. `parameters` go to the
    /// kernel, and `options` to qemu.
    pub fn boot(&self, parameters: &str, options: &[&str], see: &mut dyn FnMut(&str)) -> Result {
        let console = self.architecture.console();
        let mut qemu = self.architecture.emulator();
        qemu.args(["-accel", "tcg", "-m", "2048", "-nodefaults", "-no-user-config", "-nic", "none", "-no-reboot"]);
        qemu.args(["-display", "none", "-serial", "stdio"]).args(options);
        qemu.arg("-kernel").arg(&self.kernel).arg("-initrd").arg(&self.initramfs);
        // Without `dolmen_vm`, the programs for this machine refuse to run.
        qemu.arg("-append").arg(format!("dolmen_vm=1 console={console} quiet panic=-1 {FASTER} {parameters}"));
        run::watch(&mut qemu, Some(LIMIT), see)?.ok(&qemu)
    }
}

/// Parameters of the kernel that save the emulator work.
const FASTER: &str = "mitigations=off init_on_alloc=0 nokaslr norandmaps transparent_hugepage=never cryptomgr.notests apparmor=0 audit=0";

/// Fetches the kernel and the base files, unless the present script has done so before. Other runs wait for it.
fn image(architecture: Architecture) -> Result<PathBuf> {
    let script = scripts().join("image.sh");
    let version = draw::rank(0, &run::read(&script)?);
    let cache = run::target().join("labs");
    let image = cache.join(format!("vm-{}-{version:016x}", architecture.name()));
    run::make_dir(&cache)?;
    let lock = image.with_extension("lock");
    let locked = File::create(&lock).and_then(|file| file.lock().map(|()| file));
    let _lock = locked.map_err(|error| format!("{}: {error}", lock.display()))?;
    if !image.exists() {
        let partial = image.with_extension("unfinished");
        if partial.exists() {
            run::remove(&partial)?;
        }
        run::text(Command::new(script).arg(architecture.name()).arg(&partial))?;
        std::fs::rename(&partial, &image).map_err(|error| format!("{}: {error}", image.display()))?;
    }
    Ok(image)
}
