//! What a shadow adds to an etcd cluster: the report, undo by time, and backups.

use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use super::{Shadow, TIMEOUT, World, contains, corrupt, ensure, refused, run_ctl};
use crate::member::{self, Cluster, Restored};
use crate::run::{self, Result};
use crate::wait;

/// Changes values in etcd's file, which has no checksums.
pub fn differences(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &["--corrupt-check-time=200ms"])?;
    let (endpoint, shadow) = (etcd.endpoints(), Shadow::learner(world, &etcd, ""));
    let report = format!("shadow report --endpoints={}", shadow.client);
    let mut process = shadow.start()?;
    // More keys than one range holds, between `a` and `z`.
    for n in 0..150 {
        member::post(&endpoint, "/v3/kv/put", &format!(r#"{{"key":"b{n:03}"}}"#)).ok_or("etcd does not answer")?;
    }
    for line in ["put a planted-value", "put z planted-value", "put gone planted-value", "del gone"] {
        run_ctl(world, &endpoint, line)?;
    }
    shadow.agrees()?;
    contains(&world.text(&report)?, "Differences: 0")?;
    process.stop(TIMEOUT)?;
    etcd.stop();
    corrupt(&etcd.data(0).join("member/snap"), "planted-value")?;
    etcd.restart()?;
    let _process = shadow.start()?;
    shadow.report_when(|report| {
        let all = report["differences"].as_array().into_iter().flatten();
        let mut found: Vec<_> =
            all.map(|it| ["kind", "key"].map(|name| it[name].as_str().unwrap_or("-")).join(" ")).collect();
        found.sort();
        found == ["hash -", "range a", "range z", "watch a", "watch gone", "watch z"]
    })?;
    refused(world.text(&report), "answered differently")?;
    contains(&member::get(&shadow.peer, "/members/hashkv").unwrap_or_default(), "403 Forbidden")?;
    run_ctl(world, &endpoint, "put after 1").map(drop)
}

/// The report names failed backups, a failed disk, and a cluster that was replaced.
pub fn problems(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    run::write(&world.dir().join("file"), "")?;
    let shadow = Shadow::learner(world, &etcd, &format!("--backup-repo={}/file/backups", world.dir().display()));
    let _process = shadow.start()?;
    let report = format!("shadow report --endpoints={}", shadow.client);
    let reports = |problem| wait::until(TIMEOUT, || refused(world.text(&report), problem));
    run_ctl(world, &etcd.endpoints(), "put key value")?;
    reports("backups need attention")?;
    let saved = world.dir().join("dolmen-shadow/shadow-report");
    wait::until(TIMEOUT, || {
        std::fs::remove_file(&saved).and_then(|()| std::fs::create_dir(&saved)).map_err(|error| error.to_string())
    })?;
    reports("cannot save its report")?;
    etcd.kill();
    run::remove(etcd.data(0))?;
    etcd.restart()?;
    reports("no longer lists this shadow")?;
    let undo = world.text(&format!("ctl --endpoints={} undo key --at rev:1", shadow.client));
    ensure(undo.as_ref().is_err_and(|error| !error.contains("Unimplemented")), format!("{undo:?}"))
}

/// A time that is clearly after the previous change, and before the next.
pub fn moment() -> String {
    sleep(Duration::from_millis(1600));
    let now = jiff::Timestamp::now();
    sleep(Duration::from_millis(600));
    format!("{now:.3}")
}

pub fn plan_and_apply(shadow: &Shadow, undo: &str) -> Result {
    let plan = shadow.ctl(undo)?;
    let hash = plan.split([' ', '=', '\n']).skip_while(|word| *word != "--plan-hash").nth(1).ok_or(plan.as_str())?;
    shadow.ctl(&format!("{undo} --apply --plan-hash {hash}")).map(drop)
}

pub fn undo_and_backup(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, repository) = (etcd.endpoints(), world.dir().join("backups").display().to_string());
    run::make_dir(repository.as_ref())?;
    let shadow = Shadow::learner(world, &etcd, &format!("--backup-repo={repository} --backup-rpo=1s"));
    let mut process = shadow.start()?;
    // The first round compares no events if they reach back to a compaction.
    shadow.report_when(|report| report["rounds"].as_i64() > Some(0))?;
    run_ctl(world, &endpoint, "put /app/a old")?;
    shadow.agrees()?;
    wait::until(TIMEOUT, || world.text(&format!("utl backup --repo={repository} restore latest --plan")))?;
    run_ctl(world, &endpoint, "put /app/a new")?;
    shadow.ctl("get /app/a")?;
    let undo = format!("undo --prefix /app/ --at {}", moment());
    run_ctl(world, &endpoint, "del /app/a")?;
    run_ctl(world, &endpoint, &format!("compaction {}", world.revision(&endpoint)?))?;
    plan_and_apply(&shadow, &undo)?;
    contains(&run_ctl(world, &endpoint, "get /app/a")?, "new")?;

    let keys = run_ctl(world, &endpoint, "get --from-key ! -wjson")?;
    for endpoints in [shadow.client.clone(), format!("{endpoint},{}", shadow.client)] {
        refused(run_ctl(world, &endpoints, "history purge /app/a"), "a shadow cannot purge")?;
    }
    ensure(run_ctl(world, &endpoint, "get --from-key ! -wjson")? == keys, "a refused purge has written to etcd")?;

    run::signal(process.id(), Signal::STOP);
    run_ctl(world, &endpoint, "put /app/a newer")?;
    let missed = moment();
    run_ctl(world, &endpoint, "del /app/a")?;
    run::signal(process.id(), Signal::CONT);
    refused(shadow.ctl(&format!("undo --prefix /app/ --at {missed}")), "the revision at that time is unknown")?;

    run_ctl(world, &endpoint, "put /app/last 1")?;
    shadow.agrees()?;
    process.stop(TIMEOUT)?;
    let restore = format!("utl backup --repo={repository} restore");
    refused(world.text(&format!("{restore} --to-time={missed} --plan")), "the revision at that time is unknown")?;
    let original = world.json(&format!("ctl --endpoints={endpoint} get / --prefix"))?;
    etcd_starts_from(world, &format!("{restore} latest"), &original)
}

/// Starts etcd on what the command `restore` writes, and compares its keys under `/` with the response `original`.
pub fn etcd_starts_from(world: &World, restore: &str, original: &Value) -> Result {
    let restored = Restored::new()?;
    let Restored { name, peer } = &restored;
    world.text(&format!(
        "{restore} --data-dir=restored --name={name} --initial-cluster={name}={peer} --initial-advertise-peer-urls={peer}"
    ))?;
    let copy = Cluster::start_on(&world.go_etcd(), &world.dir().join("restored"), &restored)?;
    let copied = world.json(&format!("ctl --endpoints={} get / --prefix", copy.endpoints()))?;
    ensure(
        original["kvs"].is_array() && original["kvs"] == copied["kvs"],
        format!("{original} was restored as {copied}"),
    )
}
