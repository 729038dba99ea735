//! Opens the sample of a repository with timelines. `make-timelines-sample.sh` shows how it was made.

use serde_json::{Value, json};

use super::sample::{IDENTITY, Sample, said};

const BACKUP: &str = "utl backup --repo=/proc/self/cwd/repository";

fn unpack() -> Sample {
    Sample::from_archive("timelines.tar.gz")
}

/// One field of each element of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().expect("a list").iter().map(|element| element[field].clone()).collect()
}

fn timelines(sample: &Sample) -> Value {
    sample.json(&format!("{BACKUP} timeline list"))[0]["timelines"].clone()
}

/// A member that serves the state that `request` means.
fn restored(request: &str) -> Sample {
    let mut sample = unpack();
    sample.text(&format!("{BACKUP} restore {request} --data-dir=data {IDENTITY}"));
    sample.start("--data-dir=data");
    sample
}

#[test]
fn the_records_and_the_choice_say_which_timeline_is_the_latest() {
    let sample = unpack();
    sample.text(&format!("{BACKUP} verify --all"));
    let list = timelines(&sample);
    assert_eq!(column(&list, "state"), json!(["set aside", "latest", "practice"]));
    assert_eq!(column(&list, "origin"), json!(["founding", "restore", "restore"]));
    assert_eq!(column(&list, "parent"), json!(["", list[0]["id"], list[1]["id"]]));
    assert_eq!(column(&list, "forkRevision"), json!([null, 3, 1_001_000_001]));

    // The child has recorded how far its parent had got, so it replaces it without a choice, too.
    std::fs::remove_dir_all(sample.path("repository/choice")).expect("the sample has a choice");
    assert_eq!(column(&timelines(&sample), "state"), json!(["replaced", "latest", "practice"]));
}

#[test]
fn the_restored_child_restores() {
    let sample = restored("latest");
    assert_eq!(sample.text("ctl get / --prefix"), "/config\nrestored\n/leased\nheld");
    assert_eq!(sample.text("ctl user list"), "early\nlast\nroot");
}

#[test]
fn a_revision_inside_a_segment_has_the_leases_and_users_of_its_commit() {
    for (revision, has_auth, users, leases) in
        [(2, false, "", 0), (3, true, "early\nroot", 1), (4, true, "late\nroot", 0)]
    {
        let sample = restored(&format!("--to-rev={revision}"));
        assert_eq!(said(&sample.run_as("", "ctl get /config")).contains("user name is empty"), has_auth, "{revision}");
        let user = if has_auth { "root:root" } else { "" };
        let listed = |line: &str| String::from_utf8_lossy(&sample.run_as(user, line).stdout).into_owned();
        assert_eq!(listed("ctl user list").trim_end(), users, "{revision}");
        assert!(listed("ctl lease list").starts_with(&format!("found {leases} leases")), "{revision}");
    }
}

#[test]
fn a_label_keeps_its_base_until_it_is_released() {
    let plan = unpack().json(&format!("{BACKUP} prune --keep=within=1s"));
    assert_eq!(column(&plan[0]["removed"], "label"), json!(["", "released"]));
    assert!(column(&plan[0]["kept"], "label").as_array().expect("a list").contains(&json!("kept")));
}
