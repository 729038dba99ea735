//! `--statefulset`: pods found, grow, shrink and heal their cluster, and refuse where that could lose data.

use std::time::Duration;

use dolmen_harness::process::READY;
use serde_json::{Value, json};

use crate::pods::{CA, Pods, RECORD, SCALE};

/// Three voters with the key `first`.
fn three(mut pods: Pods) -> Pods {
    pods.start(0..3);
    pods.voters(3);
    pods.put(0, "first");
    pods
}

#[test]
fn the_members_follow_the_replica_count() {
    let mut pods = Pods::new(1);
    pods.start([0]);
    let founder = pods.voters(1);
    pods.put(0, "first");
    pods.scale(3);
    pods.start([1, 2]);
    let grown = pods.voters(3);
    assert_eq!(pods.keys(2), ["first"]);

    // The leader is among those that go.
    assert!(pods.ctl(0, &["move-leader", &format!("{:x}", grown[2])]).status.success());
    pods.scale(1);
    [1, 2].into_iter().for_each(|ordinal| pods.process(ordinal).terminate());
    [1, 2].into_iter().for_each(|ordinal| pods.wait_for_exit(ordinal));
    assert_eq!(pods.voters(1), founder);
    pods.put(0, "second");

    pods.scale(0);
    pods.process(0).terminate();
    pods.wait_for_exit(0);
    pods.scale(2);
    pods.start([0, 1]);
    let again = pods.voters(2);
    assert!(again[0] == founder[0] && again[1] != grown[1], "the old volume of pod 1 joins as a new member");
    assert!(pods.volume(1).join("statefulset/removed/member/wal").is_dir());
    assert_eq!(pods.keys(1), ["first", "second"]);
}

#[test]
fn a_lost_volume_is_replaced_under_a_new_ca_and_a_lost_record_is_written_again() {
    let mut pods = three(Pods::new(3));
    let (before, ca) = (pods.voters(3), pods.data(CA));
    assert!(!pods.volume(0).join("statefulset/nonce").exists());
    [RECORD, CA].into_iter().for_each(|path| pods.edit(path, |object| object["data"] = Value::Null));
    pods.wipe([0]);
    pods.start([0]);
    let after = pods.voters(3);
    assert!(after[0] != before[0] && after[1..] == before[1..]);
    assert!(pods.data(RECORD)["record"].is_string() && pods.data(CA)["ca.crt"] != ca["ca.crt"]);
    assert_eq!(pods.keys(0), ["first"]);

    // A restart needs no API.
    for ordinal in 0..3 {
        pods.process(ordinal).kill();
    }
    pods.objects.lock().clear();
    pods.start(0..3);
    assert_eq!(pods.voters(3), after);
}

#[test]
fn the_survivor_of_a_lost_quorum_waits_for_the_operator() {
    let mut pods = three(Pods::new(3));
    assert_eq!(pods.keys(1), ["first"]);
    let survivor = pods.voters(3)[1];
    pods.wipe([0, 2]);
    pods.edit(RECORD, |map| map["data"]["rescue"] = format!("{survivor:x}").into());
    pods.until_it_says(1, "dropped the request for a rescue");
    pods.start([0, 2]);
    pods.refuses(0, "the pods with data have no leader of this cluster: db-1");
    pods.refuses(1, "db-1 has the newest data");
    pods.follow_remedy(1);
    pods.voters(3);
    assert_eq!(pods.keys(0), ["first"]);
    assert_eq!(pods.data(RECORD)["rescue"], Value::Null);
}

#[test]
fn no_cluster_is_founded_beside_a_silent_pod_or_over_a_lost_one() {
    let mut pods = Pods::new(2);
    pods.start([0]);
    pods.refuses(0, "do not answer: db-1");
    pods.start([1]);
    pods.voters(2);
    pods.put(0, "first");

    pods.process(1).kill();
    pods.wipe([0]);
    pods.scale(1);
    pods.start([0]);
    pods.refuses(0, "scale statefulset db --replicas=2");

    let kept = pods.scratch.path().join("kept");
    std::fs::rename(pods.volume(1), &kept).expect("a volume");
    pods.scale(2);
    pods.start([1]);
    pods.refuses(0, "are lost, and --restore-from is not set");
    pods.follow_remedy(0);
    pods.voters(2);
    assert!(pods.keys(0).is_empty());

    pods.wipe([1]);
    std::fs::rename(&kept, pods.volume(1)).expect("a volume");
    pods.start([1]);
    pods.refuses(1, "but the cluster record names");
    assert!(pods.volume(1).join("member/wal").is_dir());
}

