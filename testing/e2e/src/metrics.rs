//! Compares the metrics page with etcd's: after the same requests, Dolmen's page must have every name, type, label and
//! bucket of etcd's, and the same values as far as the requests determine them.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::go::GoBinary;
use crate::member::{self, Cluster};
use crate::run::{self, Result, Scratch};
use crate::wait;

/// Metrics that Dolmen's page lacks: family, part of the labels, and the reason.
const ABSENT: &[(&str, &str, &str)] = &[
    ("go_", "", "of Go's runtime"),
    ("promhttp_", "", "of Go's HTTP handler"),
    ("etcd_server_apply_duration_seconds", "op=\"Alarm\"", "alarms are listed without an entry of the log"),
    ("etcd_server_request_duration_seconds", "ClusterMemberAttrSet", "what a member proposes for itself is no request"),
    ("etcd_server_request_duration_seconds", "ClusterVersionSet", "the same"),
    ("etcd_server_request_duration_seconds", "type=\"Alarm\"", "alarms are listed without an entry of the log"),
];

/// Families whose values differ after the same requests, and the reason.
const DIFFERS: &[(&str, &str)] = &[
    ("process_", "of the process"),
    ("os_fd_", "of the process"),
    ("etcd_debugging_disk_backend_", "of bbolt"),
    ("etcd_disk_", "how often a disk is written to is each store's own affair"),
    ("etcd_snap", "snapshots of raft are no files here"),
    ("etcd_debugging_snap", "the same"),
    ("etcd_debugging_mvcc_db_compaction_", "compaction moves a mark"),
    ("etcd_debugging_mvcc_index_compaction_", "the same"),
    ("etcd_mvcc_db_", "sizes are of our store"),
    ("etcd_server_proposals_", "alarms are listed without an entry of the log"),
    ("etcd_server_slow_", "depends on the machine"),
    ("etcd_server_heartbeat_", "depends on the machine"),
    ("etcd_network_client_grpc_sent_bytes_total", "a snapshot is of our store's size"),
    ("etcd_debugging_server_watch_send_loop_progress", "there is no such loop"),
    ("etcd_debugging_store_", "of etcd's v2 store"),
    ("grpc_server_msg_received_total", "etcd counts the end of a stream as a message"),
    ("grpc_server_msg_sent_total", "a snapshot is of our store's size"),
    ("grpc_server_handling_seconds", "streams that go on may end in between"),
    ("grpc_server_handled_total", "the same"),
];

/// The commands that are run against both servers.
const WORK: &[&[&str]] = &[
    &["put", "a", "1"],
    &["put", "b", "22"],
    &["put", "a", "333"],
    &["get", "a"],
    &["get", "", "--prefix"],
    &["get", "a", "--rev=99"],
    &["del", "b"],
    &["lease", "grant", "100"],
    &["lease", "list"],
    &["compaction", "4"],
    &["get", "a", "--rev=1"],
    &["endpoint", "status"],
    &["endpoint", "hashkv"],
    &["member", "list"],
    &["alarm", "list"],
    &["role", "add", "r"],
    &["user", "add", "u:p"],
    &["user", "grant-role", "u", "r"],
    &["defrag"],
];

const TIMEOUT: Duration = Duration::from_secs(30);

struct Family {
    kind: String,
    /// Values by labels; member ids in labels are replaced.
    samples: BTreeMap<String, f64>,
}

type Page = BTreeMap<String, Family>;

/// Compares the pages of both servers after the same requests.
///
/// # Errors
/// Every name, type, sample and value that differs.
pub fn run(server: &Path) -> Result {
    let etcd = GoBinary::Etcd37.build()?;
    // Dolmen's `defrag` makes one more call to a Dolmen member, to report the size of its history.
    let etcdctl = GoBinary::Etcdctl.build()?;
    let scratch = Scratch::new("metrics")?;
    let theirs = pages(&etcd, &etcdctl, &scratch.dir.join("etcd"))?;
    let ours = pages(server, &etcdctl, &scratch.dir.join("dolmen"))?;
    let (faults, compared) = faults(&theirs, &ours);
    println!("{compared} names and values were compared");
    if faults.is_empty() { Ok(()) } else { Err(faults.join("\n")) }
}

