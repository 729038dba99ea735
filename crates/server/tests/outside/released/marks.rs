//! Opens the repository with marks of bases and an accepted loss. `make-marks-sample.sh` shows how it was made.

use serde_json::{Value, json};

use super::sample::{IDENTITY, Sample};

const ARCHIVE: &str = "marks.tar.gz";
const REPO: &str = "--repo=/proc/self/cwd/backups";

const LABELLED: &str = "000000000002-2-2d9628c34a78dbc6";
const NEWEST: &str = "000000000004-2-4fc20b302ea9b630";

/// One field of each object in a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().expect("a list").iter().map(|object| object[field].clone()).collect()
}

#[test]
fn an_accepted_loss_stops_no_verification_restore_or_pruning() {
    let mut sample = Sample::from_archive(ARCHIVE);
    sample.text(&format!("backup verify --all {REPO}"));
    assert_eq!(sample.json(&format!("backup accept-loss {REPO}"))[0]["lost"], json!([]));
    for (revision, value) in [(2, "labelled"), (3, "lost"), (4, "newest")] {
        sample.text(&format!("utl backup {REPO} restore --at=rev:{revision} --data-dir={value} {IDENTITY}"));
        sample.start(&format!("--data-dir={value}"));
        assert_eq!(sample.text("ctl get /key --print-value-only"), value);
        sample.kill();
    }
    let pruned = sample.json(&format!("backup prune --keep=hourly=1 --apply {REPO}"));
    assert_eq!(column(&pruned[0]["kept"], "id"), json!([LABELLED, NEWEST]));
    sample.text(&format!("backup verify --all {REPO}"));
}

/// No remaining manifest names these two bases.
#[test]
fn marks_show_which_bases_are_lost() {
    let sample = Sample::from_archive(ARCHIVE);
    for id in [LABELLED, NEWEST] {
        std::fs::remove_file(sample.path(&format!("backups/base/{id}.json"))).expect("a manifest");
    }
    assert_eq!(sample.run_as("", &format!("backup verify --all {REPO}")).status.code(), Some(3));
    let lost = &sample.json(&format!("backup accept-loss {REPO}"))[0]["lost"];
    assert_eq!((column(lost, "id"), column(lost, "labelled")), (json!([LABELLED, NEWEST]), json!([true, false])));
    assert!(["timeline", "object", "what"].iter().all(|field| lost[0][field].is_string()), "{lost}");
}
