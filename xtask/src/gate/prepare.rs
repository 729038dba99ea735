//! Builds and downloads what the gate's stages need, so that no build disturbs a test.

use std::process::Command;

use super::stages::{KUBERNETES_PACKAGE, STAGES};
use crate::go::{self, GoBinary};
use crate::run::{self, Result};
use crate::{builds, plan, previous, vm};

const GO_PROGRAMS: &[GoBinary] = &[
    GoBinary::Etcd37,
    GoBinary::Etcd36,
    GoBinary::Etcd35,
    GoBinary::Etcd3516,
    GoBinary::Etcdctl,
    GoBinary::Etcdutl,
    GoBinary::Etcdutl35,
    GoBinary::Etcdutl3516,
    GoBinary::CommonTest,
    GoBinary::E2eTest,
    GoBinary::InteropTest,
    GoBinary::Client34,
    GoBinary::Client350,
    GoBinary::Differential,
    GoBinary::Gateway,
    GoBinary::Certificates,
    GoBinary::Kill9,
    GoBinary::Rolling,
    GoBinary::Twin,
    GoBinary::Slowsync,
    GoBinary::Walcheck,
    GoBinary::Boltcheck,
    GoBinary::Randomdb,
];

pub fn run() -> Result {
    if !rustix::process::geteuid().is_root() {
        return Err("the gate needs root".into());
    }
    plan::all(STAGES.iter().flat_map(|stage| stage.needs).map(|need| need.check(true)))?;
    builds::programs(&["dolmen", "dolmen-e2e", "dolmen-load"])?;
    go::build(GO_PROGRAMS)?;
    previous::prepare()?;
    vm::prepare(super::server()?)?;
    crate::e2e(&["prepare", previous::RELEASE, KUBERNETES_PACKAGE])?;
    ["systemd", "kubeadm"].into_iter().try_for_each(fetch_lab)
}

/// A lab downloads its files when its first machine boots.
fn fetch_lab(name: &str) -> Result {
    let script = run::root().join(format!("testing/labs/{name}.sh"));
    let folder = run::target().join(format!("labs/gate-{name}"));
    let lab = |words: &[&str]| run::run(Command::new(&script).arg(&folder).args(words));
    plan::all([lab(&["up", "m1"]), lab(&["destroy"])])
}
