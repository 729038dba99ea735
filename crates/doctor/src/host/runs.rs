//! Finds the logs of a member's last runs.

use std::path::PathBuf;

use dolmen_host::files::tail;
use dolmen_host::{Local, Supervisor, host_root};

use super::files::User;
use super::log::Run;
use super::{kubelet, systemd};

#[derive(Default)]
pub struct Logs {
    /// The oldest first.
    pub runs: Vec<Run>,
    pub pod_restarts: u64,
    /// The member's log file, if it logs to a file.
    pub file: Option<PathBuf>,
    /// Why the log could not be read.
    pub error: Option<String>,
}

impl Logs {
    /// Reads the logs. Blocks, indefinitely if the disk hangs.
    pub fn read(setup: &Local) -> Logs {
        let found = match &setup.supervisor {
            Supervisor::Unit(unit) => {
                systemd::runs(&unit.name, User::of(setup).map_or(0, |user| user.id)).map(|runs| (runs, 0))
            }
            Supervisor::Pod(_) => kubelet::runs(setup),
            Supervisor::Process(_) | Supervisor::Unknown => {
                Err(std::io::Error::other("the location of the log is not known"))
            }
        };
        let mut logs = Logs { file: own_file(setup), ..Logs::default() };
        match found {
            Ok(found) => (logs.runs, logs.pod_restarts) = found,
            Err(error) => logs.error = Some(format!("cannot read its log: {error}")),
        }
        // Panics and wrong flags go to standard error even if the log has a file, which may then be of an earlier run.
        if let Some(text) = logs.file.as_ref().and_then(|file| tail(file).ok())
            && logs.runs.last().is_none_or(|run| run.fatal().is_none())
        {
            let ending = logs.runs.pop().unwrap_or_default().ending;
            logs.runs.push(Run { ending, ..Run::last_of(&text) });
            logs.error = None;
        }
        logs
    }
}

fn own_file(setup: &Local) -> Option<PathBuf> {
    let redirected = ["StandardError", "StandardOutput"].map(|name| setup.unit()?.directive(name).split(':').nth(1));
    let named = setup.flag("log-outputs").split(',').chain(redirected.into_iter().flatten());
    // /dev/stderr would be doctor's own.
    let named = named.filter(|path| path.starts_with('/') && !path.starts_with("/dev/"));
    let open = match setup.supervisor {
        Supervisor::Process(pid) => std::fs::read_link(format!("/proc/{pid}/fd/2")).ok(),
        _ => None,
    };
    named.map(|path| PathBuf::from(host_root() + path)).chain(open).find(|path| path.is_file())
}
