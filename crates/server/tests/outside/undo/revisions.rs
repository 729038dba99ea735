//! The search of etcd's revisions. The command uses it only without a history, so these tests call the library.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::{Client, Config};
use dolmen_undo::UndoError;
use dolmen_undo::apply::driver::{Driver, Event};
use dolmen_undo::plan::Plan;
use dolmen_undo::request::{Restore, Source, Target, UndoRequest};
use dolmen_undo::snapshot::revisions::Search;
use serde_json::json;

use super::client_of;
use super::tenants::{add_tenant, delete_shop, install};
use crate::server::Server;

const SECRET: &str = "/registry/secrets/shop/own";

async fn put(client: &Client, key: &str, value: impl Into<String>) {
    client.put(key.to_owned(), value.into()).await.expect("a write");
}

async fn delete(client: &Client, key: &str) -> i64 {
    client.delete(key.to_owned()).await.expect("a deletion").header.expect("a header").revision
}

/// Creates an object and the [`SECRET`] that it owns, and deletes both. Returns the id of that deletion.
async fn lose_with_secret(client: &Client, owner: &str, kind: &str) -> i64 {
    let references = json!([{"kind": kind, "name": "main", "uid": "main"}]);
    put(client, owner, json!({"kind": kind, "metadata": {"uid": "main"}}).to_string()).await;
    put(client, SECRET, json!({"metadata": {"uid": "own", "ownerReferences": references}}).to_string()).await;
    tick(client, 10).await;
    let id = delete(client, owner).await;
    delete(client, SECRET).await;
    id
}

