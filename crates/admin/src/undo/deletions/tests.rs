//! Histories are written as `SECOND OPERATION KEY`, one revision each from 1. Operations: `put`, `del`, `lease` (a put with
//! a lease), `owned` (a put of an object with an owner), `mark` (a put that marks an object for deletion), and
//! `report` (a mark with the conditions of a namespace's status).
//! `~` stands for `/registry/`.

use super::*;
use crate::undo::history::recorded::{Recorded, at_once};

fn deletions(history: &str, encrypted: bool) -> Vec<Deletion> {
    let mut past = Recorded::default();
    let large = format!("k8s:enc:aescbc:v1:key1:{}", "x".repeat(1400));
    for line in history.split(", ") {
        let [second, operation, key] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let value = match operation {
            "del" => None,
            "report" if encrypted => Some(large.as_str()),
            _ if encrypted => Some("k8s:enc:aescbc:v1:key1:x"),
            "mark" | "report" => Some(r#"{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}"#),
            "owned" => Some(r#"{"metadata": {"ownerReferences": [{"uid": "1"}]}}"#),
            _ => Some(r#"{"metadata": {}}"#),
        };
        past.write(second.parse().expect("a number"), key, value.map(String::from), i64::from(operation == "lease"));
    }
    let layout = Layout::default();
    let mut finder = Finder { by_namespace: true, ..Finder::new(&layout) };
    for change in &past.changes {
        finder.add(change);
    }
    at_once(finder.finish(&past)).deletions
}

/// The revision before each deletion, and its number of keys.
fn found(history: &str, encrypted: bool) -> Vec<(i64, usize)> {
    deletions(history, encrypted).into_iter().map(|deletion| (deletion.before, deletion.keys)).collect()
}

#[test]
fn keys_deleted_together_are_one_deletion() {
    assert_eq!(found("1 put a, 1 put b, 1 put c, 10 del a, 12 del b, 30 del c", false), [(3, 2), (5, 1)]);
    assert_eq!(found("1 put a, 1 del a, 2 put a, 2 del a", false), [(1, 1), (3, 1)]);
    assert_eq!(found("1 lease lock, 1 put ~events/a/e, 9 del lock, 9 del ~events/a/e", false), []);
}

#[test]
fn the_deletion_of_a_namespace_begins_with_its_mark() {
    let before = "1 put ~namespaces/a, 1 put ~serviceaccounts/a/default, 2 put ~pods/a/slow, 50 put ~namespaces/a";
    let stuck = "100 mark ~namespaces/a, 101 mark ~namespaces/a, 105 mark ~pods/a/slow, \
                 106 del ~serviceaccounts/a/default, 107 mark ~namespaces/a";
    let end = "5000 del ~pods/a/slow, 5005 mark ~namespaces/a, 5005 del ~namespaces/a";
    for encrypted in [false, true] {
        assert_eq!(found(before, encrypted), []);
        assert_eq!(found(&format!("{before}, {stuck}"), encrypted), [(4, 1)]);
        assert_eq!(found(&format!("{before}, {stuck}, {end}"), encrypted), [(4, 3)]);
        // Since Kubernetes 1.33, nothing else is deleted while pods remain.
        let ordered = "100 mark ~namespaces/a, 109 mark ~pods/a/slow, 109 mark ~namespaces/a, 900 del ~pods/a/slow, \
                       905 del ~serviceaccounts/a/default, 906 mark ~namespaces/a, 906 del ~namespaces/a";
        assert_eq!(found(&format!("{before}, {ordered}"), encrypted), [(4, 3)]);
        // Its controller replaces a default ServiceAccount that somebody deletes.
        let replaced = format!("{before}, 60 del ~serviceaccounts/a/default, 60 put ~serviceaccounts/a/default");
        assert_eq!(found(&replaced, encrypted), [(4, 1)]);
    }
}

#[test]
fn the_deletion_of_a_crd_begins_with_its_mark() {
    let history = "1 put CRD, 1 put CRD, 5 put ~x.org/widgets/w, 20 mark CRD, 20 mark CRD, 20 mark ~x.org/widgets/w, \
                   50 del ~x.org/widgets/w, 55 mark CRD, 55 del CRD";
    let history = history.replace("CRD", "~apiextensions.k8s.io/customresourcedefinitions/widgets.x.org");
    assert_eq!([false, true].map(|encrypted| found(&history, encrypted)), [[(3, 2)], [(3, 2)]]);
}

#[test]
fn an_object_that_waited_for_its_finalizers_belongs_to_the_deletion_that_marked_it() {
    for slow in ["~persistentvolumeclaims/a/data", "~services/specs/a/balancer"] {
        let history =
            format!("1 put ~deployments/a/web, 1 put {slow}, 20 del ~deployments/a/web, 20 mark {slow}, 55 del {slow}");
        assert_eq!(found(&history, true), [(2, 2)], "{slow}");
    }
}

#[test]
fn a_stuck_object_does_not_move_a_later_deletion_back() {
    let stuck =
        "1 put ~namespaces/a, 1 put ~serviceaccounts/a/default, 1 put CLAIM, 1 put ~secrets/a/s, 100 mark CLAIM";
    let namespace =
        "9000 mark ~namespaces/a, 9001 del ~serviceaccounts/a/default, 9002 del CLAIM, 9003 del ~namespaces/a";
    for encrypted in [false, true] {
        let found =
            |end| found(&format!("{stuck}, {end}").replace("CLAIM", "~persistentvolumeclaims/a/data"), encrypted);
        assert_eq!(found(namespace), [(4, 1), (5, 2)]);
        assert_eq!(found("9000 del CLAIM, 9001 del ~secrets/a/s"), [(4, 1), (6, 1)]);
    }
}

#[test]
fn a_write_during_a_deletion_separates_the_key_from_it_or_is_named() {
    assert_eq!(found("1 put a, 1 put b, 10 del a, 11 put b, 12 del b", false), [(2, 1), (4, 1)]);
    let rotated = "1 put ~configmaps/a/c, 1 put ~secrets/a/s, 10 del ~configmaps/a/c, 10 put ~secrets/a/s";
    assert_eq!(found(&format!("{rotated}, 550 del ~secrets/a/s"), false), [(2, 1), (4, 1)]);
    for (second, encrypted) in [(550, true), (12, false)] {
        let found = deletions(&format!("{rotated}, {second} del ~secrets/a/s"), encrypted);
        assert_eq!((found.len(), &found[0].rewritten[..]), (1, &["/registry/secrets/a/s".into()][..]));
    }
    let marked = deletions(&format!("{rotated}, 550 del ~secrets/a/s").replace("10 put", "10 mark"), false);
    assert_eq!((marked.len(), marked[0].rewritten.len()), (1, 0));
}

#[test]
fn a_name_that_looks_generated_is_routine_only_with_a_controller() {
    for encrypted in [false, true] {
        for (key, controller) in [("~jobs/a/x-20261226", "~cronjobs/a/x"), ("~pods/a/x-1", "~statefulsets/a/x")] {
            assert_eq!(found(&format!("1 put {key}, 9 del {key}"), encrypted), [(1, 1)]);
            assert_eq!(found(&format!("1 put {controller}, 1 owned {key}, 9 del {key}"), encrypted), []);
        }
        let made = "1 put ~services/specs/a/db, 1 put ~services/endpoints/a/db";
        assert_eq!(found(&format!("{made}, 9 del ~services/endpoints/a/db"), encrypted), [(2, 1)]);
        let both = format!("{made}, 9 del ~services/specs/a/db, 9 del ~services/endpoints/a/db");
        assert_eq!(found(&both, encrypted), [(2, 1)]);
    }
}

#[test]
fn a_namespace_that_waits_for_a_pod_is_a_deletion() {
    let before = "1 put NS, 1 put ~serviceaccounts/a/default, 2 put ~pods/a/web-x2k4z, 50 put NS";
    let found = |rest: &str, encrypted| found(&format!("{before}, {rest}").replace("NS", "~namespaces/a"), encrypted);
    let stuck = "100 mark NS, 101 mark NS, 130 mark ~pods/a/web-x2k4z, 130 report NS, 138 report NS";
    for encrypted in [false, true] {
        assert_eq!(found(stuck, encrypted), [(4, 0)]);
        let is_found = !found("100 mark NS, 105 report NS", encrypted).is_empty();
        assert_eq!(is_found, !encrypted, "without a change of a pod, two edits look the same");
        assert_eq!(found(&format!("{stuck}, 200 put NS"), encrypted), [], "cancelled");
    }
    // Edits of an active namespace, also a large one.
    assert_eq!(found("100 put NS, 101 put ~pods/a/web-x2k4z, 102 put NS", true), []);
    assert_eq!(found("100 report NS", true), []);
    assert_eq!(found("100 put NS, 101 report NS, 200 put ~pods/a/web-b2k4z", true), []);
}
