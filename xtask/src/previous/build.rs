//! Builds the test programs of a release once, in `target/previous/COMMIT`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::builds;
use crate::run::{self, Result};

pub const RUST_TESTS: &str = "outside";
pub const E2E: &str = "dolmen-e2e";
const LOAD: &str = "dolmen-load";

/// The sources of a release, with its test programs.
pub struct Release {
    root: PathBuf,
}

impl Release {
    /// Unpacks and builds a commit, unless an earlier run has done so.
    pub fn build(commit: &str) -> Result<Self> {
        let release = Self { root: run::target().join("previous").join(commit) };
        run::make_dir(&release.artifacts())?;
        let _lock = release.lock("build")?;
        if !release.program(RUST_TESTS).exists() {
            run::stage(&format!("build the tests of {commit}"), || {
                release.unpack(commit)?;
                release.compile()
            })?;
        }
        Ok(release)
    }

    fn program(&self, name: &str) -> PathBuf {
        self.artifacts().join(name)
    }

    /// A test program, which finds the release's manual, scripts and Go programs instead of today's.
    pub fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.program(name));
        command.current_dir(&self.root).env("CARGO_MANIFEST_DIR", &self.root);
        command.env_remove("CARGO_TARGET_DIR").env_remove("DOLMEN_RELEASED");
        // Golden files hold the release's wording, which may change.
        command.env("SKIP_GOLDEN", "1");
        command
    }

    /// Puts `server` at the path that is compiled into the Rust tests. It stays there while the returned file is open.
    pub fn replace_server(&self, server: &Path) -> Result<File> {
        let lock = self.lock("server")?;
        run::place(server, &self.program("dolmen"))?;
        Ok(lock)
    }

    /// The release builds its tests in the profile `dev`, and its scenarios look here for [`LOAD`].
    fn artifacts(&self) -> PathBuf {
        self.root.join("target/debug")
    }

    fn lock(&self, name: &str) -> Result<File> {
        run::lock(&self.artifacts().join(name).with_extension("lock"))
    }

    fn unpack(&self, commit: &str) -> Result {
        let archive = self.root.join("target/sources.tar");
        run::run(Command::new("git").args(["archive", "--output"]).arg(&archive).arg(commit).current_dir(run::root()))?;
        run::run(Command::new("tar").args(["--no-same-owner", "-xf"]).arg(&archive).current_dir(&self.root))
    }

    fn compile(&self) -> Result {
        let arguments = ["build", "-q", "--locked", "--workspace", "--message-format=json-render-diagnostics"];
        let mut cargo = builds::cargo_of_earlier(&self.root, &arguments);
        cargo.args(["--bin", E2E, "--bin", LOAD, "--test", RUST_TESTS]).env("CARGO_INCREMENTAL", "0");
        let output = run::text(cargo.arg("--target-dir").arg(self.root.join("target")))?;
        let built = builds::cargo_messages(output.as_bytes()).filter(|built| built["target"]["name"] == RUST_TESTS);
        let found: Vec<PathBuf> = built.filter_map(|built| built["executable"].as_str().map(PathBuf::from)).collect();
        let [tests] = &found[..] else {
            return Err(format!("expected one program {RUST_TESTS}, but Cargo has built {found:?}"));
        };
        run::place(tests, &self.program(RUST_TESTS))?;
        // Gigabytes that no later run needs.
        let folders = self.artifacts().read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        folders.filter(|path| path.is_dir()).try_for_each(|folder| run::remove(&folder))
    }
}
