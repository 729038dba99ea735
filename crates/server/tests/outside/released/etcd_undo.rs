//! Continues and reverts undo runs that a release made on etcd. `make-etcd-undo-sample.sh`,
//! `make-revision-undo-sample.sh` and `make-deletion-undo-sample.sh` show how.

use std::process::Command;

use dolmen_harness::go::GoBinary;
use serde_json::json;

use super::sample::{IDENTITY, Sample, said};

/// Data directories of etcd, each with the id of its unfinished run.
const ARCHIVES: [(&str, i64); 2] = [("etcd-undo.tar.gz", 8), ("deletion-undo.tar.gz", 9)];

/// The id of their finished run.
const FINISHED: i64 = 5;

/// The rest of a run is a new plan, which must be confirmed.
fn continue_run(sample: &Sample, id: i64) {
    let resume = format!("ctl undo --continue={id} --watch=0s");
    let plan = said(&sample.run_as("", &resume));
    let hash = plan.split_whitespace().skip_while(|word| *word != "--plan-hash").nth(1).expect(&plan);
    sample.text(&format!("{resume} --apply --plan-hash {}", hash.trim_end_matches(['`', '.'])));
}

fn continue_and_revert(sample: &Sample, unfinished: i64) {
    let ended = || sample.json("ctl undo list").iter().map(|run| run["ended"] == true).collect::<Vec<_>>();
    assert_eq!(ended(), [true, false]);

    continue_run(sample, unfinished);
    assert_eq!(ended(), [true, true]);
    assert_eq!(sample.text("ctl get /bulk/ --prefix --print-value-only"), "v".repeat(9000) + "\nvalue");
    assert_eq!(sample.text("ctl get /finished --print-value-only"), "restored");

    sample.undo(&format!("--revert={FINISHED}"));
    sample.undo(&format!("--revert={unfinished}"));
    assert_eq!(sample.text("ctl get / --prefix"), "/later\nvalue");
}

#[test]
#[ignore = "needs Go"]
fn runs_continue_and_revert_on_etcd() {
    let etcd = GoBinary::Etcd37.build().expect("etcd builds");
    for (archive, unfinished) in ARCHIVES {
        let mut sample = Sample::from_archive(archive);
        sample.start_server(Command::new(&etcd).env_clear(), "--data-dir=data");
        continue_and_revert(&sample, unfinished);
    }
}

#[test]
fn runs_continue_and_revert_after_a_migration() {
    for (archive, unfinished) in ARCHIVES {
        let mut sample = Sample::from_archive(archive);
        sample.start("--data-dir=data");
        continue_and_revert(&sample, unfinished);
    }
}

#[test]
fn runs_from_etcds_revisions_continue_and_revert_after_a_restore() {
    const OF_ONE_KEY: i64 = 6;
    const OF_TWO_NAMESPACES: i64 = 9;
    let mut sample = Sample::from_archive("revision-undo.tar.gz");
    sample.text(&format!("utl snapshot restore snapshot.db --data-dir=data {IDENTITY}"));
    sample.start("--data-dir=data");
    let runs = sample.json("ctl undo list");
    assert_eq!(runs.iter().map(|run| run["ended"] == true).collect::<Vec<_>>(), [true, false]);
    assert_eq!(runs[1]["command"], json!(["undo", "--at=rev:5", "--namespace=a", "--namespace=b"]));
    assert_eq!(sample.text("ctl get / --prefix --print-value-only"), "restored\nvalue");

    continue_run(&sample, OF_TWO_NAMESPACES);
    assert_eq!(sample.text("ctl get /registry/secrets/b/large --print-value-only"), "v".repeat(9000));

    sample.undo(&format!("--revert={OF_ONE_KEY}"));
    sample.undo(&format!("--revert={OF_TWO_NAMESPACES} --wait=0s --watch=0s"));
    assert_eq!(sample.text("ctl get / --prefix"), "");
}
