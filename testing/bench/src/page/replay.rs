//! The page's section on the replay.

use super::{Page, cell, number, range};
use crate::replay::{DISTURBANCES, LOADS, NEXT_MISSED, SEARCHES, failures, faster_etcd, key, largest, missed_bar};
use crate::results::{Figures, Part, Results, Round};

/// A run with a higher write p99 before its disturbance was overloaded already, and gives no ratio.
const UNDISTURBED_LIMIT_MS: f64 = 50.0;

/// The figures of a run, with their headings.
const COLUMNS: [(&str, &str); 11] = [
    ("nodes", "nodes"),
    ("writes/s", "writes_per_second"),
    ("write p99 ms", "write_p99_ms"),
    ("event p99 ms", "event_p99_ms"),
    ("progress p99 ms", "progress_p99_ms"),
    ("server us/write", "server_us"),
    ("server cores", "server_cores"),
    ("client cores", "client_cores"),
    ("memory MiB", "anonymous_mib"),
    ("disk KiB/write", "disk_kib"),
    ("run s", "seconds"),
];

const INTRODUCTION: &str = "\n## A replay of Kubernetes' traffic\n\n\
    `dolmen-load replay` sends the storage traffic of a cluster of N nodes on a fixed schedule. It is a replay, not a \
    cluster. A run passes with a write p99 of at most 50 ms, an event and a progress p99 of at most 100 ms, no request \
    above a second, and no error, cancelled watch or missed event. All times count from the scheduled time.\n";

const METHOD: &str = "\n### How the replay works\n\n\
    * **Calibrated** against kube-apiserver 1.34.3, with `kubectl` in the roles of the kubelet and the controllers: the \
    keys and the stored values (pods of 8 to 11 KB, nodes of 10 KB, leases of 0.5 KB, events of 0.7 KB); transactions \
    that compare `mod_revision`; one connection and one watch for each resource, and no watch of events; the forms of \
    gets, revision reads, progress requests, pages and compactions. Names, ids and times vary between the copies.\n\
    * **Assumed:** the rates. A node renews its lease every 10 s and its status every 300 s. At 5,000, 50,000 and 100,000 \
    nodes there are 150,000, 500,000 and 900,000 pods; 100, 300 and 500 pod lifecycles a second, each of six puts, a \
    deletion and four events; and 500, 2,500 and 5,000 gets a second. These are linear in between, and proportional \
    below. There is a revision read with a progress request for every ten gets, and a paged list of a namespace for every \
    100 lifecycles. Three to six API servers have 60 watches each, every second one without `prev_kv`, \
    which kube-apiserver 1.37 always asks for.\n\
    * **Left out:** conflicts, TLS, the network, and the list of all objects with which each API server verifies its cache \
    about every six minutes. Lists use pages, where 1.37 uses `RangeStream` if the store has it. All pods have one shape, so \
    they compress better than real ones.\n\
    * **Scaled down:** the store holds a tenth of the objects, and is compacted every 30 s instead of every 300 s.\n\
    * **The search** goes in steps of about 1.4. Probes of 14 s find the region; runs of 75 s with two compactions \
    decide. Of several searches, the median is shown. The faster etcd counts, so 3.7 may be tried only above 3.6.\n\
    * **Disturbed runs** have Dolmen on three members. The backup goes to memory. No API server is connected \
    to the follower that is replaced; its successor joins as a learner, and is promoted.\n\
    * **Costs:** `server` is the CPU time of all members, including that for reads and watches. Memory is the peak \
    anonymous memory of a member in the second half of a run. Disk is all that was written to the block device, \
    divided by the number of members.\n";

impl Page {
    pub(super) fn replay(&mut self, results: &Results) {
        if results.below("replay/").next().is_none() {
            return;
        }
        self.text.push_str(INTRODUCTION);
        self.largest(results);
        self.same_load(results);
        self.disturbances(results);
        self.text.push_str(METHOD);
    }

    fn largest(&mut self, results: &Results) {
        let (mut rows, mut parts) = (String::new(), Vec::new());
        for (members, what) in [(1, "one member"), (3, "three members")] {
            for (server, (piece, name)) in SEARCHES.iter().enumerate() {
                let Some(part) = results.get(&key(piece, members)) else { continue };
                parts.push(part);
                // Searches end at different loads, so their other figures are not comparable.
                let ranges = |figure: &str| if figure == "nodes" { range(part, 0, figure) } else { String::new() };
                let Some(figures) = largest(results, server, members) else { continue };
                let next = figures.iter().find_map(|(name, nodes)| Some((name.strip_prefix(NEXT_MISSED)?, *nodes)));
                let next =
                    next.map_or("not tried".to_owned(), |(bar, nodes)| format!("{}: {}", count(nodes), words(bar)));
                rows.push_str(&format!("| {what} | {name} |{} {next} |\n", cells(figures, ranges)));
            }
            let (Some(ours), Some((_, theirs))) = (largest(results, 0, members), faster_etcd(results, members)) else {
                continue;
            };
            if theirs["nodes"] > 0.0 {
                let ratio = ours["nodes"] / theirs["nodes"];
                rows.push_str(&format!("| | ratio | {ratio:.1} |{}\n", " |".repeat(COLUMNS.len())));
                if ratio < 1.0 {
                    self.missed.push(format!("replay, {what}: {ratio:.1} times etcd's nodes; asked is no worse."));
                }
            }
        }
        self.runs("The largest cluster that passes", "fails at", &rows, &parts);
    }

