//! All keys of an API server are deleted under a controller manager that uses ServiceAccounts, as with kubeadm.
//!
//! Its garbage collector then keeps retrying. Undo must not report success, and its advice must keep the owned objects.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};

use super::LATER;
use crate::control_plane::{ControlPlane, MANAGER_KUBECONFIG, PATIENCE};
use crate::run::Result;
use crate::wait;

const FLAGS: [&str; 4] =
    ["--leader-elect=false", "--use-service-account-credentials", "--kubeconfig", MANAGER_KUBECONFIG];
/// The collector's next retry then comes after undo's own check.
const OUTAGE: Duration = Duration::from_secs(22);

#[derive(PartialEq)]
pub enum Restart {
    AroundUndo,
    AfterUndo,
}

pub fn run(server: &Path, dir: &Path, restart: Restart) -> Result {
    let mut plane = ControlPlane::start(server, dir, &[], &[])?;
    plane.start_controllers(&FLAGS)?;
    plane.kubectl("create configmap owner")?;
    let uid = plane.kubectl("get configmap owner -o jsonpath={.metadata.uid}")?;
    let owners = [json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid})];
    let owned = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "owned", "ownerReferences": owners}});
    plane.create("default", &owned.to_string())?;
    wait_for_collector(&plane, &owned)?;
    let deleted = plane.etcdctl("del --prefix /registry/")?;
    let undo = format!("undo --prefix /registry/ --deletion {}", deleted["header"]["revision"]);
    sleep(OUTAGE);

    if restart == Restart::AroundUndo {
        plane.stop_controllers();
    }
    let plan = last_line(&plane, &undo)?;
    let warnings = plan["warnings"].to_string();
    if !warnings.contains("Stop kube-controller-manager") || apply(&plane, &undo)?.is_empty() {
        return Err(format!("undo should warn of the garbage collector, and not report success: {plan}"));
    }
    plane.stop_controllers();
    plane.start_controllers(&FLAGS)?;
    // The first repetition restores what the collector has deleted before its restart, if anything.
    apply(&plane, &undo)?;
    let not_back = apply(&plane, &undo)?;
    if !not_back.is_empty() {
        return Err(format!("the repeated undo should succeed, but lacks {not_back:?}"));
    }
    wait_for_collector(&plane, &owned)?;
    sleep(LATER);
    plane.kubectl("get secret owned").map(drop)
}

/// Waits until the garbage collector deletes a copy of `owned` whose owner does not exist.
fn wait_for_collector(plane: &ControlPlane, owned: &Value) -> Result {
    let mut orphan = owned.clone();
    orphan["metadata"]["name"] = "orphan".into();
    orphan["metadata"]["ownerReferences"][0]["uid"] = "none".into();
    plane.create("default", &orphan.to_string())?;
    wait::until(PATIENCE, || match plane.kubectl("get secret orphan --ignore-not-found")?.trim() {
        "" => Ok(()),
        _ => Err("the garbage collector does not work".to_owned()),
    })
}

/// Plans and applies an undo, and returns the keys that are not back.
fn apply(plane: &ControlPlane, undo: &str) -> Result<Vec<Value>> {
    let plan = last_line(plane, undo)?;
    let result = last_line(plane, &format!("{undo} --apply --plan-hash {}", plan["plan_hash"].as_str().unwrap_or("")))?;
    result["not_back"].as_array().cloned().ok_or_else(|| format!("not a result: {result}"))
}

/// The last JSON value that a command prints, whatever its exit code.
fn last_line(plane: &ControlPlane, arguments: &str) -> Result<Value> {
    let output = crate::run::output(&mut plane.etcdctl_command(arguments))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(printed.lines().last().unwrap_or_default())
        .map_err(|_| format!("{arguments}: {printed}{}", String::from_utf8_lossy(&output.stderr)))
}
