//! What a client shadow costs etcd while it follows, and while it is frozen or unplugged.

use std::path::Path;
use std::process::Command;

use dolmen_harness::ports::free_ports;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{TLS, compared_to, count, equals, etcd_with_tls, revision, shadow};
use crate::run::{self, Result};
use crate::runner;
use crate::shadow::{World, ensure, run_ctl};

const MAX_CPU_RATIO: f64 = 1.1;

pub fn load(program: &Path, line: &str) -> Result<Value> {
    let text = run::text(Command::new(program).args(line.split(' ')))?;
    serde_json::from_str(&text).map_err(|_| text)
}

/// The replay of Kubernetes' traffic: etcd's CPU time at a steady rate, and then as much as etcd takes.
pub fn replay(world: &World) -> Result {
    let program = runner::load_program();
    let replay = |name: &str, flags: &str, has_shadow: bool| {
        let mut etcd = world.start_etcd(3, name, &["--election-timeout=5000"])?;
        // So that all runs have the same leader.
        etcd.put_leader_last()?;
        let endpoints = etcd.endpoints();
        let shadow = shadow(world, &format!("{endpoints} --compare-interval=5s --data-dir={name}/shadow"), "");
        let (_process, before) = (has_shadow.then(|| shadow.start()).transpose()?, etcd.cpu_us());
        load(
            &program,
            &format!("replay --endpoints={endpoints} --keep-going --compact-every=8 {flags}").replace('=', " "),
        )?;
        let (cpu, revisions) = (etcd.cpu_us() - before, revision(world, &endpoints)?.as_f64().ok_or("no revision")?);
        println!("{name}: {revisions} revisions, each {:.0} us of etcd's CPU", cpu / revisions);
        if has_shadow {
            let status = world.json(&format!("ctl --endpoints={} get none --consistency=s", shadow.client))?;
            let behind = revisions - status["header"]["revision"].as_f64().unwrap_or(0.0);
            println!("{name}: the shadow ends {behind} revisions behind");
            // A shadow that falls behind a compaction has a gap.
            count(&compared_to(&shadow, &revision(world, &endpoints)?)?, "gaps", 0)?;
        }
        Result::Ok(cpu / revisions)
    };
    // At the same time, so that other work on the machine disturbs both alike.
    let steady = "--nodes=1000 --seconds=40";
    let ratio = std::thread::scope(|scope| {
        let alone = scope.spawn(|| replay("alone", steady, false));
        Result::Ok(replay("shadowed", steady, true)? / alone.join().map_err(|_| "the replay panicked")??)
    })?;
    println!("etcd's CPU time with a shadow, relative to that without: {ratio:.3}");
    replay("saturated", "--nodes=20000 --objects=0.005 --seconds=25", true)?;
    ensure(ratio < MAX_CPU_RATIO, "the shadow costs etcd too much CPU time")
}

/// Over TLS on the shared port, where etcd's sends have no deadline, a stalled watch must block nothing.
pub fn stalled(world: &World) -> Result {
    let program = runner::load_program();
    if !runner::is_root() {
        return runner::skip("a network namespace needs root");
    }
    let nft = |rules: &str| run::text(Command::new("nft").arg(rules));
    for fault in ["no", "frozen", "unplugged"] {
        let left = ["m0", "dolmen-shadow"].map(|name| world.dir().join(name));
        left.iter().filter(|dir| dir.exists()).try_for_each(|dir| run::remove(dir))?;
        let ports = free_ports(4)?;
        let (secure, plain) = (format!("https://127.0.0.1:{}", ports[0]), format!("127.0.0.1:{}", ports[3]));
        let etcd = etcd_with_tls(world, &ports[..3], &[&format!("--listen-client-urls={secure},http://{plain}")])?;
        let shadow = shadow(world, &format!("{secure} {TLS}"), "");
        let process = (fault != "no").then(|| shadow.start()).transpose()?;
        let signal = |signal| process.as_ref().filter(|_| fault == "frozen").map(|it| run::signal(it.id(), signal));
        signal(Signal::STOP);
        nft("add table inet t; add chain inet t i { type filter hook input priority 0; }")?;
        if fault == "unplugged" {
            nft(&format!("add rule inet t i tcp dport {0} drop; add rule inet t i tcp sport {0} drop", ports[0]))?;
        }
        let before = etcd.cpu_us();
        // Far more than all buffers on the way hold.
        let puts = load(&program, &format!("put --endpoints {plain} --total 15000 --keys 200 --value-size 4096"))?;
        ensure(puts["errors"] == json!(0), &puts)?;
        let (cpu, memory) = ((etcd.cpu_us() - before) / 1e6, etcd.anonymous_mib());
        for line in ["compaction --physical 15000", "defrag", "put after 1"] {
            run_ctl(world, &plain, line)?;
        }
        println!("{fault} shadow: etcd took {cpu:.2} s of CPU and {memory:.0} MiB, and was defragmented");
        signal(Signal::CONT);
        nft("delete table inet t")?;
        if process.is_some() {
            count(&equals(&shadow, &plain)?, "gaps", 1)?;
        }
    }
    Ok(())
}
