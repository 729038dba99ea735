//! The suite `controllers`: undo while Kubernetes' controllers run, and a [`runaway`] writer beside them.
//!
//! Each undo scenario installs an application, deletes it with `kubectl`, and runs `undo` without `--at`. Two minutes later,
//! every object must be as it was, unless the plan named it as an exception. [`mistakes`] does the like in a busy cluster,
//! [`audit`] with several users at once, and [`snapshot`] on etcd. [`manifests`] and [`kinds`] restore through `kubectl`.
//! [`wiped`] restores all keys of an API server.

mod audit;
mod kinds;
mod manifests;
mod mistakes;
mod runaway;
mod snapshot;
mod wiped;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use self::mistakes::MISTAKES;
use self::runaway::RUNAWAYS;
use crate::control_plane::{self, ControlPlane, PATIENCE};
use crate::options;
use crate::run::{Result, Scratch};
use crate::runner::{self, Test};
use crate::wait;

/// The time after which the guarantee must hold.
const LATER: Duration = Duration::from_secs(120);

/// The resources that are compared.
const RESOURCES: &str = "configmaps,secrets,serviceaccounts,services,endpoints,endpointslices,pods,persistentvolumeclaims,\
                         deployments,replicasets,statefulsets,controllerrevisions,jobs,cronjobs,roles,rolebindings,databases";

struct Scenario {
    name: &'static str,
    /// The resources that are encrypted at rest.
    encrypted: &'static [&'static str],
    /// The arguments of `kubectl delete`, which are also the flag of `undo` and its value.
    deleted: &'static str,
    /// How far the deletion has got when `undo` starts.
    progress: Progress,
    /// The codes of the plan's warnings whose objects may be missing.
    exceptions: &'static [&'static str],
}

#[derive(PartialEq)]
enum Progress {
    Finished,
    Begun,
    /// It has just begun, and will not finish because a pod has a finalizer.
    Stuck,
}

const PLAIN: Scenario = Scenario {
    name: "plain",
    encrypted: &[],
    deleted: "namespace shop",
    progress: Progress::Finished,
    exceptions: &[],
};

const ENCRYPTED: Scenario =
    Scenario { name: "encrypted", encrypted: &["*.*"], exceptions: &["job_pods_hidden"], ..PLAIN };

const SCENARIOS: &[Scenario] = &[
    PLAIN,
    Scenario { name: "secrets", encrypted: &["secrets"], ..PLAIN },
    ENCRYPTED,
    Scenario { name: "crd", deleted: "crd databases.example.org", ..PLAIN },
    Scenario { name: "immediate", progress: Progress::Begun, ..PLAIN },
    Scenario { name: "stuck", progress: Progress::Stuck, ..PLAIN },
    Scenario { name: "stuck-encrypted", progress: Progress::Stuck, ..ENCRYPTED },
];

const IN_CI: [&str; 3] = ["plain", "uninstall", "runaway-creations"];

pub fn tests() -> Vec<Test> {
    let mut tests = vec![
        // Its list of kinds is that of one release of Kubernetes, and the suite `controllers` also runs under the next.
        Test::new(kinds::NAME, |server| in_scratch(server, kinds::run)).in_ci(),
        test(audit::NAME, |server, dir| audit::run(server, dir, options::seed())),
        test(manifests::ON_DOLMEN, manifests::on_dolmen),
        test(manifests::ON_ETCD, manifests::on_etcd),
        test(snapshot::NAME, snapshot::run),
        test("wiped-stopped-before", |server, dir| wiped::run(server, dir, wiped::Restart::AroundUndo)),
        test("wiped-restarted-after", |server, dir| wiped::run(server, dir, wiped::Restart::AfterUndo)),
    ];
    tests.extend(SCENARIOS.iter().map(|undo| test(undo.name, |server, dir| undo.run(server, dir))));
    tests.extend(MISTAKES.iter().map(|mistake| test(mistake.name, |server, dir| mistake.run(server, dir))));
    tests.extend(RUNAWAYS.iter().map(|runaway| test(runaway.name, |server, dir| runaway.run(server, dir))));
    tests
}

/// `scenario` takes the server and a scratch folder.
fn test(name: &str, scenario: impl FnOnce(&Path, &Path) -> Result + Send + 'static) -> Test {
    Test::new(format!("controllers::{name}"), |server| in_scratch(server, scenario)).in_ci_if(IN_CI.contains(&name))
}

fn in_scratch(server: &Path, scenario: impl FnOnce(&Path, &Path) -> Result) -> Result {
    if let Some(why) = control_plane::missing_program() {
        return runner::skip(&why);
    }
    scenario(server, &Scratch::new("controllers")?.dir.join("plane"))
}

