//! Finds the clusters on this machine: first in the files of kubeadm, k3s, RKE2, Kubespray and the packages, and then in
//! any service, static pod or process.
//!
//! Flags and variables are not validated: a wrong one may be the fault that doctor is asked to find.

mod command;
mod connection;
mod environment;
mod leftover;
mod others;
mod pod;
mod script;
mod settings;
#[cfg(test)]
mod tests;
mod unit;
mod wrapper;

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use dolmen_flags::{SettingsError, file, manifest, yaml};

use self::connection::cluster_of;
use self::environment::EnvironmentFile;
use self::settings::{Settings, Start, Variable, intended_flag, is_path, of_arguments, of_config_file};
use self::unit::Service;
use crate::files::is_trusted;
use crate::processes::member_arguments;
use crate::setup::CREDENTIALS;
use crate::{Cluster, Connection, Local, Mistake, Pod, Supervisor, Unit, UnitState, host_root};

type Found = Result<Cluster, String>;

const UNIT_ENVIRONMENT: &str = "/etc/default/dolmen";

/// Searches below `DOLMEN_HOST_ROOT`, where a container has mounted its host's files, or else below `/`.
/// An error describes a file that exists but cannot be used.
pub fn search() -> Vec<Result<Cluster, String>> {
    Host { root: host_root() }.search()
}

/// Another service that may run the machine's real member, so that `member`, a result of [`search`], may be left over.
/// It reads every unit, and looks for the data directories.
pub fn other_member_service(member: &Local) -> Option<String> {
    Host { root: host_root() }.other_member_service(member)
}

struct Host {
    root: String,
}

impl Host {
    fn search(&self) -> Vec<Found> {
        let mut found = self.of_installers();
        match &mut found[..] {
            [] => found.extend(self.other_members().into_iter().filter(is_readable).map(Ok)),
            [Ok(Cluster { connection, member: member @ None, .. })] => {
                let mut members = self.other_members().into_iter().filter_map(|it| it.member).chain(self.missing_pod());
                *member = members
                    .find(|it| connection.endpoints.split(',').any(|endpoint| it.serves(endpoint)))
                    .map(|it| Local { is_incidental: false, ..it });
            }
            _ => {}
        }
        for member in found.iter_mut().flatten().filter_map(|cluster| cluster.member.as_mut()) {
            member.api_server = self.api_server();
        }
        found
    }

    fn of_installers(&self) -> Vec<Found> {
        let unit = |file: String| self.of_environment_file(&file, "dolmen");
        // The package installs this file without settings, also where only the tools are used.
        let is_edited = |file: &String| EnvironmentFile::read(file).map_or(true, |read| !read.assignments.is_empty());
        // After a rollback to etcd, Dolmen's file remains on the machine.
        let is_replaced = || {
            self.is_enabled("etcd")
                && !self.is_enabled("dolmen")
                && UnitState::of("dolmen").get("ActiveState") == "inactive"
        };
        let members = [
            self.existing(UNIT_ENVIRONMENT).filter(|file| is_edited(file) && !is_replaced()).map(unit),
            self.existing("/etc/etcd.env").map(|file| self.of_environment_file(&file, "etcd")),
            self.existing(pod::ETCD).map(|file| self.static_pod(&file)),
            self.rancher("k3s"),
            self.rancher("rke2"),
        ];
        let mut found: Vec<Found> = members.into_iter().flatten().collect();
        // A client's settings matter only if no member runs here.
        if found.iter().flatten().any(|cluster| cluster.member.is_some()) {
            found.retain(|it| !matches!(it, Ok(Cluster { member: None, .. })));
        }
        // A migration may have copied one file from the other.
        found.dedup_by(|a, b| matches!((a, b), (Ok(a), Ok(b)) if a.connection == b.connection));
        if found.is_empty() {
            found.extend(self.existing(pod::API_SERVER).map(|file| self.cluster_of_api_server(&file)));
            found.extend(self.existing(UNIT_ENVIRONMENT).filter(|_| self.is_enabled("dolmen")).map(unit));
        }
        if found.is_empty() {
            // The packages of Debian and Red Hat leave these environment files behind after a migration.
            let packaged = ["/etc/default/etcd", "/etc/etcd/etcd.conf"].into_iter().filter_map(|it| self.existing(it));
            found.extend(packaged.filter(is_edited).map(|file| self.of_environment_file(&file, "etcd")));
        }
        found
    }

    fn path(&self, path: &str) -> String {
        if path.starts_with('/') { format!("{}{path}", self.root) } else { path.to_owned() }
    }

    /// The path below the host's root, if the file exists. A file in an inaccessible directory counts as existing, so
    /// that the permission error is reported later.
    fn existing(&self, path: &str) -> Option<String> {
        let path = self.path(path);
        let error = std::fs::symlink_metadata(&path).err().map(|error| error.kind());
        (!matches!(error, Some(ErrorKind::NotFound | ErrorKind::NotADirectory))).then_some(path)
    }