/// Returns the pages before and after the requests.
fn pages(server: &Path, etcdctl: &Path, dir: &Path) -> Result<[Page; 2]> {
    let cluster = Cluster::start(server, 1, dir, &["--metrics=extensive"])?;
    // The new cluster decides its version by itself, shortly after it has begun to serve.
    wait::until(TIMEOUT, || match member::get(cluster.client(0), "/version") {
        Some(answer) if !answer.contains("not_decided") => Ok(()),
        _ => Err("the cluster has no version".to_owned()),
    })?;
    let read = || Ok::<_, String>(parse(&member::get(cluster.client(0), "/metrics").ok_or("no metrics page")?));
    let before = read()?;
    for words in WORK {
        let mut command = Command::new(etcdctl);
        command.arg(format!("--endpoints={}", cluster.client(0))).args(*words);
        // Both servers refuse some requests, which must also be counted alike.
        run::output(&mut command)?;
    }
    Ok([before, read()?])
}

fn parse(text: &str) -> Page {
    let mut page = Page::new();
    let mut family = String::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            family = name.to_owned();
            page.insert(family.clone(), Family { kind: kind.to_owned(), samples: BTreeMap::new() });
        } else if let Some((sample, value)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))
            && let Some(family) = page.get_mut(&family)
        {
            family.samples.insert(without_ids(sample), value.parse().unwrap_or(f64::NAN));
        }
    }
    page
}

/// Replaces member ids and patch versions, which differ between the servers.
fn without_ids(sample: &str) -> String {
    let mut text = sample.to_owned();
    for label in ["server_id=\"", "Local=\"", "Remote=\"", "server_go_version=\"", "server_version=\"3.7."] {
        if let Some(begin) = text.find(label).map(|at| at + label.len())
            && let Some(len) = text[begin..].find('"')
        {
            text.replace_range(begin..begin + len, "ID");
        }
    }
    text
}

/// The differences, and the number of values compared.
fn faults([before, theirs]: &[Page; 2], [our_before, ours]: &[Page; 2]) -> (Vec<String>, u64) {
    let (mut faults, mut compared) = (Vec::new(), 0);
    for (name, family) in theirs {
        let absent =
            |sample: &str| ABSENT.iter().any(|(start, part, _)| name.starts_with(start) && sample.contains(part));
        if absent("") {
            continue;
        }
        compared += 1;
        let Some(our) = ours.get(name) else {
            faults.push(format!("{name}: not on the page"));
            continue;
        };
        if our.kind != family.kind {
            faults.push(format!("{name}: a {}, not a {}", our.kind, family.kind));
        }
        let differs = DIFFERS.iter().any(|(start, _)| name.starts_with(start));
        for (sample, value) in family.samples.iter().filter(|(sample, _)| !absent(sample)) {
            compared += 1;
            let Some(our_value) = our.samples.get(sample) else {
                faults.push(format!("{sample}: not on the page"));
                continue;
            };
            // Measured times differ, but their number must not.
            if differs || sample.contains("_bucket{") || sample.starts_with(&format!("{name}_sum")) {
                continue;
            }
            let since = |page: &Page, value: f64| {
                let begun = page.get(name).and_then(|family| family.samples.get(sample));
                if family.kind == "gauge" { value } else { value - begun.copied().unwrap_or(0.0) }
            };
            let (wanted, found) = (since(before, *value), since(our_before, *our_value));
            if wanted != found {
                faults.push(format!("{sample}: {found}, etcd has {wanted}"));
            }
        }
    }
    (faults, compared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_compared_with_all_that_is_on_etcds() {
        let theirs = "# TYPE a counter\na{server_id=\"7\"} 5\n# TYPE b gauge\nb 1\n# TYPE go_x gauge\ngo_x 1\n";
        let begun = || parse("# TYPE a counter\na{server_id=\"8\"} 1\n");
        let same = "# TYPE a counter\na{server_id=\"8\"} 5\n# TYPE b gauge\nb 1\n";
        assert_eq!(faults(&[begun(), parse(theirs)], &[begun(), parse(same)]).0, Vec::<String>::new());
        let other = "# TYPE a gauge\na{server_id=\"8\"} 4\n";
        let found = faults(&[begun(), parse(theirs)], &[begun(), parse(other)]).0;
        assert_eq!(found, ["a: a gauge, not a counter", "a{server_id=\"ID\"}: 3, etcd has 4", "b: not on the page"]);
    }
}
