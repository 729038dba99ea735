//! Fills a member's disk with other data: the member gets a small file system, on which a large file is created.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::{Scenario, World};
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::runner;
use crate::wait;

/// A full disk of a single member.
pub const ALONE: Scenario = Scenario {
    name: "disk-full",
    threshold: "a full disk: it is named to who adds data, a killed member starts; deleted and compacted: a put within 30 s",
    quick: true,
    run: alone,
};

/// A full disk of the leader in a cluster of three.
pub const BESIDE_OTHERS: Scenario = Scenario {
    name: "disk-full-beside-others",
    threshold: "the leader's disk is full: its watches end, another leads, and it has all 70 MB 30 s after there is room",
    quick: true,
    run: beside_others,
};

/// All disks of a cluster of three are nearly full, and then full.
pub const NEARLY: Scenario = Scenario {
    name: "disk-nearly-full",
    threshold: "30 MB free on all three: they take 100 MB of updates; nothing free: renewals, deletions and compactions",
    quick: true,
    run: nearly,
};

/// A member that has stopped replicating, and then is needed for the quorum.
pub const NEEDED: Scenario = Scenario {
    name: "disk-needed",
    threshold: "a suspended member: clients use the others, drain does not count it; another is killed: it serves",
    quick: true,
    run: needed,
};

/// A full disk of a single member that has no ballast.
pub const EXHAUSTED: Scenario = Scenario {
    name: "disk-exhausted",
    threshold: "no space and no ballast: watches end, /livez passes; room again: it serves all it acknowledged; it can be stopped",
    quick: true,
    run: exhausted,
};

/// Less than a segment of the log or of the store.
const LITTLE_BYTES: u64 = 30_000_000;
pub(super) const THRESHOLD: Duration = Duration::from_secs(30);
/// All values together exceed a log segment, and the ballast.
const VALUE_BYTES: usize = 500_000;
pub(super) const VALUES: usize = 140;

/// A file system of 400 MiB in memory, unmounted when dropped.
pub struct Small(PathBuf);

impl Small {
    /// `None` if the user may not mount file systems.
    pub fn mount(at: &Path) -> Result<Option<Self>> {
        run::make_dir(at)?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=400m,mode=0700", "tmpfs"]).arg(at);
        Ok(run::text(&mut mount).is_ok().then(|| Self(at.to_owned())))
    }

    /// A file system of this kind in an image file beside `at`. `None` if the user may not mount it.
    pub(super) fn mount_image(at: &Path, kind: &str, mib: u64, options: &[&str]) -> Result<Option<Self>> {
        run::make_dir(at)?;
        let image = at.with_extension("img");
        File::create(&image).and_then(|file| file.set_len(mib << 20)).map_err(|error| error.to_string())?;
        run::text(Command::new(format!("mkfs.{kind}")).arg("-q").args(options).arg(&image))?;
        Ok(run::text(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(at))
            .is_ok()
            .then(|| Self(at.to_owned())))
    }

    /// Like [`Small::fill`], without writing. Root also takes the blocks that are reserved for it.
    pub(super) fn allocate_all(&self) -> Result {
        let file = File::options().create(true).append(true).open(self.0.join("others"));
        let file = file.map_err(|error| error.to_string())?;
        let mut step = 256 << 20;
        while step >= 4096 {
            let len = file.metadata().map_err(|error| error.to_string())?.len();
            if rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), len, step).is_err() {
                step /= 2;
            }
        }
        Ok(())
    }

    /// Writes a file until no byte is free.
    pub fn fill(&self) -> Result {
        let path = self.0.join("others");
        let mut file = File::options().create(true).append(true).open(&path).map_err(|error| error.to_string())?;
        let mut part = vec![1; 1 << 20];
        while !part.is_empty() {
            match file.write_all(&part) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => part.truncate(part.len() / 2),
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }

    /// Like [`Small::fill`], but leaves `free` bytes.
    pub(super) fn fill_nearly(&self, free: u64) -> Result {
        let fs = rustix::fs::statvfs(&self.0).map_err(|error| error.to_string())?;
        let bytes = fs.f_bavail * fs.f_frsize - free;
        run::text(Command::new("fallocate").arg(format!("-l{bytes}")).arg(self.0.join("others"))).map(drop)
    }

    /// Deletes that file.
    pub fn make_room(&self) -> Result {
        std::fs::remove_file(self.0.join("others")).map_err(|error| error.to_string())
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        // A member that is still running keeps it until it ends.
        let _left = run::text(Command::new("umount").arg("-l").arg(&self.0));
    }
}

