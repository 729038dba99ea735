//! The page's section on three members with TLS, a network and slower disks.

use super::{Page, cell, ratio};
use crate::results::Results;
use crate::zones::SETTINGS;

const INTRODUCTION: &str = "\n## Three zones\n\n\
    Three members with mutual TLS, and etcd's Go client at each, with a watch of all keys. Calls arrive at random: two \
    transactions of 2 KB for each linearizable get. **The delays are simulated:** relays on loopback hold back the members' \
    traffic, and each member has a [delayed disk](../internals/benchmarks.md#method). The lower bound is measured through the same \
    delays, without a client: one round trip and one sync for a write, and one round trip for a get. Two thirds of the calls go to \
    followers, where a write needs a second round trip, and on etcd a get too. Most of Dolmen's syncs are \
    [one request to the disk](../internals/adr/0026-one-sync-at-a-time.md) where etcd's are three, but only up to 4 MB a second, \
    which all these loads are below.\n\n\
    | round trip; disk | writes a second | | Dolmen | etcd 3.6.18 | ratio | lower bound |\n|---|---|---|---|---|---|---|\n";

/// What is measured, its figure, and that of its lower bound.
const ROWS: [(&str, &str, &str); 5] = [
    ("write median, ms", "write_p50_ms", "bound_write_ms"),
    ("write p99, ms", "write_p99_ms", ""),
    ("get median, ms", "get_p50_ms", "bound_get_ms"),
    ("get p99, ms", "get_p99_ms", ""),
    ("CPU for a write, us", "server_us", ""),
];

impl Page {
    pub(super) fn zones(&mut self, results: &Results) {
        let (mut table, mut parts) = (INTRODUCTION.to_owned(), Vec::new());
        for setting in &SETTINGS {
            let Some(part) = results.get(&setting.key()) else { continue };
            for rate in setting.rates {
                let mut load = format!("{}; {} | {rate}", setting.round_trip.as_millis(), setting.disk);
                for (what, figure, bound) in ROWS {
                    let figure = format!("{rate}_{figure}");
                    let [ours, theirs] = [0, 1].map(|side| cell(part, side, &figure));
                    let (ratio, bound) = (ratio(part, &figure), cell(part, 0, bound));
                    table += &format!("| {load} | {what} | {ours} | {theirs} | {ratio} | {bound} |\n");
                    load = "|".to_owned();
                }
            }
            parts.push(part);
        }
        self.table(&table, &parts);
    }
}
