//! The suite `leak`: the live heap of three members stays level over millions of requests, without a restart.
//!
//! Resident memory also has what the allocator keeps for later, so this reads the heap profile. That is sampled, and a
//! reading varies by some MiB. The lowest of several counts, because a leak raises all of them. Each round ends with the
//! same data in the store.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::member::Cluster;
use crate::recovery::client::{Client, items};
use crate::run::{self, Result, Scratch};
use crate::{go, runner, wait};

const MEMBERS: usize = 3;
/// The history and the log reach their limits in the first period.
const FLAGS: &[&str] =
    &["--enable-pprof", "--history-max-bytes=4MiB", "--snapshot-count=10000", "--snapshot-catchup-entries=1000"];
/// The rounds of a period.
const ROUNDS: usize = 22;
/// The heap is read after so many rounds at the end of a period.
const READINGS: usize = 7;
/// Idle members together use less CPU time than this in a second.
const IDLE_CPU_US: f64 = 100_000.0;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// From one period to the next. That is 7 bytes for each write, less than the smallest allocation.
const MAX_GROWTH_MIB: f64 = 6.0;
/// A round begins by creating so many keys, with names of its own.
const NEW_KEYS: usize = 30_000;
/// The rest of a round, as arguments of `dolmen-load`. Each has new connections.
const WORKLOADS: [&str; 6] = [
    "fill --keys=1000",
    "get --total=30000 --clients=300",
    "txn --total=10000 --clients=300",
    "range --total=3000 --keys=10",
    "keepalive --total=10000 --clients=30",
    "watch --total=300 --rate=1000 --clients=300",
];

/// The MiB of each member.
type Heaps = [f64; MEMBERS];

pub fn run(server: &Path) -> Result {
    go::check()?;
    let load = runner::load_program();
    let scratch = Scratch::new("leak")?;
    let cluster = Cluster::start(server, MEMBERS, &scratch.dir, FLAGS)?;
    let mut test = Test { cluster, load, profiles: scratch.tmp(), first_key: 0, leaks: false };
    let before = test.period()?;
    let after = test.period()?;
    if let Some(&member) = grown(before, after).first() {
        return Err(format!("the heaps have grown from {before:.1?} to {after:.1?} MiB\n{}", test.profile(member)?));
    }
    println!("with a planted leak:");
    test.leaks = true;
    if grown(after, test.period()?).len() < MEMBERS {
        return Err("the planted leak was not found on every member, so the test proves nothing".into());
    }
    Ok(())
}

struct Test {
    cluster: Cluster,
    load: PathBuf,
    profiles: PathBuf,
    first_key: usize,
    /// The planted leak: a round leaves its keys in the index. That needs no other binary.
    leaks: bool,
}

impl Test {
    fn period(&mut self) -> Result<Heaps> {
        let mut readings: [Vec<f64>; MEMBERS] = Default::default();
        for round in 0..ROUNDS {
            self.round()?;
            if round >= ROUNDS - READINGS {
                self.wait_until_idle()?;
                for (member, mib) in readings.iter_mut().enumerate() {
                    let profile = self.profile(member)?;
                    mib.push(total_mib(&profile).ok_or_else(|| format!("no total in {profile}"))?);
                }
            }
        }
        println!("MiB of live heap, by member: {readings:.1?}");
        Ok(readings.map(lowest))
    }

    /// The work that follows a compaction holds tens of MiB for some seconds.
    fn wait_until_idle(&self) -> Result {
        wait::until(IDLE_TIMEOUT, || {
            let before = self.cluster.cpu_us();
            std::thread::sleep(Duration::from_secs(1));
            if self.cluster.cpu_us() - before < IDLE_CPU_US { Ok(()) } else { Err("the members stay busy".into()) }
        })
    }

    fn round(&mut self) -> Result {
        self.send(&format!("put --total={NEW_KEYS} --clients=300 --first={}", self.first_key))?;
        WORKLOADS.into_iter().try_for_each(|workload| self.send(workload))?;
        self.first_key += NEW_KEYS;
        let client = Client::anonymous(self.cluster.client(0));
        for lease in items(&client.call("lease/leases", &json!({}))?["leases"]) {
            client.call("lease/revoke", lease)?;
        }
        if !self.leaks {
            client.call("kv/deleterange", &json!({"key": "AA==", "range_end": "AA=="}))?;
        }
        // A compaction keeps the deletions of its own revision.
        let put = client.call("kv/put", &json!({"key": "YQ=="}))?;
        client.call("kv/compaction", &json!({"revision": put["header"]["revision"], "physical": true})).map(drop)
    }

    fn send(&self, workload: &str) -> Result {
        let mut load = Command::new(&self.load);
        load.args(workload.split(' ')).arg("--endpoints").arg(self.cluster.endpoints());
        let report = run::text(&mut load)?;
        let has_succeeded = serde_json::from_str::<Value>(&report).is_ok_and(|report| report["errors"] == 0);
        if has_succeeded { Ok(()) } else { Err(format!("{workload}: {report}")) }
    }

    /// The total of a member's live heap, and the functions that hold most of it.
    fn profile(&self, member: usize) -> Result<String> {
        let mut pprof = Command::new("go");
        pprof.args(["tool", "pprof", "-top", "-nodecount=15", "-show=dolmen_", "-symbolize=none"]);
        pprof.args(["-sample_index=inuse_space", "-unit=B"]).env("PPROF_TMPDIR", &self.profiles);
        run::text(pprof.arg(format!("http://{}/debug/pprof/heap", self.cluster.client(member))))
    }
}

fn total_mib(profile: &str) -> Option<f64> {
    let bytes: f64 = profile.split_once("B total")?.0.rsplit_once(' ')?.1.parse().ok()?;
    Some(bytes / 1024.0 / 1024.0)
}

fn lowest(readings: Vec<f64>) -> f64 {
    readings.into_iter().fold(f64::INFINITY, f64::min)
}

/// The members whose heap has grown too much.
fn grown(before: Heaps, after: Heaps) -> Vec<usize> {
    (0..MEMBERS).filter(|&member| after[member] - before[member] > MAX_GROWTH_MIB).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_profile_is_no_reading() {
        assert_eq!(total_mib("Showing nodes accounting for 1048576B, 50% of 2097152B total\n"), Some(2.0));
        assert_eq!(total_mib("Showing nodes accounting for 0, 0% of 0 total\n"), None);
    }

    #[test]
    fn one_growing_member_fails_but_peaks_do_not() {
        let readings = [vec![19.0, 90.0, 11.0], vec![17.0, 17.0, 18.0], vec![2.0; 3]];
        assert_eq!(grown([10.0; MEMBERS], readings.map(lowest)), [1]);
    }
}
