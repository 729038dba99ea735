//! Installs the libraries and their client programs in `target/clients`, and says how each is started.

use std::fs::DirEntry;
use std::path::{Path, PathBuf};
use std::process::Command;

use dolmen_harness::go::{self, GoBinary};
use dolmen_harness::namespaces::downloader;
use dolmen_harness::run::{self, Result};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Library {
    Jetcd,
    Node,
    PythonEtcd3,
    Etcd3gw,
    Patroni,
    Go,
}

impl Library {
    pub const ALL: [Self; 6] = [Self::Jetcd, Self::Node, Self::PythonEtcd3, Self::Etcd3gw, Self::Patroni, Self::Go];

    pub fn name(self) -> &'static str {
        match self {
            Self::Jetcd => "jetcd",
            Self::Node => "node-etcd3",
            Self::PythonEtcd3 => "python-etcd3",
            Self::Etcd3gw => "etcd3gw",
            Self::Patroni => "patroni",
            Self::Go => "go-behind-proxy",
        }
    }

    /// The client program, without its endpoints.
    pub fn command(self) -> Command {
        let python = installed().join("python/venv/bin/python");
        let (program, arguments): (PathBuf, &[&str]) = match self {
            // The optimizing compiler costs more time than it saves in so short a run.
            Self::Jetcd => ("java".into(), &["-XX:TieredStopAtLevel=1", "-cp", "java:java/lib/*", "JetcdClient"]),
            Self::Node => ("node".into(), &["node/client.js"]),
            Self::PythonEtcd3 => (python, &["python/etcd3_client.py"]),
            Self::Etcd3gw => (python, &["python/etcd3gw_client.py"]),
            Self::Patroni => (python, &["python/patroni_client.py"]),
            Self::Go => (GoBinary::Proxied.path(), &[]),
        };
        let mut command = Command::new(program);
        command.args(arguments).current_dir(installed());
        // The libraries would follow variables such as `http_proxy`.
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOME"));
        command
    }

    pub fn shows_headers(self) -> bool {
        self != Self::Etcd3gw
    }

    /// The reason that the client gives for the end of a compacted watch, if its library reports that end.
    pub fn compaction_report(self, revision: i64) -> Option<String> {
        match self {
            Self::Etcd3gw => None,
            Self::Node => Some("Watcher canceled:".into()),
            _ => Some(format!("compacted {revision}")),
        }
    }
}

fn installed() -> PathBuf {
    run::target().join("clients")
}

/// Names a program that [`install`] needs, and that is not there.
pub fn missing_tool() -> Option<&'static str> {
    ["python3", "npm", "javac", "mvn"].into_iter().find(|tool| run::text(Command::new(tool).arg("--version")).is_err())
}

/// Installs all client programs, and builds etcd. A language's registry is needed only if its folder has changed.
pub fn install() -> Result {
    go::build(&[GoBinary::Etcd37, GoBinary::Proxied])?;
    let _lock = run::lock(&installed().join("lock"))?;
    install_language("python", |dir| {
        run::run(Command::new("python3").args(["-m", "venv", "venv"]).current_dir(dir))?;
        let mut pip = downloader(dir.join("venv/bin/pip"));
        pip.args(["install", "--quiet", "--disable-pip-version-check", "--no-compile", "--no-deps"]);
        run::run(pip.args(["--requirement", "requirements.txt"]).current_dir(dir))
    })?;
    install_language("node", |dir| {
        run::run(downloader("npm").args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(dir))
    })?;
    install_language("java", |dir| {
        let arguments = ["--batch-mode", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=lib"];
        run::run(downloader("mvn").args(arguments).current_dir(dir))?;
        let arguments = ["--release", "25", "-Xlint:all", "-Werror", "-cp", "lib/*", "JetcdClient.java"];
        run::run(Command::new("javac").args(arguments).current_dir(dir))
    })
}

/// Calls `build` in a fresh copy of a language's folder, unless it has succeeded with the same files.
fn install_language(language: &str, build: impl FnOnce(&Path) -> Result) -> Result {
    let (source, dir) = (run::root().join("testing/clients").join(language), installed().join(language));
    let stamp = dir.join("installed");
    let files = source.read_dir().map_err(|error| format!("cannot read {}: {error}", source.display()))?;
    let is_copied = |file: DirEntry| run::read(&file.path()).ok() == run::read(&dir.join(file.file_name())).ok();
    if stamp.exists() && files.flatten().all(is_copied) {
        return Ok(());
    }
    if dir.exists() {
        run::remove(&dir)?;
    }
    run::copy_tree(&source, &dir)?;
    build(&dir)?;
    run::write(&stamp, "")
}
