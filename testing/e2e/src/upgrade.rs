//! The suite `upgrade`: replaces the members of a cluster under load by this server one by one, keeping their data.
//! If they began as Dolmen, it then rolls them back in the same way.
//! No acknowledged write may be lost, in the mixed cluster or afterwards.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::go::{self, GoBinary};
use crate::run::{self, Result, Scratch};
use crate::{builds, options};

pub fn run(server: &Path) -> Result {
    go::build(&[GoBinary::Rolling])?;
    let from = previous_server()?;
    let scratch = Scratch::new("upgrade")?;
    let mut command = Command::new(GoBinary::Rolling.path());
    command.arg("--from").arg(from).arg("--server").arg(server).arg("--restarts=6");
    run::run(scratch.home(&mut command))
}

/// The server that `--from` names: a binary, or a commit, which is built.
pub fn previous_server() -> Result<PathBuf> {
    let from: String = options::FROM.get().ok_or("--from must name a commit, or a binary, also of etcd")?;
    if Path::new(&from).is_file() { Ok(PathBuf::from(from)) } else { earlier_server(&from) }
}

/// Builds the server of a commit alongside the current one, and returns its path.
pub fn earlier_server(commit: &str) -> Result<PathBuf> {
    let git = |arguments: &[&str]| run::text(Command::new("git").args(arguments).current_dir(run::root()));
    let commit = git(&["rev-parse", "--verify", &format!("{commit}^{{commit}}")])?.trim().to_owned();
    let previous = run::target().join("previous");
    let binary = previous.join(format!("dolmen-{commit}"));
    let _lock = run::lock(&previous.join("lock"))?;
    if binary.exists() {
        return Ok(binary);
    }
    let sources = previous.join("sources");
    let place = sources.to_string_lossy();
    if sources.exists() {
        git(&["worktree", "remove", "--force", &place])?;
    }
    git(&["worktree", "add", "--detach", &place, &commit])?;
    let mut cargo = builds::cargo_of_earlier(&sources, &["build", "-q", "--locked", "-p", "dolmen", "--target-dir"]);
    let built = run::run(cargo.arg(previous.join("build")));
    git(&["worktree", "remove", "--force", &place])?;
    built?;
    run::place(&previous.join("build/debug/dolmen"), &binary)?;
    Ok(binary)
}
