//! A client shadow of three Go members under a busy control plane, through their maintenance and its own kills.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use dolmen_harness::ports::free_ports;
use serde_json::json;

use super::{backups, compact, equals, revision, shadow};
use crate::control_plane::ControlPlane;
use crate::controllers::install;
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::shadow::kubernetes::{delete_namespace, restore, undo_namespace};
use crate::shadow::{TIMEOUT, World, ensure, features, has_members, run_ctl};
use crate::wait;

pub fn through_maintenance(world: &World) -> Result {
    let ports = free_ports(9)?;
    let mut etcd = Cluster::start_at(&world.go_etcd(), &ports, world.dir(), &["--election-timeout=3000"], None)?;
    // The control plane only needs the addresses.
    let addresses = Cluster::prepare(&world.go_etcd(), &ports, world.dir(), &[], None)?;
    let flags = ["--etcd-compaction-interval=0"];
    let mut plane = ControlPlane::start_with(addresses, &world.dolmen(), &world.dir().join("plane"), &[], &flags)?;
    install(&mut plane)?;
    let object =
        |n| format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c{n}, labels: {{round: none}}}}\n");
    plane.create("default", &(0..50).map(object).collect::<String>())?;
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in (0..).take_while(|_| !stop.load(Relaxed)) {
                let _fails_at_elections =
                    plane.kubectl(&format!("label configmaps -l round --overwrite round={round}"));
            }
        });
        let outcome = maintain(world, &plane, &mut etcd, ports[1]);
        stop.store(true, Relaxed);
        outcome
    })
}

fn maintain(world: &World, plane: &ControlPlane, etcd: &mut Cluster, first_peer_port: u16) -> Result {
    let endpoints = etcd.endpoints();
    let ctl = |line: &str| wait::until(TIMEOUT, || run_ctl(world, &endpoints, line));
    let (members, shadow) = (ctl("member list")?, shadow(world, &endpoints, &backups(world)?.1));
    let writes = || {
        let later = revision(world, &endpoints)?.as_i64().map(|now| now + 20);
        wait::until(TIMEOUT, || ensure(revision(world, &endpoints)?.as_i64() > later, "the API server writes nothing"))
    };
    let mut process = shadow.spawn()?;
    process.wait_for_log(TIMEOUT, "the shadow reads all keys")?;
    for compacts in [false, false, true] {
        process.kill();
        writes()?;
        if compacts {
            compact(world, &endpoints)?;
        }
        process = shadow.start()?;
        equals(&shadow, &endpoints)?;
    }
    for member in 0..3 {
        compact(world, &endpoints)?;
        etcd.stop_one(member);
        writes()?;
        revision(world, &shadow.client)?;
        etcd.restart()?;
        equals(&shadow, &endpoints)?;
    }
    ensure(ctl("member list")? == members, "the member list has changed")?;

    let id = members.lines().find_map(|line| line.split_once(", started, m0,")).ok_or("m0 is not listed")?.0;
    etcd.kill_one(0);
    ctl(&format!("member remove {id}"))?;
    ctl(&format!("member add m0 --peer-urls=http://127.0.0.1:{first_peer_port}"))?;
    run::remove(etcd.data(0))?;
    etcd.set_flag(0, "--initial-cluster-state", "existing");
    wait::until(TIMEOUT, || etcd.restart().inspect_err(|_| etcd.kill_one(0)))?;
    equals(&shadow, &endpoints)?;

    undo_namespace(plane, &shadow)?;
    revision(world, &shadow.client)?;
    process.kill();
    delete_namespace(plane, |_| {
        compact(world, &endpoints)?;
        process = shadow.start()?;
        revision(world, &shadow.client)?;
        features::plan_and_apply(&shadow, "undo --namespace shop")
    })?;
    restore(world, plane, &world.dir().join("backups").display().to_string())?;
    let report = equals(&shadow, &endpoints)?;
    let [revision, keys, events, gaps] = ["revision", "keys", "events", "gaps"].map(|name| &report[name]);
    println!("no difference up to revision {revision} in {keys} keys and {events} events; gaps: {gaps}");
    super::count(&report, "gaps", 2)?;
    ensure(report["earlier_timelines"] == json!([]), &report)?;
    has_members(world, etcd, 3)
}
