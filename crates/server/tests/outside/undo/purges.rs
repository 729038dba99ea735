//! What `history purge` proves, and what commands say about purged keys.

use dolmen_client::{Client, Config, pb};
use prost::Message;

use super::tenants::add_tenant;
use super::{ctl, is_on_disk, list, script, values};
use crate::outputs::run;
use crate::server::{Server, Start, wait_for};

fn put(server: &Server, key: &str, value: &str) -> i64 {
    values(server, &format!("put {key} {value}"))[0]["header"]["revision"].as_i64().expect("a revision")
}

#[test]
fn a_value_that_has_expired_leaves_the_files() {
    let scratch = tempfile::tempdir().expect("a directory");
    let data = scratch.path().join("data");
    let mut server = Start { flags: &["--history-keep=1s"], ..Start::on(&data) }.spawn();
    server.wait_until_ready();
    put(&server, "secret", "correct-horse");
    // So much live data keeps the file from being rewritten for its garbage.
    (0..10).for_each(|at| _ = put(&server, &format!("other{at}"), &"x".repeat(50_000)));
    ctl(&server, "del secret");
    let deleted = put(&server, "tick", "0");
    wait_for("the end of the history", || {
        ctl(&server, &format!("compact {}", put(&server, "tick", "1")));
        let status = values(&server, "history status").remove(0);
        (list(&status)[0]["first_revision"].as_i64() > Some(deleted)).then_some(())
    });
    let store = data.join("member/store");
    assert!(is_on_disk(&store, b"correct-horse"), "the test needs an expired value in a file");

    assert_eq!(values(&server, "history purge secret")[0]["values"], 0);
    assert!(!is_on_disk(&store, b"correct-horse"));
}

#[test]
fn confirming_a_purge_commits_no_other() {
    let server = Server::start();
    script(&server, "put secret 1;put secret 2;history purge secret;put other 1;put other 2;history purge other");
    let before = put(&server, "tick", "0");
    server.run("history purge secret").ok().names("Nothing to forget:");
    assert_eq!(put(&server, "tick", "1"), before + 1);
}

