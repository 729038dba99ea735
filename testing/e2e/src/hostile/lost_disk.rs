//! A running member loses its disk: its data directory is removed, moved or replaced, or a sync fails while another one hangs.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::process::Process;

use super::disk::{VALUES, Watch, compact, has_keys, lead, probe, put};
use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{self, Cluster, Restored};
use crate::run::{self, Result};
use crate::runner;
use crate::wait;

pub const REMOVED: Scenario = Scenario {
    name: "data-removed",
    threshold: "without its directory, a leader ends its watches and stops voting; root gets a whole snapshot, others none",
    quick: true,
    run: removed,
};

pub const MOVED: Scenario = Scenario {
    name: "data-moved",
    threshold: "a directory or a live file is moved: the member stops, waits beside a copy, and serves when it is back",
    quick: true,
    run: moved,
};

pub const REPLACED: Scenario = Scenario {
    name: "data-replaced",
    threshold: "a cold copy takes the path of a busy member's directory: no byte of it changes, and a restart serves it",
    quick: true,
    run: replaced,
};

pub const FAILED: Scenario = Scenario {
    name: "disk-error",
    threshold: "a sync fails while another one hangs: the member logs it, and exits with 74 within 30 s",
    quick: true,
    run: failed,
};

const THRESHOLD: Duration = Duration::from_secs(30);
const ROOT: &str = "--user=root:secret";

fn removed(world: &World) -> Result<String> {
    let mut cluster = Cluster::start(&world.server, 3, &world.scratch.dir.join("m"), &["--bcrypt-cost=4"])?;
    cluster.leave_unhealthy("it loses its quorum");
    lead(world, &cluster)?;
    let at = cluster.client(0).to_owned();
    let watch = Watch::open(world, &at)?;
    for line in
        ["put kept 1", "user add root:secret", "user add reader:secret", "user grant-role root root", "auth enable"]
    {
        world.ctl(&at, &line.split(' ').collect::<Vec<_>>())?;
    }
    wait::until(THRESHOLD, || run::remove(cluster.data(0)))?;
    watch.ends()?;
    probe(world, &at, "/livez", 200)?;
    probe(world, &at, "/readyz", 503)?;
    probe(world, &at, "/health", 503)?;
    wait::until(THRESHOLD, || world.ctl(cluster.client(1), &[ROOT, "put", "later", "1"]))?;
    for _ in 0..6 {
        world.ctl(&cluster.endpoints(), &[ROOT, "put", "later", "2"])?;
    }
    if world.ctl(&at, &[ROOT, "--dial-timeout=1s", "endpoint", "status"]).is_ok() {
        return Err("it accepts gRPC clients, who could use the other members".into());
    }
    cluster.kill_one(2);
    for member in 0..2 {
        if world.ctl(cluster.client(member), &[ROOT, "--command-timeout=3s", "put", "lost", "1"]).is_ok() {
            return Err("the member without files counts for a quorum".into());
        }
    }

    let file = world.scratch.dir.join("saved.db").display().to_string();
    if world.ctl(&at, &["--user=reader:secret", "snapshot", "save", &file]).is_ok() {
        return Err("a user without the role root got a snapshot".into());
    }
    world.ctl(&at, &[ROOT, "snapshot", "save", &file])?;
    cluster.stop_one(0);
    if cluster.data(0).exists() {
        return Err("the member has created its directory again".into());
    }
    let (data, restored) = (world.scratch.dir.join("restored"), Restored::new()?);
    let mut restore = Command::new(&world.etcdutl);
    let Restored { name, peer } = &restored;
    restore.args(["snapshot", "restore", &file, "--name", name, "--initial-advertise-peer-urls", peer]);
    run::text(restore.arg(format!("--initial-cluster={name}={peer}")).arg("--data-dir").arg(&data))?;
    let restored = Cluster::start_on(&world.server, &data, &restored)?;
    match world.ctl(restored.client(0), &[ROOT, "get", "kept", "--print-value-only"])?.as_str() {
        "1" => Ok("the snapshot has the data".into()),
        other => Err(format!("the snapshot has {other:?}")),
    }
}

fn shell(dir: &Path, script: &str) -> Result<String> {
    run::text(Command::new("sh").args(["-ec", script]).current_dir(dir))
}

