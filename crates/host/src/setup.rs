//! How the member on this machine is set up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use dolmen_cli::escape;
use dolmen_client::Tls;
use dolmen_flags::SettingsError;
use dolmen_flags::manifest::Invocation;
use dolmen_types::url::split_host_port;

use super::sockets::overlap;
use crate::address::{address, same_address};

/// The configuration of the member on this machine.
#[derive(Clone, Debug, Default)]
pub struct Local {
    /// The member's manifest, unit, environment file or process.
    pub source: String,
    /// Flag values by name, without the leading dashes. All paths except log paths begin with [`host_root`].
    pub flags: BTreeMap<String, String>,
    /// By flag, how and where it is written: `ETCD_NAME in /etc/default/etcd`.
    pub origins: BTreeMap<String, String>,
    /// What replaces flags of older releases, by flag.
    pub successors: BTreeMap<String, String>,
    /// The flags that are also set as variables.
    pub repeated: Vec<String>,
    /// The flags whose file systemd hands to the member as a credential, so that its user needs no access to the file.
    pub credentials: BTreeSet<String>,
    /// The flags whose value only the supervisor knows. They are not in `flags`.
    pub unresolved: Vec<String>,
    /// Why the member's configuration file cannot be used.
    pub config_error: Option<SettingsError>,
    /// Lines of the member's files that do not have the effect that they seem to have.
    pub mistakes: Vec<Mistake>,
    /// Why `flags` may differ from the settings with which the member starts, such as a file that cannot be parsed.
    pub doubts: Vec<String>,
    pub supervisor: Supervisor,
    /// The member was not set up by a known installer and does not use the default port, or another process has that
    /// port. So only doctor may select it automatically.
    pub is_incidental: bool,
    /// The Kubernetes API server on this machine.
    pub api_server: Option<ApiServer>,
}

/// A line of a unit or an environment file that systemd interprets differently than a shell would.
#[derive(Clone, Debug)]
pub struct Mistake {
    pub problem: String,
    pub fix: &'static str,
}

/// What starts a member.
#[derive(Clone, Debug, Default)]
pub enum Supervisor {
    Unit(Unit),
    Pod(Pod),
    /// No known supervisor. Holds the member's process id.
    Process(u32),
    #[default]
    Unknown,
}

/// A systemd service.
#[derive(Clone, Debug, Default)]
pub struct Unit {
    /// Without `.service`.
    pub name: String,
    /// The first word of `ExecStart=`.
    pub program: String,
    /// The last value of each directive.
    pub directives: BTreeMap<String, String>,
    /// The environment files that the unit requires, and that do not exist.
    pub missing_files: Vec<String>,
    /// The unit's file, its drop-ins and its environment files.
    pub files: Vec<String>,
    /// The source of each `LoadCredential=`, by the credential's name.
    pub credentials: BTreeMap<String, String>,
}

impl Unit {
    /// Empty if it is not set.
    pub fn directive(&self, name: &str) -> &str {
        self.directives.get(name).map_or("", String::as_str)
    }
}

/// A static pod.
#[derive(Clone, Debug, Default)]
pub struct Pod {
    /// The kubelet has no manifest for the pod.
    pub is_missing: bool,
    pub image: String,
    pub arguments: Vec<String>,
    pub user: Option<String>,
    pub memory_limit: Option<String>,
    /// The HTTP probes whose failure ends the container.
    pub probes: Vec<HttpProbe>,
    /// The flags with a path outside the host's volumes, and those paths.
    pub unmounted: BTreeMap<String, String>,
    /// The paths in the container that come from the host, each with its path there.
    pub mounts: Vec<(String, String)>,
    /// Other files among the manifests that define the same pod.
    pub copies: Vec<String>,
}

/// A probe of the kubelet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpProbe {
    /// Such as `livenessProbe`.
    pub kind: &'static str,
    pub url: String,
    pub path: String,
}

/// How an API server connects to etcd.
#[derive(Clone, Debug)]
pub struct ApiServer {
    pub source: String,
    pub endpoints: Vec<String>,
    pub tls: Tls,
}

