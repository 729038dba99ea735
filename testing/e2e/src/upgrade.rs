//! `cargo xtask upgrade`: replaces the members of a cluster under load by this server one by one, keeping their data.
//! If they began as Dolmen, it then rolls them back in the same way.
//! No acknowledged write may be lost, in the mixed cluster or afterwards.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::builds;
use crate::go::{self, GoBinary};
use crate::run::{self, Arguments, Result, Scratch};

/// Runs `cargo xtask upgrade` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let (mut from, mut server) = (None, None);
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--from" => from = Some(arguments.value(name)?),
            "--server" => server = Some(PathBuf::from(arguments.value(name)?)),
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let from = from.ok_or("--from says which server comes before: a commit, or a binary, also of etcd")?;
    go::build(&[GoBinary::Rolling])?;
    let server = server.map_or_else(|| builds::program("dolmen"), Ok)?;
    let from = earlier_server(from)?;
    let scratch = Scratch::new("upgrade")?;
    let mut command = Command::new(GoBinary::Rolling.path());
    command.arg("--from").arg(from).arg("--server").arg(server).arg("--restarts=6");
    run::run(scratch.home(&mut command))
}

/// The server that `--from` names: a binary, or a commit, which is built.
pub fn earlier_server(from: &str) -> Result<PathBuf> {
    if Path::new(from).is_file() { Ok(PathBuf::from(from)) } else { build(from) }
}

/// Builds the server of a commit alongside the current one, and returns its path.
fn build(commit: &str) -> Result<PathBuf> {
    let git = |arguments: &[&str]| run::text(Command::new("git").args(arguments).current_dir(run::root()));
    let commit = git(&["rev-parse", "--verify", &format!("{commit}^{{commit}}")])?.trim().to_owned();
    let previous = run::target().join("previous");
    let binary = previous.join(format!("dolmen-{commit}"));
    if binary.exists() {
        return Ok(binary);
    }
    let sources = previous.join("sources");
    let place = sources.to_string_lossy();
    if sources.exists() {
        git(&["worktree", "remove", "--force", &place])?;
    }
    git(&["worktree", "add", "--detach", &place, &commit])?;
    let built = run::run(
        run::cargo(["build", "-q", "-p", "dolmen", "--target-dir"]).arg(previous.join("build")).current_dir(&sources),
    );
    git(&["worktree", "remove", "--force", &place])?;
    built?;
    run::place(&previous.join("build/debug/dolmen"), &binary)?;
    Ok(binary)
}
