//! Resumes the samples of shadows. `make-shadow-sample.sh` and `make-client-shadow-sample.sh` show how they were made.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, symlink};

use dolmen_harness::process::{Process, READY};
use dolmen_harness::{member, ports, wait};
use serde_json::{Value, json};

use super::sample::{CLIENT_SOCKET, IDENTITY, Sample, TIMEOUT, output_of, said};

/// Client shadows with their backups.
const WITH_BACKUPS: [&str; 4] = [
    "client-shadow-0.3.0.tar.gz",
    "client-shadow-0.4.0.tar.gz",
    "client-shadow-0.5.0.tar.gz",
    "client-shadow-0.6.0.tar.gz",
];

#[test]
fn a_shadow_resumes_with_its_history_and_its_report() {
    let mut sample = Sample::from_archive("shadow.tar.gz");
    sample.start("--data-dir=data");
    let (members, [address]) = (sample.text("ctl member list"), ports::free());
    let mut command = sample.command(&format!(
        "shadow --endpoints=unix://client:0 --data-dir=shadow --peer-url=unix://shadow:1 --compare-interval=1s -- \
         --listen-peer-urls=unix://shadow:1 --listen-client-urls=http://{address} --history-keep=876000h"
    ));
    let mut shadow = Process::spawn(&mut command, &sample.path("shadow.log")).expect("it starts");
    shadow.wait_for_log(TIMEOUT, READY).unwrap_or_else(|why| panic!("{why}"));
    let flags = format!("--endpoints={address} --dial-timeout=60s --command-timeout=60s");
    let ask = |line: &str| output_of(&mut sample.command(&format!("{line} {flags}")));

    let report = wait::until(TIMEOUT, || {
        let report: Value = serde_json::from_slice(&ask("shadow report -w json").stdout).unwrap_or_default();
        if report["revision"] == "5" { Ok(report) } else { Err(report.to_string()) }
    })
    .expect("the write that it missed is compared");
    assert_eq!((&report["first_time"], &report["differences"]), (&json!(1_798_606_127_348_u64), &json!([])));
    for field in ["bytes", "endpoints", "events", "hashes", "keys", "last_time", "problems", "rounds"] {
        assert!(report.get(field).is_some(), "no {field} in {report}");
    }
    let metrics = member::get(&address.to_string(), "/metrics").expect("metrics");
    assert!(metrics.contains("\ndolmen_shadow_rounds_total ") && metrics.contains("\ndolmen_shadow_differences 0"));
    assert_eq!(said(&ask("ctl get /key --print-value-only")), "missed\n");
    assert_eq!(said(&ask("ctl get /deleted --at=rev:2 --print-value-only")), "precious\n");
    assert_eq!(sample.text("ctl member list"), members);
}

#[test]
fn a_learners_directory_is_not_taken_for_a_clients() {
    let sample = Sample::from_archive("shadow.tar.gz");
    let output = output_of(&mut sample.command("shadow --endpoints=unix://client:0 --data-dir=shadow"));
    assert!(!output.status.success() && said(&output).contains("with its --peer-url"), "{output:?}");
}

#[test]
fn a_learner_without_its_log_keeps_its_store_and_does_not_join() {
    let mut sample = Sample::from_archive("shadow.tar.gz");
    sample.start("--data-dir=data");
    sample.text("shadow leave");
    std::fs::remove_dir_all(sample.path("shadow/member/wal")).expect("it has a log");
    let output = output_of(&mut sample.command(
        "shadow --endpoints=unix://client:0 --data-dir=shadow --peer-url=unix://shadow:1 -- --listen-peer-urls=unix://shadow:1",
    ));
    assert!(!output.status.success() && said(&output).contains("mount the log's disk"), "{output:?}");
    assert!(sample.path("shadow/member/store/MANIFEST").exists());
}

#[test]
fn a_client_shadow_resumes_with_its_history_and_its_gap() {
    let (mut sample, [address]) = (Sample::from_archive("client-shadow.tar.gz"), ports::free());
    sample.start("--data-dir=data");
    let mut command = sample.command(&format!(
        "shadow --endpoints=unix://client:0 --data-dir=shadow -- --listen-client-urls=http://{address} --history-keep=876000h"
    ));
    let mut shadow = Process::spawn(&mut command, &sample.path("shadow.log")).expect("it starts");
    let flags = format!("--endpoints={address} --dial-timeout=60s --command-timeout=60s --print-value-only");
    let get = |line: &str| said(&output_of(&mut sample.command(&format!("ctl get {line} {flags}"))));
    shadow.wait_until(TIMEOUT, || get("/key") == "missed\n").unwrap_or_else(|why| panic!("{why}"));
    assert_eq!([get("/deleted --at=rev:2"), get("/key --at=rev:5")], ["precious\n", "watched\n"]);
    assert!(get("/key --at=rev:3").contains("choose rev:2 or rev:4"));

    shadow.kill();
    std::fs::write(sample.path("shadow/shadow-client"), "2\n").expect("writable");
    let later = output_of(&mut sample.command("shadow --endpoints=unix://client:0 --data-dir=shadow"));
    assert!(said(&later).contains("a later release"), "{later:?}");
}

#[test]
fn a_client_shadow_continues_its_report_and_its_backups() {
    WITH_BACKUPS.into_iter().for_each(check_report_and_backups);
}

