//! The faults of [`faults`], undo and a restore, while three Go members serve a busy Kubernetes control plane.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::{Shadow, TIMEOUT, World, ensure, faults, features, refused};
use crate::control_plane::{ControlPlane, PATIENCE};
use crate::controllers::{at_rest, install};
use crate::run::{self, Result};
use crate::wait;

/// Long enough that the controllers' bursts cause no snapshot, which would restart the shadow's history.
const LOG_ENTRIES: usize = 100;
/// The number of ConfigMaps that are updated without a pause.
const BUSY_OBJECTS: usize = 50;

pub fn under_load(world: &World) -> Result {
    let etcd = faults::start_etcd(world, LOG_ENTRIES)?;
    let mut plane = ControlPlane::start_on(etcd, &world.dolmen(), &world.dir().join("plane"), &[])?;
    install(&mut plane)?;
    let object =
        |n| format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c{n}, labels: {{round: none}}}}\n");
    plane.create("default", &(0..BUSY_OBJECTS).map(object).collect::<String>())?;
    let repository = world.dir().join("backups").display().to_string();
    run::make_dir(repository.as_ref())?;

    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| -> Result {
            let mut round = 0;
            while !stop.load(Relaxed) {
                plane.kubectl(&format!("label configmaps -l round --overwrite round={round}"))?;
                round += 1;
            }
            println!("{} updates through the API server", round * BUSY_OBJECTS);
            Ok(())
        });
        let flags = format!("--backup-repo={repository} --backup-rpo=1s");
        let outcome = faults::under_writes(world, plane.store(), LOG_ENTRIES, &flags, &|shadow| {
            undo_namespace(&plane, shadow)?;
            shadow.agrees()?;
            restore(world, &plane, &repository)
        });
        stop.store(true, Relaxed);
        load.join().map_err(|_| "the load panicked")?.and(outcome)
    })
}

pub fn undo_namespace(plane: &ControlPlane, shadow: &Shadow) -> Result {
    delete_namespace(plane, |time| features::plan_and_apply(shadow, &format!("undo --namespace shop --at {time}")))
}

/// Checks that `undo`, which gets a time before the deletion, brings all objects back.
pub fn delete_namespace(plane: &ControlPlane, undo: impl FnOnce(&str) -> Result) -> Result {
    let (before, time) = (at_rest(plane)?, features::moment());
    plane.kubectl("delete namespace shop --timeout=180s")?;
    refused(plane.kubectl("get namespace shop"), "NotFound")?;
    undo(&time)?;
    wait::until(PATIENCE, || {
        let after = at_rest(plane)?;
        let wrong: Vec<_> = before.keys().chain(after.keys()).filter(|it| before.get(*it) != after.get(*it)).collect();
        ensure(wrong.is_empty(), format!("these differ after the undo: {wrong:?}"))
    })
}

pub fn restore(world: &World, plane: &ControlPlane, repository: &str) -> Result {
    let original = plane.etcdctl("get / --prefix")?;
    let restore = format!("utl backup --repo={repository} restore --to-rev={}", original["header"]["revision"]);
    wait::until(TIMEOUT, || world.text(&format!("{restore} --plan")))?;
    features::etcd_starts_from(world, &restore, &original)
}
