//! Opens the sample of a member that was stopped while it copied the history. `make-backfill-sample.sh` shows how it was
//! made.

use dolmen_harness::process::Process;
use dolmen_harness::wait;
use serde_json::Value;

use super::sample::{Sample, TIMEOUT};

const SOURCE: &str = "serve --name=source --data-dir=source --history-keep=876000h \
    --listen-client-urls=unix://source:0 --advertise-client-urls=unix://source:0 \
    --listen-peer-urls=unix://source-peer:0 --initial-advertise-peer-urls=unix://source-peer:0";

/// The first revision that the member had not saved, and the one at which its own history begins.
const NEXT_REVISION: i64 = 18;
const COMPACTED: i64 = 26;

#[test]
fn an_interrupted_copy_of_the_history_continues() {
    let mut sample = Sample::from_archive("backfill.tar.gz");
    let source = Process::spawn(&mut sample.command(SOURCE), &sample.path("source.log")).expect("it starts");
    sample.start("--data-dir=data");
    let is_complete = |member: &Value| member["first_revision"] == 1 && member["copy"].is_null();
    let copied = wait::until(TIMEOUT, || match sample.json("ctl history status")[0].as_array() {
        Some(members) if members.len() == 2 && members.iter().all(is_complete) => Ok(()),
        members => Err(format!("{members:?}")),
    });
    copied.expect("the copy ends");

    let log = std::fs::read_to_string(sample.path("member.log")).expect("a log");
    let mut entries = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    assert_eq!(entries.find_map(|entry| entry["next-revision"].as_i64()), Some(NEXT_REVISION), "{log}");

    // Otherwise the source could answer.
    let list = sample.text("ctl member list");
    let id = list.lines().find(|line| line.contains("source")).and_then(|line| line.split(',').next());
    wait::until(TIMEOUT, || {
        let output = sample.run_as("", &format!("ctl member remove {}", id.expect("the source is listed")));
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .expect("the source is removed");
    drop(source);
    for revision in 2..COMPACTED {
        assert_eq!(sample.text(&format!("ctl get /key --at=rev:{revision} --print-value-only")), revision.to_string());
    }
}