/// Where systemd keeps the credentials of the units that run.
pub const CREDENTIALS: &str = "/run/credentials";

/// Where a container has mounted the files of its host; empty on the host itself.
pub fn host_root() -> String {
    std::env::var("DOLMEN_HOST_ROOT").unwrap_or_default().trim_end_matches('/').to_owned()
}

/// The socket address in a URL, if it needs no DNS lookup.
pub fn socket_address(url: &str) -> Option<SocketAddr> {
    let (host, port) = split_host_port(address(url)).ok()?;
    let ip = if host == "localhost" { IpAddr::from(Ipv4Addr::LOCALHOST) } else { host.parse().ok()? };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

impl Local {
    pub fn name(&self) -> String {
        self.flags.get("name").map_or_else(|| "The member".to_owned(), escape::name)
    }

    /// Empty if it is not set.
    pub fn flag(&self, name: &str) -> &str {
        self.flags.get(name).map_or("", String::as_str)
    }

    /// A relative path is of no use, because the member's working directory is not known.
    pub fn path(&self, flag: &str) -> Option<&Path> {
        self.flags.get(flag).map(Path::new).filter(|path| path.is_absolute())
    }

    /// The URLs in a flag, or etcd's default.
    pub fn urls(&self, flag: &str) -> Vec<&str> {
        let list = match (self.flag(flag), flag) {
            ("", "listen-client-urls") => "http://localhost:2379",
            ("", "listen-peer-urls" | "initial-advertise-peer-urls") => "http://localhost:2380",
            (list, _) => list,
        };
        list.split(',').map(str::trim).filter(|url| !url.is_empty()).collect()
    }

    /// The names and peer URLs in `--initial-cluster`.
    pub fn initial_cluster(&self) -> Vec<(&str, &str)> {
        let entries = dolmen_types::url::split_initial_cluster(self.flag("initial-cluster"));
        entries.filter_map(|(name, url)| Some((name, url?))).collect()
    }

    /// Whether the member is set up to serve clients at this endpoint.
    pub fn serves(&self, endpoint: &str) -> bool {
        let listened = self.urls("listen-client-urls");
        let loopback = socket_address(endpoint).filter(|address| address.ip().is_loopback());
        let covers = |url: &&str| socket_address(url).zip(loopback).is_some_and(|(own, asked)| overlap(own, asked));
        listened.iter().any(covers)
            || listened.iter().chain(&self.urls("advertise-client-urls")).any(|url| same_address(url, endpoint))
    }

    /// The member's settings as arguments and variables, each in the form in which it is written.
    pub fn invocation(&self) -> Invocation {
        let mut invocation = Invocation { unresolved: self.unresolved.clone(), ..Invocation::default() };
        for (name, value) in &self.flags {
            let is_argument = self.origins.get(name).is_some_and(|origin| origin.starts_with("--"));
            if is_argument {
                invocation.arguments.push(format!("--{name}={value}"));
            }
            if !is_argument || self.repeated.contains(name) {
                invocation.environment.push((format!("ETCD_{}", name.to_uppercase().replace('-', "_")), value.clone()));
            }
        }
        invocation
    }

    /// Whether `path` is the member's unit, or a drop-in or environment file of it.
    pub fn is_set_up_by_unit_file(&self, path: &str) -> bool {
        let real = |path: &str| Path::new(path).canonicalize().ok();
        let Some((unit, wanted)) = self.unit().zip(real(path)) else { return false };
        unit.files.iter().chain([&self.source]).any(|file| real(file).as_ref() == Some(&wanted))
    }

    /// The member's systemd service.
    pub fn unit(&self) -> Option<&Unit> {
        if let Supervisor::Unit(unit) = &self.supervisor { Some(unit) } else { None }
    }

    pub fn pod(&self) -> Option<&Pod> {
        if let Supervisor::Pod(pod) = &self.supervisor { Some(pod) } else { None }
    }

    /// `k3s` or `rke2`, if one of them generates its settings.
    pub fn distribution(&self) -> Option<&'static str> {
        self.source.ends_with("/server/db/etcd/config").then(|| if self.pod().is_some() { "rke2" } else { "k3s" })
    }
}