fn check_report_and_backups(archive: &str) {
    const REPOSITORY: &str = "/proc/self/cwd/backups";
    let mut sample = Sample::from_archive(archive);
    let [address] = ports::free();
    sample.start("--data-dir=data");
    let mut command = sample.command(&format!(
        "shadow --endpoints=unix://client:0 --data-dir=shadow -- --listen-client-urls=http://{address} \
         --history-keep=876000h --backup-repo={REPOSITORY} --backup-rpo=1s"
    ));
    let mut shadow = Process::spawn(&mut command, &sample.path("shadow.log")).expect("it starts");
    let run = |line: &str| output_of(&mut sample.command(line));
    let has_missed_write =
        || said(&run(&format!("restore latest --repo={REPOSITORY} --plan -w json"))).contains("\"revision\":6,");
    shadow.wait_until(TIMEOUT, has_missed_write).unwrap_or_else(|why| panic!("{why}"));

    let flags = format!("--endpoints={address} --dial-timeout=60s --command-timeout=60s");
    assert_eq!(said(&run(&format!("ctl get /deleted --at=rev:2 --print-value-only {flags}"))), "precious\n");
    let report: Value = serde_json::from_slice(&run(&format!("shadow report -w json {flags}")).stdout).expect("JSON");
    assert_eq!((&report["mode"], &report["gaps"]), (&json!("client"), &json!([{"after": "2", "before": "4"}])));
    assert_eq!((&report["earlier_timelines"], &report["lacks_passwords"]), (&json!([]), &json!(false)));
    assert!(report["notes"].is_array(), "{report}");
    let metrics = member::get(&address.to_string(), "/metrics").expect("metrics");
    for metric in ["lag_seconds ", "last_gap_revision 4\n", "earlier_timelines 0\n"] {
        assert!(metrics.contains(&format!("\ndolmen_shadow_{metric}")), "no {metric}");
    }
}

#[test]
fn the_backups_of_a_client_shadow_restore_on_both_sides_of_its_gap() {
    WITH_BACKUPS.into_iter().for_each(check_restores_around_the_gap);
}

fn check_restores_around_the_gap(archive: &str) {
    const BACKUP: &str = "utl backup --repo=/proc/self/cwd/backups";
    let mut sample = Sample::from_archive(archive);
    sample.text(&format!("{BACKUP} verify --all"));
    let in_gap = sample.run_as("", &format!("{BACKUP} restore --at=rev:3 --plan"));
    assert!(!in_gap.status.success() && said(&in_gap).contains("there is a gap"), "{in_gap:?}");
    for (state, folder, keys) in
        [("--at=rev:2", "earlier", "/deleted\nprecious"), ("latest", "latest", "/key\nwatched")]
    {
        sample.text(&format!("{BACKUP} restore {state} --data-dir={folder} {IDENTITY}"));
        sample.start(&format!("--data-dir={folder}"));
        assert_eq!(sample.text("ctl get / --prefix"), keys);
        sample.kill();
    }
}

/// A shadow of the release may still run when its commands are upgraded.
#[test]
fn a_command_finds_a_shadow_by_the_record_of_a_release() {
    check_record("client-shadow-0.4.0.tar.gz", "host/run/dolmen-shadow-root/a430be02c4bd");
    check_record("client-shadow-0.5.0.tar.gz", "host/run/dolmen-shadow-root/8bdeea4c433c");
    check_record("client-shadow-0.6.0.tar.gz", "host/run/dolmen-shadow-root/9325e5796955");
}

/// `registration`: the shadow's record without its extension, which is also the directory of its socket.
fn check_record(archive: &str, registration: &str) {
    let mut sample = Sample::from_archive(archive);
    sample.start("--data-dir=data");
    // Today's shadow stands in for the release's. Its own record goes where the command does not look.
    std::fs::create_dir_all(sample.path("elsewhere/tmp")).expect("a folder");
    let [address] = ports::free();
    let mut command = sample.command(&format!(
        "shadow --endpoints=unix://client:0 --data-dir=shadow -- --listen-client-urls=http://{address},unix://shadow:0"
    ));
    command.env("DOLMEN_HOST_ROOT", "elsewhere");
    let mut shadow = Process::spawn(&mut command, &sample.path("shadow.log")).expect("it starts");
    shadow.wait_for_log(TIMEOUT, READY).unwrap_or_else(|why| panic!("{why}"));
    symlink(sample.path("shadow:0"), sample.path(registration).join("socket")).expect("a link");

    // A record counts only in its own network namespace, and while it is locked.
    let path = sample.path(registration).with_extension("json");
    let mut record: Value = serde_json::from_slice(&std::fs::read(&path).expect("a record")).expect("JSON");
    record["network_namespace"] = std::fs::metadata("/proc/self/ns/net").expect("a namespace").ino().into();
    std::fs::write(&path, record.to_string()).expect("writable");
    std::fs::create_dir_all(sample.path("host/etc")).expect("a folder");
    let settings = format!("ETCD_ADVERTISE_CLIENT_URLS=unix://{CLIENT_SOCKET}\n");
    std::fs::write(sample.path("host/etc/etcd.env"), settings).expect("writable");
    let report = || {
        let mut command = sample.command("shadow report -w json --dial-timeout=60s --command-timeout=60s");
        let output = output_of(command.env("DOLMEN_HOST_ROOT", "host"));
        serde_json::from_slice::<Value>(&output.stdout).map_err(|_| said(&output))
    };
    assert!(report().is_err(), "the record of a killed shadow is used");

    let locked = File::open(&path).expect("a record");
    locked.lock().expect("a lock");
    let report = report().expect("a report");
    assert_eq!(report["gaps"], json!([{"after": "2", "before": "4"}]));
}
