//! The static pods of a control-plane node.

use std::path::{Path, PathBuf};

use dolmen_client::Tls;
use dolmen_flags::manifest::{self, Invocation, Probe};

use super::connection::cluster_of;
use super::settings::{Start, Variable, is_path};
use super::unit::file_name;
use super::{Found, Host, usable};
use crate::{ApiServer, Cluster, Connection, HttpProbe, Local, Pod, Supervisor};

pub const ETCD: &str = "/etc/kubernetes/manifests/etcd.yaml";
pub const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const MANIFESTS: &str = "/etc/kubernetes/manifests";

fn read(file: &str, programs: &[&str]) -> Result<(Invocation, Start), String> {
    let found = manifest::read_of(file, programs).map_err(|why| match why.starts_with(&format!("{file}: line ")) {
        true => format!("{why}; that is not valid YAML, so the kubelet cannot start this pod"),
        false => why,
    })?;
    let pod = found.ok_or_else(|| format!("{file}: not a pod manifest"))?;
    let start = Start {
        file: file.to_owned(),
        arguments: pod.arguments.clone(),
        variables: Variable::all(pod.environment.clone(), file),
        mounts: pod.mounts.clone(),
        working_dir: None,
    };
    Ok((pod, start))
}

/// Whether a manifest starts a member, rather than a shadow, a proxy or a tool.
pub fn runs_member(file: &str) -> bool {
    let is_server = |first: &String| first.starts_with('-') || first == "serve";
    read(file, manifest::MEMBER).is_ok_and(|(pod, _)| pod.arguments.first().is_none_or(is_server))
}

impl Host {
    /// The static pod manifests: all files in the directory except hidden ones, as the kubelet reads them.
    pub(super) fn manifests(&self) -> impl Iterator<Item = String> {
        self.entries(MANIFESTS).into_iter().filter(|it| !file_name(it).starts_with('.') && Path::new(it).is_file())
    }

    pub(super) fn static_pod(&self, file: &str) -> Found {
        let (found, start) = read(file, manifest::MEMBER)?;
        let mut unmounted = start.settings();
        unmounted.retain(|name, path| is_path(name) && path.starts_with('/') && !start.is_mounted(path));
        let is_copy =
            |other: &String| other != file && read(other, manifest::MEMBER).is_ok_and(|it| it.0.name == found.name);
        let pod = Pod {
            is_missing: false,
            copies: self.manifests().filter(is_copy).collect(),
            unmounted,
            image: found.image,
            arguments: found.arguments,
            user: found.user,
            memory_limit: found.memory_limit,
            probes: found.probes.into_iter().map(|Probe { kind, url, path }| HttpProbe { kind, url, path }).collect(),
            mounts: found.mounts,
        };
        let member = Local { supervisor: Supervisor::Pod(pod), ..self.member(file, &start) };
        usable(cluster_of(member, Some("healthcheck-client")))
    }

    /// The member for which kubeadm has made a certificate, and which has no manifest.
    pub(super) fn missing_pod(&self) -> Option<Local> {
        self.existing("/etc/kubernetes/pki/etcd/server.crt")?;
        let supervisor = Supervisor::Pod(Pod { is_missing: true, ..Pod::default() });
        Some(Local { source: self.path(ETCD), supervisor, ..Local::default() })
    }

    /// The cluster that the API server's manifest names.
    pub(super) fn cluster_of_api_server(&self, file: &str) -> Found {
        self.client_of(&read(file, &["kube-apiserver"])?.1)
    }

    fn client_of(&self, start: &Start) -> Found {
        let mut settings = self.translate(start.settings(), start);
        let [endpoints, cacert, cert, key] = ["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"]
            .map(|name| settings.remove(name).unwrap_or_default());
        if endpoints.is_empty() {
            return Err(format!("{}: it has no --etcd-servers", start.file));
        }
        Ok(Cluster { file: start.file.clone(), connection: Connection { endpoints, cacert, cert, key }, member: None })
    }

    /// The API server, as a static pod or as a service.
    pub(super) fn api_server(&self) -> Option<ApiServer> {
        let Cluster { file, connection, .. } = match self.existing(API_SERVER) {
            Some(file) => self.cluster_of_api_server(&file).ok()?,
            None if self.is_enabled("kube-apiserver") => self.client_of(&self.service("kube-apiserver").start).ok()?,
            None => return None,
        };
        // A caller who may not read the API server's key cannot test its connection to etcd.
        if std::fs::File::open(&connection.key).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
        {
            return None;
        }
        let [ca_file, cert_file, key_file] = [connection.cacert, connection.cert, connection.key]
            .map(|path| (!path.is_empty()).then(|| PathBuf::from(path)));
        let endpoints = connection.endpoints.split(',').map(str::to_owned).collect();
        Some(ApiServer { source: file, endpoints, tls: Tls { ca_file, cert_file, key_file, ..Tls::default() } })
    }
}
