//! Identifies local processes by `/proc`, so that the lock of one that has ended can be ignored.

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use sha2::{Digest, Sha256};

/// Identifies a process, so that others on the same machine can check whether it is still running.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    /// Hash of the machine's boot id and the process's PID namespace.
    host: u64,
    id: u32,
    /// The start time of the process, because ids are reused.
    started: u64,
}

impl Process {
    /// The current process; `None` if the system does not provide the information.
    pub(super) fn own() -> Option<Self> {
        let boot = std::fs::read("/proc/sys/kernel/random/boot_id").ok()?;
        let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
        let digest = Sha256::new().chain_update(boot).chain_update(namespace.as_os_str().as_encoded_bytes()).finalize();
        let id = std::process::id();
        let host = digest.iter().take(8).fold(0, |host, byte| host << 8 | u64::from(*byte));
        Some(Self { host, id, started: started(id)? })
    }

    pub(super) fn text(self) -> String {
        format!("{:016x}.{}.{}", self.host, self.id, self.started)
    }

    /// Parses the process in the name of a lock object in `busy/`.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('-').nth(2)?.split('.');
        let host = u64::from_str_radix(parts.next()?, 16).ok()?;
        Some(Self { host, id: parts.next()?.parse().ok()?, started: parts.next()?.parse().ok()? })
    }

    /// Whether the process ran on this machine, and has ended.
    pub(super) fn is_gone(self) -> bool {
        let is_here = Self::own().is_some_and(|own| own.host == self.host);
        // The process of another user may be hidden, but still be running.
        let ended =
            i32::try_from(self.id).ok().and_then(Pid::from_raw).map(test_kill_process) == Some(Err(Errno::SRCH));
        is_here && (ended || started(self.id).is_some_and(|started| started != self.started))
    }
}

/// When a process was started, in clock ticks since the machine's boot.
fn started(process: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The process name before it may contain any characters.
    stat.rsplit(')').next()?.split_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn an_announcement_ends_with_its_process() {
        let own = Process::own().expect("Linux says");
        let mut child = Command::new("sleep").arg("60").spawn().expect("there is a sleep");
        let other = Process { id: child.id(), started: started(child.id()).expect("it runs"), ..own };
        let name = format!("busy/pruner-1234-{}-00ff", other.text());
        assert!(Process::parse(&name).is_some_and(|read| read == other && !read.is_gone()));
        child.kill().expect("it runs");
        child.wait().expect("it ends");
        assert!(other.is_gone() && !own.is_gone());
        assert!(!Process { host: !own.host, ..other }.is_gone(), "of another machine");
        assert!(Process { started: own.started + 1, ..own }.is_gone(), "an id that was given out again");
        assert!(Process::parse("busy/pruner-1234-00ff").is_none(), "of an earlier release");
    }
}
