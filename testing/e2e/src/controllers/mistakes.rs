//! Undo of everyday mistakes while CronJobs run, Deployments roll out, pods are deleted and Secrets come and go.
//!
//! Afterwards every object must be the one from before, no bystander may be replaced, and no Job may have run twice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use serde_json::{Value, json};

use crate::control_plane::{self, ControlPlane, PATIENCE};
use crate::run::{self, Result};
use crate::wait;

const RESOURCES: &str = "namespaces,nodes,configmaps,secrets,services,persistentvolumeclaims,deployments,replicasets,pods,\
                         cronjobs,clusterroles,validatingwebhookconfigurations";
const MANIFEST: &str = "chart/templates/all.yaml";

pub struct Mistake {
    pub name: &'static str,
    /// A command of `helm` or `kubectl`.
    command: &'static str,
    /// The arguments of `undo`.
    undo: &'static str,
    /// The number of keys that its plan must offer in other namespaces. A second undo adds their rows.
    outside: usize,
    encrypted: &'static [&'static str],
}

const UNINSTALL: Mistake = Mistake {
    name: "uninstall",
    command: "helm -n shop uninstall web",
    undo: "--helm-release web",
    outside: 0,
    encrypted: &[],
};
const IN_SHOP: Mistake = Mistake { undo: "--namespace shop", ..UNINSTALL };

pub const MISTAKES: &[Mistake] = &[
    UNINSTALL,
    Mistake { name: "uninstall-encrypted", encrypted: &["secrets"], ..UNINSTALL },
    Mistake { name: "uninstall-keep-history", command: "helm -n shop uninstall web --keep-history", ..UNINSTALL },
    Mistake { name: "delete-manifest", command: "kubectl delete -f chart/templates/all.yaml", outside: 3, ..IN_SHOP },
    Mistake { name: "delete-all", command: "kubectl -n shop delete configmaps,services,deployments --all", ..IN_SHOP },
    Mistake { name: "delete-namespace", command: "kubectl delete namespace shop", ..IN_SHOP },
    Mistake {
        name: "delete-nodes",
        command: "kubectl delete nodes --all",
        undo: "--prefix /registry/minions/",
        ..IN_SHOP
    },
];

impl Mistake {
    pub fn run(&self, server: &Path, dir: &Path) -> Result {
        if self.uses_helm() && control_plane::skips_without_helm() {
            return Ok(());
        }
        let mut plane = ControlPlane::start(server, dir, self.encrypted, &[])?;
        plane.start_controllers(&["--leader-elect=false", "--allocate-node-cidrs", "--cluster-cidr=10.244.0.0/16"])?;
        self.install(&plane, dir)?;
        let churn = Churn::default();
        std::thread::scope(|threads| {
            let background = threads.spawn(|| churn.run(&plane));
            let outcome = self.make_and_undo(&plane, &churn);
            churn.stop.store(true, Relaxed);
            background.join().map_err(|_| "the churn has panicked".to_owned())?.and(outcome)
        })
    }

    fn uses_helm(&self) -> bool {
        self.command.starts_with("helm")
    }

    fn install(&self, plane: &ControlPlane, dir: &Path) -> Result {
        for name in ["shop", "other"] {
            plane.kubectl(&format!("create namespace {name}"))?;
            plane.create(name, include_str!("bystanders.yaml"))?;
            plane.create(name, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}).to_string())?;
        }
        write_chart(dir, include_str!("application.yaml"))?;
        if self.uses_helm() {
            plane.run("helm -n shop install web ./chart")?;
            plane.run("helm -n shop upgrade web ./chart")?;
        } else {
            plane.kubectl(&format!("apply -f {MANIFEST}"))?;
        }
        wait::until(PATIENCE, || plane.kubectl("-n shop get pods -l app=web -o jsonpath={.items[0].kind}")).map(drop)
    }

    fn make_and_undo(&self, plane: &ControlPlane, churn: &Churn) -> Result {
        churn.wait_for_rounds(4)?;
        let before = objects(plane)?;
        plane.run(self.command)?;
        churn.wait_for_rounds(2)?;
        let living = wait::until(PATIENCE, || survivors(plane))?;
        let lost = before.keys().filter(|name| !living.contains_key(*name)).count();

        let plan = undo(plane, self.undo)?;
        let is_offered = |row: &&Value| row["reason"] != "routine" && !row["row"].to_string().contains("/shop/");
        let rows: Vec<&Value> = plan["left_out"].as_array().into_iter().flatten().filter(is_offered).collect();
        if lost == 0 || rows.iter().filter_map(|row| row["keys"].as_array()).flatten().count() != self.outside {
            return Err(format!("{lost} objects were lost, {} of them outside the scope: {plan}", self.outside));
        }
        if self.outside > 0 {
            let names: Vec<&str> = rows.iter().filter_map(|row| row["row"].as_str()).collect();
            undo(plane, &format!("--deletion {} --include {}", plan["deletion"], names.join(" --include ")))?;
        }
        churn.wait_for_rounds(2)?;

        let after = objects(plane)?;
        let is_lasting = |name: &str| !name.starts_with("Pod ");
        let expected = before.iter().filter(|(name, _)| is_lasting(name)).chain(&living);
        let differing = expected.filter(|(name, then)| after.get(*name) != Some(*then));
        let mut wrong: Vec<String> = differing.map(|(name, _)| format!("{name} is missing or differs")).collect();
        wrong.extend(
            after.keys().filter(|it| is_lasting(it) && !before.contains_key(*it)).map(|it| format!("{it} is new")),
        );
        if self.uses_helm() {
            wrong.extend(plane.run("helm -n shop upgrade web ./chart").err());
        }
        println!("{lost} objects lost, {} bystanders, {} rounds of churn", living.len(), churn.rounds.load(Relaxed));
        if wrong.is_empty() { Ok(()) } else { Err(format!("{}\n{plan}", wrong.join("\n"))) }
    }
}

