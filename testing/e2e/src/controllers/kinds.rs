//! Every kind that the API server can create and store goes through a snapshot and `undo -w yaml` into another cluster, and
//! must be equal there. The kinds come from discovery, so a newer Kubernetes needs further objects in `kinds.yaml`.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::manifests;
use crate::control_plane::{ControlPlane, PATIENCE};
use crate::run::{self, Result};
use crate::wait;

pub const NAME: &str = "every-kind";

/// What only gets a manifest on request, below `/registry/`.
const INCLUDED: &[&str] = &[
    "certificatesigningrequests/",
    "csinodes/",
    "csistoragecapacities/shop/",
    "events/shop/",
    "ipaddresses/192.0.2.9",
    "jobs/shop/",
    "leases/shop/",
    "minions/",
    "resourceslices/",
    "volumeattachments/",
];
/// What every cluster has.
const EXCLUDED: &[&str] = &["namespaces/default", "namespaces/kube-*", "configmaps/kube-system/"];

/// The fields that the second cluster assigns anew, by the name of the object. Both must have them.
const ASSIGNED: &[(&str, &str)] = &[
    ("balanced", "/spec/clusterIP"),
    ("balanced", "/spec/clusterIPs"),
    ("balanced", "/spec/healthCheckNodePort"),
    ("balanced", "/spec/ports/1/nodePort"),
];

pub fn run(server: &Path, dir: &Path) -> Result {
    let first = ControlPlane::start(server, &dir.join("first"), &[], &[])?;
    run::write(&dir.join("kinds.yaml"), include_str!("kinds.yaml"))?;
    let before = create(&first, "../kinds.yaml")?;
    let kinds = require_every_kind(&first, &before)?;
    first.etcdctl_text("snapshot save ../night.db")?;
    drop(first);

    let second = ControlPlane::start(server, &dir.join("second"), &[], &[])?;
    let flags =
        |flag: &str, keys: &[&str]| keys.iter().map(|key| format!(" --{flag}=/registry/{key}")).collect::<String>();
    let selectors = flags("include", INCLUDED) + &flags("exclude", EXCLUDED);
    let printed = manifests::print(&second, &format!("--from ../night.db --prefix /registry/{selectors}"), 0)?;
    run::write(&dir.join("printed.yaml"), &printed.yaml)?;
    let after = create(&second, "../printed.yaml")?;

    let mut wrong = Vec::new();
    for (then, now) in before.iter().zip(&after) {
        let (then, now) = (comparable(then)?, comparable(now)?);
        wrong.extend((then != now).then(|| format!("{} differs:\n  {then}\n  {now}", then["kind"])));
    }
    println!("{} objects of {kinds} kinds compared", before.len());
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("\n")) }
}

/// Creates the objects of a file, and returns all of `kinds.yaml` as the API server serves them.
fn create(plane: &ControlPlane, file: &str) -> Result<Vec<Value>> {
    let create = || run::output(plane.command("kubectl").args(["create", "-n", "shop", "-f", file]));
    let said = String::from_utf8_lossy(&create()?.stderr).into_owned();
    let is_expected =
        |line: &str| ["Warning:", r#"no matches for kind "Widget""#, "ensure CRDs"].iter().any(|it| line.contains(it));
    if !said.lines().all(is_expected) {
        return Err(format!("kubectl create -f {file}: {said}"));
    }
    wait::until(PATIENCE, || plane.kubectl("get widgets"))?;
    create()?;
    let mut list = parse(&plane.kubectl("get -n shop -f ../kinds.yaml -o json")?)?;
    serde_json::from_value(list["items"].take()).map_err(|error| format!("kubectl get: {error}"))
}

/// Returns the number of built-in kinds. Those that cannot be listed, such as reviews, are not stored.
fn require_every_kind(plane: &ControlPlane, objects: &[Value]) -> Result<usize> {
    let table = plane.kubectl("api-resources --verbs=create,list --no-headers")?;
    let mut kinds = BTreeSet::new();
    for line in table.lines().filter(|line| !line.contains("example.org")) {
        let [.., version, _, kind] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(format!("kubectl api-resources printed {line:?}"));
        };
        kinds.insert((version, kind));
    }
    let count = kinds.len();
    kinds.retain(|(version, kind)| !objects.iter().any(|it| it["apiVersion"] == *version && it["kind"] == *kind));
    if count > 0 && kinds.is_empty() { Ok(count) } else { Err(format!("of {count} kinds, kinds.yaml lacks {kinds:?}")) }
}

/// The whole object, but for its identity and status.
fn comparable(object: &Value) -> Result<Value> {
    // A Job has its uid in its labels and selector.
    let uid = object["metadata"]["uid"].as_str().ok_or("an object has no uid")?;
    let mut copy = parse(&object.to_string().replace(uid, "UID"))?;
    copy["status"].take();
    for field in ["creationTimestamp", "resourceVersion"] {
        copy["metadata"][field].take();
    }
    for (name, field) in ASSIGNED.iter().filter(|(name, _)| object["metadata"]["name"] == *name) {
        copy.pointer_mut(field).ok_or_else(|| format!("{name} has no {field}"))?.take();
    }
    Ok(copy)
}

fn parse(json: &str) -> Result<Value> {
    serde_json::from_str(json).map_err(|error| format!("kubectl get: {error}"))
}
