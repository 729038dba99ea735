//! Runs the commands of `docs/guide/first-cluster.md` unchanged in a single shell, except for the ports.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::member;
use crate::operations;
use crate::run::{self, Result, Scratch};

pub const DOCUMENT: &str = "docs/guide/first-cluster.md";
/// The client and peer ports of four members.
const PORTS: [&str; 8] = ["2379", "2380", "2479", "2480", "2579", "2580", "2679", "2680"];
/// Time limit; the run takes half a minute.
const LIMIT: Duration = Duration::from_secs(240);
/// The output of the last command: the value 12, written when there are three members, which survives everything after
/// that.
const LAST: &str = "\"value\":\"MTI=\"";

/// Runs the commands with `server`.
/// A command failed, or the last output is wrong.
pub fn run(server: &Path) -> Result {
    let blocks = operations::blocks(&run::read(&run::root().join(DOCUMENT))?);
    let mut script = blocks.into_iter().flat_map(|block| block.commands).collect::<Vec<_>>().join("\n");
    for (port, free) in PORTS.iter().zip(member::free_ports(PORTS.len())?) {
        script = script.replace(port, &free.to_string());
    }
    let scratch = Scratch::new("first-cluster")?;
    let (bin, work) = (scratch.dir.join("bin"), scratch.dir.join("work"));
    run::make_dir(&bin)?;
    run::make_dir(&work)?;
    run::place(server, &bin.join("dolmen"))?;
    let mut bash = Command::new("bash");
    bash.args(["-euxo", "pipefail", "-c", &script]).current_dir(&work);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
        bash.env_remove(name);
    }
    bash.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default()));
    let mut said = Vec::new();
    let ended = run::watch(scratch.home(&mut bash), Some(LIMIT), &mut |line| said.push(line.to_owned()))?;
    scratch.sweep();
    let well = ended.code == Some(0) && said.iter().any(|line| line.contains(LAST));
    if well {
        println!("{DOCUMENT}: all as the text says");
        return Ok(());
    }
    let tail: Vec<&str> = said.iter().rev().take(20).rev().map(String::as_str).collect();
    Err(format!("{DOCUMENT}: the last it said:\n  {}", tail.join("\n  ")))
}
