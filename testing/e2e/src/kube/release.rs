//! A release of the chart: its pods and members, and what can happen to them.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::namespace::Namespace;
use super::writer::Writer;
use super::{Cluster, expect, items, parse, poll};
use crate::run::{self, Result};

/// The name of the release's `StatefulSet`.
pub const NAME: &str = "db-dolmen";

/// Whether each member votes, and its id, by its name. A member that has not started has no name.
pub type Members = BTreeMap<String, (bool, u64)>;

/// The release `db`.
pub struct Release {
    pub namespace: Namespace,
    pub writer: Writer,
    /// The name of its `StatefulSet` and Service.
    pub name: &'static str,
    /// The arguments of Helm that set the values.
    values: Vec<String>,
    image: String,
}

impl Release {
    /// Creates the namespace, and installs nothing. `values`: each as for `--set`.
    pub fn prepare(cluster: &Cluster, values: &[&str]) -> Result<Self> {
        let Cluster { access, repository, tag, shell, .. } = cluster;
        let image = format!("image.repository={repository},image.tag={tag}");
        let values = values.iter().map(|value| format!("--set={value}"));
        Ok(Self {
            namespace: Namespace::create(access)?,
            writer: Writer::new(shell),
            name: NAME,
            values: values.chain([format!("--set-string={image}")]).collect(),
            image: format!("{repository}:{tag}"),
        })
    }

    /// Installs three members, and starts the writer.
    pub fn start(cluster: &Cluster, values: &[&str]) -> Result<Self> {
        let mut release = Self::prepare(cluster, values)?;
        release.test(|release| {
            release.helm("install", "")?;
            release.settle(3)?;
            // It needs no flags in a pod.
            release.namespace.kubectl(&format!("exec {NAME}-0 -- etcdctl endpoint health --cluster"))?;
            release.start_writer()
        })?;
        Ok(release)
    }

    /// Runs `test`, and then checks the writes. Describes the namespace after a failure.
    pub fn test(&mut self, test: impl FnOnce(&mut Self) -> Result) -> Result {
        let outcome = test(self).and_then(|()| self.check_writes());
        outcome.inspect_err(|why| {
            println!("{why}");
            self.namespace.describe();
        })
    }

    pub fn image(&self) -> &str {
        &self.image
    }

    /// Runs a command of Helm that takes the release, the chart and its values.
    pub fn helm(&self, verb: &str, more: &str) -> Result<String> {
        let mut command = self.namespace.command("helm", verb);
        command.arg("db").arg(run::root().join("deploy/helm/dolmen")).args(&self.values);
        run::text(command.args(more.split_whitespace()))
    }

    pub fn start_writer(&mut self) -> Result {
        self.writer.start(&self.namespace, &format!("http://{}:2379", self.name), None)
    }

    pub fn check_writes(&self) -> Result {
        self.writer.check(&self.namespace)
    }

    /// Runs `work`, during which no call of the writer may fail.
    pub fn without_failed_calls(&self, work: impl FnOnce() -> Result) -> Result {
        let first = self.writer.await_write(&self.namespace)?;
        work()?;
        self.writer.expect_no_failure_after(&self.namespace, first)
    }

