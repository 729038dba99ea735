//! Opens the sample with prefix quotas and a history without routine objects. `make-space-sample.sh` shows how it was made.

use super::sample::{Sample, said};

const SETTINGS: &str = "/registry/configmaps/shop/settings";

fn member() -> Sample {
    let mut sample = Sample::from_archive("space.tar.gz");
    sample.start("--data-dir=data");
    let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
    assert_eq!((&found["header"]["revision"], &found["hash"]), (&207.into(), &1_583_902_349.into()));
    sample
}

fn assert_refused(sample: &Sample, line: &str, text: &str) {
    let output = sample.run_as("", line);
    assert!(!output.status.success() && said(&output).contains(text), "{line}: {}", said(&output));
}

#[test]
fn prefix_quotas_are_enforced() {
    let sample = member();
    let quotas = &sample.json("ctl quota list")[0];
    assert_eq!([&quotas[0]["keys"], &quotas[0]["max_keys"], &quotas[1]["max_bytes"]], [1, 1, 200]);
    assert_refused(&sample, "ctl put /few/b 2", "space exceeded");
    assert_refused(&sample, &format!("ctl put /small/a {}", "x".repeat(200)), "space exceeded");
    sample.text("ctl put /small/a x");
}

#[test]
fn dropped_events_are_reported_and_older_objects_are_read() {
    let sample = member();
    assert_eq!(sample.text(&format!("ctl get {SETTINGS} --at=rev:3 --print-value-only")), "precious");
    assert_refused(&sample, "ctl get /registry/events/ --prefix --at=rev:5", "before revision 191");
    assert_eq!(sample.text("ctl get /registry/events/ --prefix --at=rev:203 --print-value-only").lines().count(), 100);
}

#[test]
fn the_undo_of_a_namespace_is_an_author_and_reverts() {
    let sample = member();
    let changes = sample.json(&format!("ctl history {SETTINGS}"));
    assert!(changes[1]["audit_filter"].is_string(), "{changes:?}");
    assert_eq!(changes[2]["author"]["undo_run"], 204);
    let deletion = &sample.json("ctl undo")[0];
    for field in ["id", "time_unix_millis", "subject", "significant", "missing", "keys", "author"] {
        assert!(deletion.get(field).is_some(), "no {field} in {deletion}");
    }
    sample.undo("--revert=204");
    assert_eq!(sample.text(&format!("ctl get {SETTINGS}")), "");
}
