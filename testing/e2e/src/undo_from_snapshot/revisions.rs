//! Undo from etcd's own revisions, and from a snapshot that was taken after the mistake.

use serde_json::{Value, json};

use super::{Etcd, Scenario, first_json};
use crate::run::Result;

/// Each gets a new cluster.
pub const SCENARIOS: &[Scenario] = &[
    ("one-request", one_request),
    ("several-requests", several_requests),
    ("overwritten", overwritten),
    ("namespace", namespace),
    ("crd-and-release", crd_and_release),
    ("far-back", far_back),
    ("limited-user", limited_user),
    ("claim", claim),
    ("together", together),
    ("marked-objects", marked_objects),
    ("volumes", volumes),
    ("replaced-secret", replaced_secret),
    ("large-revisions", large_revisions),
];

impl Etcd<'_> {
    pub(super) fn revision(&self) -> Result<String> {
        Ok(first_json(&self.expect("get clock -w json", 0, &[])?)?["header"]["revision"].to_string())
    }

    pub(super) fn mark(&self, key: &str) -> Result {
        self.put(key, json!({"metadata": {"deletionTimestamp": "2026"}}))
    }

    pub(super) fn remove(&self, keys: &[&str]) -> Result {
        keys.iter().try_for_each(|key| self.all(&[&format!("del /registry/{key}")]))
    }
}

/// Neither an earlier deletion nor the end of a lease is taken for the mistake. The run can be continued and reverted.
fn one_request(etcd: &Etcd) -> Result {
    let large = format!("put /app/b {}", "v".repeat(9000));
    etcd.all(&["put /app/retired 0", "del /app/retired", "put /app/a 1", &large, "del --prefix /app/"])?;
    let granted = etcd.expect("lease grant 600", 0, &[])?;
    let lease = granted.split(' ').nth(1).unwrap_or_default();
    etcd.all(&[&format!("put /app/lock 1 --lease {lease}"), &format!("lease revoke {lease}")])?;
    let before = etcd.rev(5);
    etcd.expect("undo", 0, &[&format!("rev:{before} "), "2 keys in /app/*", "!lock"])?;
    etcd.expect("undo /app/lock", 1, &["--with-leased"])?;
    let expected = [&format!("revision {before}"), "snapshot save", "/app/retired"];
    let run = etcd.undo("--prefix /app/ --max-request-bytes 4000", &expected, 3)?;
    let resume = format!("--continue {run}");
    etcd.apply(&resume, &etcd.expect(&format!("undo {resume}"), 1, &["+ /app/b"])?, 0)?;
    etcd.expect("get --prefix /app/ --keys-only", 0, &["/app/a", "/app/b", "!retired", "!lock"])?;
    etcd.expect("undo --prefix /app/", 0, &["Nothing to do"])?;
    etcd.compact()?;
    etcd.undo(&format!("--revert {run}"), &["2 created since"], 0).map(drop)
}

/// The user chooses the revision. A snapshot keeps it through a compaction.
fn several_requests(etcd: &Etcd) -> Result {
    etcd.all(&["put /app/a/1 1", "put /app/b/1 2", "put /app/b/2 3", "del --prefix /app/a/", "del --prefix /app/b/"])?;
    let [compacted, oldest, whole, half, newest] = [2, 3, 4, 5, 6].map(|number| etcd.rev(number));
    let [offers_whole, offers_half] = [whole, half].map(|revision| format!("rev:{revision} "));
    let at = |revision: i64| format!("--prefix /app/ --at rev:{revision}");
    etcd.expect("undo --prefix /app/", 1, &[&offers_whole, &offers_half, "choose a revision"])?;
    etcd.expect("undo --prefix /app/b/ --at -5m", 1, &["no times", &offers_half])?;
    etcd.expect(&format!("undo {}", at(etcd.rev(99))), 1, &[&format!("the newest is {newest}")])?;
    let plan = etcd.expect(&format!("undo {}", at(whole)), 0, &["3 deleted since"])?;
    etcd.all(&[&format!("compact {oldest}"), "snapshot save after.db"])?;
    etcd.compact()?;
    etcd.expect("undo --prefix /app/", 1, &["compacted", "--from SNAPSHOT", "shadow"])?;
    etcd.expect(&format!("undo {}", at(whole)), 1, &[&format!("compacted revision {whole}"), "--from SNAPSHOT"])?;
    etcd.expect("undo --from after.db", 0, &["nothing", &offers_whole])?;
    etcd.expect("undo --from after.db --prefix /app/b/", 1, &[&format!("--at=rev:{half}")])?;
    let kept = format!("revisions {oldest} to {newest}");
    etcd.expect(&format!("undo --from after.db {}", at(compacted)), 128, &[&kept])?;
    etcd.apply(&format!("--from after.db {}", at(whole)), &plan, 0)?;
    etcd.expect("get --prefix /app/ --print-value-only", 0, &["1\n2\n3\n"]).map(drop)
}