impl Scenario {
    fn run(&self, server: &Path, dir: &Path) -> Result {
        let mut plane = ControlPlane::start(server, dir, self.encrypted, &[])?;
        install(&mut plane)?;
        if self.progress == Progress::Stuck {
            plane.kubectl(r#"-n shop patch pod debug -p {"metadata":{"finalizers":["example.org/stuck"]}}"#)?;
        }
        let installed = plane.etcdctl("get none")?["header"]["revision"].as_i64().ok_or("no revision")?;
        let before = at_rest(&plane)?;
        let finishes = self.progress == Progress::Finished;
        plane.kubectl(&format!("delete {} --timeout=180s --wait={finishes}", self.deleted))?;
        if finishes {
            // The garbage collector is done when the last dependents are gone.
            plane.kubectl(
                "wait -n shop --for=delete --timeout=180s pvc/data-db-0 pvc/data-db-1 secret/adopted service/db",
            )?;
        }

        let plan = plane.etcdctl(&format!("undo --{}", self.deleted))?;
        if plan["revision"].as_i64() < Some(installed) {
            return Err(format!("the plan goes back before revision {installed}: {plan}"));
        }
        let hash = plan["plan_hash"].as_str().unwrap_or_default();
        let done = plane.etcdctl(&format!("undo --{} --apply --plan-hash {hash}", self.deleted))?;
        println!(
            "{} objects before; {} restored, {} left to controllers",
            before.len(),
            done["done"],
            plan["volatile"]
        );
        std::thread::sleep(LATER);

        let after = state(&plane)?;
        let warnings = plan["warnings"].as_array().into_iter().flatten();
        let excepted = warnings.filter(|warning| self.exceptions.iter().any(|code| warning["code"] == *code)).count();
        if excepted != self.exceptions.len() {
            return Err(format!("the plan does not warn of {:?}: {plan}", self.exceptions));
        }
        let mut wrong = Vec::new();
        for (name, then) in &before {
            match after.get(name) {
                Some(now) if now == then => {}
                Some(now) => wrong.push(format!("{name} differs:\n  {then}\n  {now}")),
                None if name.starts_with("Pod/finished-") && self.exceptions.contains(&"job_pods_hidden") => {}
                None => wrong.push(format!("{name} is missing")),
            }
        }
        wrong.extend(after.keys().filter(|name| !before.contains_key(*name)).map(|name| format!("{name} is new")));
        if wrong.is_empty() { Ok(()) } else { Err(wrong.join("\n")) }
    }
}

/// Installs the application, and acts as its operator and as the kubelet of one Job.
pub fn install(plane: &mut ControlPlane) -> Result {
    plane.create("default", include_str!("controllers/crd.yaml"))?;
    plane.kubectl("wait --for=condition=Established --timeout=180s crd/databases.example.org")?;
    plane.start_controllers(&["--leader-elect=false"])?;

    plane.kubectl("create namespace shop")?;
    let eventually = |arguments: &str| wait::until(PATIENCE, || plane.kubectl(arguments));
    eventually(r#"-n shop patch serviceaccount default -p {"imagePullSecrets":[{"name":"registry"}]}"#)?;
    plane.create("shop", include_str!("controllers/shop.yaml"))?;

    let uid = plane.kubectl("-n shop get database db -o jsonpath={.metadata.uid}")?;
    let owner =
        json!({"apiVersion": "example.org/v1", "kind": "Database", "name": "db", "uid": uid, "controller": true});
    plane.create("shop", &include_str!("controllers/operated.yaml").replace("OWNER", &owner.to_string()))?;
    plane.kubectl(&format!("-n shop patch secret adopted -p {}", json!({"metadata": {"ownerReferences": [owner]}})))?;

    let pod = |label: &str| eventually(&format!("-n shop get pods -l {label} -o jsonpath={{.items[0].metadata.name}}"));
    let finished = pod("job-name=finished")?;
    plane.kubectl(&format!(
        r#"-n shop patch pod {finished} --subresource=status -p {{"status":{{"phase":"Succeeded"}}}}"#
    ))?;
    // A second ReplicaSet, so that there is a rollout history.
    pod("app=web")?;
    plane.kubectl("-n shop set image deployment/web web=web:2")?;
    plane.kubectl("-n shop wait --timeout=180s --for=condition=Complete job/finished")?;
    plane.kubectl("-n shop wait --timeout=180s --for=jsonpath={.status.phase}=Bound pvc/uploads")?;
    plane.kubectl(
        "-n shop wait --timeout=180s --for=jsonpath={.status.updatedReplicas}=2 deployment/web statefulset/db",
    )?;
    Ok(())
}

/// Objects by kind and name, with the fields that must be as they were.
type State = BTreeMap<String, Value>;

/// The state, once the controllers have stopped changing it.
pub fn at_rest(plane: &ControlPlane) -> Result<State> {
    wait::until(PATIENCE, || {
        let first = state(plane)?;
        std::thread::sleep(Duration::from_secs(2));
        if state(plane)? == first { Ok(first) } else { Err("the objects keep changing".to_owned()) }
    })
}

fn state(plane: &ControlPlane) -> Result<State> {
    let mut state = State::new();
    for what in [RESOURCES, "namespace/shop persistentvolume/disk crd/databases.example.org"] {
        let list = plane.kubectl(&format!("-n shop get {what} -o json"))?;
        let list: Value = serde_json::from_str(&list).map_err(|error| format!("kubectl get: {error}"))?;
        for mut object in list["items"].as_array().cloned().unwrap_or_default() {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let (kind, owner) = (text(&object["kind"]), text(&object["metadata"]["ownerReferences"][0]["name"]));
            let is_recreated = match kind.as_str() {
                "Pod" => !owner.is_empty() && object["status"]["phase"] != "Succeeded",
                "EndpointSlice" => true,
                "Endpoints" => object["metadata"]["name"] != "external",
                _ => false,
            };
            if is_recreated {
                // Only their number must be the same.
                let count = state.entry(format!("{kind} objects of {owner:?}")).or_insert(json!(0));
                *count = json!(count.as_u64().unwrap_or(0) + 1);
                continue;
            }
            // Of the status, what shows that a claim has its volume and a Job has not failed.
            object["status"] =
                json!([object["status"]["phase"], object["status"]["failed"], object["status"]["succeeded"]]);
            object["metadata"]["resourceVersion"] = Value::Null;
            if kind == "PersistentVolume" {
                object["spec"]["claimRef"]["resourceVersion"] = Value::Null;
            }
            state.insert(format!("{kind}/{}", text(&object["metadata"]["name"])), object);
        }
    }
    Ok(state)
}
