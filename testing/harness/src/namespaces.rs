//! The namespaces of a scenario. It sees no other scenario's ports, processes and mounts, and its own end with it.
//!
//! The first process is a shell that waits for the scenario. When it exits, the kernel kills all others. It stays in the
//! machine's network, where builds join it to download their sources.

use std::ffi::OsStr;
use std::process::Command;

use crate::netns;

/// Set inside the namespaces, to the id of the process that has made them.
const OWNER: &str = "DOLMEN_TEST_NAMESPACES";

/// Every shadow of root leaves a record in this folder, by which the commands of other scenarios would find it. Without
/// the `exit`, some shells would replace themselves with the scenario.
const FIRST_PROCESS: &str = r#"
mount -t tmpfs -o X-mount.mkdir,mode=0755 tmpfs /run/dolmen-shadow-root && "$@"
exit
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// A new one that has only loopback.
    Own,
    /// The machine's, for a program that looks for a default route.
    Shared,
}

/// Runs `program` in new namespaces. This needs root.
pub fn command(program: impl AsRef<OsStr>, network: Network) -> Command {
    let inner = match network {
        Network::Own => netns::command(program),
        Network::Shared => Command::new(program),
    };
    let mut unshare = Command::new("unshare");
    unshare.args(["--pid", "--mount-proc", "--kill-child", "sh", "-c", FIRST_PROCESS, "sh"]);
    unshare.arg(inner.get_program()).args(inner.get_args()).env(OWNER, std::process::id().to_string());
    unshare
}

pub fn is_inside() -> bool {
    std::env::var_os(OWNER).is_some()
}

/// A number for file names that no other running test has. Process ids repeat from one namespace to the next.
pub fn unique_id() -> u32 {
    std::env::var(OWNER).ok().and_then(|id| id.parse().ok()).unwrap_or_else(std::process::id)
}

/// Runs a build tool or a package manager in the machine's network, also when a scenario calls it.
pub fn downloader(program: impl AsRef<OsStr>) -> Command {
    if !is_inside() {
        return Command::new(program);
    }
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["--target=1", "--net", "--"]).arg(program);
    nsenter
}