/// Writes the chart `chart` with one template.
pub fn write_chart(dir: &Path, template: &str) -> Result {
    run::make_dir(&dir.join("chart/templates"))?;
    run::write(&dir.join("chart/Chart.yaml"), "apiVersion: v2\nname: web\nversion: 1.0.0\n")?;
    run::write(&dir.join(MANIFEST), template)
}

/// Plans and applies, and returns the plan.
fn undo(plane: &ControlPlane, arguments: &str) -> Result<Value> {
    let plan = plane.etcdctl(&format!("undo {arguments}"))?;
    let hash = plan["plan_hash"].as_str().unwrap_or_default();
    plane.etcdctl(&format!("undo {arguments} --wait 0s --watch 5s --apply --plan-hash {hash}"))?;
    Ok(plan)
}

/// The identity and content of the objects that neither the churn nor Kubernetes itself replaces.
fn objects(plane: &ControlPlane) -> Result<BTreeMap<String, Value>> {
    let list: Value = serde_json::from_str(&plane.kubectl(&format!("get -A -o json {RESOURCES}"))?)
        .map_err(|error| format!("kubectl get: {error}"))?;
    let entry = |object: &Value| {
        let (metadata, kind) = (&object["metadata"], object["kind"].as_str()?);
        let name = metadata["name"].as_str().filter(|it| !it.starts_with("churn-") && *it != "kube-root-ca.crt")?;
        let fields = json!({
            "uid": metadata["uid"],
            "deleted": metadata["deletionTimestamp"],
            "content": [object["data"], object["spec"]["podCIDR"]],
        });
        let name = format!("{kind} {}/{name}", metadata["namespace"].as_str().unwrap_or_default());
        (metadata["labels"]["status"] != "uninstalled").then_some((name, fields))
    };
    Ok(list["items"].as_array().into_iter().flatten().filter_map(entry).collect())
}

/// The [`objects`], unless the controllers have yet to remove one: it is terminating, or has lost its Deployment.
fn survivors(plane: &ControlPlane) -> Result<BTreeMap<String, Value>> {
    let all = objects(plane)?;
    let is_orphan = |name: &str| {
        let dependent = name.strip_prefix("Pod ").or(name.strip_prefix("ReplicaSet "));
        dependent
            .and_then(|it| it.split_once('-'))
            .is_some_and(|(owner, _)| !all.contains_key(&format!("Deployment {owner}")))
    };
    match all.iter().find(|(name, fields)| !fields["deleted"].is_null() || is_orphan(name)) {
        Some((name, _)) => Err(format!("{name} is still being deleted")),
        None => Ok(all),
    }
}

/// The normal life of the cluster, and the kubelet of its Jobs.
#[derive(Default)]
struct Churn {
    rounds: AtomicUsize,
    stop: AtomicBool,
}

impl Churn {
    fn wait_for_rounds(&self, more: usize) -> Result {
        let end = self.rounds.load(Relaxed) + more;
        wait::until(PATIENCE, || {
            if self.rounds.load(Relaxed) >= end { Ok(()) } else { Err("the churn is stuck".to_owned()) }
        })
    }

    /// Fails if a Job that has finished gets another pod.
    fn run(&self, plane: &ControlPlane) -> Result {
        let (mut finished, mut twice) = (BTreeSet::new(), Vec::new());
        while !self.stop.load(Relaxed) {
            let round = self.rounds.load(Relaxed);
            let namespace = if round % 4 == 3 { "other" } else { "shop" };
            // A request fails while the mistake has removed its object.
            let kubectl = |arguments: &str| plane.kubectl(&format!("-n {namespace} {arguments}")).ok();
            let pending =
                kubectl("get pods -l job-name --field-selector status.phase=Pending -o name").unwrap_or_default();
            for pod in pending.lines() {
                let job = pod.rsplit_once('-').unwrap_or_default().0.replace("pod/", "job/");
                twice.extend(finished.get(&(namespace, job.clone())).cloned());
                kubectl(&format!(r#"patch {pod} --subresource=status -p {{"status":{{"phase":"Succeeded"}}}}"#));
                finished.extend(
                    kubectl(&format!("wait --for=condition=Complete --timeout=5s {job}")).map(|_| (namespace, job)),
                );
            }
            kubectl(&format!("create job churn-{round} --from cronjob/churn"));
            kubectl(if round.is_multiple_of(2) {
                "rollout restart deployment/churn"
            } else {
                "delete pods -l app=churn"
            });
            if namespace == "shop" {
                kubectl(&format!("create secret generic churn-{round}"));
                kubectl(&format!("delete secret churn-{round}"));
            }
            self.rounds.fetch_add(1, Relaxed);
        }
        if twice.is_empty() && !finished.is_empty() {
            return Ok(());
        }
        Err(format!("{} Jobs have finished, and these ran again: {twice:?}", finished.len()))
    }
}