/// Writes a Lease, which counts as two seconds, and five other revisions, `count` times.
async fn tick(client: &Client, count: usize) {
    for _ in 0..count {
        put(client, "/registry/leases/kube-system/manager", r#"{"metadata":{"uid":"lease"}}"#).await;
        for _ in 0..5 {
            put(client, "noise", "1").await;
        }
    }
}

async fn write_mebibytes(client: &Client, count: usize) {
    for at in 0..count {
        put(client, &format!("large/{at}"), "x".repeat(1 << 20)).await;
    }
}

async fn plan(client: &Client, mut restore: Restore) -> Plan {
    restore.detect_prefix(client).await.expect("a prefix");
    let search = Search::for_request(client, &restore).await.expect("a search");
    let snapshot = search.open(&mut restore).await.expect("a state");
    let (history, wait) = (client.clone(), Duration::ZERO);
    let mut driver = Driver { history, wait, watch: wait, may_plan_early: false, report: |_: Event<'_>| {} };
    driver.propose(UndoRequest::Restore(restore), Some(snapshot)).await.expect("a plan").plan
}

/// The keys that the plan of a request names as not coming back.
async fn not_back(client: &Client, restore: Restore) -> BTreeSet<Bytes> {
    plan(client, restore).await.not_back().into_iter().cloned().collect()
}

/// Puts all earlier revisions beyond the reach of the watch.
async fn outrun_the_watch(client: &Client) {
    tick(client, 40).await;
    write_mebibytes(client, 66).await;
}

#[tokio::test]
async fn what_a_cluster_scoped_object_owned_is_named_before_the_watched_revisions() {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    let owner = "/registry/clusterroles/main";
    let id = lose_with_secret(&client, owner, "ClusterRole").await;
    outrun_the_watch(&client).await;
    let by_key = Restore::new(Target::Keys(vec![owner.into()]), Source::Deletion);
    let by_prefix = Restore::new(Target::Prefix("/registry/clusterroles/".into()), Source::Deletion);
    for restore in [by_key, by_prefix.with_deletions([id])] {
        assert_eq!(not_back(&client, restore).await, [SECRET.into()].into());
    }

    delete_shop(&server, "/registry");
    let shop = Restore::new(Target::Namespaces(vec!["shop".into()]), Source::Deletion);
    let search = Search::for_request(&client, &shop).await.expect("a search");
    assert!(search.may_miss_choices, "the watch has reached its limit in the first step");
}

#[tokio::test]
async fn an_old_deletion_has_the_keys_that_were_created_while_it_was_under_way() {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    for at in 0..100 {
        put(&client, &format!("/app/{at}"), "1").await;
    }
    let run = delete(&client, "/app/1").await;
    put(&client, "/app/50-late", "1").await;
    delete(&client, "/app/2").await;
    put(&client, "/app/later", "1").await;
    put(&client, "/app/stays", "1").await;
    delete(&client, "/app/50-late").await;
    let namespace = delete(&client, "/app/later").await + 1;

    let shop = [SECRET, "/registry/secrets/shop/login", "/registry/namespaces/shop"];
    let marked = json!({"apiVersion": "v1", "metadata": {"uid": "namespaces/shop", "deletionTimestamp": "2026"}});
    put(&client, shop[2], marked.to_string()).await;
    for data in ["created", "updated"] {
        put(&client, SECRET, json!({"apiVersion": "v1", "metadata": {"uid": "own"}, "data": data}).to_string()).await;
    }
    for key in shop {
        delete(&client, key).await;
    }
    let written = async |id| {
        let plan = plan(&client, Restore::new(Target::Deletions, Source::Deletion).with_deletions([id])).await;
        (plan.steps.len(), plan.hash())
    };
    let watched = [written(run).await, written(namespace).await];
    assert_eq!([watched[0].0, watched[1].0], [4, 3]);
    outrun_the_watch(&client).await;
    assert_eq!([written(run).await, written(namespace).await], watched);
}

#[tokio::test]
async fn an_old_deletion_of_a_namespace_has_its_briefest_objects_and_what_it_owned_elsewhere() {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    let create = async |key: &str, owners| {
        let object = json!({"apiVersion": "v1", "metadata": {"uid": key, "ownerReferences": owners}});
        put(&client, key, object.to_string()).await;
    };
    let shop = json!([{"kind": "Namespace", "name": "shop", "uid": "namespaces/shop"}]);
    let owned = ["/registry/secrets/kube-system/early", "/registry/secrets/other/late"];
    create("/registry/namespaces/other", json!([])).await;
    create(owned[0], shop.clone()).await;
    let marked = json!({"apiVersion": "v1", "metadata": {"uid": "namespaces/shop", "deletionTimestamp": "2026"}});
    put(&client, "/registry/namespaces/shop", marked.to_string()).await;
    // Each lives for one revision. The second is the only object of its resource.
    for key in [SECRET, "/registry/configmaps/shop/brief"] {
        create(key, json!([])).await;
        delete(&client, key).await;
    }
    create(owned[1], shop).await;
    tick(&client, 30).await;
    let id = delete(&client, "/registry/secrets/shop/login").await;
    for key in ["/registry/namespaces/shop", owned[0], owned[1]] {
        delete(&client, key).await;
    }

    let by_name = Restore::new(Target::Namespaces(vec!["shop".into()]), Source::Deletion);
    let by_id = Restore::new(Target::Deletions, Source::Deletion).with_deletions([id]);
    let by_key = Restore::new(Target::Keys(vec!["/registry/namespaces/shop".into()]), Source::Deletion);
    let outcomes = async || {
        let mut all = Vec::new();
        for restore in [by_name.clone(), by_name.clone().with_deletions([id]), by_id.clone(), by_key.clone()] {
            let plan = plan(&client, restore).await;
            all.push((plan.steps.len(), plan.not_back().len(), plan.hash()));
        }
        all
    };
    let watched = outcomes().await;
    let counts = Vec::from_iter(watched.iter().map(|(steps, not_back, _)| (*steps, *not_back)));
    assert_eq!(counts, [(4, 0), (4, 0), (6, 0), (1, 2)]);
    outrun_the_watch(&client).await;
    assert_eq!(outcomes().await, watched);
}

#[tokio::test]
async fn an_old_deletion_is_followed_to_its_end_however_often_new_keys_prolong_it() {
    let server = Server::start();
    let client = client_of(&server).await;
    let key = |at: usize| format!("/app/{at}/name");
    put(&client, &key(0), "1").await;
    let mut ids = Vec::new();
    for at in 0..50 {
        put(&client, &key(at + 1), "1").await;
        ids.push(delete(&client, &key(at)).await);
    }
    let restore = Restore::new(Target::Deletions, Source::Deletion).with_deletions([ids[0]]);
    let watched = plan(&client, restore.clone()).await;
    assert_eq!(watched.steps.len(), 50);
    outrun_the_watch(&client).await;
    assert_eq!(plan(&client, restore).await.steps, watched.steps);
}

#[tokio::test]
async fn an_old_run_of_removals_is_followed_back_through_all_its_folders() {
    let server = Server::start();
    let client = client_of(&server).await;
    let key = |at: usize| format!("/app/users/{at}/name");
    for at in 0..30 {
        put(&client, &key(at), "1").await;
    }
    let mut ids = Vec::new();
    for at in 0..30 {
        put(&client, &format!("/app/log/{}", at / 10), "1").await;
        ids.push(delete(&client, &key(at)).await);
    }
    outrun_the_watch(&client).await;
    // A list has such an id if its search ends within the run.
    for target in [Target::Deletions, Target::Prefix("/app/".into()), Target::Prefix("/app/users/".into())] {
        let restore = Restore::new(target.clone(), Source::Deletion).with_deletions([ids[20]]);
        assert_eq!(plan(&client, restore).await.steps.len(), 30, "{target:?}");
    }
}

#[tokio::test]
async fn an_old_run_of_removals_is_followed_back_while_a_folder_beside_it_grows() {
    let server = Server::start();
    let client = client_of(&server).await;
    let key = |at: usize| format!("/app/users/{at}");
    for at in 0..30 {
        put(&client, &key(at), "1").await;
    }
    let mut ids = Vec::new();
    for at in 0..30 {
        put(&client, &format!("/app/log/{at}"), "1").await;
        ids.push(delete(&client, &key(at)).await);
    }
    outrun_the_watch(&client).await;
    let restore = Restore::new(Target::Deletions, Source::Deletion).with_deletions([ids[20]]);
    assert_eq!(plan(&client, restore).await.steps.len(), 30);
}

/// Deletes 300 keys one by one, then writes so much that the watch reaches only the last of them.
async fn delete_across_the_end_of_the_watch(client: &Client, folder: &str) {
    let keys = Vec::from_iter((0..300).map(|at| format!("{folder}{at}")));
    for key in &keys {
        put(client, key, json!({"metadata": {"uid": key}}).to_string()).await;
    }
    tick(client, 10).await;
    for key in &keys {
        delete(client, key).await;
    }
    tick(client, 5).await;
    write_mebibytes(client, 66).await;
}

#[tokio::test]
async fn a_run_of_removals_that_the_watch_cuts_off_is_restored_without_its_id() {
    let shop = Target::Namespaces(vec!["shop".into()]);
    for (folder, target) in [("/app/", Target::Prefix("/app/".into())), ("/registry/configmaps/shop/", shop)] {
        let server = Server::start();
        let client = client_of(&server).await;
        install(&server, "/registry");
        delete_across_the_end_of_the_watch(&client, folder).await;
        assert_eq!(plan(&client, Restore::new(target, Source::Deletion)).await.steps.len(), 300, "{folder}");
    }
}

#[tokio::test]
async fn the_last_deletion_of_a_prefix_is_found_beyond_the_watch_however_briefly_its_keys_lived() {
    let server = Server::start();
    let client = client_of(&server).await;
    for folder in ["app/old/", "app/new/"] {
        for at in 0..30 {
            put(&client, &format!("{folder}{at}"), "1").await;
        }
        tick(&client, 30).await;
        client.delete(folder).prefix().await.expect("a deletion");
        tick(&client, 30).await;
    }
    write_mebibytes(&client, 66).await;
    for prefix in ["app/", ""] {
        let steps = plan(&client, Restore::new(Target::Prefix(prefix.into()), Source::Deletion)).await.steps;
        assert!(steps.len() == 30 && steps.iter().all(|(key, ..)| key.starts_with(b"app/new/")), "{prefix}: {steps:?}");
    }
}

#[tokio::test]
async fn a_named_key_gets_its_last_value_however_briefly_it_had_it() {
    let server = Server::start();
    let client = client_of(&server).await;
    put(&client, "/app/a", "first").await;
    tick(&client, 20).await;
    delete(&client, "/app/a").await;
    put(&client, "/app/a", "last").await;
    let id = delete(&client, "/app/a").await;
    tick(&client, 20).await;
    outrun_the_watch(&client).await;
    let restore = Restore::new(Target::Keys(vec!["/app/a".into()]), Source::Deletion);
    assert_eq!(plan(&client, restore).await.at.revision, id - 1);
}

#[tokio::test]
async fn a_limited_search_of_a_large_store_keeps_its_checks() {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    let id = lose_with_secret(&client, "/registry/deployments/shop/main", "Deployment").await;
    outrun_the_watch(&client).await;

    let prefix = Target::Prefix("/registry/deployments/".into());
    let old = Restore::new(prefix, Source::Deletion).with_deletions([id]);
    assert_eq!(not_back(&client, old).await, [SECRET.into()].into());

    let maps: Vec<String> = (0..30).map(|at| format!("/registry/configmaps/shop/{at}")).collect();
    for key in &maps {
        put(&client, key, json!({"metadata": {"uid": key}}).to_string()).await;
    }
    tick(&client, 10).await;
    for key in &maps {
        delete(&client, key).await;
    }
    tick(&client, 70).await;
    delete_shop(&server, "/registry");
    let shop = Restore::new(Target::Namespaces(vec!["shop".into()]), Source::Deletion);
    let search = Search::for_request(&client, &shop).await.expect("a search");
    assert!(
        matches!(search.open(&mut shop.clone()).await, Err(UndoError::Ambiguous(_))),
        "a larger deletion came first"
    );
    assert!(search.may_miss_choices, "the large values end the search after less than ten minutes");

    // A named key has no other deletion to choose from, so its search ends before the large values.
    let key = Restore::new(Target::Keys(vec!["/registry/secrets/shop/login".into()]), Source::Deletion);
    let short = Search::for_request(&client, &key).await.expect("a search");
    assert!(!short.may_miss_choices && short.searched_after > search.searched_after);
}

#[tokio::test]
async fn a_tenant_is_told_what_a_cluster_scoped_object_owned() {
    let server = Server::start();
    let client = client_of(&server).await;
    install(&server, "/registry");
    let owner = "/registry/clusterroles/main";
    lose_with_secret(&client, owner, "ClusterRole").await;
    add_tenant(&server, "readwrite", "/registry/");
    let user = Some(("blue".to_owned(), "secret".to_owned()));
    let config = Config { user, ..Config::new([server.client[0].address.to_string()]) };
    let tenant = Client::connect(config).await.expect("a client");
    let restore = Restore::new(Target::Keys(vec![owner.into()]), Source::Deletion);
    assert_eq!(not_back(&tenant, restore).await, [SECRET.into()].into());
}
