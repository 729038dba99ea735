//! Changes bytes of the store while a member is running.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{Scenario, World};
use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::Result;
use crate::wait;

/// Damage in a cluster of three, and in a single member.
pub const SCENARIO: Scenario = Scenario {
    name: "bit-rot",
    threshold: "a bit flipped in a sealed segment of a running member of three: mended within 10 s, read or not; alone: told, and the \
          rest is served",
    quick: true,
    run,
};

/// Damage alongside two Go members.
pub const BESIDE_GO: Scenario = Scenario {
    name: "bit-rot-beside-go",
    threshold: "the same beside two members of Go's etcd 3.7, for a record older than the last compaction: mended within 10 s; nobody \
          is told that its value is gone while those two do not answer",
    quick: true,
    run: beside_go,
};

const MENDED: Duration = Duration::from_secs(10);

fn run(world: &World) -> Result<String> {
    let (read, found) = three(world)?;
    alone(world)?;
    Ok(format!(
        "served again {} ms after a read, mended {} ms after the flip by the scrub",
        read.as_millis(),
        found.as_millis()
    ))
}

/// The first value of each key, which disappears when its segment is reclaimed.
const GARBAGE: &str = "a value of no interest to anybody";

/// A value that occurs in no other record.
fn value(key: &str) -> String {
    format!("what {key} holds, and nobody else")
}

/// Makes superseded records garbage at once, so that their segment is sealed to be rewritten.
const NO_PAST: &str = "--history-keep=0s";

fn three(world: &World) -> Result<(Duration, Duration)> {
    let flags = ["--log-level=info", NO_PAST];
    let mut cluster = world.prepare(3, "three", &flags)?;
    // One member scrubs continuously, the other two never do.
    cluster.set_flag(0, "--scrub-interval", "1s");
    (1..3).for_each(|member| cluster.set_flag(member, "--scrub-interval", "0s"));
    cluster.restart()?;
    seal(world, &cluster, 3)?;

    // Damage that is found by a read.
    let begin = Instant::now();
    damage(&cluster.data(2).join("member/store"), "b", &|| get(world, &cluster, 2, "b"))?;
    served_again(world, &cluster, 2, "b", MENDED)?;
    let read = begin.elapsed();

    // Damage that is found by a write, which keeps the value: the member can only go on once it is mended.
    flip(&cluster.data(1).join("member/store"), &value("a"), 0)?;
    world.ctl(cluster.client(0), &["put", "a", "--ignore-value"])?;
    world.ctl(cluster.client(0), &["put", "behind", &value("behind")])?;
    served_again(world, &cluster, 1, "behind", MENDED)?;
    served_again(world, &cluster, 1, "a", MENDED)?;

    // Damage that is found by scrubbing: in a record, and then in the footer, which is otherwise only read at a start.
    flip(&cluster.data(0).join("member/store"), &value("c"), 0)?;
    let begin = Instant::now();
    wait_for_log(&cluster, 0, "a damaged record is well again")?;
    let found = begin.elapsed();
    damage_footer(&cluster)?;
    std::thread::sleep(Duration::from_secs(2));

    let hash = |member| world.ctl(cluster.client(member), &["endpoint", "hashkv"]);
    let hashes = (0..3).map(hash).collect::<Result<Vec<_>>>()?.join("\n");
    let mut hashes: Vec<&str> = hashes.lines().filter_map(|line| line.split(", ").nth(1)).collect();
    hashes.dedup();
    if hashes.len() != 1 {
        return Err(format!("the members' hashes: {hashes:?}"));
    }
    // The repair must have reached the disk.
    cluster.stop();
    cluster.restart()?;
    for member in [0, 2] {
        for key in ["a", "b", "c"] {
            let said = get(world, &cluster, member, key)?;
            if said != value(key) {
                return Err(format!("member {member} reads {said:?} of {key}"));
            }
        }
    }
    Ok((read, found))
}

fn beside_go(world: &World) -> Result<String> {
    let dir = world.scratch.dir.join("cluster");
    let mut cluster = Cluster::prepare(&world.server, &member::free_ports(9)?, &dir, &["--log-level=info"], None)?;
    cluster.set_flag(0, "--history-keep", "0s");
    let go = GoBinary::Etcd37.build()?;
    (1..3).for_each(|member| cluster.set_program_of(member, &go));
    cluster.restart()?;
    seal(world, &cluster, 1)?;
    let store = cluster.data(0).join("member/store");
    let begin = Instant::now();
    damage(&store, "b", &|| get(world, &cluster, 0, "b"))?;
    served_again(world, &cluster, 0, "b", MENDED)?;
    let read = begin.elapsed();

    (1..3).for_each(|member| cluster.stop_one(member));
    damage(&store, "a", &|| get(world, &cluster, 0, "a"))?;
    wait_for_log(&cluster, 0, "some could not be asked")?;
    if cluster.said(0).contains("no other member has") {
        return Err(format!("it gives up a value that others have: {}", cluster.said(0)));
    }
    cluster.restart()?;
    // The other members are asked again every ten seconds.
    served_again(world, &cluster, 0, "a", 2 * MENDED)?;
    Ok(format!("served again {} ms after a read", read.as_millis()))
}

