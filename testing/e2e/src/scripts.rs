//! Runs typical scripts of operators (`testing/interop/scripts`) against three members with client certificates: Dolmen with
//! its tools, Go etcd with Dolmen's tools, and Go etcd with its own as a control.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::go::{self, GoBinary};
use crate::member::{self, Cluster};
use crate::run::{self, Result, Scratch};
use crate::runner::Test;

/// Time limit; the slowest script takes half a minute.
const LIMIT: Duration = Duration::from_secs(240);

/// A server with tools.
#[derive(Clone, Copy)]
struct Side {
    name: &'static str,
    has_our_server: bool,
    /// Ours must also meet the promises that only Dolmen makes.
    has_our_tools: bool,
}

const SIDES: [Side; 3] = [
    Side { name: "dolmen", has_our_server: true, has_our_tools: true },
    Side { name: "tools-on-etcd", has_our_server: false, has_our_tools: true },
    Side { name: "control", has_our_server: false, has_our_tools: false },
];

pub fn tests() -> Vec<Test> {
    let entries = run::root().join("testing/interop/scripts").read_dir().expect("the repository has the scripts");
    let paths = entries.flatten().map(|entry| entry.path());
    let mut tests = Vec::new();
    for script in paths.filter(|path| path.extension().is_some_and(|end| end == "sh")) {
        for side in SIDES {
            let name = format!("scripts::{}::{}", script.file_stem().unwrap_or_default().display(), side.name);
            let script = script.clone();
            tests.push(Test::new(name, move |dolmen| run(side, dolmen, &script)));
        }
    }
    tests
}

fn run(side: Side, dolmen: &Path, script: &Path) -> Result {
    let certificates = &go::module_dir("go.etcd.io/etcd/tests/v3")?.join("fixtures");
    let scratch = Scratch::new("scripts")?;
    let bin = scratch.dir.join("bin");
    run::make_dir(&bin)?;
    for (name, is_ours, original) in [
        ("etcd", side.has_our_server, GoBinary::Etcd37),
        ("etcdctl", side.has_our_tools, GoBinary::Etcdctl),
        ("etcdutl", side.has_our_tools, GoBinary::Etcdutl),
    ] {
        let program = if is_ours { dolmen.to_owned() } else { original.build()? };
        run::place(&program, &bin.join(name))?;
    }
    // etcd-defrag is in no module that can be pinned, so all sides use ours.
    run::place(dolmen, &bin.join("etcd-defrag"))?;
    let cluster = Cluster::start_tls(&bin.join("etcd"), 3, &scratch.dir.join("cluster"), certificates)?;
    let work = scratch.dir.join("work");
    run::make_dir(&work)?;

    let path = std::env::var("PATH").unwrap_or_default();
    let mut bash = Command::new("bash");
    bash.arg(script).current_dir(&work);
    bash.env("PATH", format!("{}:{path}", bin.display())).env("DIR", &work);
    for (name, member) in [("A", 0), ("B", 1), ("C", 2)] {
        bash.env(name, format!("https://{}", cluster.client(member)));
    }
    let files = [("CACERT", "ca.crt"), ("CERT", "server.crt"), ("KEY", "server.key.insecure")];
    for (name, file) in files {
        bash.env(name, certificates.join(file));
    }
    for (i, port) in member::free_ports(6)?.iter().enumerate() {
        bash.env(format!("P{}", i + 1), port.to_string());
    }
    bash.env("DOLMEN", if side.has_our_tools { "1" } else { "0" });
    let mut said = Vec::new();
    let ended = run::watch(scratch.home(&mut bash), Some(LIMIT), &mut |line| said.push(line.to_owned()))?;
    scratch.sweep();
    ended.ok(&bash).map_err(|why| {
        let tail: Vec<&str> = said.iter().rev().take(12).rev().map(String::as_str).collect();
        format!("{why}\n  {}", tail.join("\n  "))
    })
}
