//! Finds members that no known installer has set up: in any of root's services, in any static pod, and among processes.
//!
//! A member's settings decide where credentials go. So no other user's process counts, and no container's.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use super::connection::cluster_of;
use super::settings::{Start, Variable};
use super::unit::names_packaged_file;
use super::{Host, is_trusted};
use crate::processes::{Process, member_arguments};
use crate::setup::socket_address;
use crate::sockets::{listener_at, overlap};
use crate::{Cluster, Local, Supervisor, UnitState};

const DEFAULT_PORT: u16 = 2379;
const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);

/// How likely a member is the one that the user means, the likeliest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// An administrator configured the member, and it is running or enabled.
    Wanted,
    /// It is running or enabled, but has only its package's default settings.
    Packaged,
    StartedByHand,
    Disabled,
    /// It is known only by its process, and serves clients only on a Unix socket.
    OnSocket,
}

impl Host {
    /// Returns the best-ranked members; several if they rank equally.
    pub(super) fn other_members(&self) -> Vec<Cluster> {
        let pods = self
            .manifests()
            .filter(|file| is_trusted(file) && super::pod::runs_member(file))
            .filter_map(|file| self.static_pod(&file).ok());
        let mut found: Vec<(Rank, Cluster)> = pods.map(|pod| (Rank::Wanted, pod)).collect();
        let services = self.service_names().into_iter().filter(|name| !name.ends_with('@'));
        found.extend(services.filter_map(|name| self.of_service(&name)));
        if self.root.is_empty() {
            let units: Vec<String> =
                found.iter().filter_map(|(_, it)| Some(it.member.as_ref()?.unit()?.name.clone())).collect();
            found.extend(Process::all().iter().filter_map(|process| self.of_process(process, &units)));
        }
        // Commands have always fallen back to the default port, which may be a tunnel or a container. If something
        // listens there, only a member that serves this port may be chosen. Doctor also needs one that it keeps down.
        let listener = self.root.is_empty().then(|| listener_at(DEFAULT_ADDRESS)).flatten();
        if let Some(listener) = listener {
            found.retain(|(rank, it)| serves_default(it) || *rank == Rank::Wanted && conflicts_with(it, listener));
        }
        let order = |(rank, it): &(Rank, Cluster)| {
            let has_other_port =
                *rank == Rank::OnSocket || !it.connection.endpoints.ends_with(&format!(":{DEFAULT_PORT}"));
            (has_other_port || listener.is_some() && !serves_default(it), *rank)
        };
        let best = found.iter().map(order).min();
        found.retain(|candidate| Some(order(candidate)) == best);
        found.dedup_by(|one, other| one.1.connection == other.1.connection);
        for member in found.iter_mut().filter_map(|(_, cluster)| cluster.member.as_mut()) {
            member.is_incidental = best.is_some_and(|(is_incidental, _)| is_incidental);
        }
        found.into_iter().map(|(_, cluster)| cluster).collect()
    }

    fn of_service(&self, name: &str) -> Option<(Rank, Cluster)> {
        let service = Some(self.service(name)).filter(|service| !service.is_incomplete)?;
        let arguments = member_arguments(&service.start.arguments)?;
        let has_settings = !arguments.is_empty() || service.start.variable("ETCD_LISTEN_CLIENT_URLS").is_some();
        let is_packaged = names_packaged_file(&service.start.file) && !has_settings;
        let is_wanted = self.is_enabled(name) || !["", "inactive"].contains(&UnitState::of(name).get("ActiveState"));
        let rank = match (is_wanted, is_packaged) {
            (true, false) => Rank::Wanted,
            (true, true) => Rank::Packaged,
            // The package may have been installed only for its command-line tools.
            (false, true) if name == "dolmen" => return None,
            (false, _) => Rank::Disabled,
        };
        let source = service.environment_files.last().filter(|_| arguments.is_empty()).unwrap_or(&service.start.file);
        Some((rank, self.cluster_of_service(&source.clone(), service)))
    }

    /// `known`: the services that were already found from their unit files.
    fn of_process(&self, process: &Process, known: &[String]) -> Option<(Rank, Cluster)> {
        let is_in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
        if !process.is_named_like_a_server()
            || is_in_pod
            || process.pid == std::process::id()
            || !process.shares("net")
            || !process.shares("pid")
        {
            return None;
        }
        let arguments = member_arguments(&process.command_line())?.to_vec();
        // The jobs of cron and the sessions of sshd are also in a service, but further from its main process.
        let is_main = |pid| [process.pid, process.parent].map(u64::from).contains(&pid);
        let unit = process.unit().filter(|unit| UnitState::of(unit).number("MainPID").is_some_and(is_main));
        let (rank, supervisor) = match unit {
            Some(unit) if known.contains(&unit) => return None,
            Some(unit) => (Rank::Wanted, Supervisor::Unit(self.service(&unit).unit)),
            None if process.user() == Some(rustix::process::geteuid().as_raw()) && process.shares("mnt") => {
                (Rank::StartedByHand, Supervisor::Process(process.pid))
            }
            None => return None,
        };
        let source = format!("process {}", process.pid);
        let start = Start {
            file: format!("the command line of {source}"),
            arguments,
            variables: Variable::all(process.environment(), &format!("the environment of {source}")),
            mounts: Vec::new(),
            working_dir: Some(process.link("cwd")?.display().to_string()),
        };
        let mut cluster = cluster_of(Local { supervisor, ..self.member(&source, &start) }, None);
        let endpoint = &mut cluster.connection.endpoints;
        if endpoint.starts_with("http") {
            return Some((rank, cluster));
        }
        *endpoint = absolute_socket(endpoint, start.working_dir.as_deref()?)?;
        Some((Rank::OnSocket, cluster))
    }
}

/// The URL of a Unix socket whose path may be relative to `working_dir`. `None` with TLS, which takes the server's name
/// from that path.
fn absolute_socket(url: &str, working_dir: &str) -> Option<String> {
    Some(format!("unix://{}", Path::new(working_dir).join(url.strip_prefix("unix://")?).display()))
}

fn serves_default(cluster: &Cluster) -> bool {
    cluster.member.as_ref().is_some_and(|member| member.serves(&DEFAULT_ADDRESS.to_string()))
}

/// Whether the member cannot listen for clients while that socket exists.
fn conflicts_with(cluster: &Cluster, listener: SocketAddr) -> bool {
    let urls = cluster.member.iter().flat_map(|member| member.urls("listen-client-urls"));
    urls.filter_map(socket_address).any(|address| overlap(listener, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_found_from_any_directory() {
        assert_eq!(absolute_socket("unix://localhost:2379", "/srv").unwrap(), "unix:///srv/localhost:2379");
        assert_eq!(absolute_socket("unix:///run/etcd.sock", "/srv").unwrap(), "unix:///run/etcd.sock");
    }

    #[test]
    fn a_socket_that_is_named_like_an_address_is_no_port() {
        let flags = [("listen-client-urls".to_owned(), "unix://localhost:2379".to_owned())].into();
        let ports = crate::sockets::ports(&Local { flags, ..Local::default() }, &[], std::time::Instant::now());
        assert!(ports.iter().all(|port| port.flag != "listen-client-urls"));
    }
}
