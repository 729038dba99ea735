//! Objects that Kubernetes creates again, before the plan or while it is applied.

use std::time::Duration;

use dolmen_undo::apply::driver::{Driver, Event};
use dolmen_undo::apply::journal::Run;
use dolmen_undo::request::{Restore, Source, Target, UndoRequest};
use dolmen_undo::text::report::{PlanText, Report};
use serde_json::{Value, json};

use super::tenants::install;
use super::{apply, client_of, ctl, plan, script};
use crate::outputs::paste;
use crate::server::Server;

const ACCOUNT: &str = "/registry/serviceaccounts/shop/default";

/// Deletes all objects and undoes that, while Kubernetes creates one of them again. Returns whether the run is complete,
/// and its notes.
async fn undo_wipe(key: &'static str, mut old: Value, is_before_plan: bool) -> (bool, String) {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    old["metadata"] = json!({"uid": "old"});
    client.put(key, old.to_string()).await.expect("a write");
    client.delete("/registry/").range_end("/registry0").await.expect("a deletion");
    let create = async || client.put(key, json!({"metadata": {"uid": "new"}}).to_string()).await.expect("a write");

    let (history, wait) = (client.clone(), Duration::ZERO);
    let mut driver = Driver { history, wait, watch: wait, may_plan_early: false, report: |_: Event<'_>| {} };
    if is_before_plan {
        create().await;
    }
    let request = UndoRequest::Restore(Restore::new(Target::Prefix("/registry/".into()), Source::Deletion));
    let proposal = driver.propose(request, None).await.expect("a plan");
    if !is_before_plan {
        create().await;
    }
    let report = Report(driver.apply(&client, proposal, "undo".to_owned()).await.expect("a run"));
    (report.is_complete(), report.notes(PlanText::NotShown).join("\n"))
}

#[tokio::test]
async fn a_new_default_account_is_not_back_without_its_settings() {
    for is_before_plan in [true, false] {
        let old = json!({"imagePullSecrets": [{"name": "registry-login"}]});
        let (is_complete, notes) = undo_wipe(ACCOUNT, old, is_before_plan).await;
        assert!(!is_complete && notes.contains("registry-login"), "{is_before_plan}: {notes}");
    }
}

#[tokio::test]
async fn an_account_that_is_replaced_while_the_run_is_interrupted_is_not_back_without_its_settings() {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    let old = json!({"metadata": {"uid": "old"}, "imagePullSecrets": [{"name": "registry-login"}]});
    script(&server, &format!("put {ACCOUNT} {old};del --prefix /registry/"));
    let (history, wait) = (client.clone(), Duration::ZERO);
    let mut driver = Driver { history, wait, watch: wait, may_plan_early: false, report: |_: Event<'_>| {} };
    let request = UndoRequest::Restore(Restore::new(Target::Prefix("/registry/".into()), Source::Deletion));
    let proposal = driver.propose(request, None).await.expect("a plan");
    let first = driver.apply(&client, proposal, "undo".to_owned()).await.expect("a run");

    script(&server, &format!("del {ACCOUNT};put {ACCOUNT} {}", json!({"metadata": {"uid": "new"}})));
    let run = Run::find(&client, first.run.id).await.expect("a record");
    let remainder = driver.remainder(run, first.request, None).await.expect("a plan");
    let report = Report(driver.resume(&client, remainder).await.expect("a run"));
    let notes = report.notes(PlanText::NotShown).join("\n");
    assert!(!report.is_complete() && notes.contains("registry-login"), "{notes}");
}

#[tokio::test]
async fn a_new_account_is_named_because_the_old_tokens_are_void() {
    for is_before_plan in [true, false] {
        let (is_complete, notes) = undo_wipe(ACCOUNT, json!({}), is_before_plan).await;
        let is_named_once = notes.contains("token") && notes.matches(ACCOUNT).count() == 1;
        assert!(is_complete && is_named_once, "{is_before_plan}: {notes}");
    }
}

#[tokio::test]
async fn what_the_api_server_creates_from_its_settings_is_back() {
    for is_before_plan in [true, false] {
        let (is_complete, notes) = undo_wipe("/registry/servicecidrs/kubernetes", json!({}), is_before_plan).await;
        assert!(is_complete, "{is_before_plan}: {notes}");
    }
}

#[tokio::test]
async fn the_allocations_that_the_api_server_rebuilds_are_back() {
    for is_before_plan in [true, false] {
        let (is_complete, notes) = undo_wipe("/registry/ranges/servicenodeports", json!({}), is_before_plan).await;
        assert!(is_complete && !notes.contains("--exact"), "{is_before_plan}: {notes}");
    }
}

#[tokio::test]
async fn an_object_that_is_created_during_the_run_is_left_to_a_new_plan() {
    let (is_complete, notes) = undo_wipe("/registry/namespaces/default", json!({}), false).await;
    assert!(!is_complete && notes.contains("makes a new plan") && !notes.contains("--exact"), "{notes}");
}

/// Writes an object whose uid is its name and `age`. `owner`: the kind, name and age of its controller.
fn put(server: &Server, key: &str, age: &str, owner: Option<(&str, &str, &str)>) {
    let owner = owner.map(
        |(kind, name, age)| json!({"kind": kind, "name": name, "uid": format!("{name}-{age}"), "controller": true}),
    );
    let uid = format!("{}-{age}", key.rsplit('/').next().expect("a name"));
    let object = json!({"apiVersion": "v1", "metadata": {"uid": uid, "ownerReferences": Vec::from_iter(owner)}});
    ctl(server, &format!("put /registry/{key} {object}"));
}

#[test]
fn owned_objects_are_not_known_to_stay_if_the_garbage_collector_has_lost_its_account() {
    for (has_account, scope) in [
        (true, "--prefix /registry/"),
        (true, "--namespace shop"),
        (true, "--namespace shop --at rev:7"),
        (false, "--prefix /registry/"),
    ] {
        let server = Server::start();
        install(&server, "/registry");
        put(&server, "deployments/shop/db", "old", None);
        put(&server, "secrets/shop/password", "old", Some(("Deployment", "db", "old")));
        if has_account {
            put(&server, "serviceaccounts/kube-system/generic-garbage-collector", "old", None);
        }
        ctl(&server, "del --prefix /registry/");
        let result = apply(&server, scope);
        if has_account {
            let result = result.exits(3).names("Stop kube-controller-manager");
            let again = result.stderr.lines().last().and_then(|line| line.split('`').nth(1)).expect("a command");
            paste(&format!("{again} --wait=0s")).ok();
        } else {
            result.ok().omits("kube-controller-manager");
        }
    }
}

#[test]
fn the_pods_of_a_replaced_replica_set_are_not_restored_with_a_prefix() {
    let server = Server::start();
    install(&server, "/registry");
    put(&server, "replicasets/shop/web-7d4b9c", "old", None);
    put(&server, "pods/shop/web-7d4b9c-x2k4z", "old", Some(("ReplicaSet", "web-7d4b9c", "old")));
    ctl(&server, "del --prefix /registry/");
    put(&server, "replicasets/shop/web-7d4b9c", "new", None);
    server.run("undo --wait=0s --prefix /registry/").ok().omits("x2k4z").omits(" undo --exact /");
    assert_eq!(plan(&server, "--prefix /registry/ --with-volatile")["restore"], 4);
}

#[test]
fn the_last_line_replaces_only_what_is_not_back_and_what_that_owns() {
    let server = Server::start();
    install(&server, "/registry");
    let create = |age| {
        put(&server, "deployments/shop/db", age, None);
        put(&server, "secrets/shop/password", age, Some(("Deployment", "db", age)));
        put(&server, "pods/shop/web-0", age, None);
        put(&server, "leases/kube-system/apiserver", age, None);
    };
    create("old");
    ctl(&server, "del --prefix /registry/");
    create("new");
    apply(&server, "--prefix /registry/").exits(3);

    let result = server.run("undo --wait=0s --prefix /registry/").exits(3);
    let last = result.stderr.lines().last().and_then(|line| line.split('`').nth(1)).expect("a command");
    let command = format!("{last} --wait=0s --watch=0s");
    let planned = paste(&command).ok();
    paste(&format!("{command} --apply --plan-hash {}", planned.value_of("--plan-hash"))).ok();
    for key in ["deployments/shop/db", "secrets/shop/password"] {
        server.run(&format!("get /registry/{key}")).ok().names("-old").omits("-new");
    }
    for key in ["pods/shop/web-0", "leases/kube-system/apiserver"] {
        server.run(&format!("get /registry/{key}")).ok().names("-new");
    }
    server.run("undo --wait=0s --prefix /registry/").ok().omits(" undo --exact /");
}

#[test]
fn the_commands_for_a_replaced_stateful_set_and_for_its_claims_both_work() {
    for hint in ["new claims have their names", "new ones have their names"] {
        let server = Server::start();
        install(&server, "/registry");
        let create = |age: &str| {
            put(&server, "statefulsets/shop/db", age, None);
            let owner = json!({"kind": "StatefulSet", "name": "db", "uid": format!("db-{age}"), "controller": true});
            for claim in ["data-db-0", "data-db-1"] {
                let (uid, volume) = (format!("{claim}-{age}"), format!("volume-of-{claim}-{age}"));
                let reference = json!({"namespace": "shop", "name": claim, "uid": uid});
                let spec = json!({"claimRef": reference, "persistentVolumeReclaimPolicy": "Retain"});
                let object = json!({"apiVersion": "v1", "metadata": {"uid": volume}, "spec": spec});
                ctl(&server, &format!("put /registry/persistentvolumes/{volume} {object}"));
                let metadata = json!({"uid": uid, "ownerReferences": [owner]});
                let object = json!({"apiVersion": "v1", "metadata": metadata, "spec": {"volumeName": volume}});
                ctl(&server, &format!("put /registry/persistentvolumeclaims/shop/{claim} {object}"));
            }
        };
        create("old");
        script(&server, "del /registry/statefulsets/shop/db;del --prefix /registry/persistentvolumeclaims/");
        create("new");

        let result = server.run("undo --wait=0s --namespace shop --at rev:9").exits(3);
        let line = result.stderr.lines().find(|line| line.contains(hint)).expect("a hint");
        let printed = line.split('`').find(|part| part.contains(" undo --exact ")).expect("a command");
        let command = format!("{printed} --wait=0s --watch=0s");
        let planned = paste(&command).ok();
        paste(&format!("{command} --apply --plan-hash {}", planned.value_of("--plan-hash"))).ok();
        for prefix in ["statefulsets", "persistentvolumeclaims"] {
            server.run(&format!("get --prefix /registry/{prefix}/")).ok().names("-old").omits("-new");
        }
    }
}
