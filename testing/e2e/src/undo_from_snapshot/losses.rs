//! On etcd, undo restores deletions as it does on Dolmen, and names what is still missing afterwards.

use std::fs::File;

use serde_json::json;

use super::{Etcd, Scenario, first_json};
use crate::run::Result;

/// Each gets a new cluster.
pub const SCENARIOS: &[Scenario] = &[
    ("encrypted-dependents", encrypted_dependents),
    ("own-versions", own_versions),
    ("same-run", same_run),
    ("objects-of-a-crd", objects_of_a_crd),
    ("needs-of-a-workload", needs_of_a_workload),
    ("dependents", dependents),
    ("versions", versions),
    ("stuck-namespace", stuck_namespace),
    ("cut-off", cut_off),
    ("offline", offline),
];

/// A deletion has the last value of each key. A revision names those that it has not.
fn own_versions(etcd: &Etcd) -> Result {
    const VALUES: &str = "get --prefix /app/ --print-value-only";
    etcd.all(&[
        "put /app/a 1",
        "put /app/b old",
        "del /app/a",
        "put /app/b new",
        "put /app/c 3",
        "del --prefix /app/",
    ])?;
    etcd.all(&["snapshot save after.db"])?;
    let refusal =
        first_json(&etcd.expect("undo --prefix /app/ --at -5m -w json", 1, &["--deletion=4 --deletion=7"])?)?;
    if refusal["exit_code"] != 1 || !refusal["error"].is_string() {
        return Err(format!("the refusal is not JSON: {refusal}"));
    }
    for source in ["", " --from after.db"] {
        let expected = ["outdated, changed between that revision and its deletion: /app/b", "revision: /app/c"];
        let run = etcd.undo(&format!("--prefix /app/ --at rev:3{source}"), &expected, 3)?;
        etcd.undo(&format!("--revert {run}"), &[], 0)?;
        let run = etcd.undo(&format!("--deletion 4 --deletion 7{source}"), &["3 deleted since"], 0)?;
        etcd.expect(VALUES, 0, &["1\nnew\n3\n"])?;
        etcd.undo(&format!("--revert {run}"), &[], 0)?;
    }
    etcd.expect("undo --from after.db --deletion 5", 1, &["no deletion 5"]).map(drop)
}

/// What went right before a namespace is named until it is restored or excluded, unless Leases show a pause.
fn same_run(etcd: &Etcd) -> Result {
    const EARLY: &str = "/registry/configmaps/shop/early";
    let keys = ["roles/shop/old", "configmaps/shop/early", "roles/shop/late", "namespaces/shop"];
    keys.iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.remove(&keys[..1])?;
    (0..5).try_for_each(|_| etcd.put("leases/kube-system/leader", json!({})))?;
    etcd.remove(&keys[1..2])?;
    etcd.mark("namespaces/shop")?;
    etcd.remove(&keys[2..])?;
    let named = format!("deleted right before or after: {EARLY}");
    etcd.expect("undo --namespace shop -w yaml", 3, &[&named])?;
    etcd.undo("--namespace shop", &[&named, "!after: /registry/roles"], 3)?;
    etcd.expect("undo --namespace shop", 3, &[&named, "--deletion=12 --namespace=shop"])?;
    etcd.expect(&format!("undo --namespace shop --exclude {EARLY}"), 0, &[])?;
    etcd.undo("--deletion 12 --namespace shop", &[], 0)?;
    etcd.expect("undo --namespace shop", 0, &[])?;
    etcd.expect("get --prefix /registry/ --keys-only", 0, &["early", "late", "!old"]).map(drop)
}

