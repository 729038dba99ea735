//! `cargo xtask bench replay`: the largest Kubernetes cluster whose storage traffic a server carries.
//!
//! `dolmen-load replay` sends the traffic and judges a run ([`trial`]). The pieces, as `--only` names them:
//!
//! | piece | measures |
//! |---|---|
//! | `dolmen`, `etcd36`, `etcd37` | the largest number of nodes that passes ([`search`]), on one and on three members |
//! | `cpu` | Dolmen at the faster etcd's largest number; needs an etcd's result |
//! | `five`, `encrypted` | both servers at one load: on five members, and on three with encrypted values |
//! | `relist`, `backup`, `replace` | Dolmen's writes on three members, before and during a disturbance |
//!
//! Only the faster etcd counts. So when a run measures both, it tries 3.7 only above the result of 3.6.

mod search;
mod trial;

use std::collections::BTreeMap;
use std::time::Instant;

use super::results::{Figures, Results};
use super::{Bench, results};
use crate::run::{self, Result};
use search::LADDER;
use trial::Disturbance;
pub use trial::{Trial, failures, missed_bar};

/// The pieces that search, each with its server's name. Their positions number the servers.
pub const SEARCHES: [(&str, &str); 3] = [("dolmen", "Dolmen"), ("etcd36", "etcd 3.6.18"), ("etcd37", "etcd 3.7.5")];
const DOLMEN: usize = 0;
const ETCD_36: usize = 1;
const ETCD_37: usize = 2;
/// The pieces with one load: name, members, and words for the page.
pub const LOADS: [(&str, usize, &str); 2] =
    [("five", 5, "five members"), ("encrypted", 3, "three members, encrypted values")];
pub const DISTURBANCES: [(&str, Disturbance, &str); 3] = [
    ("relist", Disturbance::Relist, "all API servers list everything again"),
    ("backup", Disturbance::Backup, "a backup is made"),
    ("replace", Disturbance::Replace, "a follower is replaced"),
];

/// Seconds of traffic after the warm-up. A confirmation has two compactions, and ten seconds after the second.
const PROBE_SECONDS: f64 = 10.0;
const CONFIRMATION_SECONDS: f64 = 71.0;
const LOAD_SECONDS: f64 = 15.0;
/// Without `--nodes`: where each search starts, the one load, and the load that is disturbed.
const START_NODES: [u32; 3] = [10_000, 2_700, 2_700];
const LOAD_NODES: u32 = 2_000;
const DISTURBED_NODES: u32 = 5_000;

/// The names of all pieces.
pub fn pieces() -> Vec<&'static str> {
    let names = SEARCHES.map(|(name, _)| name).into_iter().chain(["cpu"]);
    names.chain(LOADS.map(|(name, ..)| name)).chain(DISTURBANCES.map(|(name, ..)| name)).collect()
}

/// Key of a piece in [`Results`]. A piece with one server has its figures on side 0.
pub fn key(piece: &str, members: usize) -> String {
    format!("replay/{members}/{piece}")
}

/// The result of a server's search; of several rounds, that with the median number of nodes.
pub fn largest(results: &Results, server: usize, members: usize) -> Option<&Figures> {
    Some(&results.get(&key(SEARCHES[server].0, members))?.typical("nodes")?[0])
}

/// The etcd that carries more nodes, and its result.
pub fn faster_etcd(results: &Results, members: usize) -> Option<(usize, &Figures)> {
    let both = [ETCD_37, ETCD_36].into_iter().filter_map(|server| Some((server, largest(results, server, members)?)));
    both.max_by(|(_, a), (_, b)| a["nodes"].total_cmp(&b["nodes"]))
}

