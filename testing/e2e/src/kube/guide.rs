//! The chart's guide to recovery, in a lab.

use serde_json::{Value, json};

use super::lab::Lab;
use super::release::{NAME, Release};
use super::{Cluster, allow_time, backups, expect, items, parse, poll, word_after};
use crate::pages::{Block, Section, Terminal};
use crate::run::Result;

const PAGE: &str = "docs/guide/kubernetes-recovery.md";
const BACKUPS: &str = "--set backup.claimName=backups,backup.rpo=1s";

/// A release, a shell in its namespace, and the keys that it must have.
struct Reader<'a> {
    lab: &'a Lab,
    release: Release,
    shell: Terminal,
    keys: Vec<String>,
}

impl<'a> Reader<'a> {
    /// Creates the namespace, and installs nothing.
    fn new(cluster: &Cluster, lab: &'a Lab) -> Result<Self> {
        let (release, mut shell) = (Release::prepare(cluster, &[])?, lab.terminal("m1"));
        let namespace = &release.namespace.name;
        shell.run(&format!("export KUBECONFIG=$HOME/{namespace} && cp .kube/config $KUBECONFIG"))?;
        shell.run(&format!("kubectl config set-context --current --namespace {namespace}"))?;
        shell.substitute("registry.example.org/dolmen/etcd", &cluster.repository);
        Ok(Self { lab, release, shell, keys: Vec::new() })
    }

    /// Runs `test`, and checks the keys before and after a reboot of the node.
    fn test(&mut self, test: impl FnOnce(&mut Self) -> Result) -> Result {
        test(self).and_then(|()| self.reboot()).inspect_err(|why| {
            println!("{why}");
            self.release.namespace.describe();
        })
    }

    fn reboot(&mut self) -> Result {
        self.check_keys()?;
        let before = self.release.containers()?;
        self.lab.run("reboot m1")?;
        poll(|| {
            let old = self.release.containers()?.iter().filter(|container| before.contains(container)).count();
            expect("servers from before the reboot", old, 0)
        })?;
        self.check_keys().map(drop)
    }

    /// Checks that each member has exactly the expected keys. Adds one, and returns its revision.
    fn check_keys(&mut self) -> Result<u64> {
        self.release.settle(3)?;
        for ordinal in 0..3 {
            let found = poll(|| self.release.etcdctl(ordinal, "get --prefix key/"))?;
            expect(&format!("the keys of pod {ordinal}"), found, self.keys.concat())?;
        }
        println!("each member has the {} keys", self.keys.len());
        let pair = format!("key/{:03}\n{}\n", self.keys.len(), jiff::Timestamp::now());
        let response = parse(&self.release.etcdctl(0, &format!("put {pair} -w json"))?)?;
        self.keys.push(pair);
        response["header"]["revision"].as_u64().ok_or_else(|| format!("no revision in {response}"))
    }

    fn install_with_backups(&mut self, more: &str) -> Result {
        backups::create_claim(&self.release.namespace)?;
        self.release.helm("install", &format!("{BACKUPS} {more}"))?;
        self.check_keys()?;
        poll(|| self.release.etcdctl(0, "backup now")).map(drop)
    }

    fn lose(&self, ordinals: &[usize]) -> Result {
        self.release.delete_volumes(ordinals)?;
        self.release.kill(ordinals)
    }
}

