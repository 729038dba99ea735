//! A deleted namespace comes back through `undo -w yaml` and `kubectl create`, although its Service's address is taken.

use std::path::Path;

use super::{at_rest, install};
use crate::control_plane::{ControlPlane, PATIENCE};
use crate::go::GoBinary;
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::wait;

pub const ON_DOLMEN: &str = "manifests";
pub const ON_ETCD: &str = "manifests-on-etcd";

/// The output of `undo -w yaml`.
pub struct Printed {
    pub yaml: String,
    notes: String,
}

/// Runs it, and expects this exit code.
pub fn print(plane: &ControlPlane, arguments: &str, code: i32) -> Result<Printed> {
    let output = run::output(plane.command("./etcdctl").args(["undo", "-w", "yaml"]).args(arguments.split(' ')))?;
    let [yaml, notes] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.code() != Some(code) {
        return Err(format!("undo -w yaml {arguments} ended with {}: {notes}", output.status));
    }
    Ok(Printed { yaml, notes })
}

pub fn on_dolmen(server: &Path, dir: &Path) -> Result {
    restore(ControlPlane::start(server, dir, &["roles.rbac.authorization.k8s.io"], &[])?, dir)
}

pub fn on_etcd(server: &Path, dir: &Path) -> Result {
    run::make_dir(dir)?;
    run::place(&GoBinary::Etcd36.build()?, &dir.join("etcd"))?;
    let store = Cluster::start(&dir.join("etcd"), 1, &dir.join("store"), &[])?;
    let (encrypted, flags) = (["roles.rbac.authorization.k8s.io"], ["--etcd-compaction-interval=0"]);
    restore(ControlPlane::start_with(store, server, dir, &encrypted, &flags)?, dir)
}

fn restore(mut plane: ControlPlane, dir: &Path) -> Result {
    install(&mut plane)?;
    at_rest(&plane)?;
    let address = plane.kubectl("-n shop get service web -o jsonpath={.spec.clusterIP}")?;
    plane.etcdctl_text("snapshot save night.db")?;
    let saved = print(&plane, "--from night.db --namespace shop", 3)?;
    let live = format!("--endpoints {} --namespace shop", plane.store().endpoints());
    let print_same = || {
        let printed = print(&plane, &live, 3)?;
        if printed.yaml != saved.yaml {
            return Err(format!(
                "the snapshot gives\n{}\nand the cluster\n{}{}",
                saved.yaml, printed.yaml, printed.notes
            ));
        }
        Ok(printed)
    };

    // The namespace is stuck at first. Manifests lack the finalizers of this domain.
    plane.kubectl(r#"-n shop patch configmap settings -p {"metadata":{"finalizers":["kubernetes.io/stuck"]}}"#)?;
    plane.kubectl("delete namespace shop --wait=false")?;
    plane.kubectl("-n shop wait --for=delete --timeout=180s service/web pvc/uploads")?;
    print_same()?;
    plane.kubectl(r#"-n shop patch configmap settings -p {"metadata":{"finalizers":null}}"#)?;
    plane.kubectl("wait --for=delete --timeout=180s namespace/shop")?;
    plane.kubectl(&format!("create service clusterip other --tcp=80 --clusterip={address}"))?;
    let Printed { yaml, notes } = print_same()?;
    print!("{notes}");
    for expected in
        ["has Secrets", "/rolebindings/shop/web", "/jobs/shop/running", "encrypted: /registry/roles/shop/web"]
    {
        if !notes.contains(expected) || !saved.notes.contains(expected) {
            return Err(format!("undo does not say {expected:?}"));
        }
    }

    run::write(&dir.join("shop.yaml"), &yaml)?;
    let created = run::output(plane.command("kubectl").args(["create", "-f", "shop.yaml"]))?;
    let said = String::from_utf8_lossy(&created.stderr);
    if !said.lines().all(|line| line.starts_with("Warning:") || line.ends_with(r#""default" already exists"#)) {
        return Err(format!("kubectl create: {said}"));
    }
    for advice in notes.split('`').filter(|part| part.starts_with("kubectl patch")) {
        run::text(plane.command("sh").args(["-c", advice]))?;
    }
    for (objects, path, expected) in [
        ("pvc uploads", "{.status.phase}/{.spec.volumeName}", "Bound/disk"),
        ("deployment web", "{.status.updatedReplicas}", "2"),
        ("service web", "{.spec.ports[0].nodePort}", "30080"),
        ("serviceaccount default", "{.imagePullSecrets[0].name}", "registry"),
        ("endpoints external", "{.subsets[0].addresses[0].ip}", "198.51.100.1"),
        ("secret web-token", "{.data.namespace}", "c2hvcA=="),
        ("secret adopted", "{.data.password}{.metadata.ownerReferences}", "b25l"),
        ("jobs,cronjobs,databases", "{.items[*].metadata.name}", "report db"),
    ] {
        wait::until(PATIENCE, || match plane.kubectl(&format!("-n shop get {objects} -o jsonpath={path}"))? {
            found if found == expected => Ok(()),
            found => Err(format!("{path} of {objects} is {found:?}, not {expected:?}")),
        })?;
    }
    Ok(())
}
