//! What an undo names as not being back, and the commands that it suggests for that.

use serde_json::json;

use super::{apply, ctl, encoded, plan, script, values};
use crate::outputs::paste;
use crate::server::Server;

const SAFE: &str = "/registry/example.org/safes/shop/main";
const SECRET: &str = "/registry/secrets/shop/unseal";

/// Runs a suggested command, and applies its plan.
#[track_caller]
fn follow(suggestion: &str) {
    let command = suggestion.replacen(" undo ", " undo --wait=0s --watch=0s ", 1);
    let planned = paste(&command).ok();
    let hash = planned.value_of("--plan-hash");
    paste(&command.replacen(" undo ", &format!(" undo --apply --plan-hash={hash} "), 1)).ok();
}

#[test]
fn what_a_restored_object_owned_is_named_from_every_source() {
    let server = Server::start();
    let scratch = tempfile::tempdir().expect("a directory");
    let [before, after] = ["before.db", "after.db"].map(|name| scratch.path().join(name).display().to_string());
    let owned = |uid: &str| {
        let owner = json!({"kind": "Safe", "name": "main", "uid": "main", "controller": true});
        json!({"metadata": {"uid": uid, "ownerReferences": [owner]}})
    };
    let (lease, other) = ("/registry/leases/shop/main", "/registry/configmaps/shop/other");
    for key in [
        "/registry/namespaces/shop",
        "/registry/apiextensions.k8s.io/customresourcedefinitions/safes.example.org",
        other,
    ] {
        ctl(&server, &format!("put {key} {}", json!({"metadata": {"uid": key}})));
    }
    ctl(&server, &format!("put {SAFE} {}", json!({"metadata": {"uid": "main"}})));
    script(&server, &format!("put {SECRET} {};put {lease} {};snapshot save {before}", owned("s"), owned("l")));
    let id = values(&server, &format!("del {SAFE}"))[0]["header"]["revision"].as_i64().expect("a revision");
    script(&server, &format!("del {SECRET};del {lease};del {other};snapshot save {after}"));
    for source in [
        String::new(),
        format!(" --deletion {id}"),
        format!(" --at rev:{}", id - 1),
        format!(" --from {before}"),
        format!(" --from {after} --deletion {id}"),
        format!(" --from {after} --at rev:{}", id - 1),
    ] {
        for scope in [SAFE, "--prefix /registry/example.org/"] {
            let line = format!("{scope}{source}");
            assert_eq!(plan(&server, &line)["not_back"], encoded(&[SECRET]), "{line}");
            assert_eq!(plan(&server, &format!("{line} --exclude {SECRET}"))["not_back"], json!([]), "{line}");
        }
    }
    let result = apply(&server, SAFE).exits(3).names(&format!("owned by a restored object: {SECRET}"));
    follow(result.suggestion(&format!("undo {SECRET}")));
    server.run(&format!("get {SECRET}")).ok().names("ownerReferences");
}

#[test]
fn a_plain_key_that_was_created_again_is_named_with_the_command_for_its_old_value() {
    let server = Server::start();
    // The key is named like a subcommand.
    script(&server, "put list tuned;put log kept;put lock same;del --prefix l;put list defaults;put lock same");
    let result = apply(&server, "--prefix l").ok().names("and kept: list").omits("lock");
    assert_eq!(ctl(&server, "get list --print-value-only"), "defaults\n");
    follow(result.suggestion("undo --exact"));
    assert_eq!(ctl(&server, "get list --print-value-only"), "tuned\n");
}