pub(super) const CANNOT_MOUNT: &str = "cannot mount a file system; run it as root";

fn alone(world: &World) -> Result<String> {
    let Some(small) = Small::mount(&world.data_dir("m", 0))? else { return runner::skip(CANNOT_MOUNT) };
    let mut cluster = world.start(1, "m", &[])?;
    let at = cluster.client(0).to_owned();
    world.ctl(&at, &["put", "a", "1"])?;
    small.fill()?;
    world.ctl(&at, &["put", "a", "2"])?;
    let acknowledged = add_until_refused(world, &at, "k")?;
    cluster.kill_one(0);
    small.fill()?;
    cluster.spawn_one(0)?;
    wait::until(THRESHOLD, || has_keys(world, &at, acknowledged))?;
    small.fill()?;
    add_until_refused(world, &at, "k-more")?;
    world.ctl(&at, &["del", "--prefix", "k"])?;
    compact(world, &at)?;
    let waiting = Instant::now();
    wait::until(THRESHOLD, || put(world, &at, "k"))?;
    let took = waiting.elapsed();
    small.make_room()?;
    wait_for_condition(world, &at, false)?;
    cluster.check_health()?;
    Ok(format!("taken again after {:.1} s", took.as_secs_f64()))
}

fn exhausted(world: &World) -> Result<String> {
    let Some(small) = Small::mount(&world.data_dir("m", 0))? else { return runner::skip(CANNOT_MOUNT) };
    let mut cluster = world.start(1, "m", &["--log-level=info"])?;
    let (at, ballast) = (cluster.client(0).to_owned(), cluster.data(0).join("member/store/spare"));
    let exhaust = |key: &str| {
        let watch = Watch::open(world, &at)?;
        small.fill()?;
        // Its space stays in use.
        std::fs::rename(&ballast, small.0.join(key)).map_err(|error| error.to_string())?;
        put(world, &at, key)?;
        watch.ends()?;
        probe(world, &at, "/livez", 200)?;
        probe(world, &at, "/readyz", 503)
    };
    exhaust("k1")?;
    small.make_room()?;
    wait::until(THRESHOLD, || has_keys(world, &at, 1))?;
    exhaust("k2")?;
    cluster.stop_one(0);
    if !cluster.said(0).contains("closed etcd server") {
        return Err(format!("it did not stop in order: {}", cluster.said(0)));
    }
    small.make_room()?;
    cluster.restart()?;
    has_keys(world, &at, 2)?;
    cluster.check_health()?;
    Ok("it returned, and lost nothing".to_owned())
}