fn overwritten(etcd: &Etcd) -> Result {
    etcd.all(&["put key good", "snapshot save good.db", "put key bad"])?;
    let good = etcd.rev(2);
    etcd.expect("undo key", 1, &["was overwritten", "--exact", &format!("--at=rev:{good}")])?;
    etcd.expect("undo key --from good.db", 3, &["other values", "--exact", "!Nothing to do"])?;
    let run = etcd.undo(&format!("key --exact --at rev:{good}"), &["~ key"], 0)?;
    etcd.expect(&format!("undo --revert {run}"), 1, &["overwrote"])?;
    etcd.expect("get key", 0, &["good"])?;
    ["undo --since -1m", "space"]
        .iter()
        .try_for_each(|line| etcd.expect(line, 1, &["needs a Dolmen server or shadow", "!rpc error"]).map(drop))
}

/// The mark gives the revision. A compaction while undo waits for the end of the deletion takes nothing from it.
fn namespace(etcd: &Etcd) -> Result {
    let scheduled = |time| json!({"status": {"lastScheduleTime": time}});
    let keys = ["cronjobs/shop/idle", "cronjobs/shop/busy", "things/shop/beta", "namespaces/shop"];
    keys.iter().try_for_each(|key| etcd.put(key, scheduled("1")))?;
    etcd.put("things/shop/beta", json!({"apiVersion": "things/v1beta1"}))?;
    etcd.put("rolebindings/shop/leaver", json!({}))?;
    etcd.remove(&["rolebindings/shop/leaver"])?;
    let before = etcd.revision()?;
    etcd.mark("namespaces/shop")?;
    etcd.put("cronjobs/shop/busy", scheduled("2"))?;
    etcd.mark("namespaces/shop")?;
    etcd.all(&["snapshot save during.db"])?;
    let expected = ["3 deleted since", "+ /registry/cronjobs/shop/idle", "may have run since): busy"];
    let plan = etcd.when_waiting("undo --namespace shop", || etcd.remove(&keys).and_then(|()| etcd.compact()))?;
    if !expected.iter().all(|text| plan.contains(text)) {
        return Err(format!("the plan lacks one of {expected:?}:\n{plan}"));
    }
    etcd.expect(
        "undo --from during.db --namespace shop",
        0,
        &[&format!("--at=rev:{before}"), "Not usable after this plan"],
    )?;
    etcd.apply(&format!("--from during.db --namespace shop --at rev:{before} --force"), &plan, 0)?;
    etcd.expect("get --prefix /registry/", 0, &["v1beta1", "!leaver", "!deletionTimestamp"]).map(drop)
}

fn crd_and_release(etcd: &Etcd) -> Result {
    const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.org";
    const RECORD: &str = "secrets/blog/sh.helm.release.v1.web.v1";
    const WIDGET: &str = "example.org/widgets/blog/w";
    let metadata = |field: &str, value: Value| json!({"metadata": {field: value}});
    ["namespaces/blog", "roles/blog/other", CRD, WIDGET, RECORD].iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.put("roles/blog/owned", metadata("ownerReferences", json!([{"kind": "Widget", "name": "w", "uid": WIDGET}])))?;
    let annotations = json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "blog"});
    etcd.put("clusterroles/web", metadata("annotations", annotations))?;
    etcd.mark(CRD)?;
    etcd.remove(&[WIDGET, CRD, "roles/blog/owned"])?;
    etcd.put(RECORD, metadata("labels", json!({"status": "uninstalling"})))?;
    etcd.remove(&["clusterroles/web", RECORD, "roles/blog/other"])?;
    etcd.expect("undo", 0, &["CRD widgets.example.org", "Helm release blog/web"])?;
    etcd.undo("--crd widgets.example.org", &["3 deleted since"], 0)?;
    etcd.undo("--helm-release web", &["2 deleted since"], 0)?;
    etcd.expect("get --prefix /registry/", 0, &["owned", "clusterroles", "!other", "!uninstalling"]).map(drop)
}

