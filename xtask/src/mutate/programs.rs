//! Builds the test programs of a package in the scratch tree, and lists their tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::tree::Tree;
use super::{CORE, SIMULATOR};
use crate::run::{self, Result};
use crate::runner;

/// The simulator runs the fixed seeds of `cargo xtask ci sim`, a few at a time.
const SEEDS: usize = 300;
const SEEDS_PER_TEST: usize = 10;

#[derive(Clone, Debug)]
pub struct Program {
    /// Such as `dolmen-wal.integration`.
    pub name: String,
    pub package: String,
    pub path: PathBuf,
    /// The folder of its package.
    folder: PathBuf,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Its ignored tests run too: they are etcd's raft scripts, which need Go.
    CoreTests,
    OtherTests,
    Simulator,
}

/// Builds the programs that test `package`, and puts them `into` a folder where the next build does not replace them.
pub fn build(tree: &Tree, package: &str, into: &Path) -> Result<Vec<Program>> {
    let parent = if package == SIMULATOR { "testing/" } else { "crates/" };
    let folder = tree.root().join(package.replace("dolmen-", parent));
    let mut cargo = tree.cargo("test", &[package]);
    let output = run::output(cargo.args(["--no-run", "--lib"]).args(runner::programs_of(&folder)))?;
    let messages: Vec<Value> = crate::builds::cargo_messages(&output.stdout).collect();
    if !output.status.success() {
        let errors = messages.iter().map(|message| &message["message"]).filter(|message| message["level"] == "error");
        let errors: String = errors.filter_map(|error| error["rendered"].as_str()).collect();
        return Err(format!(
            "cannot build the tests of {package}:\n{errors}{}",
            String::from_utf8_lossy(&output.stderr)
        ));
    }
    let program = |artifact: &Value| {
        let kind = match (artifact["profile"]["test"] == true, package) {
            (true, _) if CORE.contains(&package) => Kind::CoreTests,
            (true, _) => Kind::OtherTests,
            (false, SIMULATOR) => Kind::Simulator,
            (false, _) => return None,
        };
        let name = format!("{package}.{}", artifact["target"]["name"].as_str()?);
        let program =
            Program { path: into.join(&name), name, package: package.to_owned(), folder: folder.clone(), kind };
        Some(run::place(Path::new(artifact["executable"].as_str()?), &program.path).map(|()| program))
    };
    run::make_dir(into)?;
    messages.iter().filter_map(program).collect()
}

impl Program {
    /// The names of its tests.
    pub fn tests(&self) -> Result<Vec<String>> {
        if self.kind == Kind::Simulator {
            let firsts = (0..SEEDS).step_by(SEEDS_PER_TEST);
            return Ok(firsts.map(|first| format!("--from={first} --seeds={SEEDS_PER_TEST}")).collect());
        }
        let listed = run::text(Command::new(&self.path).args(["--list", "--format=terse"]))?;
        Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Runs one test as Cargo would, with its temporary files in `tmp`.
    pub fn command(&self, test: &str, tmp: &Path) -> Command {
        let mut command = Command::new(&self.path);
        match self.kind {
            Kind::CoreTests => command.args(["--exact", test, "--include-ignored"]),
            Kind::OtherTests => command.args(["--exact", test]),
            Kind::Simulator => command.args(test.split(' ')).arg("--jobs=1"),
        };
        command.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder).env("TMPDIR", tmp);
        command.env("RUST_BACKTRACE", "0").env_remove("UPDATE_GOLDEN");
        command
    }
}
