//! Whatever happens to the shadow, etcd has no failed write, no alarm and no election.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use rustix::process::Signal;

use super::{Shadow, TIMEOUT, World, contains, corrupt, ensure, has_members, refused, run_ctl};
use crate::hostile::disk::Small;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::wait;

const VALUE: &str = "a-value-to-damage";

/// Uses the shadow once it has recovered from a full disk, a kill and a pause.
type Recovered<'a> = &'a dyn Fn(&Shadow) -> Result;

pub fn leave_etcd_alone(world: &World) -> Result {
    const LOG_ENTRIES: usize = 20;
    // The quota is soon exceeded.
    under_writes(world, &start_etcd(world, LOG_ENTRIES)?, LOG_ENTRIES, "--quota-backend-bytes=20000", &|_| Ok(()))
}

/// A short log makes the shadow catch up by snapshots. The timeout keeps a busy machine from causing elections.
pub fn start_etcd(world: &World, log_entries: usize) -> Result<Cluster> {
    let [count, kept] = ["count", "catchup-entries"].map(|flag| format!("--snapshot-{flag}={log_entries}"));
    world.start_etcd(3, "", &[&count, &kept, "--corrupt-check-time=1s", "--election-timeout=3000"])
}

/// Takes a shadow with the server flags `flags` through all faults, and checks `etcd`.
pub fn under_writes(world: &World, etcd: &Cluster, log_entries: usize, flags: &str, recovered: Recovered) -> Result {
    let endpoints = etcd.endpoints();
    let term = || {
        let status = world.json(&format!("ctl --endpoints={endpoints} endpoint status"))?;
        status[0]["Status"]["raftTerm"].as_u64().ok_or_else(|| status.to_string())
    };
    run_ctl(world, &endpoints, &format!("put damaged {VALUE}"))?;
    let (first_term, stop, written) = (term()?, AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| -> Result {
            let put = format!(r#"{{"key":"a2V5","value":"{}"}}"#, "A".repeat(1000));
            while !stop.load(Relaxed) {
                let answer = member::post(etcd.client(written.fetch_add(1, Relaxed) % 3), "/v3/kv/put", &put);
                contains(&answer.unwrap_or_default(), "200 OK").map_err(|error| format!("a write failed: {error}"))?;
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        });
        let outcome = inject(world, etcd, flags, recovered, &|| {
            let before = written.load(Relaxed);
            wait::until(TIMEOUT, || {
                ensure(written.load(Relaxed) > before + 2 * log_entries + 20, "writes have stopped")
            })
        });
        stop.store(true, Relaxed);
        writer.join().map_err(|_| "the writer panicked")?.and(outcome)
    })?;
    let alarms = run_ctl(world, &endpoints, "alarm list")?;
    ensure(alarms.trim().is_empty(), alarms)?;
    ensure(term()? == first_term, "there was an election")
}

/// `writes` waits until etcd has taken more writes than its log keeps.
fn inject(world: &World, etcd: &Cluster, flags: &str, recovered: Recovered, writes: &dyn Fn() -> Result) -> Result {
    let (endpoints, data) = (etcd.endpoints(), world.dir().join("dolmen-shadow"));
    let leave = || world.text(&format!("shadow leave --endpoints={endpoints}"));
    let disk = Small::mount(&data)?;
    let shadow = Shadow::learner(world, etcd, flags);
    let mut process = shadow.start()?;
    shadow.agrees()?;
    let listed = run_ctl(world, &endpoints, "endpoint status --cluster")?;
    ensure(listed.lines().count() == 3, listed)?;
    refused(shadow.ctl("compaction 2"), "not supported for learner")?;

    if let Some(disk) = &disk {
        disk.fill()?;
        wait::until(TIMEOUT, || match process.exit_status() {
            Some(_) => Ok(()),
            None => contains(&shadow.ctl("endpoint status")?, "disk"),
        })?;
        writes()?;
        disk.make_room()?;
    } else {
        run::skip("the shadow's full disk", "this user may not mount a file system");
    }
    process.kill();
    writes()?;
    process = shadow.start()?;
    shadow.agrees()?;

    run::signal(process.id(), Signal::STOP);
    writes()?;
    run::signal(process.id(), Signal::CONT);
    shadow.agrees()?;
    recovered(&shadow)?;

    process.stop(TIMEOUT)?;
    corrupt(&data.join("member/store"), VALUE)?;
    process = shadow.spawn()?;
    writes()?;

    // Its machine is lost.
    process.kill();
    run::remove(&data.join("member"))?;
    refused(world.text(&shadow.line), "shadow leave")?;
    leave()?;
    has_members(world, etcd, 3)?;

    process = shadow.start()?;
    let list = run_ctl(world, &endpoints, "member list")?;
    let id = list.lines().find(|line| line.contains("dolmen-shadow")).and_then(|line| line.split(',').next());
    let id = id.ok_or("the shadow is not listed")?;
    wait::until(TIMEOUT, || run_ctl(world, &endpoints, &format!("member promote {id}")))?;
    process.wait_for_log(TIMEOUT, "the shadow was promoted")?;
    refused(world.text(&format!("shadow report --endpoints={}", shadow.client)), "shadow leave")?;
    writes()?;
    shadow.agrees()?;

    leave()?;
    ensure(process.wait_for_exit(TIMEOUT)?.success(), process.log())?;
    refused(world.text(&shadow.line), "was removed")?;
    has_members(world, etcd, 3)?;
    writes()
}

/// Beside a single member, every write and election needs a promoted shadow.
pub fn votes_and_never_leads(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    let endpoint = etcd.endpoints();
    // Without pre-votes, a campaign shows in its term.
    let shadow = Shadow::learner(world, &etcd, "--pre-vote=false --heartbeat-interval=10 --election-timeout=300");
    let mut process = shadow.start()?;
    let status = || {
        world.json(&format!("ctl --endpoints={} endpoint status", shadow.client)).map(|all| all[0]["Status"].clone())
    };
    let id = status()?["header"]["member_id"].as_u64().ok_or("no member ID")?;
    wait::until(TIMEOUT, || run_ctl(world, &endpoint, &format!("member promote {id:x}")))?;
    run_ctl(world, &endpoint, "put before 1")?;
    contains(&shadow.ctl("get before")?, "1")?;
    etcd.kill();
    let term = status()?["raftTerm"].clone();
    std::thread::sleep(Duration::from_secs(1));
    ensure(status()?["raftTerm"] == term, "the shadow has campaigned")?;
    process.kill();
    let _resumed = shadow.spawn()?;
    etcd.restart()?;
    run_ctl(world, &endpoint, "put after 1").map(drop)
}
