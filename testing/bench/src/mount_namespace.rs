//! Gives this program a mount namespace of its own, so that its mounts end with it even if it is killed.

use std::os::unix::process::CommandExt;
use std::process::Command;

use dolmen_harness::run::Result;

/// Set inside the namespace.
const ENTERED: &str = "DOLMEN_TEST_MOUNT_NAMESPACE";

/// Restarts the program with the same arguments in a new namespace, where this call then returns. Needs root.
pub fn enter() -> Result {
    if std::env::var_os(ENTERED).is_some() {
        return Ok(());
    }
    let program = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let mut unshare = Command::new("unshare");
    unshare.arg("--mount").arg(program).args(std::env::args_os().skip(1)).env(ENTERED, "1");
    Err(format!("cannot run unshare: {}", unshare.exec()))
}
