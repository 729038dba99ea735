//! The fixture of tests that start clusters: a folder with the programs, clusters in a [`Setting`], and ways to call them.
//!
//! A test that gets its clusters from [`World::start`] and calls them through its world runs unchanged in any setting.
//!
//! | module | job |
//! |---|---|
//! | `past` | gives a cluster its origin, its age and its users |
//! | [`founding`] | founds a cluster from SRV records, by discovery or together with etcd, and replaces members |
//! | `tools` | runs the tools by the setting's route, as root or as its caller |
//! | `http` | calls the JSON gateway and the other HTTP routes |

pub mod founding;
mod http;
mod past;
mod tools;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use self::http::Client;
pub use self::past::{PASSWORD, PAST_KEYS, TENANT_KEYS};
use crate::balancer::Balancer;
use crate::certificates::Authority;
use crate::member::{self, Cluster};
use crate::run::{self, Result, Scratch};
use crate::setting::{Setting, Value};

/// The environment of a test. Dropping it kills every process that was started from its programs.
pub struct World {
    /// The server, named `etcd`.
    pub server: PathBuf,
    pub etcdctl: PathBuf,
    pub etcdutl: PathBuf,
    /// Whether a scenario takes its short form.
    pub quick: bool,
    /// The folder of the test, which also knows the processes to kill at the end.
    pub scratch: Scratch,
    pub setup: Setup,
}

/// The part of a [`World`] that depends on its setting.
#[derive(Default)]
pub struct Setup {
    pub setting: Setting,
    /// `None` without users.
    client: Option<Client>,
    /// By the endpoints behind them.
    balancers: Mutex<BTreeMap<String, Balancer>>,
}

impl World {
    /// Makes a folder with copies of the server, in the default setting. Worlds of one process need different names.
    pub fn new(server: &Path, name: &str, quick: bool) -> Result<Self> {
        let scratch = Scratch::new(name)?;
        let bin = scratch.dir.join("bin");
        run::make_dir(&bin)?;
        let place = |name: &str| {
            let at = bin.join(name);
            run::place(server, &at).map(|()| at)
        };
        place("dolmen")?;
        let (server, etcdctl, etcdutl) = (place("etcd")?, place("etcdctl")?, place("etcdutl")?);
        Ok(Self { server, etcdctl, etcdutl, quick, scratch, setup: Setup::default() })
    }

    /// Like [`World::new`] and [`World::with`], with copies of etcd and the previous release.
    pub fn in_setting(
        server: &Path,
        name: &str,
        setting: Setting,
        etcd: &Path,
        previous: Option<&Path>,
    ) -> Result<Self> {
        let world = Self::new(server, name, true)?.with(setting)?;
        for (program, copy) in [(Some(etcd), world.go_etcd()), (previous, world.previous_release())] {
            run::make_dir(&copy.with_file_name(""))?;
            program.map(|program| run::place(program, &copy)).transpose()?;
        }
        Ok(world)
    }

    /// This world in another setting. An origin with etcd or the previous release needs the programs of
    /// [`World::in_setting`].
    pub fn with(mut self, setting: Setting) -> Result<Self> {
        let mut tls = None;
        if setting.is_secured() {
            let dir = self.certificates();
            run::make_dir(&dir)?;
            let authority = Authority::create(&dir)?;
            for (name, user) in [("server", "member"), ("root", "root"), (past::TENANT, past::TENANT)] {
                authority.write(&dir, name, user)?;
            }
            tls = Some(authority.client("http/1.1", None)?);
        }
        self.setup = Setup { setting, client: setting.has_users().then(|| Client::new(tls)), ..Setup::default() };
        Ok(self)
    }

    /// The folder of the test, in which [`World::command`] runs.
    pub fn dir(&self) -> &Path {
        &self.scratch.dir
    }

    /// The server under its own name.
    pub fn dolmen(&self) -> PathBuf {
        self.server.with_file_name("dolmen")
    }

    /// It exists only in a world from [`World::in_setting`].
    pub fn go_etcd(&self) -> PathBuf {
        self.dir().join("go/etcd")
    }

    /// It exists only in a world from [`World::in_setting`] that was given one.
    pub fn previous_release(&self) -> PathBuf {
        self.dir().join("previous/etcd")
    }

    fn certificates(&self) -> PathBuf {
        self.dir().join("certificates")
    }

    /// A stopped cluster in the folder `name`, with the past of the setting. `flags` were not set in that past.
    pub fn prepare(&self, count: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        self.prepare_with_spares(count, 0, name, flags)
    }

    /// Like [`World::prepare`], with further members that have no data and are not part of the cluster yet.
    pub fn prepare_with_spares(&self, count: usize, spares: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        let ports = member::free_ports(3 * (count + spares))?;
        let dir = self.dir().join(name);
        let mut cluster = Cluster::prepare_in(self.setup.setting, &self.server, &ports, &dir, &self.certificates())?;
        let founders = cluster.initial_cluster(0..count);
        (0..count).for_each(|member| cluster.set_flag(member, "--initial-cluster", &founders));
        past::create(self, &mut cluster, count).map_err(|why| format!("while creating the setting: {why}"))?;
        if self.setup.setting.has_users() {
            cluster.set_login("root", PASSWORD);
        }
        if !self.setup.setting.has(Value::Direct) {
            self.advertise_closed_ports(&mut cluster, count + spares)?;
        }
        cluster.add_flags(flags);
        Ok(cluster)
    }

    /// Keeps a command from leaving its route by the URLs in the member list.
    fn advertise_closed_ports(&self, cluster: &mut Cluster, members: usize) -> Result {
        let scheme = if self.setup.setting.is_secured() { "https" } else { "http" };
        for (member, port) in member::free_ports(members)?.into_iter().enumerate() {
            cluster.set_flag(member, "--advertise-client-urls", &format!("{scheme}://127.0.0.1:{port}"));
        }
        Ok(())
    }

    /// Like [`World::prepare`], and starts the members.
    pub fn start(&self, count: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        let mut cluster = self.prepare(count, name, flags)?;
        cluster.restart()?;
        Ok(cluster)
    }

    /// Like [`World::start`], for members that run [`World::go_etcd`].
    pub fn start_etcd(&self, count: usize, name: &str, flags: &[&str]) -> Result<Cluster> {
        let mut cluster = self.prepare(count, name, flags)?;
        cluster.set_program(&self.go_etcd());
        cluster.restart()?;
        Ok(cluster)
    }

    /// The data directory that a member of the cluster `name` will have, so that a disk can be mounted there first.
    pub fn data_dir(&self, name: &str, member: usize) -> PathBuf {
        self.dir().join(name).join(format!("m{member}"))
    }

    /// Creates a folder that the members can write to, such as a backup repository.
    pub fn private_dir(&self, name: &str) -> Result<PathBuf> {
        let dir = self.dir().join(name);
        member::make_private_dir(self.setup.setting, &dir).map(|()| dir)
    }
}
