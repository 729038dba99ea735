//! The page's section on a real API server with slow disks.

use super::{Page, cell};
use crate::kubernetes::{DISKS, Disks, RATE, SECONDS, key};
use crate::results::{Part, Results};

const LATENCIES: [&str; 4] = ["get_p50_ms", "get_p99_ms", "create_p50_ms", "create_p99_ms"];
/// Added up over the rounds; Dolmen must have no more than etcd.
const COUNTS: [&str; 2] = ["failed", "lost_leases"];

impl Page {
    pub(super) fn kubernetes(&mut self, results: &Results) {
        let mut table = format!(
            "\n## Kubernetes on slow disks\n\n\
            A real API server and controller manager, on a nearly empty store without TLS. For {SECONDS} s, a client creates {RATE} \
            ConfigMaps of 4 KB a second, and gets another one as often, at random times. **The delays are simulated:** each member has a \
            [delayed disk](../internals/benchmarks.md#method), and all stall at the same time. Only the steady disk of 2 ms is within etcd's \
            requirements; the others stand for disks that are overloaded or failing.\n\n\
            A call that fails, or has no answer after 10 s, counts with the time it took. Failed calls are sums of all rounds. Lost leases \
            are the rounds in which the controller manager lost its leadership.\n\n\
            Both servers have their default flags, with log and store on one disk. Most syncs of etcd's log are three requests in a row, \
            and most of Dolmen's are [one](../internals/adr/0026-one-sync-at-a-time.md). etcd also blocks reads while it commits its \
            store, every 100 ms. Tuning etcd for such disks was not tried.\n\n\
            | members | each request to a disk | | get median, ms | get p99, ms | create median, ms | create p99, ms | failed calls | \
            lost leases |\n|---|---|---|---|---|---|---|---|---|\n"
        );
        let mut parts = Vec::new();
        for members in [1, 3] {
            let Some(part) = results.get(&key(members)) else { continue };
            for disks in DISKS.iter().filter(|disks| part.median(0, &format!("{}_failed", disks.name)).is_some()) {
                table += &format!("| {members} | {} | {} |\n", disks.delay, cells(part, 0, disks));
                table += &format!("| | | {} |\n", cells(part, 1, disks));
                for count in COUNTS {
                    let [ours, theirs] = [0, 1].map(|side| sum(part, side, disks, count));
                    if ours > theirs {
                        let what = format!("{members} members, disks of {}", disks.delay);
                        self.missed.push(format!("{what}: {count} is {ours}, and {theirs} on etcd."));
                    }
                }
            }
            parts.push(part);
        }
        self.table(&table, &parts);
    }
}

fn cells(part: &Part, side: usize, disks: &Disks) -> String {
    let latencies = LATENCIES.map(|figure| cell(part, side, &format!("{}_{figure}", disks.name)));
    let counts = COUNTS.map(|count| sum(part, side, disks, count).to_string());
    format!("{} | {} | {}", crate::NAMES[side], latencies.join(" | "), counts.join(" | "))
}

fn sum(part: &Part, side: usize, disks: &Disks, count: &str) -> u64 {
    let figure = format!("{}_{count}", disks.name);
    part.rounds.iter().filter_map(|round| round[side].get(&figure)).map(|count| *count as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::super::render;
    use super::*;
    use crate::results::Figures;

    #[test]
    fn one_lost_lease_in_three_rounds_is_shown_and_reported() {
        let mut results = Results::default();
        for lost in [0.0, 1.0, 0.0] {
            let figures = |lost| Figures::from([("50ms_failed".into(), 2.0), ("50ms_lost_leases".into(), lost)]);
            results.add(&key(3), "abc", "dist", [figures(lost), figures(0.0)]);
        }
        let page = render(&results);
        assert!(page.text.contains("| 3 | 50 ms | Dolmen |  |  |  |  | 6 | 1 |"), "{}", page.text);
        assert_eq!(page.missed, ["3 members, disks of 50 ms: lost_leases is 1, and 0 on etcd."]);
    }
}