#[test]
fn all_volumes_are_restored_from_the_repository_once_it_can_be_read() {
    let mut pods = Pods::new(3);
    let repository = pods.scratch.path().join("backups");
    pods.flags = ["backup-repo", "restore-from"].map(|flag| format!("--{flag}={}", repository.display())).into();
    let mut pods = three(pods);
    for (round, key) in ["second", "third"].into_iter().enumerate() {
        pods.put(0, key);
        pods.until("a backup", || pods.ctl(0, &["backup", "now"]).status.success());
        pods.wipe(0..3);
        let away = repository.with_extension("away");
        if round == 0 {
            std::fs::rename(&repository, &away).expect("a repository");
            pods.start(0..3);
            pods.refuses(0, "--restore-from has no backup");
            std::fs::rename(&away, &repository).expect("a repository");
        } else {
            pods.start(0..3);
        }
        pods.voters(3);
    }
    assert_eq!(pods.keys(2), ["first", "second", "third"]);
}

#[test]
fn a_mistyped_repository_does_not_count_as_one_without_backups() {
    let mut pods = Pods::new(1);
    let [own, mistyped] = ["db", "bd"].map(|name| pods.scratch.path().join(name).display().to_string());
    pods.flags = vec![format!("--backup-repo={own}"), format!("--restore-from={mistyped}")];
    pods.start([0]);
    pods.refuses(0, &format!("there is no backup repository at {mistyped}"));
}

#[test]
fn a_member_stays_while_its_exit_would_cost_the_quorum() {
    let mut pods = three(Pods::new(3));
    pods.process(0).kill();
    pods.process(2).terminate();
    pods.until_it_says(2, "the others have a quorum without it");
    // As from an API server that is starting.
    let scale = pods.objects.lock().remove(SCALE).expect("an object");
    std::thread::sleep(Duration::from_secs(2));
    pods.objects.lock().insert(SCALE.into(), scale);
    pods.put(1, "second");
    pods.start([0]);
    pods.wait_for_exit(2);
    assert_eq!(pods.keys(0), ["first", "second"]);
}

#[test]
fn an_answer_at_the_address_of_another_pod_does_not_count() {
    let mut pods = Pods::new(2);
    // The certificate of an address would not match.
    let [own, other] = [0, 1].map(|ordinal| format!("http://{}", pods.address(ordinal, 1)));
    pods.flags = vec![
        format!("--statefulset-peer-url=http://{}", pods.address("{ordinal}", 1)),
        format!("--listen-peer-urls={own},{other}"),
        "--statefulset-peer-ca=".into(),
        "--statefulset-insecure-peers".into(),
    ];
    pods.start([0]);
    pods.refuses(0, &format!("{other} leads to the pod with the URL {own}"));
}

#[test]
fn a_damaged_volume_is_left_as_it_is() {
    let mut pods = Pods::new(1);
    pods.start([0]);
    pods.put(0, "first");
    pods.scale(0);
    pods.process(0).terminate();
    pods.wait_for_exit(0);
    std::fs::remove_dir_all(pods.volume(0).join("member/wal")).expect("a log");
    pods.edit(RECORD, |map| map["data"] = json!({}));
    pods.scale(1);
    pods.start([0]);
    pods.refuses(0, "no log begins");
    assert!(pods.volume(0).join("member/store").is_dir() && pods.data(RECORD) == json!({}));
}

#[test]
fn clients_are_served_only_with_the_initial_users() {
    let mut pods = Pods::new(3);
    let users = pods.scratch.path().join("users");
    std::fs::create_dir(&users).expect("a folder");
    for (file, text) in [("root", "r\n"), ("app", "a"), ("app.prefix", "/app/"), ("all", "b")] {
        std::fs::write(users.join(file), text).expect("writes");
    }
    pods.flags = vec![format!("--initial-users={}", users.display()), "--bcrypt-cost=4".into()];
    pods.start(0..3);
    (0..3).for_each(|ordinal| pods.until_it_says(ordinal, READY));
    let may = |words: &[&str]| pods.ctl(1, words).status.success();
    assert!(!may(&["put", "/app/a", "v"]));
    pods.until("a put", || may(&["--user=app:a", "put", "/app/a", "v"]));
    assert!(!may(&["--user=app:a", "put", "/app0", "v"]) && may(&["--user=all:b", "put", "/app0", "v"]));
    assert!(!may(&["--user=all:b", "user", "list"]) && may(&["--user=root:r", "user", "list"]));
}

