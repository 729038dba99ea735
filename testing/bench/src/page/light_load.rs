//! The page's sections on a light load: alone, and beside a slow disk or a flood.

use super::{Page, cell};
use crate::parts::{Threshold, no_worse, zero};
use crate::results::Results;
use crate::{idle, strain, typical};

const TYPICAL: &str = "\n## Typical load\n\n\
    Three members, with clients at each. At these rates few writes share a sync. CPU is that of all members for one \
    write. The lower bound is three threads that only send, append and sync, with the client at the leader.\n\n";

const TYPICAL_ROWS: [(&str, &str); 8] = [
    ("**100 puts of 2 KiB a second**: CPU, us", "put_server_us"),
    ("median, ms", "put_p50_ms"),
    ("p99, ms", "put_p99_ms"),
    ("**their lower bound**: CPU, us", "floor_server_us"),
    ("median, ms", "floor_p50_ms"),
    ("**the replay of 1,000 nodes**: CPU, us", "replay_server_us"),
    ("write median, ms", "replay_write_p50_ms"),
    ("write p99, ms", "replay_write_p99_ms"),
];

const TYPICAL_THRESHOLDS: [Threshold; 2] = [no_worse("put_server_us"), no_worse("replay_server_us")];

const IDLE: &str = "\n## An idle cluster\n\n\
    Default flags. The writes are puts of 512 bytes, the size of a Kubernetes lease. CPU and disk are those of the \
    average member; disk is all that was written to the block device, including the file system's journal.\n";

const IDLE_ROWS: [(&str, &str); 5] = [
    ("no clients: CPU, millicores", "idle_millicores"),
    ("no clients: written to disk, KiB/s", "idle_kib_per_second"),
    ("five writes a second: CPU, millicores", "writing_millicores"),
    ("five writes a second: written to disk, KiB/s", "writing_kib_per_second"),
    ("anonymous memory of the largest member, MiB", "anonymous_mib"),
];

const STRAIN: &str = "\n## A slow disk or a flood\n\n\
    Three members. A client puts and gets one small key, 50 times a second each, through the member with the slow disk, or \
    through a follower during a flood. strace delays the syncs and slows every system call, so compare with the rows for \
    0 ms. A flood comes from one connection. Percentiles are of the calls that succeeded. Each figure of Dolmen is \
    followed by etcd's.\n\n\
    | | put p99 ms | etcd | get p99 ms | etcd | failed calls | etcd | flood's puts/s | etcd | flood's failed puts | etcd |\n\
    |---|---|---|---|---|---|---|---|---|---|---|\n";

impl Page {
    pub(super) fn typical(&mut self, results: &Results) {
        let Some(part) = results.get(typical::KEY) else { return };
        self.judge("typical load", part, &TYPICAL_THRESHOLDS);
        self.text.push_str(TYPICAL);
        self.figures(part, &TYPICAL_ROWS);
    }

    pub(super) fn idle(&mut self, results: &Results) {
        if results.below(idle::KEY).next().is_some() {
            self.text.push_str(IDLE);
        }
        for (members, title) in [(1, "One member"), (3, "Three members")] {
            let Some(part) = results.get(&format!("{}{members}", idle::KEY)) else { continue };
            self.text.push_str(&format!("\n### {title}\n\n"));
            self.figures(part, &IDLE_ROWS);
        }
    }

    pub(super) fn strain(&mut self, results: &Results) {
        let (mut rows, mut parts) = (String::new(), Vec::new());
        for (name, strain) in strain::PARTS {
            let Some(part) = results.get(&strain::key(name)) else { continue };
            self.judge(&strain.to_string(), part, &[zero("failed")]);
            let cells = ["put_p99_ms", "get_p99_ms", "failed", "flood_per_second", "flood_failed"]
                .map(|figure| [0, 1].map(|side| cell(part, side, figure)));
            rows.push_str(&format!("| {strain} | {} |\n", cells.as_flattened().join(" | ")));
            parts.push(part);
        }
        self.table(&format!("{STRAIN}{rows}"), &parts);
    }
}
