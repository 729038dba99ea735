//! Drops the fields that a cluster assigns. The API server would reject them, or treat them as the state of the new
//! object.

use serde_json::Value;

use super::json::{items, items_mut, remove, retain};
use super::{Draft, Objects, Remark};
use crate::layout::{CLAIMS, NODES, SERVICES, VOLUMES};

const METADATA: &[&str] = &[
    "uid",
    "resourceVersion",
    "generation",
    "selfLink",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
    "clusterName",
];

/// Annotations in which controllers keep their state.
const ANNOTATIONS: &[&str] = &[
    "autoscaling.alpha.kubernetes.io/conditions",
    "autoscaling.alpha.kubernetes.io/current-metrics",
    "batch.kubernetes.io/job-tracking",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
];

/// The labels by which a Job finds its pods.
const JOB_UIDS: &[&str] = &["controller-uid", "batch.kubernetes.io/controller-uid"];

pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub(super) fn drop_assigned(draft: &mut Draft, objects: &Objects) {
    let Draft { name, json, remarks, .. } = draft;
    match name.resource {
        SERVICES => service(json, remarks),
        "pods" => pod(json),
        "jobs" if json["spec"]["manualSelector"] != true => job(json),
        // The old token is only valid for the old uid of its account.
        "secrets" if json["type"] == "kubernetes.io/service-account-token" => {
            remove(json, "/data", &["token", "ca.crt", "namespace"]);
            remarks.extend([Remark::NewToken, Remark::GrantsAccess]);
        }
        "clusterroles" if json["aggregationRule"].is_object() => remove(json, "", &["rules"]),
        "certificatesigningrequests" => {
            remove(json, "/spec", &["username", "uid", "groups", "extra"]);
            remarks.push(Remark::GrantsAccess);
        }
        // Field 3 is the status, which only some Kubernetes releases had.
        "networkpolicies" => remove(json, "", &["#3"]),
        NODES => remove(json, "/spec", &["podCIDR", "podCIDRs"]),
        _ => {}
    }
    remove(json, "", &["status"]);
    drop_cluster_names(json);
    metadata(draft, objects);
}

fn metadata(Draft { name, json, remarks, .. }: &mut Draft, objects: &Objects) {
    // Keeping `managedFields` would not help: the client that creates an object becomes the manager of all its fields.
    let is_applied = |entry: &Value| entry["operation"] == "Apply" && entry["subresource"].is_null();
    remarks.extend(items(&json["metadata"]["managedFields"]).any(is_applied).then_some(Remark::ManagerChanged));
    remove(json, "/metadata", METADATA);
    remove(json, "/metadata/annotations", ANNOTATIONS);
    if json["metadata"]["annotations"].as_object().is_some_and(|it| it.is_empty()) {
        remove(json, "/metadata", &["annotations"]);
    }
    retain(json, "/metadata", "finalizers", |it| !is_finalizer_of_kubernetes(it.as_str().unwrap_or_default()));
    // Claims and volumes lose their owner references: the owner may be deleted before the manifest is applied, and that
    // must not erase a disk.
    let has_disk = matches!(name.resource, CLAIMS | VOLUMES);
    let stays = |owner: &Value| !has_disk && owner["uid"].as_str().is_some_and(|uid| objects.live_owners.contains(uid));
    if !items(&json["metadata"]["ownerReferences"]).all(stays) {
        remarks.push(Remark::OwnersDropped);
    }
    retain(json, "/metadata", "ownerReferences", stays);
}

/// Whether Kubernetes adds this finalizer itself when it is needed. Other finalizers may be user settings, as in Argo
/// CD.
fn is_finalizer_of_kubernetes(finalizer: &str) -> bool {
    let domain = format!(".{}", finalizer.split('/').next().unwrap_or_default());
    matches!(finalizer, "orphan" | "foregroundDeletion")
        || domain.ends_with(".kubernetes.io")
        || domain.ends_with(".k8s.io")
}