#[test]
fn changed_users_are_reported_or_applied() {
    let mut pods = Pods::new(1);
    let users = pods.scratch.path().join("users");
    std::fs::create_dir(&users).expect("a folder");
    let write = |files: &[(&str, &str)]| {
        files.iter().for_each(|(file, text)| std::fs::write(users.join(file), text).expect("writes"));
    };
    let may = |pods: &Pods, user, key| pods.ctl(0, &["--user", user, "put", key, "v"]).status.success();
    let doctor_warns = |pods: &Pods| {
        let report = pods.ctl(0, &["--user=root:r", "doctor", "-w", "json"]).stdout;
        String::from_utf8_lossy(&report).contains("exposure.initial_users")
    };
    write(&[("root", "r"), ("app", "old")]);
    let flags = [&format!("--initial-users={}", users.display()), "--bcrypt-cost=4", "--log-level=error"];
    pods.flags = flags.map(String::from).into();
    pods.start([0]);
    pods.until("a put", || may(&pods, "app:old", "/other"));
    assert!(!doctor_warns(&pods));

    write(&[("app", "new"), ("app.prefix", "/app/"), ("reports", "p")]);
    for text in ["has another password", "has other permissions", "does not exist"] {
        pods.until_it_says(0, text);
    }
    pods.until("a warning of doctor", || doctor_warns(&pods));
    assert!(!may(&pods, "app:new", "/app/a"));

    pods.process(0).kill();
    pods.flags.push("--initial-users-sync".into());
    pods.start([0]);
    pods.until("the changes", || may(&pods, "reports:p", "/other") && may(&pods, "app:new", "/app/a"));
    assert!(!may(&pods, "app:old", "/app/a") && !may(&pods, "app:new", "/other") && !doctor_warns(&pods));
    write(&[("root", "s")]);
    pods.until("a change without a restart", || may(&pods, "root:s", "/other"));

    assert!(pods.ctl(0, &["--user=root:s", "user", "revoke-role", "reports", "reports"]).status.success());
    pods.until_it_says(0, "has no role");
    assert!(!may(&pods, "reports:p", "/other"));
}

#[test]
fn copied_volumes_stay_out_of_the_original_and_continue_as_a_separate_cluster() {
    let mut original = three(Pods::new(3));
    let (ids, mut copy) = (original.voters(3), Pods::new(3));
    // This one has checked its URL before.
    original.process(0).kill();
    original.start([0]);
    original.voters(3);
    let cp = |paths: [std::path::PathBuf; 2]| {
        assert!(std::process::Command::new("cp").arg("-aT").args(paths).status().expect("cp runs").success());
    };
    // Its log is copied before its other files, as happens to a running member.
    let early_log = copy.scratch.path().join("wal");
    cp([original.volume(0).join("member/wal"), early_log.clone()]);
    original.put(0, "last");
    for ordinal in 0..3 {
        original.process(ordinal).kill();
        cp([original.volume(ordinal), copy.volume(ordinal)]);
    }
    cp([early_log, copy.volume(0).join("member/wal")]);
    original.start(0..3);
    [RECORD, CA].into_iter().for_each(|path| copy.edit(path, |object| object["data"] = original.data(path)));
    copy.start(0..3);
    (0..3).for_each(|ordinal| copy.refuses(ordinal, "continue as a separate cluster"));
    copy.follow_remedy(0);
    let forked = copy.voters(3);
    assert!(forked.iter().all(|id| !ids.contains(id)) && copy.data(RECORD)["rescue"].is_null());
    copy.put(1, "staging");
    original.put(1, "production");

    for ordinal in 0..3 {
        copy.process(ordinal).kill();
    }
    copy.start(0..3);
    assert_eq!((original.voters(3), copy.voters(3)), (ids, forked));
    assert_eq!(copy.keys(2), ["first", "last", "staging"]);
    assert_eq!(original.keys(2), ["first", "last", "production"]);
}

#[test]
fn a_young_member_that_has_lost_its_store_rebuilds_it_from_the_log() {
    let mut pods = three(Pods::new(3));
    let ids = pods.voters(3);
    pods.process(0).kill();
    std::fs::remove_dir_all(pods.volume(0).join("member/store")).expect("it has a store");
    pods.start([0]);
    assert_eq!((pods.voters(3), pods.keys(0)), (ids, vec!["first".to_owned()]));
}

#[test]
fn a_pod_joins_through_a_slow_api() {
    let mut pods = Pods::new(1);
    pods.start([0]);
    pods.put(0, "first");
    *pods.latency.lock() = Some(Duration::from_millis(3500));
    pods.scale(2);
    pods.start([1]);
    pods.voters(2);
    assert_eq!(pods.keys(1), ["first"]);
}

#[test]
fn a_new_ca_is_advised_only_for_an_invalid_one() {
    let mut pods = Pods::new(1);
    *pods.latency.lock() = None;
    pods.edit(CA, |secret| secret["data"] = json!({"ca.crt": "eA=="}));
    pods.start([0]);
    pods.until_it_says(0, "cannot renew the peer certificate");
    assert!(!pods.log(0).contains("patch secret"));
    *pods.latency.lock() = Some(Duration::ZERO);
    pods.until_it_says(0, "patch secret");
}