/// The watch sees all of its revisions, which etcd sends in parts, and no more. Names are found beyond it.
fn far_back(etcd: &Etcd) -> Result {
    let keys = ["roles/shop/a", "namespaces/shop"];
    keys.iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.all(&["put /old/a 1", "put /new/a 1"])?;
    etcd.compact()?;
    let before = etcd.revision()?;
    (0..3).try_for_each(|_| etcd.mark("namespaces/shop"))?;
    etcd.remove(&keys)?;
    etcd.all(&["del /old/a"])?;
    etcd.churn("/new/busy", 0, 10_100)?;
    etcd.all(&["del /new/a", "snapshot save far.db"])?;
    etcd.expect("undo --prefix /new/", 0, &["+ /new/a", "not searched"])?;
    etcd.expect("undo --prefix /", 1, &["/new/a", "choose a revision"])?;
    etcd.expect("undo --prefix /old/", 1, &["not searched"])?;
    etcd.expect("undo --prefix /old/ --from far.db", 1, &["before the deletion of /old/a"])?;
    etcd.expect("undo /old/a", 0, &["+ /old/a"])?;
    etcd.undo("--namespace shop", &[&format!("at revision {before}:"), "2 deleted since"], 0).map(drop)
}

fn limited_user(etcd: &Etcd) -> Result {
    etcd.all(&["put /app/a 1", "put /z/a 1", "del --prefix /", "user add ann:dummy", "role add limited"])?;
    for prefix in ["/app/", "/z/", "dolmen/undo/"] {
        etcd.all(&[&format!("role grant-permission limited --prefix readwrite {prefix}")])?;
    }
    etcd.all(&["user grant-role ann limited"])?;
    if !etcd.world.setup.setting.is_secured() {
        etcd.all(&["user add root:dummy", "auth enable"])?;
    }
    etcd.expect("undo --user ann:dummy --prefix /", 1, &["permission denied"])?;
    etcd.expect("undo --user ann:dummy /app/a /z/a", 0, &["2 deleted since"])?;
    etcd.undo("--user ann:dummy --prefix /app/", &["+ /app/a"], 0).map(drop)
}

/// An encrypted claim is not back without its volume.
fn claim(etcd: &Etcd) -> Result {
    const CLAIM: &str = "persistentvolumeclaims/shop/data";
    etcd.put("namespaces/shop", json!({}))?;
    etcd.put("persistentvolumes/v", json!({"spec": {"claimRef": {"namespace": "shop", "name": "data"}}}))?;
    etcd.all(&[&format!("put /registry/{CLAIM} k8s:enc:aescbc:v1:key:1"), "snapshot save claim.db"])?;
    for (lost, code) in [(&[CLAIM][..], 0), (&[CLAIM, "persistentvolumes/v"], 3)] {
        for source in [&format!("--at rev:{}", etcd.rev(4)), "--from claim.db"] {
            etcd.remove(lost)?;
            etcd.undo(&format!("--namespace shop {source}"), &[], code)?;
        }
    }
    Ok(())
}

/// Runs that start at one revision get ids of their own.
fn together(etcd: &Etcd) -> Result {
    const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    KEYS.iter().try_for_each(|key| etcd.all(&[&format!("put {key} 1")]))?;
    etcd.all(&["del a z"])?;
    let runs = std::thread::scope(|threads| {
        let runs = KEYS.map(|key| threads.spawn(move || etcd.undo(key, &[], 0)));
        runs.into_iter().map(|run| run.join().expect("no panic")).collect::<Result<Vec<_>>>()
    })?;
    KEYS.iter()
        .zip(runs)
        .try_for_each(|(key, run)| etcd.undo(&format!("--revert {run}"), &[&format!("- {key}")], 0).map(drop))
}