fn nearly(world: &World) -> Result<String> {
    const LEASE: &str = "/registry/leases/kube-node-lease/n";
    let dir = world.scratch.dir.join("m");
    let mut cluster = Cluster::prepare(&world.server, &member::free_ports(9)?, &dir, &[], None)?;
    let disks = (0..3).map(|member| Small::mount(cluster.data(member))).collect::<Result<Option<Vec<_>>>>()?;
    let Some(disks) = disks else { return runner::skip(CANNOT_MOUNT) };
    cluster.leave_unhealthy("all disks stay full");
    cluster.restart()?;
    let at = cluster.client(0);
    let accepted = |words: &[&str]| wait::until(THRESHOLD, || world.ctl(at, words).map(drop));
    disks.iter().try_for_each(|disk| disk.fill_nearly(LITTLE_BYTES))?;
    wait_for_condition(world, at, true)?;
    accepted(&["put", "a", "1"])?;
    accepted(&["put", LEASE, "1"])?;
    for _ in 0..20 {
        (0..10).try_for_each(|_| put(world, at, "updated"))?;
        compact(world, at)?;
    }

    disks.iter().try_for_each(Small::fill)?;
    add_until_refused(world, at, "k")?;
    accepted(&["put", "compact_rev_key", "1"])?;
    accepted(&["put", LEASE, "12"])?;
    accepted(&["put", "a", r#"{"apiVersion":"v1","kind":"Pod","metadata":{"deletionTimestamp":"now"}}"#])?;
    accepted(&["del", "a"])?;
    compact(world, at)?;
    Ok("renewed and deleted".to_owned())
}

fn needed(world: &World) -> Result<String> {
    let dir = world.scratch.dir.join("m");
    let mut cluster = Cluster::prepare(&world.server, &member::free_ports(9)?, &dir, &[], None)?;
    let Some(small) = Small::mount(cluster.data(2))? else { return runner::skip(CANNOT_MOUNT) };
    cluster.leave_unhealthy("one disk stays full, and one member down");
    cluster.restart()?;
    lead(world, &cluster)?;
    small.fill()?;
    // Slowly, so that it has little to catch up with.
    for key in (0..VALUES).take_while(|_| probe(world, cluster.client(2), "/readyz", 200).is_ok()) {
        put(world, cluster.client(0), &format!("k{key}"))?;
    }
    probe(world, cluster.client(2), "/readyz", 503)?;
    for _ in 0..10 {
        world.ctl(&format!("{},{}", cluster.client(2), cluster.client(0)), &["put", "a", "1"])?;
    }
    match world.ctl(cluster.client(0), &["member", "drain", "m1"]) {
        Err(why) if why.contains("not safe to stop") => {}
        other => return Err(format!("a drain of a member that is needed: {other:?}")),
    }
    cluster.kill_one(1);
    wait::until(THRESHOLD, || world.ctl(cluster.client(2), &["del", "--prefix", "k"]))?;
    compact(world, cluster.client(2))?;
    wait::until(THRESHOLD, || world.ctl(cluster.client(2), &["put", "new", "1"]))?;
    Ok("it took a put".to_owned())
}

fn beside_others(world: &World) -> Result<String> {
    let Some(small) = Small::mount(&world.data_dir("m", 0))? else { return runner::skip(CANNOT_MOUNT) };
    let mut cluster = world.start(3, "m", &["--log-level=warn"])?;
    lead(world, &cluster)?;
    small.fill()?;
    let watch = Watch::open(world, cluster.client(0))?;
    (0..VALUES).try_for_each(|key| put(world, cluster.client(1), &format!("k{key}")))?;
    watch.ends()?;
    if cluster.is_leader(0) || world.ctl(cluster.client(0), &["--command-timeout=1s", "endpoint", "status"]).is_ok() {
        return Err("it still leads, or accepts gRPC".to_owned());
    }
    for (path, status) in [("/livez", 200), ("/metrics", 200), ("/readyz", 503), ("/health", 503)] {
        probe(world, cluster.client(0), path, status)?;
    }
    if !cluster.runs(0) {
        return Err(format!("the member with the full disk has ended: {}", cluster.said(0)));
    }
    small.make_room()?;
    let waiting = Instant::now();
    // It serves nothing before it has caught up.
    wait::until(THRESHOLD, || world.ctl(cluster.client(0), &["get", "a", "--consistency=s"]))?;
    has_keys(world, cluster.client(0), VALUES)?;
    let took = waiting.elapsed();
    wait::until(THRESHOLD, || world.ctl(cluster.client(0), &["put", "a", "2"]).map(drop))?;
    Ok(format!("all there after {:.1} s", took.as_secs_f64()))
}

/// Waits until a member reports its disk as nearly full, or no longer does.
pub(super) fn wait_for_condition(world: &World, at: &str, is_full: bool) -> Result {
    wait::until(THRESHOLD, || {
        let status = world.ctl(at, &["endpoint", "status"])?;
        if status.contains("nearly full") == is_full { Ok(()) } else { Err(status) }
    })
}

/// Puts a large value.
pub(super) fn put(world: &World, at: &str, key: &str) -> Result {
    let body = format!(r#"{{"key":"{}","value":"{}"}}"#, BASE64_STANDARD.encode(key), "dnZ2".repeat(VALUE_BYTES / 3));
    world.call_with_text(at, "kv/put", &body).map(drop).map_err(|why| format!("a put of {key}: {why}"))
}

/// Adds keys until one is refused because of the disk rather than the quota. Returns how many were accepted.
fn add_until_refused(world: &World, at: &str, prefix: &str) -> Result<usize> {
    for key in 0..VALUES {
        match put(world, at, &format!("{prefix}{key}")) {
            Err(why) if why.contains("database space exceeded: the disk of this member is nearly full") => {
                return Ok(key);
            }
            result => result?,
        }
    }
    Err("a full disk refuses nothing".to_owned())
}

/// Checks the number of keys that begin with `k` in a member's own store.
pub(super) fn has_keys(world: &World, at: &str, count: usize) -> Result {
    let found = world.ctl(at, &["get", "k", "--prefix", "--count-only", "--consistency=s", "--write-out=fields"])?;
    if found.lines().any(|line| line == format!("\"Count\" : {count}")) {
        Ok(())
    } else {
        Err(format!("expected {count} keys: {found}"))
    }
}

pub(super) fn compact(world: &World, at: &str) -> Result {
    world.ctl(at, &["compaction", &world.revision(at)?]).map(drop)
}

/// Checks the HTTP status of a page.
pub(super) fn probe(world: &World, at: &str, path: &str, status: u16) -> Result {
    let answer = world.get(at, path).unwrap_or_default();
    if answer.split(' ').nth(1) == Some(&status.to_string()) {
        Ok(())
    } else {
        Err(format!("{path}: expected {status}: {answer}"))
    }
}

/// A watch that neither requires a leader nor reconnects.
pub(super) struct Watch(Box<dyn Read>);

impl Watch {
    pub fn open(world: &World, at: &str) -> Result<Self> {
        world.watch(at, &json!({"key": "dw=="})).map(Self)
    }

    /// Waits until the member closes it.
    pub fn ends(mut self) -> Result {
        let mut text = String::new();
        // That error is a connection that was closed without TLS's alert.
        if let Some(error) = self.0.read_to_string(&mut text).err().filter(|it| it.kind() != ErrorKind::UnexpectedEof) {
            return Err(format!("the watch has not ended: {error}"));
        }
        if text.contains("\"created\":true") { Ok(()) } else { Err(format!("the watch was not created: {text}")) }
    }
}

/// Makes member 0 the leader.
pub(super) fn lead(world: &World, cluster: &Cluster) -> Result {
    let status = world.ctl(cluster.client(0), &["endpoint", "status"])?;
    let id = status.split(", ").nth(1).ok_or("no member id")?.to_owned();
    let attempt = || match (0..3).find(|member| leads(world, cluster.client(*member)).unwrap_or(false)) {
        Some(0) => Ok(()),
        Some(leader) => world.ctl(cluster.client(leader), &["move-leader", &id]).map(drop),
        None => Err("nobody leads".to_owned()),
    };
    wait::until(THRESHOLD, attempt)
}

pub(super) fn leads(world: &World, at: &str) -> Result<bool> {
    let status = world.ctl(at, &["endpoint", "status", "--write-out=fields"])?;
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    Ok(field("\"MemberID\" : ") == field("\"Leader\" : "))
}