#[tokio::test]
async fn a_full_store_purges_without_a_record() {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut server = Start { flags: &["--auto-disarm=false"], ..Start::on(scratch.path()) }.spawn();
    server.wait_until_ready();
    script(&server, "put secret current;put deleted battery-staple;put rotated correct-horse;put rotated new");
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let member_id = client.status().await.expect("a status").header.expect("a header").member_id;
    let (action, alarm) = (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
    let request = pb::AlarmRequest { action, member_id, alarm }.encode_to_vec();
    client.call_encoded("/etcdserverpb.Maintenance/Alarm", &request).await.expect("an alarm");

    server.run("history purge secret").ok().names("Nothing to forget:");
    let store = scratch.path().join("member/store");
    // Each key has changed in the last revision, so the cluster cannot be compacted beyond that change.
    let purge = |key: &str, value: &str| {
        wait_for("the value in a file", || is_on_disk(&store, value.as_bytes()).then_some(()));
        server.run(&format!("history purge {key}")).ok().names("Forgotten: 1 value").names("no record");
        assert!(!is_on_disk(&store, value.as_bytes()), "{value}");
    };
    purge("rotated", "correct-horse");
    ctl(&server, "del deleted");
    purge("deleted", "battery-staple");
    assert!(client.put("other", "refused").await.is_err(), "the test needs the alarm");
}

#[test]
fn a_purge_says_which_keys_it_covers_and_what_stays() {
    let server = Server::start();
    let at = put(&server, "app/secret", "leaked");
    put(&server, "app/secret", "rotated");
    let get = || server.run(&format!("get --prefix app/ --at rev:{at}")).ok();
    ctl(&server, &format!("compact {}", put(&server, "tick", "0")));

    server.run("history purge app/").ok().names("the key app/.").names("--prefix").omits("current value");
    get().names("the history of the key app/ was purged");
    server.run("history purge app/secret").ok().names("current value").names("member.etcd").omits("--prefix");
    server.run("history purge --prefix app/").ok().names("the keys with the prefix app/.").omits("--prefix");
}

#[test]
fn changes_from_the_revision_of_a_purge_name_it() {
    let server = Server::start();
    script(&server, "put secret leaked");
    let purged_to = put(&server, "secret", "rotated") + 1;
    script(&server, "history purge secret;put secret again");

    server.run(&format!("history secret --since rev:{purged_to}")).ok().names("the key secret was purged");
    server.run(&format!("history secret --since rev:{}", purged_to + 1)).ok().omits("purged");
}

#[test]
fn undo_and_restore_points_name_a_purge() {
    let server = Server::start();
    let at = put(&server, "rotated", "leaked");
    script(&server, "put rotated new;put deleted leaked;del deleted");
    let undo = format!("undo --exact rotated --at rev:{at}");
    let plan = server.run(&format!("{undo} -w json")).ok().json();
    script(&server, "history purge rotated;history purge deleted");

    let hash = plan["plan_hash"].as_str().expect("a hash");
    server.run(&format!("{undo} --apply --plan-hash {hash}")).exits(1).names("purged").omits("applied already");
    server.run("undo deleted --plan").exits(1).names("the key deleted was purged");
    server.run(&format!("undo deleted --at rev:{} --plan", at + 2)).exits(1).names("the key deleted was purged");
    script(&server, "put app/kept 1;put app/secret leaked;del --prefix app/;history purge app/secret");
    server.run("undo --prefix app/ --plan").ok().names("app/kept").names("the key app/secret was purged");
    server.run("undo app/kept --plan").ok().omits("purged");
    server.run("undo other --plan").exits(1).omits("purged");
    run(&["restore", "points", "--endpoints", &server.client[0].address.to_string()]).ok().names("was purged");
}

#[test]
fn a_branch_from_before_a_purge_warns() {
    let scratch = tempfile::tempdir().expect("a directory");
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let mut server = Start::on(&scratch.path().join("data")).spawn();
    server.wait_until_ready();
    let leaked = put(&server, "secret", "leaked");
    script(&server, "put secret rotated;history purge secret");
    let later = put(&server, "tick", "0");
    server.stop();

    let branch = |at: i64, to: &str| {
        run(&["branch", "--at", &format!("rev:{at}"), "--data-dir", &path("data"), "--to", &path(to)]).ok()
    };
    branch(leaked, "before").names("keys may be missing").names("secret");
    branch(later, "after").omits("keys may be missing");
}

#[test]
fn a_purged_key_is_unknown_and_not_absent() {
    let server = Server::start();
    put(&server, "app/kept", "value");
    let at = put(&server, "app/secret", "leaked");
    let rotated = put(&server, "app/secret", "rotated");
    server.run("history purge --prefix app/").ok();

    server.run(&format!("get app/secret --at rev:{at}")).exits(1).names("purged").omits("leaked");
    server.run(&format!("history app/secret --diff {at}")).exits(1).names("purged").omits("leaked");
    server.run(&format!("get --prefix app/ --at rev:{at}")).ok().names("app/kept").names("purged").omits("leaked");
    server.run("history app/secret").ok().names("purged");
    server.run(&format!("get app/kept --at rev:{at}")).ok().names("value").omits("purged");
    server.run(&format!("get app/secret --at rev:{rotated}")).ok().names("rotated");
    server.run(&format!("get other --at rev:{at}")).ok().omits("purged");
}

#[test]
fn a_tenant_learns_of_its_part_of_a_wider_purge() {
    let server = Server::start();
    let at = put(&server, "teams/blue/secret", "leaked");
    script(&server, "put teams/blue/secret rotated;history purge --prefix teams/");
    add_tenant(&server, "readwrite", "teams/blue/");

    let as_tenant = |line: &str| server.run(&format!("--user blue:secret {line}"));
    as_tenant("history purge teams/blue/secret").exits(1).names("role root");
    as_tenant(&format!("get teams/blue/secret --at rev:{at}")).exits(1).names("purged");
    let plan = as_tenant(&format!("undo --exact --prefix teams/blue/ --at rev:{at} -w json")).ok().json();
    assert!(plan["delete"] == 0 && plan["purged"] == 1, "{plan}");
}