    /// The paths in a folder, sorted.
    fn entries(&self, dir: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(dir)).into_iter().flatten().flatten();
        let mut paths: Vec<String> = entries.map(|entry| entry.path().display().to_string()).collect();
        paths.sort();
        paths
    }

    /// k3s and RKE2 write a configuration file into etcd's data directory. With SQLite there is none.
    fn rancher(&self, name: &str) -> Option<Found> {
        let own = format!("/etc/rancher/{name}/config.yaml");
        let drop_ins = self.entries(&format!("{own}.d")).into_iter().filter(|path| path.ends_with(".yaml"));
        let texts: Vec<String> =
            [self.path(&own)].into_iter().chain(drop_ins).filter_map(|it| file::text(&it).ok()).collect();
        let service = self.service(name);
        let given: Settings = of_arguments(&service.start.arguments).collect();
        let setting = |key: &str| {
            let in_file = |text: &String| manifest::text_of(&yaml::parse(text).ok()?.root, key);
            given.get(key).cloned().or_else(|| texts.iter().rev().find_map(in_file))
        };
        if let Some(endpoints) = setting("datastore-endpoint").filter(|url| url.starts_with("http")) {
            let [cacert, cert, key] =
                ["ca", "cert", "key"].map(|it| self.path(&setting(&format!("datastore-{it}file")).unwrap_or_default()));
            let file =
                if given.contains_key("datastore-endpoint") { format!("{name}.service") } else { self.path(&own) };
            return Some(Ok(Cluster { file, connection: Connection { endpoints, cacert, cert, key }, member: None }));
        }
        let dir = setting("data-dir").unwrap_or_else(|| format!("/var/lib/rancher/{name}"));
        let file = self.existing(&format!("{dir}/server/db/etcd/config"))?;
        let supervisor = if name == "k3s" { Supervisor::Unit(service.unit) } else { Supervisor::Pod(Pod::default()) };
        Some(of_config_file(&file).map_err(String::from).map(|settings| {
            let flags = self.translate(settings, &Start::default());
            cluster_of(Local { source: file, flags, supervisor, ..Local::default() }, Some("client"))
        }))
    }

    fn of_environment_file(&self, file: &str, unit: &str) -> Found {
        let (mut service, mut source) = (self.service(unit), file.to_owned());
        let EnvironmentFile { assignments: mut assigned, doubts } = EnvironmentFile::read(file)?;
        if !service.environment_files.contains(&source) {
            // A unit that starts the member itself, and without this file, has replaced the one that read it.
            if member_arguments(&service.start.arguments).is_some_and(|arguments| !arguments.is_empty()) {
                assigned.retain(|(name, _)| name.starts_with("ETCDCTL_"));
                source.clone_from(&service.start.file);
            } else if service.start.arguments.is_empty() {
                service.doubts.extend(doubts);
            } else {
                let problem = format!("{unit}.service does not read {file}");
                service.doubts.push(problem.clone());
                if member_arguments(&service.start.arguments).is_some() && service.environment_files.is_empty() {
                    service.mistakes.push(Mistake { problem, fix: "Name that file in EnvironmentFile=" });
                }
            }
            service.start.variables.extend(Variable::all(assigned, file));
        }
        usable(self.cluster_of_service(&source, service))
    }

    /// Replaces the path of each credential by its source: systemd's copy exists only while the unit runs, and the next
    /// start reads the source. Sets aside the paths that only systemd could resolve.
    fn resolve_paths(&self, member: &mut Local, unit: &Unit) {
        let directory = self.path(&format!("{CREDENTIALS}/{}.service/", unit.name));
        let is_denied = |file: &String| File::open(file).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied);
        for (flag, path) in member.flags.iter_mut().filter(|(flag, _)| is_path(flag)) {
            let Some(id) = path.strip_prefix(&directory) else {
                let has_specifier = path.contains('%') && !Path::new(path).exists();
                member.unresolved.extend(has_specifier.then(|| flag.clone()));
                continue;
            };
            member.credentials.insert(flag.clone());
            if let Some(source) = unit.credentials.get(id).filter(|source| !is_denied(source)) {
                path.clone_from(source);
            }
        }
        member.flags.retain(|flag, _| !member.unresolved.contains(flag));
    }

    /// The service's `ETCDCTL_` variables take precedence; Kubespray sets some.
    fn cluster_of_service(&self, source: &str, service: Service) -> Cluster {
        let Service { unit, mut start, mut mistakes, doubts, .. } = service;
        if member_arguments(&start.arguments).is_some() {
            let named = unit.directive("WorkingDirectory").trim_start_matches('-');
            start.working_dir.get_or_insert_with(|| if named.is_empty() { "/" } else { named }.to_owned());
        }
        let mut member = self.member(source, &start);
        for variable in &start.variables {
            let intended = variable.flag("ETCD_").and_then(|name| intended_flag(&name));
            if let Some(flag) = intended.filter(|flag| !member.flags.contains_key(*flag)) {
                let (Variable { name, file, .. }, right) = (variable, flag.to_uppercase().replace('-', "_"));
                let problem = format!("{name} in {file} is ignored, and probably means ETCD_{right}");
                mistakes.push(Mistake { problem, fix: "Correct its name" });
            }
        }
        self.resolve_paths(&mut member, &unit);
        if unit.name == "dolmen" && !member.unresolved.iter().any(|flag| flag == "data-dir") {
            member.flags.entry("data-dir".to_owned()).or_insert_with(|| self.path("/var/lib/dolmen"));
        }
        let mut cluster = cluster_of(Local { supervisor: Supervisor::Unit(unit), mistakes, doubts, ..member }, None);
        let mut of_ctl = start.with_prefix("ETCDCTL_");
        let Connection { endpoints, cacert, cert, key } = &mut cluster.connection;
        for (name, value) in [("endpoints", endpoints), ("cacert", cacert), ("cert", cert), ("key", key)] {
            if let Some(given) = of_ctl.remove(name) {
                *value = self.path(&given);
            }
        }
        cluster
    }
}

/// Without its configuration file, a member's endpoint is not known.
fn usable(cluster: Cluster) -> Found {
    match cluster.member.as_ref().and_then(|member| member.config_error.as_ref()) {
        Some(why) if why.is_denied() => Err(why.to_string()),
        Some(why) => Err(format!("{why}; the member cannot start with this configuration file")),
        None => Ok(cluster),
    }
}

fn is_readable(cluster: &Cluster) -> bool {
    !cluster.member.iter().filter_map(|member| member.config_error.as_ref()).any(SettingsError::is_denied)
}