/// A mark can be taken off. An owner's plan names what went with it, and a compacted mark is no success.
fn marked_objects(etcd: &Etcd) -> Result {
    const OWNER: &str = "deployments/shop/db";
    let key = format!("/registry/{OWNER}");
    ["namespaces/shop", OWNER, "secrets/shop/db"].iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.mark(OWNER)?;
    etcd.expect(&format!("undo {key}"), 3, &["--exact"])?;
    etcd.undo(&format!("{key} --exact"), &[], 0)?;
    etcd.expect(&format!("get {key}"), 0, &["uid", "!deletionTimestamp"])?;
    etcd.remove(&[OWNER, "secrets/shop/db"])?;
    etcd.undo(&key, &["Other deletions", "/registry/secrets/shop/@"], 0)?;
    etcd.all(&[&format!(r#"put {key} {{"metadata":{{"uid":"another"}}}}"#)])?;
    etcd.expect(&format!("undo {key}"), 3, &["!was overwritten"])?;
    etcd.expect(&format!("undo {key} --exact --at rev:{}", etcd.rev(4)), 3, &["new ones have their names"])?;
    etcd.mark(OWNER)?;
    etcd.compact()?;
    etcd.remove(&[OWNER])?;
    etcd.expect(&format!("undo {key}"), 3, &["-w yaml"]).map(drop)
}

/// A volume at risk is named even if no plan follows. Once it was released for deletion, it is not back.
fn volumes(etcd: &Etcd) -> Result {
    let keys @ [namespace, claim, volume] =
        ["namespaces/shop", "persistentvolumeclaims/shop/data", "persistentvolumes/v"];
    let spec = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "shop", "name": "data", "uid": claim}});
    etcd.put(namespace, json!({}))?;
    etcd.put(claim, json!({"spec": {"volumeName": "v", "storageClassName": "manual"}}))?;
    etcd.put(volume, json!({"spec": spec}))?;
    etcd.mark(namespace)?;
    etcd.expect("undo --namespace shop --wait 0s", 1, &["about to erase the volume v"])?;
    etcd.put(volume, json!({"spec": spec, "status": {"phase": "Released"}}))?;
    let [unmarked, marked] = [4, 5].map(|number| format!("--prefix /registry/ --at rev:{}", etcd.rev(number)));
    for from in ["", " --from erased.db"] {
        etcd.remove(&keys)?;
        etcd.all(&["snapshot save erased.db"])?;
        etcd.expect(&format!("undo {marked}{from}"), 0, &["already being deleted"])?;
        etcd.undo(&format!("{unmarked}{from}"), &["released these volumes", "!storageclasses"], 3)?;
    }
    etcd.remove(&[volume, claim])?;
    etcd.expect(&format!("undo /registry/{volume}"), 3, &["!still missing"]).map(drop)
}

/// A release is not back while its password may be a new one.
fn replaced_secret(etcd: &Etcd) -> Result {
    let keys @ [record, password] = ["secrets/blog/sh.helm.release.v1.db.v1", "secrets/blog/password"];
    let put = |key, value| etcd.all(&[&format!("put /registry/{key} k8s:enc:aescbc:v1:key:{value}")]);
    put(record, "deployed")?;
    put(password, "old")?;
    etcd.remove(&keys)?;
    put(password, "new")?;
    etcd.expect("undo --helm-release web", 1, &["no deletion", "!password"])?;
    let release = format!("--helm-release db --at rev:{}", etcd.rev(3));
    etcd.undo(&release, &[password], 3)?;
    etcd.expect(&format!("undo {release} --exclude /registry/{password}"), 0, &[]).map(drop)
}

/// The watch widens over small revisions, and stops at large ones, although those are of another prefix.
fn large_revisions(etcd: &Etcd) -> Result {
    etcd.all(&["put /old/a 1", "del /old/a"])?;
    etcd.churn("/large", 256 << 10, 560)?;
    etcd.all(&["put /new/a 1", "del /new/a"])?;
    etcd.churn("/small", 0, 120)?;
    etcd.expect("undo --prefix /new/", 0, &["+ /new/a"])?;
    etcd.expect("undo --prefix /old/", 1, &["not searched"]).map(drop)
}
