//! A namespace of the suite's own, and `kubectl` and `helm` in it.

use std::process::Command;

use serde_json::{Value, json};

use super::cluster::Access;
use super::{items, parse, poll};
use crate::run::{self, Result, Scratch};

/// Dropping it deletes the namespace, unless `XTASK_KEEP` is set.
pub struct Namespace {
    pub name: String,
    pub scratch: Scratch,
    /// Where [`Namespace::start_pod`] puts its pods; `None` leaves that to the scheduler.
    pub node: Option<&'static str>,
    access: Access,
}

impl Namespace {
    /// Creates a namespace that admits only pods of the restricted level.
    pub fn create(access: &Access) -> Result<Self> {
        let name = format!("dolmen-test-{}-{}", std::process::id(), jiff::Timestamp::now().as_second() % 100_000);
        let scratch = Scratch::new(&name)?;
        run::text(access.command("kubectl").args(["create", "namespace", &name]))?;
        let namespace = Self { name, scratch, node: None, access: access.clone() };
        namespace
            .kubectl(&format!("label namespace {} pod-security.kubernetes.io/enforce=restricted", namespace.name))?;
        poll(|| namespace.kubectl("get serviceaccount default"))?;
        Ok(namespace)
    }

    /// A call of `kubectl` or `helm` with `words` as its first arguments. It runs in the folder of [`Namespace::write`].
    pub fn command(&self, program: &str, words: &str) -> Command {
        let mut command = self.access.command(program);
        command.args(["--namespace", &self.name]).args(words.split_whitespace()).current_dir(&self.scratch.dir);
        command
    }

    pub fn kubectl(&self, words: &str) -> Result<String> {
        run::text(&mut self.command("kubectl", words))
    }

    pub fn get(&self, what: &str) -> Result<Value> {
        parse(&self.kubectl(&format!("get {what} -o json"))?)
    }

    pub fn write(&self, file: &str, text: &str) -> Result {
        run::write(&self.scratch.dir.join(file), text)
    }

    pub fn apply(&self, object: &Value) -> Result {
        self.write("object.json", &object.to_string())?;
        self.kubectl("apply --validate=false -f object.json").map(drop)
    }

    /// Creates or changes a Secret.
    pub fn secret(&self, name: &str, data: &Value) -> Result {
        self.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}))
    }

    /// Starts a pod with one container and the label `app=NAME`, and waits until it is ready. It may write to `/scratch`.
    pub fn start_pod(&self, name: &str, mut container: Value, secret: Option<&str>) -> Result {
        let mut volumes = vec![json!({"name": "scratch", "emptyDir": {}})];
        let mut mounts = vec![json!({"name": "scratch", "mountPath": "/scratch"})];
        if let Some(secret) = secret {
            volumes.push(json!({"name": "secret", "secret": {"secretName": secret}}));
            mounts.push(json!({"name": "secret", "mountPath": "/secret"}));
        }
        container["name"] = json!(name);
        container["imagePullPolicy"] = json!("IfNotPresent");
        container["resources"] = json!({"requests": {"cpu": "100m"}});
        container["volumeMounts"] = json!(mounts);
        container["securityContext"] = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
        self.apply(&json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
            "spec": {
                "containers": [container], "volumes": volumes, "nodeName": self.node,
                "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "enableServiceLinks": false,
                "securityContext": {"runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
            },
        }))?;
        self.kubectl(&format!("wait --for=condition=Ready --timeout=240s pod/{name}")).map(drop)
    }

    /// Prints the pods, the warnings about them, and the ends of their logs.
    pub fn describe(&self) {
        let show = |words: &str| println!("--- {words}\n{}", self.kubectl(words).unwrap_or_else(|why| why));
        show("get pods,pvc,statefulsets");
        show("get events --field-selector type=Warning,reason!=Unhealthy");
        for pod in items(&self.get("pods").unwrap_or_default()["items"]) {
            show(&format!("logs --tail=30 {}", pod["metadata"]["name"].as_str().unwrap_or_default()));
        }
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if std::env::var_os("XTASK_KEEP").is_some() {
            println!("kept: namespace {}", self.name);
        } else if let Err(why) = self.kubectl(&format!("delete namespace {} --wait=false", self.name)) {
            println!("the namespace {} is left: {why}", self.name);
        }
    }
}