/// The objects of a release's CRD come back with the release, and are named if only the CRD does.
fn objects_of_a_crd(etcd: &Etcd) -> Result {
    const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/routes.example.org";
    const RECORD: &str = "secrets/blog/sh.helm.release.v1.web.v1";
    const ROUTE: &str = "example.org/routes/shop/web";
    let annotations = json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "blog"});
    ["namespaces/blog", "namespaces/shop", RECORD, ROUTE].iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.put(CRD, json!({"metadata": {"annotations": annotations}}))?;
    etcd.all(&["snapshot save crd.db"])?;
    etcd.put(RECORD, json!({"metadata": {"labels": {"status": "uninstalling"}}}))?;
    etcd.put(CRD, json!({"metadata": {"annotations": annotations, "deletionTimestamp": "2026"}}))?;
    etcd.remove(&[RECORD, ROUTE, CRD])?;
    for source in ["", " --from crd.db"] {
        etcd.expect(&format!("undo --helm-release web{source}"), 0, &[&format!("+ /registry/{ROUTE}")])?;
        let named = format!("deleted with its CRD: /registry/{ROUTE}");
        etcd.expect(&format!("undo /registry/{CRD}{source}"), 0, &[&named, "--crd=routes.example.org"])?;
    }
    etcd.undo(&format!("/registry/{CRD}"), &[], 3)?;
    etcd.undo("--crd routes.example.org", &[&format!("+ /registry/{ROUTE}")], 0).map(drop)
}

fn needs_of_a_workload(etcd: &Etcd) -> Result {
    const UNDO: &str = "/registry/deployments/shop/web";
    let keys @ [_, _, web] = ["secrets/shop/other", "secrets/shop/db", "deployments/shop/web"];
    let pod = json!({"containers": [{}], "volumes": [{"secret": {"secretName": "db"}}]});
    keys.iter().chain(&["namespaces/shop"]).try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.put(web, json!({"spec": {"template": {"spec": pod}}}))?;
    etcd.all(&["snapshot save needs.db"])?;
    etcd.remove(&keys)?;
    let expected =
        ["needed by a restored workload: /registry/secrets/shop/db", "!workload: /registry/secrets/shop/other"];
    etcd.expect(&format!("undo {UNDO} --from needs.db"), 0, &expected)?;
    etcd.all(&["snapshot save later.db"])?;
    etcd.expect(&format!("undo {UNDO} --from later.db --deletion {}", etcd.revision()?), 0, &expected)?;
    etcd.expect(&format!("undo {UNDO} --from needs.db --exclude /registry/secrets/shop/db"), 0, &["!still missing"])?;
    etcd.expect(
        &format!("undo {UNDO} --include /registry/secrets/shop/db"),
        0,
        &["2 deleted since", "!still missing"],
    )?;
    etcd.undo(UNDO, &expected, 3).map(drop)
}

/// What an owner has lost is named, also through others, unless a controller creates it again.
fn dependents(etcd: &Etcd) -> Result {
    const OWNER: &str = "deployments/shop/operator";
    let keys @ [service, config, secret, replicas, kept] = [
        "services/specs/shop/db",
        "configmaps/shop/db",
        "secrets/shop/ca",
        "replicasets/shop/operator-7d4b9c",
        "secrets/shop/kept",
    ];
    ["namespaces/shop", "secrets/shop/other", OWNER].iter().try_for_each(|key| etcd.put(key, json!({})))?;
    for key in keys {
        let (kind, name, uid) =
            if key == config { ("Service", "db", service) } else { ("Deployment", "operator", OWNER) };
        let owner = json!({"kind": kind, "name": name, "uid": uid, "controller": true});
        etcd.put(key, json!({"metadata": {"ownerReferences": [owner]}}))?;
    }
    etcd.all(&["snapshot save owner.db"])?;
    etcd.remove(&[OWNER, service, config, secret, replicas, "secrets/shop/other"])?;
    let [service, config, secret] = [service, config, secret].map(|key| format!("/registry/{key}"));
    let named = [&service, &config, &secret].map(|key| format!("owned by a restored object: {key}"));
    let command = format!("{config} {secret} {service}");
    let unnamed = [replicas, kept, "secrets/shop/other"].map(|key| format!("!{key}"));
    let expected: Vec<&str> = named.iter().chain(&unnamed).chain([&command]).map(String::as_str).collect();
    let by_key = format!("/registry/{OWNER} --from owner.db");
    let from_revisions: Vec<&str> = named.iter().chain([&command]).map(String::as_str).collect();
    etcd.expect(&format!("undo /registry/{OWNER}"), 0, &from_revisions)?;
    etcd.expect("undo --prefix /registry/deployments/ --from owner.db", 0, &expected)?;
    etcd.expect(&format!("undo {by_key} --exclude {service} --exclude {secret}"), 0, &["!still missing"])?;
    etcd.undo(&by_key, &expected, 3)?;
    etcd.undo(&format!("{command} --from owner.db"), &["3 deleted since"], 0).map(drop)
}

