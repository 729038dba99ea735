//! The processes of this machine, as `/proc` shows them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The unit of times in `/proc`, on every architecture that Dolmen supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// A process that has not ended.
#[derive(Clone, Debug, Default)]
pub struct Process {
    pub pid: u32,
    pub parent: u32,
    /// The kernel's short name of the process's program.
    pub name: String,
    /// As in `ps`.
    pub state: char,
    pub age_seconds: f64,
}

impl Process {
    /// All processes that the caller can see, except zombies.
    pub fn all() -> Vec<Process> {
        let uptime = fs::read_to_string("/proc/uptime").unwrap_or_default();
        let uptime = uptime.split(' ').next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0.0);
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let processes = entries.filter_map(|entry| Process::read(entry.file_name().to_str()?.parse().ok()?, uptime));
        processes.filter(|process| process.state != 'Z').collect()
    }

    fn read(pid: u32, uptime: f64) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let fields: Vec<&str> = fields.split(' ').collect();
        Some(Process {
            pid,
            name: name.to_owned(),
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            age_seconds: uptime - fields.get(19)?.parse::<f64>().ok()? / TICKS_PER_SECOND,
        })
    }

    fn text(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(format!("/proc/{}/{file}", self.pid)).unwrap_or_default()).into_owned()
    }

    /// The target of a link such as `cwd` or `fd/2`.
    pub fn link(&self, name: &str) -> Option<PathBuf> {
        fs::read_link(format!("/proc/{}/{name}", self.pid)).ok()
    }

    /// Whether the program's name suggests a server. This is only a cheap filter: tools such as etcdctl match too.
    pub fn is_named_like_a_server(&self) -> bool {
        self.name.starts_with("etcd") || is_named(&self.name, "dolmen")
    }

    /// The program and its arguments.
    pub fn command_line(&self) -> Vec<String> {
        self.text("cmdline").split_terminator('\0').map(str::to_owned).collect()
    }

    pub fn environment(&self) -> Vec<(String, String)> {
        let text = self.text("environ");
        let variables = text.split('\0').filter_map(|variable| variable.split_once('='));
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The first number after `label` in one of the process's files.
    fn number(&self, file: &str, label: &str) -> Option<u32> {
        self.text(file).lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
    }

    /// The real user id, which is that of the user who started the process.
    pub fn user(&self) -> Option<u32> {
        self.number("status", "Uid:")
    }

    /// The words after `label` in the process's status.
    fn status(&self, label: &str) -> Vec<String> {
        let status = self.text("status");
        let line = status.lines().find_map(|line| line.strip_prefix(label)).unwrap_or_default();
        line.split_whitespace().map(str::to_owned).collect()
    }

    /// The ids of all its groups.
    pub fn groups(&self) -> Vec<u32> {
        [self.status("Gid:"), self.status("Groups:")].concat().iter().filter_map(|id| id.parse().ok()).collect()
    }

    /// Whether it has a capability that overrides the modes of files.
    pub fn overrides_file_modes(&self) -> bool {
        /// `CAP_DAC_OVERRIDE` and `CAP_DAC_READ_SEARCH`.
        const OVERRIDES: u64 = 0b110;
        self.status("CapEff:").iter().any(|mask| u64::from_str_radix(mask, 16).is_ok_and(|mask| mask & OVERRIDES != 0))
    }

    pub fn max_open_files(&self) -> Option<u32> {
        self.number("limits", "Max open files")
    }

    /// Whether the process is known to be in the caller's namespace of a kind, such as `net`.
    pub fn shares(&self, namespace: &str) -> bool {
        let own = fs::read_link(format!("/proc/self/ns/{namespace}")).ok();
        own.is_some() && own == self.link(&format!("ns/{namespace}"))
    }

    /// The system service that the process is part of, without `.service`.
    pub fn unit(&self) -> Option<String> {
        self.text("cgroup").lines().find_map(|line| unit_of(line.splitn(3, ':').nth(2)?)).map(str::to_owned)
    }

    /// Whether the process is in another pod that an API server has made. The id of a static pod is a hash, without
    /// dashes.
    pub fn is_in_scheduled_pod(&self) -> bool {
        let begins_with_uuid = |id: &str| id.find(|it: char| !it.is_ascii_hexdigit()) == Some(8);
        !self.shares("mnt") && self.text("cgroup").split("pod").skip(1).any(begins_with_uuid)
    }

    /// The fraction (0 to 1) of CPU scheduling periods in which the process's control group has hit a CPU limit.
    pub fn throttling(&self) -> Option<f64> {
        let statistics = self.text("cgroup").lines().find_map(|line| {
            let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { return None };
            fs::read_to_string(format!("/sys/fs/cgroup/{controllers}{group}/cpu.stat")).ok()
        })?;
        let number = |name| statistics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
        Some(number("nr_throttled ")? / number("nr_periods ")?.max(1.0))
    }

    /// Its memory that is not a cache of files, in bytes. This includes what is swapped out.
    pub fn anonymous_bytes(&self) -> Option<u64> {
        let kibibytes = |label| self.number("status", label).map(u64::from);
        Some((kibibytes("RssAnon:")? + kibibytes("VmSwap:").unwrap_or(0)) * 1024)
    }

    /// The lowest memory limit of the process's control groups, or else the memory of the machine, in bytes.
    pub fn memory_limit(&self) -> Option<u64> {
        let machine = fs::read_to_string("/proc/meminfo").ok()?;
        let kibibytes = machine.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<u64>().ok()?;
        let groups = self.text("cgroup");
        let files = groups.lines().flat_map(memory_limit_files);
        let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
        limits.chain([kibibytes * 1024]).min()
    }

    /// The targets of the process's file descriptors.
    pub fn open_files(&self) -> impl Iterator<Item = PathBuf> {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten().flatten();
        descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
    }
}

