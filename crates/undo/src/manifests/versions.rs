//! Converts objects that Kubernetes stores in a version which it does not serve.

use serde_json::{Map, Value};

use super::json::{items, items_mut, set, take};
use super::{Draft, Remark};

/// Versions whose fields are those of `v1`. The release that first serves `v1` still stores these.
const LIKE_V1: &[&str] = &[
    "admissionregistration.k8s.io/v1beta1",
    "batch/v1beta1",
    "flowcontrol.apiserver.k8s.io/v1beta3",
    "networking.k8s.io/v1beta1",
    "resource.k8s.io/v1beta2",
    "storage.k8s.io/v1beta1",
];

pub(super) fn convert(Draft { name, facts, json, remarks, .. }: &mut Draft) {
    let stored = facts.api_version.as_str();
    let Some((group, version)) = stored.split_once('/').filter(|_| name.crd_key().is_none()) else { return };
    let v1 = format!("{group}/v1");
    // A client that has used `v1` shows that the cluster serves it.
    let is_served = items(&json["metadata"]["managedFields"]).any(|entry| entry["apiVersion"] == v1);
    match stored {
        "apiextensions.k8s.io/v1beta1" => definition_to_v1(json),
        "apiregistration.k8s.io/v1beta1" => {}
        // Ingress is an exception: the format of its backends changed in `v1`.
        _ if LIKE_V1.contains(&stored) && is_served && name.resource != "ingress" => {}
        _ => {
            let is_unstable = version.contains("alpha") || version.contains("beta");
            return remarks.extend(is_unstable.then(|| Remark::OldVersion(stored.to_owned())));
        }
    }
    set(json, "", "apiVersion", v1);
}

/// In `v1beta1`, what all versions of a CRD have in common is stored once, beside them.
fn definition_to_v1(crd: &mut Value) {
    take(crd, "/spec", "version");
    for field in ["validation", "subresources", "additionalPrinterColumns", "selectableFields"] {
        let Some(common) = take(crd, "/spec", field) else { continue };
        for version in items_mut(crd, "/spec/versions") {
            set(version, "", if field == "validation" { "schema" } else { field }, common.clone());
        }
    }
    for column in items_mut(crd, "/spec/versions").flat_map(|it| items_mut(it, "/additionalPrinterColumns")) {
        if let Some(path) = take(column, "", "JSONPath") {
            set(column, "", "jsonPath", path);
        }
    }
    let mut webhook = Map::new();
    for (old, new) in
        [("webhookClientConfig", "clientConfig"), ("conversionReviewVersions", "conversionReviewVersions")]
    {
        webhook.extend(take(crd, "/spec/conversion", old).map(|value| (new.to_owned(), value)));
    }
    if !webhook.is_empty() {
        set(crd, "/spec/conversion", "webhook", webhook);
    }
    // `v1` rejects `preserveUnknownFields`, and has an equivalent setting in each schema instead.
    if take(crd, "/spec", "preserveUnknownFields") == Some(true.into()) {
        for version in items_mut(crd, "/spec/versions") {
            let mut schema = take(version, "/schema", "openAPIV3Schema").unwrap_or(Map::new().into());
            set(&mut schema, "", "type", "object");
            preserve_unknown_fields(&mut schema);
            set(version, "", "schema", serde_json::json!({"openAPIV3Schema": schema}));
        }
    }
}

/// Sets `x-kubernetes-preserve-unknown-fields` recursively, because a schema's properties do not inherit it.
fn preserve_unknown_fields(schema: &mut Value) {
    if schema["type"] == "object" {
        set(schema, "", "x-kubernetes-preserve-unknown-fields", true);
    }
    for field in ["items", "additionalProperties"] {
        schema.get_mut(field).into_iter().for_each(preserve_unknown_fields);
    }
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    properties.filter(|(name, _)| *name != "metadata").for_each(|(_, property)| preserve_unknown_fields(property));
}