/// Clients outside the cluster depend on a node port that somebody has chosen, so only allocated ones are dropped.
fn service(json: &mut Value, remarks: &mut Vec<Remark>) {
    let metadata = json["metadata"].clone();
    let applied = metadata["annotations"][LAST_APPLIED].as_str().and_then(|it| serde_json::from_str(it).ok());
    let applied: Value = applied.unwrap_or_default();
    let managed = || items(&metadata["managedFields"]).map(|entry| &entry["fieldsV1"]["f:spec"]);
    let is_chosen =
        |field: &str| !applied["spec"][field].is_null() || managed().any(|it| it[format!("f:{field}")].is_object());

    if json["spec"]["clusterIP"] != "None" {
        remove(json, "/spec", &["clusterIP", "clusterIPs"]);
        remarks.extend((is_chosen("clusterIP") || is_chosen("clusterIPs")).then_some(Remark::AddressDropped));
    }
    if is_chosen("healthCheckNodePort") {
        remarks.push(Remark::NodePortsKept);
    } else {
        remove(json, "/spec", &["healthCheckNodePort"]);
    }
    for port in items_mut(json, "/spec/ports").filter(|port| port["nodePort"].is_number()) {
        let entry = format!(r#"k:{{"port":{},"protocol":{}}}"#, port["port"], port["protocol"]);
        let is_applied = items(&applied["spec"]["ports"]).any(|it| it["nodePort"] == port["nodePort"]);
        if is_applied || managed().any(|it| it["f:ports"][&entry]["f:nodePort"].is_object()) {
            remarks.push(Remark::NodePortsKept);
        } else {
            remove(port, "", &["nodePort"]);
        }
    }
}

fn job(json: &mut Value) {
    // Kubernetes copies the pod template's labels to a Job that has none. If the two are equal, drop the Job's, so that
    // they are copied afresh.
    if json["metadata"]["labels"] == json["spec"]["template"]["metadata"]["labels"] {
        remove(json, "/metadata", &["labels"]);
    }
    remove(json, "/spec", &["selector"]);
    remove(json, "/metadata/labels", JOB_UIDS);
    remove(json, "/spec/template/metadata/labels", JOB_UIDS);
}

fn pod(json: &mut Value) {
    remove(json, "/spec", &["nodeName", "priority", "preemptionPolicy", "overhead", "ephemeralContainers"]);
    items_mut(json, "/spec/topologySpreadConstraints").for_each(unmerge_label_keys);
    for kind in ["podAffinity", "podAntiAffinity"] {
        let terms = |strength: &str| format!("/spec/affinity/{kind}/{strength}DuringSchedulingIgnoredDuringExecution");
        items_mut(json, &terms("required")).for_each(unmerge_label_keys);
        items_mut(json, &terms("preferred"))
            .filter_map(|it| it.get_mut("podAffinityTerm"))
            .for_each(unmerge_label_keys);
    }
}

/// Removes the selector expressions that the API server generated from `matchLabelKeys` and `mismatchLabelKeys`. It
/// adds them again on creation, and rejects a pod that already has them.
fn unmerge_label_keys(term: &mut Value) {
    for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        let keys = term[field].clone();
        let is_added = |it: &Value| it["operator"] == operator && items(&keys).any(|key| *key == it["key"]);
        retain(term, "/labelSelector", "matchExpressions", |it| !is_added(it));
    }
}

/// Whether the object still has a field that the decoder of protobuf could only give a number, such as `#12`.
pub(super) fn has_unknown(draft: &Draft) -> bool {
    dolmen_kubernetes::decompress(draft.stored).is_some_and(|it| it.starts_with(b"k8s\0")) && has_number(&draft.json)
}

fn has_number(json: &Value) -> bool {
    let is_number = |name: &str| name.starts_with('#') && name.chars().all(|c| c == '#' || c.is_ascii_digit());
    let mut fields = json.as_object().into_iter().flatten();
    items(json).any(has_number) || fields.any(|(name, value)| is_number(name) || has_number(value))
}

/// Older releases stored an empty `clusterName` in all metadata, also that of templates. The schema no longer has it.
fn drop_cluster_names(json: &mut Value) {
    if json["metadata"]["#15"] == "" {
        remove(json, "/metadata", &["#15"]);
    }
    match json {
        Value::Array(items) => items.iter_mut().for_each(drop_cluster_names),
        Value::Object(fields) => fields.values_mut().for_each(drop_cluster_names),
        _ => {}
    }
}
