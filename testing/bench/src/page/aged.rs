//! The page's section on a member with a full history, and its targets.

use super::{Page, cell, number};
use crate::NAMES;
use crate::aged::KEY;
use crate::results::Results;

const INTRODUCTION: &str = "\n## A member with a full history\n\n\
    One member holds pods, nodes, leases and ConfigMaps of 5 KB on average. With history, they were written evenly \
    between compacted changes, a hundred in each transaction. Of a thousand changes, 983 renew a node's lease, two update \
    a node, and 15 create, change and delete a pod and its events. These changes exceed the history's default limit of \
    4 GiB, so the member has thinned out the older ones. etcd keeps no history, so it has only the objects.\n\n\
    Each member starts without a page cache. The cold list reads a hundredth of the objects, which are small and never \
    change. Then Dolmen's commands run in the order of the table. Undo plans for a namespace of 20 objects that was \
    deleted after the last compaction. Memory is the member's anonymous memory.\n\n";

/// What a figure may be with history, given its value without.
type Target = fn(f64) -> f64;

const MEMORY: Option<Target> = Some(|mib| mib + 64.0);
const CPU: Option<Target> = Some(|seconds| (1.5 * seconds).max(seconds + 1.0));

const ROWS: &[(&str, &str, Option<Target>)] = &[
    ("objects", "objects", None),
    ("compacted changes", "changes", None),
    ("on disk, MiB", "disk_mib", None),
    ("of which history, MiB", "history_mib", None),
    ("memory at the peak of a start, MiB", "start_peak_mib", MEMORY),
    ("memory while running, MiB", "running_mib", MEMORY),
    ("CPU of a start until the first read, s", "start_cpu_s", CPU),
    ("CPU of a start until the member is idle, s", "settled_cpu_s", None),
    ("read from the disk until then, MiB", "start_read_mib", None),
    ("a cold list, pages of 4 KiB read for each key", "list_pages", Some(|_| 8.0)),
    ("the member's CPU for `space`, s", "space_cpu_s", CPU),
    ("the member's CPU for `top`, s", "top_cpu_s", CPU),
    ("the member's CPU for a quiet key's `history`, s", "history_cpu_s", CPU),
    ("the member's CPU for `doctor`, s", "doctor_cpu_s", CPU),
    ("the member's CPU for the plan of `undo`, s", "undo_cpu_s", None),
    ("CPU of the member and the client for that plan, s", "undo_both_cpu_s", Some(|_| 3.0)),
    ("memory at the peak of these commands, MiB", "commands_peak_mib", None),
    ("memory after them, MiB", "afterwards_mib", MEMORY),
];

impl Page {
    pub(super) fn aged(&mut self, results: &Results) {
        let Some(part) = results.get(KEY) else { return };
        let mut table =
            format!("{INTRODUCTION}| | with history | at most | without | {} |\n|---|---|---|---|---|\n", NAMES[1]);
        for (what, figure, target) in ROWS {
            let aged = format!("aged_{figure}");
            let Some((with, without)) = part.median(0, &aged).zip(part.median(0, figure)) else { continue };
            let limit = target.map(|target| target(without));
            if let Some(limit) = limit.filter(|limit| with > *limit) {
                self.missed.push(format!(
                    "with history, {what}: {}; asked is at most {}.",
                    number(with),
                    number(limit)
                ));
            }
            let cells = [
                cell(part, 0, &aged),
                limit.map(number).unwrap_or_default(),
                cell(part, 0, figure),
                cell(part, 1, figure),
            ];
            table.push_str(&format!("| {what} | {} |\n", cells.join(" | ")));
        }
        self.table(&table, &[part]);
    }
}

#[cfg(test)]
mod tests {
    use super::super::render;
    use super::super::tests::results;
    use super::*;

    #[test]
    fn history_is_judged_against_the_member_without() {
        for (figure, without, limit) in
            [("running_mib", 90.0, 154.0), ("top_cpu_s", 0.5, 1.5), ("top_cpu_s", 4.0, 6.0), ("list_pages", 30.0, 8.0)]
        {
            let aged = format!("aged_{figure}");
            let misses = |with| render(&results(KEY, &[(figure, without, 0.0), (&aged, with, 0.0)])).missed.len();
            assert_eq!([limit, limit + 0.1].map(misses), [0, 1], "{figure}");
        }
    }
}
