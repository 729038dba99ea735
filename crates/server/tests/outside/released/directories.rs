//! Opens data directories with chained slots, with interrupted operations, and with the files of a removed member.
//! `make-slots-sample.sh`, `make-interrupted-sample.sh` and `make-removed-sample.sh` show how they were made.

use std::fs;

use super::sample::{CLIENT_SOCKET, IDENTITY, PEER_SOCKET, Sample, output_of, said};
use crate::outputs::log_entries;
use crate::pods::Pods;

const INTERRUPTED: &str = "interrupted.tar.gz";

/// The `reason` and `error` with which a member refuses to start.
fn refusal(sample: &Sample, flags: &str) -> [String; 2] {
    let output = output_of(&mut sample.command(&format!(
        "serve {IDENTITY} --listen-client-urls=unix://{CLIENT_SOCKET} --advertise-client-urls=unix://{CLIENT_SOCKET} \
         --listen-peer-urls=unix://{PEER_SOCKET} {flags}"
    )));
    let log = said(&output);
    let entry = log_entries(&log).rfind(|entry| entry["reason"].is_string() && !output.status.success()).expect(&log);
    ["reason", "error"].map(|field| entry[field].as_str().unwrap_or_default().to_owned())
}

#[test]
fn chained_slots_admit_only_their_own_log() {
    let mut sample = Sample::from_archive("slots.tar.gz");
    let [reason, error] = refusal(&sample, "--data-dir=ours --wal-dir=twin-log");
    assert_eq!(reason, "wrong-wal", "{error}");
    sample.start("--data-dir=ours --wal-dir=ours-log");
    assert_eq!(sample.text("ctl get /key --print-value-only"), "ours");
    sample.text("ctl put /new value");
}

/// Starts a member, and checks that it has all that etcd had, and that nothing is left of the interrupted operation.
fn check_completed(sample: &mut Sample, data_dir: &str, flags: &str) {
    sample.start(&format!("--data-dir={data_dir} {flags}"));
    assert_eq!(sample.text("ctl get / --prefix"), "/key\nvalue", "{data_dir}");
    let found = &sample.json("ctl endpoint hashkv")[0][0]["HashKV"];
    assert_eq!((&found["header"]["revision"], &found["hash"]), (&4.into(), &1_507_858_285.into()), "{data_dir}");
    sample.text("ctl put /new value");
    sample.kill();
    for left in ["member.restoring", "member/dolmen.replacing", "member/wal/dolmen.replacing"] {
        assert!(!sample.path(data_dir).join(left).exists(), "{data_dir} still has {left}");
    }
}

#[test]
fn an_uncommitted_restore_prevents_a_start_until_it_is_repeated() {
    let mut sample = Sample::from_archive(INTERRUPTED);
    let [reason, error] = refusal(&sample, "--data-dir=restore-built");
    assert!(reason == "data-directory" && error.contains("member.restoring"), "{reason}: {error}");
    sample.text(&format!("utl snapshot restore snapshot.db --data-dir=restore-built {IDENTITY}"));
    check_completed(&mut sample, "restore-built", "");
}

#[test]
fn a_start_completes_a_committed_restore() {
    check_completed(&mut Sample::from_archive(INTERRUPTED), "restore-committed", "--wal-dir=restore-committed-log");
}

#[test]
fn a_start_completes_an_import_and_keeps_etcds_files() {
    let mut sample = Sample::from_archive(INTERRUPTED);
    for data_dir in ["import-built", "import-committed"] {
        check_completed(&mut sample, data_dir, "");
        sample.text(&format!("utl revert-import --apply --data-dir={data_dir}"));
        check_completed(&mut sample, data_dir, "");
    }
}

#[test]
fn a_repeated_export_or_revert_completes_the_first() {
    let mut sample = Sample::from_archive(INTERRUPTED);
    for (command, data_dir) in
        [("export --in-place", "export-committed"), ("revert-import --apply", "revert-committed")]
    {
        sample.text(&format!("utl {command} --data-dir={data_dir}"));
        for file in ["member/snap/db", "member.dolmen/store/MANIFEST", "member.dolmen/wal"] {
            assert!(sample.path(data_dir).join(file).exists(), "{data_dir} lacks {file}");
        }
        check_completed(&mut sample, data_dir, "");
    }
}

#[test]
fn a_pod_starts_anew_beside_a_removed_member_whose_data_remains() {
    let (mut sample, mut pods) = (Sample::from_archive("removed.tar.gz"), Pods::new(1));
    fs::rename(sample.path("db-1"), pods.volume(0)).expect("a volume");
    fs::rename(sample.path("log"), pods.scratch.path().join("log")).expect("the target of its link");
    pods.start([0]);
    pods.voters(1);
    pods.put(0, "new");
    assert_eq!(pods.keys(0), ["new"]);

    fs::create_dir(sample.path("old")).expect("a folder");
    fs::rename(pods.volume(0).join("member.removed"), sample.path("old/member")).expect("the removed member");
    sample.text("salvage old --to=snapshot.db");
    sample.text(&format!("utl snapshot restore snapshot.db --data-dir=data {IDENTITY}"));
    sample.start("--data-dir=data");
    assert_eq!(sample.text("ctl get / --prefix"), "/key\nvalue");
}