/// The files with the memory limits of the control group in a line of `/proc/PID/cgroup`, and of those above it.
fn memory_limit_files(line: &str) -> Vec<String> {
    let (root, group, name) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", group] => ("/sys/fs/cgroup", group, "memory.max"),
        [_, "memory", group] => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
        _ => return Vec::new(),
    };
    Path::new(group).ancestors().map(|group| format!("{root}{}", group.join(name).display())).collect()
}

/// The system service of a cgroup path. Cgroups nested in a service or scope do not count, because its owner can choose
/// their names.
fn unit_of(control_group: &str) -> Option<&str> {
    let (slices, last) = control_group.rsplit_once('/')?;
    let is_of_system = slices.split('/').skip(1).all(|name| name.ends_with(".slice") && name != "user.slice");
    last.strip_suffix(".service").filter(|_| is_of_system)
}

/// Whether `program` is `name`, with or without a version after it.
fn is_named(program: &str, name: &str) -> bool {
    let version = program.strip_prefix(name).map(|rest| rest.trim_start_matches(['-', 'v']));
    version.is_some_and(|version| version.chars().all(|it| it.is_ascii_digit() || it == '.'))
}

/// The arguments of a command line that starts a member; `None` for tools, proxies, shadows and other programs.
pub fn member_arguments(words: &[String]) -> Option<&[String]> {
    let (program, arguments) = words.split_first()?;
    let program = program.rsplit('/').next()?;
    match arguments.first().map(String::as_str) {
        Some("gateway" | "grpc-proxy" | "--version" | "-version" | "--help" | "-help" | "-h") => None,
        _ if is_named(program, "etcd") => Some(arguments),
        _ if !is_named(program, "dolmen") => None,
        Some("serve") => Some(&arguments[1..]),
        // Tools can also begin with flags, but not with these.
        Some(flag) if ["--name", "--data-dir", "--config-file", "--listen-"].iter().any(|it| flag.starts_with(it)) => {
            Some(arguments)
        }
        _ => None,
    }
}

/// A process that has a port or a file open.
#[derive(Clone, Debug)]
pub struct Holder {
    pub process: Process,
    pub unit: Option<String>,
}

impl Holder {
    /// Finds the process that has `file` open. Gives up at `deadline`.
    pub fn of(file: &Path, processes: &[Process], deadline: Instant) -> Option<Holder> {
        let mut processes = processes.iter().take_while(|_| Instant::now() < deadline);
        let process = processes.find(|process| process.open_files().any(|open| open == file))?;
        Some(Holder { unit: process.unit(), process: process.clone() })
    }
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let unit = self.unit.as_ref().map(|unit| format!(", {unit}.service")).unwrap_or_default();
        write!(f, "{} (pid {}{unit})", self.process.name, self.process.pid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_limited_by_each_enclosing_control_group() {
        assert_eq!(memory_limit_files("0::/a"), ["/sys/fs/cgroup/a/memory.max", "/sys/fs/cgroup/memory.max"]);
        assert_eq!(memory_limit_files("4:memory:/"), ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]);
        let own = Process { pid: std::process::id(), ..Process::default() };
        assert!(own.anonymous_bytes() > Some(0) && own.anonymous_bytes() < own.memory_limit());
    }

    #[test]
    fn users_and_pods_cannot_pose_as_system_services() {
        assert_eq!(unit_of("/system.slice/system-etcd.slice/etcd@a.service"), Some("etcd@a"));
        assert_eq!(unit_of("/user.slice/user-1000.slice/user@1000.service/app.slice/etcd.service"), None);
        assert_eq!(unit_of("/kubepods.slice/cri-1.scope/system.slice/etcd.service"), None);
    }

    #[test]
    fn only_servers_are_members() {
        let is_member =
            |line: &str| member_arguments(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).is_some();
        for line in ["/bin/etcd", "etcd-v3.5.1 --name a", "dolmen serve", "dolmen --name=a", "./dolmen-0.4.0 serve"] {
            assert!(is_member(line), "{line}");
        }
        for line in [
            "etcdctl get a",
            "etcd grpc-proxy start",
            "etcd --version",
            "etcd -h",
            "dolmen shadow",
            "dolmen --user a doctor",
            "dolmen",
            "dolmen-load --name=a",
        ] {
            assert!(!is_member(line), "{line}");
        }
    }
}