    fn same_load(&mut self, results: &Results) {
        let at_largest = [("cpu", 1, "one member, at etcd's largest"), ("cpu", 3, "three members, at etcd's largest")];
        let (mut rows, mut parts) = (String::new(), Vec::new());
        for (piece, members, what) in at_largest.into_iter().chain(LOADS) {
            let Some(part) = results.get(&key(piece, members)) else { continue };
            let Some(round) = part.typical("server_us") else { continue };
            parts.push(part);
            for (side, (what, figures)) in [what, ""].into_iter().zip(round).enumerate() {
                let ranges = |figure: &str| range(part, side, figure);
                let (name, verdict) =
                    (SEARCHES[figures["server"] as usize].1, missed_bar(figures).map_or("none", words));
                rows.push_str(&format!("| {what} | {name} |{} {verdict} |\n", cells(figures, ranges)));
            }
            let ratios =
                COLUMNS.map(|(_, figure)| ratio(round, figure).map_or(" |".into(), |ratio| format!(" {ratio:.2} |")));
            rows.push_str(&format!("| | ratio |{} |\n", ratios.concat()));
            if let Some(ratio) = ratio(round, "server_us").filter(|ratio| piece == "cpu" && *ratio > 1.0) {
                self.missed.push(format!("replay, {what}: {ratio:.2} of etcd's CPU; asked is no worse."));
            }
        }
        self.runs("At the same load", "missed bar", &rows, &parts);
    }

    fn runs(&mut self, title: &str, last: &str, rows: &str, parts: &[&Part]) {
        let (headings, rule) = (COLUMNS.map(|(heading, _)| heading).join(" | "), "---|".repeat(COLUMNS.len() + 3));
        self.table(&format!("\n### {title}\n\n| | | {headings} | {last} |\n|{rule}\n{rows}"), parts);
    }

    fn disturbances(&mut self, results: &Results) {
        const FIGURES: [&str; 4] = ["nodes", "disturbed_seconds", "undisturbed_write_p99_ms", "disturbed_write_p99_ms"];
        for (piece, _, what) in DISTURBANCES {
            let Some(part) = results.get(&key(piece, 3)) else { continue };
            let [.., before, during] = FIGURES.map(|figure| part.median(0, figure).unwrap_or(f64::NAN));
            let failures: f64 = part.rounds.iter().map(|[ours, _]| failures(ours)).sum();
            let ratio = match before <= UNDISTURBED_LIMIT_MS {
                true => format!("{:.2}", during / before),
                false => "none: overloaded before".to_owned(),
            };
            let table = format!(
                "\n### While {what}\n\n\
                 | nodes | takes s | write p99 before, ms | during, ms | ratio | failures |\n\
                 |---|---|---|---|---|---|\n| {} | {ratio} | {} |\n",
                FIGURES.map(|figure| cell(part, 0, figure)).join(" | "),
                count(failures)
            );
            self.table(&table, &[part]);
            if failures > 0.0 {
                self.missed.push(format!("replay, while {what}: {failures} failures; asked is none."));
            }
        }
    }
}

fn cells(figures: &Figures, range: impl Fn(&str) -> String) -> String {
    let cell = |(_, figure): (&str, &str)| match (figure, figures.get(figure), figures.get("above")) {
        ("nodes", _, Some(above)) if *above > 0.0 => format!(" not above {} |", count(*above)),
        ("nodes", _, Some(_)) => " none |".to_owned(),
        ("nodes" | "seconds", Some(value), _) => format!(" {}{} |", count(*value), range(figure)),
        (_, Some(value), _) => format!(" {}{} |", number(*value), range(figure)),
        (_, None, _) => " |".to_owned(),
    };
    COLUMNS.map(cell).concat()
}

fn ratio([ours, theirs]: &Round, figure: &str) -> Option<f64> {
    let theirs = theirs.get(figure).filter(|theirs| **theirs > 0.0 && !["nodes", "seconds"].contains(&figure))?;
    Some(ours.get(figure)? / theirs)
}

/// Formats a whole number.
fn count(value: f64) -> String {
    if value < 100.0 { format!("{value:.0}") } else { number(value) }
}

/// The words for a bar of `dolmen-load replay`.
fn words(bar: &str) -> &str {
    match bar {
        "write_p99_ms" => "write p99",
        "event_p99_ms" => "event p99",
        "progress_p99_ms" => "progress p99",
        "slowest_ms" => "slowest request",
        "cancelled_watches" => "cancelled watches",
        "missed_events" => "missed events",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::render;
    use super::*;

    fn add(results: &mut Results, piece: &str, figures: &[(&str, f64)]) {
        let figures = figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        results.add(&key(piece, 3), "abc", "a build", [figures, Figures::new()]);
    }

    #[test]
    fn the_faster_etcd_counts_and_the_replay_comes_first() {
        let mut results = Results::default();
        for nodes in [50_000.0, 20_000.0, 27_000.0] {
            add(&mut results, "dolmen", &[("nodes", nodes), ("nodes_that_missed_event_p99_ms", nodes + 10_000.0)]);
        }
        add(&mut results, "etcd36", &[("nodes", 2_700.0)]);
        add(&mut results, "etcd37", &[("nodes", 0.0), ("above", 2_700.0)]);
        let page = render(&results);
        assert_eq!(page.missed, [""; 0]);
        for text in [
            "| Dolmen | 27,000 (20,000 to 50,000) |",
            "| 37,000: event p99 |",
            "| not above 2,700 |",
            "| ratio | 10.0 |",
        ] {
            assert!(page.text.contains(text), "{text} in {}", page.text);
        }
        assert!(page.text.find("## A replay") < page.text.find("## Method"));

        (0..2).for_each(|_| add(&mut results, "etcd37", &[("nodes", 54_000.0)]));
        assert_eq!(render(&results).missed, ["replay, three members: 0.5 times etcd's nodes; asked is no worse."]);
    }
}