/// Measures each of `pieces` once, and stores each result as soon as it is there.
///
/// # Errors
/// A server or a tool fails. A run that misses a bar is a result.
pub fn run(bench: &mut Bench, pieces: &[&str]) -> Result {
    let (begin, sizes) = (Instant::now(), bench.request.members.clone());
    bench.results.keep_only(&bench.commit);
    let wanted = |piece: &str| pieces.contains(&piece);
    for members in sizes.iter().copied() {
        let mut etcd_36 = 0;
        for server in (0..SEARCHES.len()).filter(|server| wanted(SEARCHES[*server].0)) {
            let figures = search(bench, server, members, if server == ETCD_37 { etcd_36 } else { 0 })?;
            if server == ETCD_36 {
                etcd_36 = figures["nodes"] as u32;
            }
            bench.record(&key(SEARCHES[server].0, members), [figures, Figures::new()])?;
        }
        if wanted("cpu") {
            at_etcds_largest(bench, members)?;
        }
    }
    // The remaining pieces have three members or more.
    let wanted = |piece: &str| wanted(piece) && sizes.contains(&3);
    for (name, members, _) in LOADS.into_iter().filter(|(name, ..)| wanted(name)) {
        let etcd = faster_etcd(&bench.results, 3).map_or(ETCD_36, |(server, _)| server);
        let nodes = bench.request.nodes.unwrap_or(LOAD_NODES);
        let of = |server| Trial { server, members, nodes, seconds: LOAD_SECONDS, encrypted: name == "encrypted" };
        let round = [of(DOLMEN).measure(bench)?, of(etcd).measure(bench)?];
        bench.record(&key(name, members), round)?;
    }
    for (name, disturbance, _) in DISTURBANCES.into_iter().filter(|(name, ..)| wanted(name)) {
        let nodes = bench.request.nodes.unwrap_or(DISTURBED_NODES);
        let trial = Trial { server: DOLMEN, members: 3, nodes, seconds: LOAD_SECONDS, encrypted: false };
        let figures = trial.disturb(bench, disturbance)?;
        bench.record(&key(name, 3), [figures, Figures::new()])?;
    }
    println!("the replay took {:.1} minutes", begin.elapsed().as_secs_f64() / 60.0);
    Ok(())
}

/// Finds the largest number of nodes `above` a given one that passes a confirmation. Returns the figures of that run, or
/// `nodes` 0; and the next larger number, with the bar that it missed.
///
/// Probes only say where the confirmations start: a probe has no compaction, and one stall can fail it.
fn search(bench: &Bench, server: usize, members: usize, above: u32) -> Result<Figures> {
    let step = |nodes: u32| LADDER.partition_point(|step| *step <= nodes);
    let (lowest, end) = (step(above), step(bench.request.max_nodes));
    let start =
        if above > 0 { lowest } else { step(bench.request.nodes.unwrap_or(START_NODES[server])).saturating_sub(1) };
    let judge =
        |step: usize, seconds| Trial { server, members, nodes: LADDER[step], seconds, encrypted: false }.judge(bench);
    let probed = search::largest(lowest..end, start, |step| Ok(missed_bar(&judge(step, PROBE_SECONDS)?).is_none()))?;
    let mut tried = BTreeMap::new();
    let found = search::largest(lowest..end, probed.unwrap_or(lowest), |step| {
        let figures = judge(step, CONFIRMATION_SECONDS)?;
        Ok(missed_bar(tried.entry(step).or_insert(figures)).is_none())
    })?;
    let none = || Figures::from([("nodes".to_owned(), 0.0), ("above".to_owned(), f64::from(above))]);
    let mut figures = found.and_then(|step| tried.remove(&step)).unwrap_or_else(none);
    if let Some((next, bar)) = tried.values().find_map(|next| Some((next["nodes"], missed_bar(next)?))) {
        figures.insert(format!("{NEXT_MISSED}{bar}"), next);
    }
    println!("{:22}{}", key(SEARCHES[server].0, members), results::shown(&figures));
    run::flush();
    Ok(figures)
}

/// Followed by the name of a bar, the figure that has the smallest number of nodes that failed.
pub const NEXT_MISSED: &str = "nodes_that_missed_";

fn at_etcds_largest(bench: &mut Bench, members: usize) -> Result {
    let missing = || format!("cpu needs etcd's result on {members} members: measure etcd36 or etcd37 first");
    let theirs = faster_etcd(&bench.results, members).ok_or_else(missing)?.1.clone();
    let nodes = theirs["nodes"] as u32;
    if nodes == 0 {
        run::skip(&key("cpu", members), "etcd passes at no number of nodes");
        return Ok(());
    }
    let ours =
        Trial { server: DOLMEN, members, nodes, seconds: CONFIRMATION_SECONDS, encrypted: false }.measure(bench)?;
    bench.record(&key("cpu", members), [ours, theirs])
}
