//! Network namespaces, for programs that have fixed ports, listen on all addresses or add firewall rules.

use std::ffi::OsStr;
use std::process::Command;

/// Runs `program` in a new network namespace that has only loopback. It keeps the command's process id.
///
/// This needs `unshare` and `ip`, and either root or unprivileged user namespaces.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut unshare = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        unshare.arg("--map-root-user");
    }
    unshare.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]).arg(program);
    unshare
}