/// Finds a member's id in the logs, as the page says, and runs `patch` with it.
pub fn rescue(shell: &mut Terminal, patch: &Block) -> Result {
    let [logs] = Section::read(PAGE, "Recover on Kubernetes")?.blocks::<1>()?[0].steps()?;
    let id = poll(|| {
        let remedies = shell.run(&logs.command)?.replace(r#"\""#, " ");
        word_after(&remedies, "rescue : ").map(str::to_owned)
    })?;
    shell.substitute("MEMBER_ID", &id);
    shell.paste(patch).map(drop)
}

/// The installation and a drain, and then the loss of all volumes, of one and of two, without backups.
pub fn volumes(cluster: &Cluster, lab: &Lab) -> Result {
    Reader::new(cluster, lab)?.test(|reader| {
        reader.shell.paste(&Section::read("docs/guide/kubernetes.md", "Install and connect")?.blocks::<1>()?[0])?;
        reader.check_keys()?;
        drain(reader)?;

        reader.lose(&[0, 1, 2])?;
        reader.release.await_refusal(0, "all volumes")?;
        reader.shell.paste(&Section::read(PAGE, "All volumes are lost")?.blocks::<1>()?[0])?;
        reader.keys.clear();
        reader.check_keys()?;

        let before = reader.release.members(0)?;
        reader.shell.paste(&Section::read(PAGE, "One volume is lost")?.blocks::<1>()?[0])?;
        reader.check_keys()?;
        expect("the members are the same on a new volume", reader.release.members(0)? == before, false)?;

        // After a linearizable read, the survivor has all writes.
        reader.release.etcdctl(2, "get key/000")?;
        reader.lose(&[0, 1])?;
        rescue(&mut reader.shell, &Section::read(PAGE, "Most volumes are lost")?.blocks::<1>()?[0])
    })
}

/// The lab's one node has all pods, so the drain is limited to one of them.
fn drain(reader: &mut Reader<'_>) -> Result {
    let pod = reader.release.pod_name(1);
    reader.release.namespace.kubectl(&format!("label pod {pod} drained=yes"))?;
    let before = reader.release.containers()?;
    reader.shell.substitute("drain NODE", "drain m1 --pod-selector drained=yes");
    reader.shell.substitute("NODE", "m1");
    reader.shell.paste(&Section::read("docs/guide/kubernetes.md", "Drain a node")?.blocks::<1>()?[0])?;
    reader.check_keys()?;
    expect("the servers are the same after the drain", reader.release.containers()? == before, false)
}

/// The latest state after the loss of all volumes, and an earlier one in place of a running cluster's data.
pub fn restore(cluster: &Cluster, lab: &Lab) -> Result {
    let section = Section::read(PAGE, "Restore a backup")?;
    let [save, plan, choose, replace, reset] = section.blocks()?;
    Reader::new(cluster, lab)?.test(|reader| {
        reader.install_with_backups("")?;
        reader.check_keys()?;
        allow_time();
        reader.lose(&[0, 1, 2])?;
        reader.release.await_refusal(0, "--restore-from is not set")?;
        reader.shell.substitute(" --at rev:42", "");
        reader.shell.substitute(",restore.to=rev:42", ",restore.to=");
        [plan, choose, replace].iter().try_for_each(|block| reader.shell.paste(block).map(drop))?;
        reader.check_keys()?;

        poll(|| reader.release.etcdctl(0, "backup now"))?;
        let revision = reader.check_keys()?;
        reader.release.etcdctl(0, "put key/000 damaged")?;
        reader.release.etcdctl(0, "put key/unwanted yes")?;
        allow_time();
        reader.shell.paste(save)?;
        reader.shell.substitute(" --at rev:42", &format!(" --at rev:{revision}"));
        reader.shell.substitute(",restore.to=rev:42", &format!(",restore.to=rev:{revision}"));
        reader.shell.paste(plan)?;
        let notes = reader.shell.paste(choose)?;
        expect("Helm says that nothing is restored yet", notes.contains("restores nothing"), true)?;
        reader.shell.paste(replace)?;
        reader.check_keys()?;
        reader.shell.paste(reset)?;
        let set = reader.release.namespace.get(&format!("statefulset {NAME}"))?;
        let flags = items(&set["spec"]["template"]["spec"]["containers"][0]["args"]);
        expect("the next loss restores the latest", flags.contains(&json!("--restore-from=/backups/db-dolmen")), true)
    })
}

/// A copy of the namespace becomes a cluster of its own, and the original does not change.
pub fn copy(cluster: &Cluster, lab: &Lab) -> Result {
    let section = Section::read(PAGE, "The namespace is a copy")?;
    let [records, rules, repository, patch, ca] = section.blocks()?;
    let mut original = Reader::new(cluster, lab)?;
    for kind in ["PrometheusRule", "ServiceMonitor"] {
        original.release.namespace.apply(&monitoring_type(kind))?;
    }
    original.shell.run("kubectl wait --for condition=Established crd --all")?;
    original.install_with_backups("--set monitoring.serviceMonitor=true,monitoring.rules=true")?;
    let members = original.release.members(0)?;
    Reader::new(cluster, lab)?.test(|copy| {
        copy_namespace(&original, copy)?;
        copy.keys.clone_from(&original.keys);
        copy.release.await_refusal(0, "the volume has the peer URL")?;
        original.check_keys()?;
        original.shell.substitute("-n copy", &format!("-n {}", copy.release.namespace.name));
        copy.shell.substitute("-n copy", &format!("-n {}", copy.release.namespace.name));
        original.shell.run("export KUBE_EDITOR='sed -i s,=/backups/db-dolmen,=/backups/copy,'")?;
        [records, rules, repository].iter().try_for_each(|block| original.shell.paste(block).map(drop))?;
        rescue(&mut copy.shell, patch)?;
        original.shell.paste(ca).map(drop)
    })?;
    original.check_keys()?;
    expect("the original's members", original.release.members(0)?, members)
}

/// A type of the Prometheus Operator, without its schema.
fn monitoring_type(kind: &str) -> Value {
    let (group, plural) = ("monitoring.coreos.com", format!("{}s", kind.to_lowercase()));
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}

/// Copies volumes and objects, as a backup tool for Kubernetes does.
fn copy_namespace(original: &Reader<'_>, copy: &Reader<'_>) -> Result {
    let (from, to) = (&original.release.namespace, &copy.release.namespace);
    let kinds = "pvc,configmaps,secrets,serviceaccounts,roles,rolebindings,prometheusrules,statefulsets";
    let mut objects = items(&from.get(kinds)?["items"]).to_vec();
    objects.push(from.get(&format!("service {NAME}-headless"))?);
    original.release.scale(0)?;
    original.release.await_pods(0)?;
    for mut object in objects {
        object["metadata"] = json!({"name": object["metadata"]["name"], "labels": object["metadata"]["labels"]});
        if object["kind"] == "RoleBinding" {
            object["subjects"][0]["namespace"] = json!(to.name);
        }
        if let Some(number) = object["spec"]["volumeName"].as_str().and_then(|name| name.strip_prefix("local-")) {
            copy.shell.run(&format!("cp -a /var/lib/volumes/{number}{{,-copy}}"))?;
            copy.shell.run(&format!("sed s/NUMBER/{number}-copy/ /opt/lab/volume.yaml | kubectl create -f -"))?;
            object["spec"]["volumeName"] = json!(format!("local-{number}-copy"));
        }
        to.apply(&object)?;
    }
    original.release.scale(3)
}