/// An encrypted object hides its owner, so it is named with a custom resource of its namespace if it is missing.
fn encrypted_dependents(etcd: &Etcd) -> Result {
    const OWNER: &str = "example.org/routes/shop/web";
    const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/routes.example.org";
    ["namespaces/shop", CRD, OWNER].iter().try_for_each(|key| etcd.put(key, json!({})))?;
    for name in ["shop/tls", "shop/kept", "blog/other"] {
        etcd.all(&[&format!("put /registry/secrets/{name} k8s:enc:aescbc:v1:key:1")])?;
    }
    etcd.all(&["snapshot save hidden.db"])?;
    etcd.remove(&[OWNER, "secrets/shop/tls", "secrets/blog/other"])?;
    let by_key = format!("/registry/{OWNER} --from hidden.db");
    etcd.expect(&format!("undo {by_key} --exclude /registry/secrets/shop/tls"), 0, &["!still missing"])?;
    let expected = ["may belong to a restored object: /registry/secrets/shop/tls", "!shop/kept", "!blog/other"];
    etcd.undo(&by_key, &expected, 3).map(drop)
}

/// All versions that etcd has are offered, and a plan shows what it writes, except for a secret.
fn versions(etcd: &Etcd) -> Result {
    etcd.all(&["put key good", "put other 1", "put key bad", "put key worse", "put password old", "put password new"])?;
    etcd.expect("undo key", 1, &["rev:4, rev:2"])?;
    etcd.expect("history key --values", 0, &["good", "bad", "worse", "!other", "no times"])?;
    etcd.expect("history key --diff 2", 0, &["-good", "+worse"])?;
    etcd.expect("history key --since -1m", 1, &["no times"])?;
    etcd.expect("undo key --exact --at rev:2", 0, &["-worse", "+good"])?;
    etcd.expect("undo password --exact --at rev:6", 0, &["--show-secrets", "!+old"])?;
    etcd.expect("undo password --exact --at rev:6 --show-secrets", 0, &["+old"])?;
    etcd.all(&["compact 3"])?;
    etcd.expect("undo key", 1, &["rev:4, rev:3"]).map(drop)
}

fn stuck_namespace(etcd: &Etcd) -> Result {
    let conditions = json!([{"type": "NamespaceDeletionDiscoveryFailure", "status": "True"}]);
    etcd.put("namespaces/shop", json!({}))?;
    etcd.put(
        "namespaces/shop",
        json!({"metadata": {"deletionTimestamp": "2026"}, "status": {"conditions": conditions}}),
    )?;
    etcd.expect("undo --namespace shop --wait 20s", 1, &["is stuck", "!waiting"]).map(drop)
}

/// A deletion of which the watch has seen only the end is listed as partial, and planned in full.
fn cut_off(etcd: &Etcd) -> Result {
    etcd.all(&["put /cut/a 1", "put /cut/b 1", "del /cut/a", "del /cut/b"])?;
    // The last 10,000 revisions then begin with the second removal.
    etcd.churn("/busy", 0, 9_980)?;
    etcd.all(&["put /busy 1"; 19])?;
    etcd.expect("undo", 0, &["1+       1+  /cut/b"])?;
    etcd.expect("undo -w json", 0, &[r#""partial":true"#])?;
    etcd.expect("undo --deletion 5", 0, &["2 deleted since"])?;
    etcd.all(&["snapshot save cut.db"])?;
    etcd.undo("--from cut.db --deletion 5", &["2 deleted since"], 0).map(drop)
}

/// A snapshot can come through a pipe, and be listed without a cluster.
fn offline(etcd: &Etcd) -> Result {
    ["namespaces/shop", "roles/shop/a", "roles/shop/b"].iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.all(&["snapshot save offline.db"])?;
    let file = File::open(etcd.world.scratch.dir.join("offline.db")).map_err(|error| error.to_string())?;
    let output = etcd.command("undo --from - -w yaml").stdin(file).output().map_err(|error| error.to_string())?;
    let listed = String::from_utf8_lossy(&output.stdout);
    if listed.contains(r#""shop": {"roles": 2}"#) { Ok(()) } else { Err(format!("the list lacks shop: {output:?}")) }
}
