//! A namespace and a Helm release come back on an unchanged etcd, from a snapshot that is older than their deletion.

use std::path::Path;

use serde_json::Value;

use super::{at_rest, install, mistakes};
use crate::control_plane::{self, ControlPlane, PATIENCE};
use crate::go::GoBinary;
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::wait;

pub const NAME: &str = "snapshot-on-etcd";

pub fn run(server: &Path, dir: &Path) -> Result {
    if control_plane::skips_without_helm() {
        return Ok(());
    }
    run::make_dir(dir)?;
    run::place(&GoBinary::Etcd36.build()?, &dir.join("etcd"))?;
    let store = Cluster::start(&dir.join("etcd"), 1, &dir.join("store"), &[])?;
    let mut plane = ControlPlane::start_on(store, server, dir, &[])?;
    install(&mut plane)?;
    mistakes::write_chart(dir, &include_str!("application.yaml").replace("shop", "blog"))?;
    plane.kubectl("create namespace other")?;
    plane.run("helm -n blog install web ./chart --create-namespace")?;
    plane.kubectl("-n blog create rolebinding leaver --clusterrole admin --user leaver")?;
    let mut shop = at_rest(&plane)?;
    let release = || plane.kubectl("get -f chart/templates -o jsonpath={.items[*].metadata.uid}");
    let uids = release()?;
    plane.etcdctl_text("snapshot save night.db")?;

    plane.kubectl("-n blog delete rolebinding leaver")?;
    plane.run("helm -n blog uninstall web --wait")?;
    // Undo has to wait for this deletion.
    plane.kubectl("delete namespace shop --wait=false")?;
    let plan = undo(&plane, "--from night.db --namespace shop")?.0;
    if !plan["left_out"].as_array().is_some_and(|rows| rows.iter().any(|it| it["row"] == "/registry/jobs/shop/")) {
        return Err(format!("the plan does not name the Jobs that it leaves out: {plan}"));
    }
    let jobs: Vec<String> = shop.keys().filter_map(|name| Some(name.strip_prefix("Job/")?.to_owned())).collect();
    shop.retain(|name, _| !jobs.iter().any(|job| name.contains(job)));
    wait::until(PATIENCE, || {
        let now = at_rest(&plane)?;
        let differing: Vec<_> = shop.keys().chain(now.keys()).filter(|it| shop.get(*it) != now.get(*it)).collect();
        if differing.is_empty() { Ok(()) } else { Err(format!("these differ: {differing:?}\n{plan}")) }
    })?;

    let listed = plane.etcdctl_text("undo --from night.db")?;
    if !listed.contains("blog/web") {
        return Err(format!("the list lacks the release: {listed}"));
    }
    undo(&plane, "--from night.db --helm-release web")?;
    if release()? != uids || !plane.kubectl("-n blog get rolebindings -o name")?.is_empty() {
        return Err("the release has other objects than before, or revoked access is back".to_owned());
    }
    plane.run("helm -n blog upgrade web ./chart")?;

    // Controllers update a restored Deployment, and etcd forgets what the run wrote. Neither keeps it from being reverted.
    plane.kubectl("-n blog delete deployment web --cascade=foreground")?;
    let done = undo(&plane, "--from night.db /registry/deployments/blog/web")?.1;
    plane.etcdctl_text(&format!("compact {}", plane.etcdctl("get none")?["header"]["revision"]))?;
    undo(&plane, &format!("--revert {}", done["id"]))?;
    plane.kubectl("-n blog wait --for=delete --timeout=180s deployment/web")?;
    println!("{} objects of the namespace and {} of the release are back", shop.len(), uids.split(' ').count());
    Ok(())
}

/// Returns the plan and the result.
fn undo(plane: &ControlPlane, arguments: &str) -> Result<(Value, Value)> {
    let plan = plane.etcdctl(&format!("undo {arguments}"))?;
    let hash = plan["plan_hash"].as_str().unwrap_or_default();
    let done = plane.etcdctl(&format!("undo {arguments} --watch 5s --apply --plan-hash {hash}"))?;
    Ok((plan, done))
}
