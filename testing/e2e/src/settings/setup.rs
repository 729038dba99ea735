//! Gives a scenario its clusters in the setting of its [`World`], and the flags with which the tools connect.

use std::path::{Path, PathBuf};

use dolmen_harness::setting::{Setting, Value};

use super::http::Tls;
use super::past;
use crate::hostile::World;
use crate::member::{self, Cluster};
use crate::run::{self, Result};

/// Of all users.
pub const PASSWORD: &str = "a-password-of-the-setting";

/// The part of a [`World`] that depends on its setting.
#[derive(Default)]
pub struct Setup {
    pub setting: Setting,
    pub(super) tls: Option<Tls>,
}

impl World {
    /// Like [`World::new`], with copies of etcd and the previous release, and with certificates if the setting has TLS.
    pub fn in_setting(
        server: &Path,
        name: &str,
        setting: Setting,
        etcd: &Path,
        previous: Option<&Path>,
    ) -> Result<Self> {
        let mut world = Self::new(server, name, true)?;
        run::place(server, &world.dolmen())?;
        for (program, copy) in [(Some(etcd), world.go_etcd()), (previous, world.previous_release())] {
            run::make_dir(&copy.with_file_name(""))?;
            program.map(|program| run::place(program, &copy)).transpose()?;
        }
        let tls = setting.is_secured().then(|| Tls::create(&world.certificates())).transpose();
        world.setup = Setup { setting, tls: tls.map_err(|error| format!("cannot make certificates: {error}"))? };
        Ok(world)
    }

    /// The server under its own name. Like the next two, it exists only after [`World::in_setting`].
    pub fn dolmen(&self) -> PathBuf {
        self.scratch.dir.join("dolmen")
    }

    pub fn go_etcd(&self) -> PathBuf {
        self.scratch.dir.join("go/etcd")
    }

    pub(super) fn previous_release(&self) -> PathBuf {
        self.scratch.dir.join("previous/etcd")
    }

    fn certificates(&self) -> PathBuf {
        self.scratch.dir.join("certificates")
    }

    /// A stopped cluster in the folder `name`, with the past of the setting. `flags` were not set in that past.
    pub fn prepare(&self, count: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        self.prepare_with_spares(count, 0, name, flags)
    }

    /// Like [`World::prepare`], with further members that have no data and are not part of the cluster yet.
    pub fn prepare_with_spares(&self, count: usize, spares: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        let ports = member::free_ports(3 * (count + spares))?;
        let dir = self.scratch.dir.join(name);
        let mut cluster = Cluster::prepare_in(self.setup.setting, &self.server, &ports, &dir, &self.certificates())?;
        let founders = cluster.initial_cluster(0..count);
        (0..count).for_each(|member| cluster.set_flag(member, "--initial-cluster", &founders));
        past::create(self, &mut cluster, count).map_err(|why| format!("while creating the setting: {why}"))?;
        cluster.add_flags(flags);
        Ok(cluster)
    }

    /// Like [`World::prepare`], and starts the members.
    pub fn start(&self, count: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        let mut cluster = self.prepare(count, name, flags)?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// The data directory that a member of the cluster `name` will have, so that a disk can be mounted there first.
    pub fn data_dir(&self, name: &str, member: usize) -> PathBuf {
        self.scratch.dir.join(name).join(format!("m{member}"))
    }

    /// Creates a folder that the members can write to, such as a backup repository.
    pub fn private_dir(&self, name: &str) -> Result<PathBuf> {
        let dir = self.scratch.dir.join(name);
        member::make_private_dir(self.setup.setting, &dir).map(|()| dir)
    }

    /// The flags with which the tools connect as the user root; none without TLS.
    pub fn connection(&self) -> Vec<String> {
        if self.setup.setting.has(Value::Password) {
            return self.tls_flags("server").into_iter().chain([format!("--user=root:{PASSWORD}")]).collect();
        }
        self.connection_without_login()
    }

    /// Like [`World::connection`], but never with a password, since a login needs a quorum.
    pub fn connection_without_login(&self) -> Vec<String> {
        if self.setup.setting.is_secured() { self.tls_flags("root").into() } else { Vec::new() }
    }

    fn tls_flags(&self, certificate: &str) -> [String; 3] {
        let dir = self.certificates().display().to_string();
        [
            format!("--cacert={dir}/ca.crt"),
            format!("--cert={dir}/{certificate}.crt"),
            format!("--key={dir}/{certificate}.key.insecure"),
        ]
    }
}