    pub fn pod_name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.name)
    }

    pub fn pod(&self, ordinal: usize) -> Result<Value> {
        self.namespace.get(&format!("pod {}", self.pod_name(ordinal)))
    }

    pub fn pods(&self) -> Result<Vec<Value>> {
        Ok(items(&self.namespace.get("pods -l app.kubernetes.io/component=etcd")?["items"]).to_vec())
    }

    /// Changes whenever a pod is replaced, or its server restarts.
    pub fn containers(&self) -> Result<Vec<Value>> {
        Ok(self.pods()?.iter().map(|pod| pod["status"]["containerStatuses"][0]["containerID"].clone()).collect())
    }

    /// Runs `etcdctl` in a member's pod.
    pub fn etcdctl(&self, ordinal: usize, words: &str) -> Result<String> {
        self.namespace.kubectl(&format!("exec {} -- etcdctl {words}", self.pod_name(ordinal)))
    }

    /// The members, as a pod lists them.
    pub fn members(&self, ordinal: usize) -> Result<Members> {
        let list = parse(&self.etcdctl(ordinal, "member list -w json")?)?;
        let entry = |member: &Value| {
            let id = member["ID"].as_u64().unwrap_or_default();
            (member["name"].as_str().map_or_else(|| id.to_string(), str::to_owned), (member["isLearner"] != true, id))
        };
        Ok(items(&list["members"]).iter().map(entry).collect())
    }

    pub fn scale(&self, replicas: usize) -> Result {
        self.namespace.kubectl(&format!("scale statefulset {} --replicas={replicas}", self.name)).map(drop)
    }

    /// Waits until there are exactly so many pods, all ready and of the current revision.
    pub fn await_pods(&self, replicas: usize) -> Result {
        poll(|| {
            let found = self.namespace.get("statefulsets,pods -l app.kubernetes.io/component=etcd")?;
            let (set, pods) = items(&found["items"]).split_first().ok_or("there is no StatefulSet")?;
            expect("the observed generation", &set["status"]["observedGeneration"], &set["metadata"]["generation"])?;
            let is_current =
                |pod: &Value| pod["metadata"]["labels"]["controller-revision-hash"] == set["status"]["updateRevision"];
            let good = pods.iter().filter(|pod| is_ready(pod) && !is_terminating(pod) && is_current(pod));
            expect("pods, and those that are ready and current", (pods.len(), good.count()), (replicas, replicas))
        })
    }

    /// Waits until so many pods are ready, and they are the voters and the only members.
    pub fn settle(&self, replicas: usize) -> Result<Members> {
        self.await_pods(replicas)?;
        poll(|| {
            let members = self.members(0)?;
            let found: Vec<_> = members.iter().map(|(name, (votes, _))| (name.clone(), *votes)).collect();
            let expected = (0..replicas).map(|ordinal| (self.pod_name(ordinal), true)).collect();
            expect("the members, and whether they vote", found, expected).map(|()| members)
        })
    }

    /// Deletes pods, and kills their servers after a second. Returns when these pods are gone.
    pub fn kill(&self, ordinals: &[usize]) -> Result {
        let pods: Vec<_> = ordinals.iter().map(|ordinal| self.pod_name(*ordinal)).collect();
        self.namespace.kubectl(&format!("delete pods --grace-period=1 --timeout=240s {}", pods.join(" "))).map(drop)
    }

    /// Marks volumes for deletion, which happens once their pods are gone.
    pub fn delete_volumes(&self, ordinals: &[usize]) -> Result {
        let claims: Vec<_> = ordinals.iter().map(|ordinal| format!("data-{}", self.pod_name(*ordinal))).collect();
        self.namespace.kubectl(&format!("delete pvc --wait=false {}", claims.join(" "))).map(drop)
    }

    /// Stops a pod's server until [`Release::resume`], by giving it an image whose name is invalid.
    pub fn suspend(&self, ordinal: usize) -> Result {
        self.namespace.kubectl(&format!("set image pod/{} etcd=SUSPENDED", self.pod_name(ordinal)))?;
        poll(|| {
            let pod = self.pod(ordinal)?;
            expect("the suspended pod runs, is ready", (is_running(&pod), is_ready(&pod)), (false, false))
        })
    }

    pub fn resume(&self, ordinal: usize) -> Result {
        self.namespace.kubectl(&format!("set image pod/{} etcd={}", self.pod_name(ordinal), self.image)).map(drop)
    }

    /// Waits until a pod logs why it does not serve, with `text` in the reason or the remedy. Returns the remedy.
    pub fn await_refusal(&self, ordinal: usize, text: &str) -> Result<String> {
        poll(|| {
            let log = self.namespace.kubectl(&format!("logs {}", self.pod_name(ordinal)))?;
            let mut lines = log.lines().rev().filter_map(|line| parse(line).ok());
            let line = lines.find(|line| line["reason"].is_string() && line["remedy"].is_string()).unwrap_or_default();
            let [reason, remedy] = ["reason", "remedy"].map(|field| line[field].as_str().unwrap_or_default());
            if reason.is_empty() || !(reason.contains(text) || remedy.contains(text)) {
                return Err(format!("pod {ordinal} logs no reason or remedy with {text:?}; the last is {line}"));
            }
            println!("pod {ordinal}: {reason}: {remedy}");
            Ok(remedy.to_owned())
        })
    }

    /// Checks that these pods are unready and alive, and have never restarted.
    pub fn expect_waiting(&self, ordinals: &[usize]) -> Result {
        for ordinal in ordinals {
            let pod = self.pod(*ordinal)?;
            let restarts = &pod["status"]["containerStatuses"][0]["restartCount"];
            let found = (is_running(&pod), is_ready(&pod), restarts);
            expect(&format!("pod {ordinal} runs, is ready, has restarted"), found, (true, false, &json!(0)))?;
            self.fetch(*ordinal, "livez")?;
        }
        Ok(())
    }

    /// Gets a path of a pod's metrics port.
    pub fn fetch(&self, ordinal: usize, path: &str) -> Result<String> {
        let (namespace, pod) = (&self.namespace.name, self.pod_name(ordinal));
        self.namespace.kubectl(&format!("get --raw /api/v1/namespaces/{namespace}/pods/{pod}:2381/proxy/{path}"))
    }

    /// Runs the `kubectl patch` of the cluster record that a remedy contains.
    pub fn follow(&self, remedy: &str) -> Result {
        let patch = format!("patch configmap {}-cluster -p", self.name);
        let after = remedy.split_once(&format!("kubectl -n {} {patch} '", self.namespace.name));
        let (argument, _) =
            after.and_then(|(_, rest)| rest.split_once('\'')).ok_or_else(|| format!("no command in {remedy:?}"))?;
        run::text(self.namespace.command("kubectl", &patch).arg(argument)).map(drop)
    }
}

pub fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"]).iter().any(|one| one["type"] == "Ready" && one["status"] == "True")
}

fn is_running(pod: &Value) -> bool {
    pod["status"]["containerStatuses"][0]["state"]["running"].is_object()
}

pub fn is_terminating(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_string()
}
