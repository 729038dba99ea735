//! Opens the samples and checks their contents. `make-samples.sh` shows how they were made.

use super::sample::{IDENTITY, Sample, said};

/// The samples of one release.
struct Release {
    archive: &'static str,
    /// The `HashKV` that the release reported for [`REVISION`].
    hash: u64,
    lease: &'static str,
}

const RELEASES: &[Release] = &[
    Release { archive: "samples.tar.gz", hash: 3_020_254_393, lease: "30a3a2aeedb1dc07" },
    Release { archive: "samples-0.1.0c.tar.gz", hash: 1_952_382_921, lease: "30a3a2bc3f6f5408" },
    Release { archive: "samples-0.2.0.tar.gz", hash: 1_265_595_182, lease: "30a3a2c5444bac08" },
    Release { archive: "samples-0.3.0.tar.gz", hash: 400_751_255, lease: "30a3a2cc6d5d4b08" },
    Release { archive: "samples-0.4.0.tar.gz", hash: 3_103_960_945, lease: "30a3a2cfe9998e08" },
    Release { archive: "samples-0.5.0.tar.gz", hash: 657_599_675, lease: "30a3a2da430f9c08" },
    Release { archive: "samples-0.6.0.tar.gz", hash: 3_147_131_853, lease: "30a3a2e214e26e08" },
];

/// The last revision of the samples.
const REVISION: i64 = 120;

/// The ids of the undo runs.
const FINISHED: i64 = 9;
const INTERRUPTED: i64 = 113;

fn member(release: &Release) -> Sample {
    let mut sample = Sample::from_archive(release.archive);
    sample.start("--data-dir=data");
    sample
}

fn value(sample: &Sample, arguments: &str) -> String {
    sample.text(&format!("ctl get {arguments} --print-value-only"))
}

/// Checks the current keys, the lease and the users.
fn check_contents(sample: &Sample, release: &Release) {
    assert_eq!(sample.text("ctl get /app/ --prefix"), "/app/archived\nlate\n/app/config\nv2\n/app/leased\nheld");
    assert_eq!(value(sample, "/finished"), "restored");
    assert_eq!(value(sample, "/bulk/ --prefix").lines().count(), 12);

    let lease = sample.text(&format!("ctl lease timetolive {} --keys", release.lease));
    assert!(
        lease.contains("granted with TTL(900000000s)") && lease.contains("attached keys([/app/leased])"),
        "{lease}"
    );

    assert_eq!(sample.text("ctl user list"), "reader\nroot");
    assert_eq!(said(&sample.run_as("reader:password", "ctl get /app/config --print-value-only")), "v2\n");
    for (user, line, error) in [
        ("reader:password", "ctl get /private", "permission denied"),
        ("reader:password", "ctl put /app/config v3", "permission denied"),
        ("reader:wrong", "ctl get /app/config", "authentication failed"),
    ] {
        let said = said(&sample.run_as(user, line));
        assert!(said.contains(error), "{user}: {line}: {said}");
    }
}

#[test]
fn the_data_directory_opens_and_takes_writes() {
    for release in RELEASES {
        let mut sample = member(release);
        let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
        assert_eq!((&found["header"]["revision"], &found["hash"]), (&REVISION.into(), &release.hash.into()));
        check_contents(&sample, release);
        sample.text("ctl put /new value");
        sample.kill();
        sample.start("--data-dir=data");
        assert_eq!(value(&sample, "/new"), "value");
        check_contents(&sample, release);
    }
}

#[test]
fn a_pending_rescue_is_carried_out() {
    let mut sample = Sample::from_archive("samples-0.3.0.tar.gz");
    // As `rescue data --apply` of 0.3.0 writes it for this sample.
    std::fs::write(sample.path("data/member/force-new-cluster"), "v1 120 1001000000 2000\n").expect("writable");
    sample.start("--data-dir=data");
    let header = &sample.json("ctl get /finished")[0]["header"];
    assert!(header["revision"] == 1_001_000_000 && header["raft_term"].as_u64() >= Some(2000), "{header}");
    assert_eq!(value(&sample, "/finished"), "restored");
}