fn moved(world: &World) -> Result<String> {
    let dir = world.scratch.dir.join("m");
    let mut cluster = world.start(1, "m", &["--log-level=info"])?;
    let at = cluster.client(0).to_owned();
    shell(&dir, "rm m0/member/LOCK m0/member/store/LOCK")?;
    wait::until(THRESHOLD, || {
        shell(
            &dir,
            "cd m0/member; for lock in LOCK store/LOCK; do test -e $lock; flock -n $lock true && exit 1; done; true",
        )
        .map(drop)
    })?;
    probe(world, &at, "/readyz", 200)?;
    // Only root may trace a process that is not its child.
    let _tracer = runner::is_root().then(|| delay_waiting_thread(&cluster, &dir)).transpose()?;

    let segment = shell(&dir, &format!("ls {}/*.wal", cluster.log_dir(0).display()))?;
    for (count, path) in ["m0", "m0/member/store", "m0/member/store/MANIFEST", segment.trim()].into_iter().enumerate() {
        put(world, &at, &format!("k{count}"))?;
        // On the same file system, so that it keeps its identity.
        let aside = if path == segment.trim() { cluster.log_dir(0).with_file_name("aside") } else { dir.join("aside") };
        let aside = aside.display();
        shell(&dir, &format!("mv {path} {aside}"))?;
        wait::until(THRESHOLD, || probe(world, &at, "/readyz", 503))?;
        // A loop of links cannot be followed, just like a copy that root has not yet given to the member's user.
        for replace in [format!("ln -s $(basename {path}) {path}"), format!("cp -a {aside} {path}")] {
            shell(&dir, &replace)?;
            // The member looks once a second.
            std::thread::sleep(Duration::from_secs(3));
            probe(world, &at, "/readyz", 503)
                .map_err(|why| format!("it does not wait after `{replace}`: {why}: {}", cluster.said(0)))?;
            shell(&dir, &format!("rm -r {path}"))?;
        }
        shell(&dir, &format!("mv {aside} {path}"))?;
        wait::until(THRESHOLD, || has_keys(world, &at, count + 1))
            .map_err(|why| format!("{why}: {}", cluster.said(0)))?;
    }
    let conditions = world.get(&at, "/dolmen/v1/conditions").unwrap_or_default();
    if !cluster.runs(0) || conditions.contains("UncleanStart") {
        return Err(format!("it has not resumed in order: {conditions}"));
    }
    Ok("it served again each time".to_owned())
}

/// Holds up the thread that reports the node's end, just after it has done so. The next start must not need what that
/// thread still owns.
fn delay_waiting_thread(cluster: &Cluster, dir: &Path) -> Result<Process> {
    let process = cluster.id(0).ok_or("the member does not run")?;
    let thread = shell(dir, &format!("cd /proc/{process}/task; dirname $(grep -lsx wait */comm)"))?;
    let mut strace = Command::new("strace");
    strace.args(["--output=/dev/null", "--inject=write:delay_exit=1s", "--attach", thread.trim()]);
    let mut tracer = Process::spawn(&mut strace, &dir.join("strace.log"))?;
    tracer.wait_for_log(THRESHOLD, "attached")?;
    Ok(tracer)
}

fn replaced(world: &World) -> Result<String> {
    const CONTENT: &str = "find . -type f -print0 | sort -z | xargs -0 cksum";
    let dir = world.scratch.dir.join("m");
    let mut cluster = Cluster::start(&world.server, 1, &dir, &["--history-keep=0"])?;
    let at = cluster.client(0).to_owned();
    put(world, &at, "k")?;
    cluster.stop();
    shell(&dir, "cp -a m0 copy")?;
    let before = shell(&dir.join("copy"), CONTENT)?;
    cluster.restart()?;
    (0..10).try_for_each(|_| put(world, &at, "large"))?;
    compact(world, &at)?;
    shell(&dir, "mv m0 old; mv copy m0")?;
    // This writes new files at once, unless the member has already noticed.
    let _may_be_refused = world.ctl(&at, &["defrag"]);
    let accepted = (0..VALUES).take_while(|_| put(world, &at, "large").is_ok()).count();
    cluster.stop();
    let after = shell(cluster.data(0), CONTENT)?;
    if after != before {
        return Err(format!("the copy has changed from\n{before}to\n{after}"));
    }
    cluster.restart()?;
    has_keys(world, &at, 1)?;
    Ok(format!("the old process took {accepted} more puts"))
}

fn failed(world: &World) -> Result<String> {
    if !rustix::process::geteuid().is_root() {
        return runner::skip("cannot intercept syncs; run it as root");
    }
    let fault = world.scratch.dir.join("fault");
    let mut cluster =
        Cluster::prepare(&world.server, &member::free_ports(3)?, &world.scratch.dir.join("m"), &[], None)?;
    cluster.wrap(0, &GoBinary::Slowsync.build()?, &fault);
    cluster.restart()?;
    run::write(&fault, "die")?;
    wait::until(THRESHOLD, || {
        let _may_fail = world.ctl(cluster.client(0), &["--command-timeout=1s", "put", "a", "1"]);
        if cluster.runs(0) { Err("the member still runs".to_owned()) } else { Ok(()) }
    })?;
    match cluster.ended(0)? {
        (74, log) if log.contains("os error 5") => Ok("it has exited".into()),
        (code, log) => Err(format!("exit code {code}: {log}")),
    }
}
