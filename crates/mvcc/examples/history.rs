//! Measures the cost of keeping history, compared with a store that keeps none: memory, and CPU time per put, including
//! compaction and reclaim.
//!
//! `cargo run --release -p dolmen-mvcc --example history keep|forget [revisions] [folder]`: a process for each side, since
//! allocators keep what was freed.

#![allow(clippy::disallowed_methods, reason = "an example has the real clock and real files")]

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_env::{Mono, RealDisk};
use dolmen_mvcc::Store;
use dolmen_revlog::{Hint, Log, Options};
use dolmen_types::{Index, Term};

/// Number of keys, which are overwritten repeatedly.
const KEYS: u64 = 10_000;
/// Number of compactions, spread evenly among the puts.
const STEPS: u64 = 10;
/// Puts in a batch.
const BATCH: u64 = 64;

/// Memory that is not a mapped file.
fn anonymous() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|word| word.parse::<u64>().ok()).unwrap_or_default() * 1024
}

/// CPU time of this thread in nanoseconds.
fn cpu() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    stat.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or_default()
}

fn work(store: &mut Store, now: &mut u64, hint: Hint) {
    // As in the node, a little background work follows each batch.
    *now += 1_000_000;
    store.compact_step(512);
    while let Some(job) = store.log().next_job(Mono(*now), hint) {
        let done = job.run().expect("a healthy disk");
        store.log().finish_job(done);
    }
}

fn measure(dir: &Path, revisions: u64, history_bytes: u64) {
    let options = Options { history_bytes, ..Options::default() };
    let (log, recovered) = Log::open(Arc::new(RealDisk), dir, options).expect("an empty folder");
    let (mut store, _) = Store::open(log, recovered).expect("an empty store");
    let (before, start) = (anonymous(), cpu());
    let (mut index, mut now) = (0, 0);
    for n in 1..=revisions {
        let mut txn = store.begin();
        txn.put(&Bytes::from(format!("/registry/leases/kube-node-lease/node-{:05}", n % KEYS)), &[b'v'; 64], None);
        txn.finish();
        if n % (revisions / STEPS) == 0 {
            store.compact(store.revision()).expect("later than the one before");
        }
        if n % BATCH == 0 || n == revisions {
            index += 1;
            store.commit(Index::new(index), Term::new(1), Vec::new());
            work(&mut store, &mut now, Hint::Normal);
        }
    }
    for _ in 0..10_000 {
        work(&mut store, &mut now, Hint::Sync);
    }
    let (spent, sizes) = ((cpu() - start) as f64 / revisions as f64, store.log().sizes());
    println!(
        "{:>6} MB of history: {spent:>5.0} ns of processor time a put, {:>4} MiB of memory",
        sizes.history_bytes / 1_000_000,
        anonymous().saturating_sub(before) >> 20
    );
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let history_bytes = match arguments.next().as_deref() {
        Some("keep") => 1 << 40,
        Some("forget") => 0,
        _ => panic!("say whether to `keep` history or to `forget` it"),
    };
    let revisions = arguments.next().and_then(|word| word.parse().ok()).unwrap_or(10_000_000);
    let folder = arguments.next().map_or_else(std::env::temp_dir, Into::into).join("dolmen-history");
    measure(&folder, revisions, history_bytes);
    std::fs::remove_dir_all(&folder).expect("it was made above");
}