fn alone(world: &World) -> Result {
    let cluster = damaged_member(world)?;
    let client = cluster.client(0);
    let damaged = |key: &str| match world.ctl(client, &["get", key]) {
        Err(why) if why.contains("is damaged on this member") => Ok(()),
        other => Err(format!("a damaged record was read as {other:?}")),
    };
    damaged("b")?;
    wait_for_log(&cluster, 0, "no other member has its value of key")?;
    damaged("b")?;
    if cluster.is_healthy(0) || !world.ctl(client, &["endpoint", "status"])?.contains("DATA LOSS") {
        return Err("it calls itself well".to_owned());
    }
    for liveness in ["/livez", "/health?serializable=true"] {
        super::disk::probe(world, client, liveness, 200)?;
    }
    if world.ctl(client, &["get", "a", "--print-value-only"])? != value("a") {
        return Err("what is well is not served".to_owned());
    }
    // Follows the advice in the log.
    world.ctl(client, &["put", "b", "again"])?;
    compact(world, client)?;
    let begin = Instant::now();
    while !cluster.is_healthy(0) {
        if begin.elapsed() > 3 * MENDED {
            return Err(format!("the way out leads nowhere: {}", cluster.said(0)));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Starts a single member that has found its record of the key `b` damaged.
pub fn damaged_member(world: &World) -> Result<Cluster> {
    let cluster = world.start(1, "alone", &[NO_PAST])?;
    seal(world, &cluster, 1)?;
    let client = cluster.client(0);
    let get = || world.ctl(client, &["get", "b", "--print-value-only"]);
    damage(&cluster.data(0).join("member/store"), "b", &get)?;
    Ok(cluster)
}

/// Writes three keys into a segment that is then sealed on every member.
fn seal(world: &World, cluster: &Cluster, members: usize) -> Result {
    let client = cluster.client(0);
    for key in ["a", "b", "c"] {
        world.ctl(client, &["put", key, GARBAGE])?;
        world.ctl(client, &["put", key, &value(key)])?;
    }
    compact(world, client)?;
    cluster.endpoints().split(',').try_for_each(|member| world.ctl(member, &["defrag"]).map(drop))?;
    for member in 0..members {
        let begin = Instant::now();
        while holder(&cluster.data(member).join("member/store"), &value("b")).is_err() {
            if begin.elapsed() > MENDED {
                return Err(format!("nothing was sealed: {}", cluster.said(member)));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(())
}

/// A serializable read from one member.
fn get(world: &World, cluster: &Cluster, member: usize, key: &str) -> Result<String> {
    world.ctl(cluster.client(member), &["get", key, "--consistency=s", "--print-value-only"])
}

/// Waits until a member returns the value of a key again and is healthy.
fn served_again(world: &World, cluster: &Cluster, member: usize, key: &str, patience: Duration) -> Result {
    let begin = Instant::now();
    while get(world, cluster, member, key).ok() != Some(value(key)) || !cluster.is_healthy(member) {
        if begin.elapsed() > patience {
            return Err(format!("{key} is not served again: {}", cluster.said(member)));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Damages the record of a key, and makes the member read it.
fn damage(store: &Path, key: &str, get: &dyn Fn() -> Result<String>) -> Result {
    let begin = Instant::now();
    while begin.elapsed() < MENDED {
        if let Err(_unsealed_or_already_flipped) = flip(store, &value(key), 0) {
            std::thread::sleep(Duration::from_millis(20));
        }
        match get() {
            Err(why) if why.contains("is damaged on this member") => return Ok(()),
            // The segment is being rewritten, so the changed file is not yet, or no longer, part of the store.
            Ok(read) if read == value(key) => {}
            other => return Err(format!("a damaged record was read as {other:?}")),
        }
    }
    Err("a damaged record was never read".into())
}

/// Damages a footer of the first member, and waits until its scrub has found that.
fn damage_footer(cluster: &Cluster) -> Result {
    let mut damaged: Option<PathBuf> = None;
    wait::until(MENDED, || {
        // The segment that a repair has just replaced stays on disk for a moment, and is no longer scrubbed.
        let is_gone = !damaged.as_ref().is_some_and(|file| file.exists());
        let log = cluster.said(0);
        if log.contains("it is written anew") {
            return Ok(());
        }
        if is_gone {
            damaged = Some(flip(&cluster.data(0).join("member/store"), "DOLMENFT", 100)?);
        }
        Err(format!("the damaged footer of {damaged:?} was not found: {log}"))
    })
}

fn compact(world: &World, client: &str) -> Result {
    let status = world.ctl(client, &["endpoint", "status", "--write-out=fields"])?;
    let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    world.ctl(client, &["compact", revision.ok_or("no revision")?]).map(drop)
}

/// The sealed segment with these bytes, and their offset; ignores segments that are about to be removed.
fn holder(store: &Path, bytes: &str) -> Result<(PathBuf, usize)> {
    for entry in std::fs::read_dir(store).map_err(|error| error.to_string())?.flatten() {
        // It may have been reclaimed in the meantime.
        let Ok(file) = std::fs::read(entry.path()) else { continue };
        // A search of the ballast would take seconds.
        if !file.ends_with(b"DOLMENED") {
            continue;
        }
        let find = |bytes: &str| file.windows(bytes.len()).position(|part| part == bytes.as_bytes());
        if let Some(at) = find(bytes).filter(|_| find(GARBAGE).is_none()) {
            return Ok((entry.path(), at));
        }
    }
    Err(format!("no sealed segment of {} holds {bytes:?}", store.display()))
}

/// Flips a bit at the offset `behind` from the beginning of `bytes`, in a file that the running member uses. Returns
/// that file.
fn flip(store: &Path, bytes: &str, behind: usize) -> Result<PathBuf> {
    let (path, at) = holder(store, bytes)?;
    let at = (at + behind) as u64;
    let change = |file: File| {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        byte[0] ^= 1;
        file.write_all_at(&byte, at)
    };
    let opened = OpenOptions::new().read(true).write(true).open(&path);
    opened.and_then(change).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

fn wait_for_log(cluster: &Cluster, member: usize, words: &str) -> Result {
    wait::until(MENDED, || {
        let log = cluster.said(member);
        if log.contains(words) { Ok(()) } else { Err(format!("member {member} did not log {words:?} but: {log}")) }
    })
}