/// `make-sealed-sample.sh` shows how this sample was made.
#[test]
fn a_sealed_segment_opens() {
    let mut sample = Sample::from_archive("sealed.tar.gz");
    let segment = std::fs::read(sample.path("sealed/member/store/0000000000000003.seg")).expect("a segment");
    assert!(segment.ends_with(b"DOLMENED"), "the sample's segment is not sealed");
    sample.start("--data-dir=sealed");
    let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
    assert_eq!((&found["header"]["revision"], &found["hash"]), (&64.into(), &1_125_551_611.into()));
    let expected: Vec<String> = (11..39).map(|number| format!("new {number}")).collect();
    assert_eq!(value(&sample, "/sealed/ --prefix"), format!("newest\n{}", expected.join("\n")));
    assert_eq!(value(&sample, "/sealed/39 --rev=61"), "new 39");
    assert_eq!(value(&sample, "/active"), "value");
}

#[test]
fn the_history_has_the_compacted_values() {
    for release in RELEASES {
        let sample = member(release);
        assert!(said(&sample.run_as("root:root", "ctl get /app/config --rev=2")).contains("has been compacted"));
        assert_eq!(value(&sample, "/app/config --at=rev:2"), "v1");
        let changes = sample.json("ctl history /app/deleted");
        let changes: Vec<_> = changes.iter().map(|it| (it["revision"].as_i64(), it["deleted"].as_bool())).collect();
        assert_eq!(changes, [(Some(4), Some(false)), (Some(5), Some(true))]);
        sample.undo("/app/deleted --at=rev:4");
        assert_eq!(value(&sample, "/app/deleted"), "gone");
    }
}

#[test]
fn an_interrupted_undo_run_continues() {
    for release in RELEASES {
        let sample = member(release);
        let progress = || {
            let runs = sample.json("ctl undo list");
            let run = runs.iter().find(|run| run["id"] == INTERRUPTED).expect("the run is listed");
            (run["done"].as_u64(), run["keys"].as_u64(), run["ended"].as_bool())
        };
        assert_eq!(progress(), (Some(12), Some(100), Some(false)));
        sample.text(&format!("ctl undo --continue={INTERRUPTED}"));
        assert_eq!(progress(), (Some(100), Some(100), Some(true)));
        let expected: Vec<String> = (100..200).map(|number| format!("/bulk/{number}\nvalue {number}")).collect();
        assert_eq!(sample.text("ctl get /bulk/ --prefix"), expected.join("\n"));
    }
}

#[test]
fn undo_runs_revert() {
    for release in RELEASES {
        let sample = member(release);
        sample.undo(&format!("--revert={FINISHED}"));
        sample.undo(&format!("--revert={INTERRUPTED}"));
        assert_eq!((value(&sample, "/finished"), value(&sample, "/bulk/ --prefix")), (String::new(), String::new()));
    }
}

/// Verifies a repository, and restores an earlier state and the latest one, which is in the archive.
fn check_repository(release: &Release, flags: &str) {
    let mut sample = Sample::from_archive(release.archive);
    let backup = format!("utl backup {flags}");
    sample.text(&format!("{backup} verify --all"));

    sample.text(&format!("{backup} restore --to-rev=112 --data-dir=earlier {IDENTITY}"));
    sample.start("--data-dir=earlier");
    assert_eq!(value(&sample, "/bulk/ --prefix").lines().count(), 100);
    assert_eq!(value(&sample, "/app/archived"), "");
    sample.kill();

    sample.text(&format!("{backup} restore latest --data-dir=latest {IDENTITY}"));
    sample.start("--data-dir=latest");
    check_contents(&sample, release);
}

#[test]
fn the_plain_repository_restores() {
    for release in RELEASES {
        check_repository(release, "--repo=/proc/self/cwd/plain");
    }
}

#[test]
fn the_encrypted_repository_restores() {
    for release in RELEASES {
        check_repository(release, "--repo=/proc/self/cwd/encrypted --identity=age.key");
    }
}
