//! No plan writes what the API server cannot read.

use super::*;
use crate::warning::Unreadable;

const CRD: &str = "~apiextensions.k8s.io/customresourcedefinitions/routes.x.org";
const ROUTE: &str = "~x.org/routes/a/r";
const SECRET: &str = "~secrets/a/s";
const OTHER: &str = "~secrets/b/other";

fn stored_as(api_version: &str) -> Value {
    with(object("o"), "apiVersion", api_version.into())
}

fn crd(versions: &[&str]) -> Value {
    let defined: Vec<Value> = versions.iter().map(|name| json!({"name": name})).collect();
    let crd = with(stored_as("apiextensions.k8s.io/v1beta1"), "spec", json!({"versions": defined}));
    with(crd, "status", json!({"storedVersions": versions}))
}

/// Why the only key of a plan is skipped.
fn refusal(plan: Plan) -> Option<Unreadable> {
    assert_eq!((plan.steps.len() + plan.unreadable.len(), plan.not_reverted.len()), (1, plan.unreadable.len()));
    plan.unreadable.into_keys().next()
}

#[test]
fn a_custom_resource_is_judged_by_the_crd_after_the_plan() {
    for (route, why) in [
        (stored_as("x.org/v1alpha1"), Unreadable::Version("x.org/v1alpha1".into())),
        (encrypted(""), Unreadable::HiddenVersion),
    ] {
        let upgraded = |versions: &[&str]| {
            recorded(&[(CRD, crd(&["v1alpha1"])), (ROUTE, route.clone()), (ROUTE, Value::Null), (CRD, crd(versions))])
        };
        assert_eq!(refusal(plan_at(&only(ROUTE), &upgraded(&["v1"]), 2)), Some(why));
        assert_eq!(refusal(plan_at(&only(ROUTE), &upgraded(&["v1alpha1", "v1"]), 2)), None);
        assert_eq!(steps(&plan_at(&exact(), &upgraded(&["v1"]), 2)), format!("{CRD} | {ROUTE}"));
    }
}

#[test]
fn a_crd_does_not_lose_the_version_of_an_object_that_stays() {
    for (version, expected) in [("x.org/v1", None), ("x.org/v2", Some(Unreadable::DropsVersion))] {
        let past = recorded(&[(CRD, crd(&["v1"])), (CRD, crd(&["v1", "v2"])), (ROUTE, stored_as(version))]);
        assert_eq!(refusal(plan_at(&Scope { exact: true, ..only(CRD) }, &past, 1)), expected);
    }
}

#[test]
fn a_recorded_deletion_is_evidence_unless_later_writes_contradict_it() {
    let rotated = Value::from("k8s:enc:aescbc:v1:key2:");
    for (old, later, is_written) in [
        (encrypted(""), vec![], true),
        (stored_as("v1beta1"), vec![], true),
        (stored_as("v1"), vec![(OTHER, stored_as("v2"))], true),
        (stored_as("v1"), vec![("~secrets/c/unmigrated", stored_as("v1")), (OTHER, encrypted(""))], true),
        (stored_as("v1beta1"), vec![(OTHER, stored_as("v1"))], false),
        (stored_as("v1"), vec![(OTHER, encrypted(""))], false),
        (stored_as("v1"), vec![(OTHER, encrypted("")), (OTHER, Value::Null)], false),
        (stored_as("v1"), vec![("~configmaps/b/c", encrypted(""))], false),
        (encrypted(""), vec![("~configmaps/b/c", rotated)], false),
        (encrypted(""), vec![("~configmaps/b/c", encrypted("")), (OTHER, stored_as("v1"))], false),
    ] {
        let changes = [vec![(SECRET, old), (SECRET, Value::Null)], later].concat();
        let found = plan_at(&only(SECRET), &recorded(&changes), 1);
        assert!(warned(&found, &Warning::FormatUnconfirmed).is_empty());
        assert_eq!(refusal(found).is_none(), is_written, "{changes:?}");
    }
    let migrated = recorded(&[(SECRET, stored_as("v1")), (SECRET, encrypted("")), (SECRET, Value::Null)]);
    assert_eq!(refusal(plan_at(&only(SECRET), &migrated, 1)), Some(Unreadable::Unencrypted));
}

#[test]
fn a_snapshot_alone_suffices_for_stable_versions_with_a_warning() {
    for (key, value, is_written) in [
        (SECRET, stored_as("v1"), true),
        (SECRET, encrypted(""), true),
        (CRD, crd(&["v1"]), true),
        (SECRET, stored_as("v1beta1"), false),
    ] {
        let found = from_snapshot(&everything(), &[(key, value)]);
        assert_eq!(warned(&found, &Warning::FormatUnconfirmed).len(), usize::from(is_written));
        assert_eq!(refusal(found).is_none(), is_written);
    }
}
