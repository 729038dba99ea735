//! The chart on three workers with local volumes. The control plane and the writer have a fourth node, which nothing disturbs.

pub mod drains;
pub mod losses;
pub mod outages;

use std::collections::BTreeSet;
use std::rc::Rc;

use super::cluster::{self, Access, Cluster};
use super::lab::{Lab, Product};
use super::release::{self, Release};
use super::{expect, items, parse, poll};
use crate::pages::{Section, Terminal};
use crate::run::Result;

const GUIDE: &str = "docs/guide/kubernetes.md";
const RECOVERY: &str = "docs/guide/kubernetes-recovery.md";
const CONTROL_PLANE: &str = "m1";

/// Kubernetes evicts the pod of an unreachable node after 10 seconds, and not after five minutes.
const EARLY_EVICTION: [&str; 4] = [
    "tolerations[0].key=node.kubernetes.io/unreachable",
    "tolerations[0].operator=Exists",
    "tolerations[0].effect=NoExecute",
    "tolerations[0].tolerationSeconds=10",
];

/// Between two scenarios, there are three workers, and each has one member.
pub struct Nodes {
    /// It is dropped before the lab, which it uses.
    release: Release,
    lab: Rc<Lab>,
    product: Product,
    /// The number of the last machine that has joined.
    last_machine: usize,
    /// Machines that are switched off and have no Node object, but still have their volumes.
    retired: Vec<String>,
}

/// A pod, and where it runs.
struct Placement {
    ordinal: usize,
    pod: String,
    node: String,
    address: String,
}

impl Nodes {
    pub fn start(product: &Product) -> Result<Self> {
        let lab = Rc::new(cluster::create_lab("nodes", product)?);
        let cluster = Cluster::new(Access::Lab(lab.clone()), &product.image()?, None, None)?;
        let mut release = Release::prepare(&cluster, &EARLY_EVICTION)?;
        let namespace = &mut release.namespace;
        namespace.node = Some(CONTROL_PLANE);
        namespace.kubectl(&format!("taint node {CONTROL_PLANE} node-role.kubernetes.io/control-plane:NoSchedule"))?;
        lab.terminal(CONTROL_PLANE)
            .run(&format!("kubectl config set-context --current --namespace {}", namespace.name))?;

        let mut nodes = Self { release, lab, product: product.clone(), last_machine: 1, retired: Vec::new() };
        for _ in 0..3 {
            nodes.add_worker()?;
        }
        nodes.test(|nodes| {
            nodes.release.helm("install", "")?;
            nodes.release.settle(3)?;
            nodes.release.start_writer()
        })?;
        Ok(nodes)
    }

    /// Runs `test`. Then each member must have a node of its own, and every acknowledged write.
    pub fn test(&mut self, test: fn(&mut Self) -> Result) -> Result {
        let mut steps = || {
            test(self)?;
            self.release.settle(3)?;
            expect("nodes with a member", self.occupied()?.len(), 3)?;
            self.release.check_writes()?;
            self.compare_members()
        };
        steps().inspect_err(|why| {
            println!("{why}\n{}", self.kubectl("get nodes,pods -o wide").unwrap_or_else(|why| why));
            self.release.namespace.describe();
        })
    }

    /// The writer reads from any one member. This shows that the others have the same.
    fn compare_members(&self) -> Result {
        let read = |ordinal, flags: &str| {
            parse(&poll(|| self.release.etcdctl(ordinal, &format!("get --prefix writer/ -w json {flags}")))?)
        };
        let first = read(0, "")?;
        for ordinal in [1, 2] {
            let other = read(ordinal, &format!("--rev {}", first["header"]["revision"]))?;
            expect(&format!("pod {ordinal} has the keys of pod 0"), other["kvs"] == first["kvs"], true)?;
        }
        Ok(())
    }

    fn kubectl(&self, words: &str) -> Result<String> {
        self.release.namespace.kubectl(words)
    }

    /// A reader's shell, in which the guides' `NODE` and `db-dolmen-1` stand for those of `placement`.
    fn shell(&self, placement: &Placement) -> Terminal {
        let mut shell = self.lab.terminal(CONTROL_PLANE);
        shell.substitute("NODE", &placement.node);
        shell.substitute("db-dolmen-1", &placement.pod);
        shell
    }

    fn placement(&self, ordinal: usize) -> Result<Placement> {
        let (name, pod) = (self.release.pod_name(ordinal), self.release.pod(ordinal)?);
        let fields = pod["spec"]["nodeName"].as_str().zip(pod["status"]["podIP"].as_str());
        let (node, address) = fields.ok_or_else(|| format!("{name} has no node or no address"))?;
        Ok(Placement { ordinal, pod: name, node: node.into(), address: address.into() })
    }

    /// The three pods, the leader first.
    fn leader_and_followers(&self) -> Result<[Placement; 3]> {
        let members = self.release.settle(3)?;
        let leader = poll(|| {
            let status = parse(&self.release.etcdctl(0, "endpoint status -w json")?)?;
            let leads = |ordinal: &usize| status[0]["Status"]["leader"] == members[&self.release.pod_name(*ordinal)].1;
            (0..3).find(leads).ok_or_else(|| format!("no leader in {status}"))
        })?;
        Ok([self.placement(leader)?, self.placement((leader + 1) % 3)?, self.placement((leader + 2) % 3)?])
    }

    /// The nodes that have a member.
    fn occupied(&self) -> Result<BTreeSet<String>> {
        (0..3).map(|ordinal| Ok(self.placement(ordinal)?.node)).collect()
    }

    /// Adds a node without a member: a retired machine if there is one, or else a new one.
    fn add_worker(&mut self) -> Result {
        if let Some(machine) = self.retired.pop() {
            return self.boot(&machine);
        }
        self.last_machine += 1;
        let machine = format!("m{}", self.last_machine);
        self.lab.run(&format!("join-worker {machine}"))?;
        self.lab.install(&machine, &self.product)?;
        self.lab.terminal(&machine).run("ctr -n k8s.io images import dolmen-*-image.tar")?;
        self.await_schedulable(&machine)
    }

    fn boot(&self, machine: &str) -> Result {
        self.lab.run(&format!("up {machine}"))?;
        self.await_schedulable(machine)
    }

    /// Switches off a machine whose Node object is deleted.
    fn retire(&mut self, machine: &str) -> Result {
        self.retired.push(machine.to_owned());
        self.lab.run(&format!("kill {machine}"))
    }

    fn await_schedulable(&self, machine: &str) -> Result {
        poll(|| {
            let node = self.release.namespace.get(&format!("node {machine}"))?;
            let found = (release::is_ready(&node), items(&node["spec"]["taints"]));
            expect(&format!("{machine} is ready, and its taints"), found, (true, &[]))
        })
    }

    /// Waits until the scheduler has found no node for a pod.
    fn await_unschedulable(&self, ordinal: usize) -> Result {
        poll(|| {
            let pod = self.release.pod(ordinal)?;
            let found = items(&pod["status"]["conditions"]).iter().any(|one| one["reason"] == "Unschedulable");
            expect(&format!("pod {ordinal} is unschedulable"), found, true)
        })
    }

    /// Waits until the pod of a node that is down is stuck in its termination, and looks at it as the guide says.
    fn await_eviction(&self, down: &Placement) -> Result {
        poll(|| expect("the pod is terminating", release::is_terminating(&self.release.pod(down.ordinal)?), true))?;
        let output = self.shell(down).paste(&Section::read(RECOVERY, "A node is down")?.blocks::<1>()?[0])?;
        for shown in ["NotReady", "Terminating", "2/3"] {
            expect(&format!("the guide's commands show {shown}"), output.contains(shown), true)?;
        }
        self.release.check_writes()
    }

    /// Checks that the server of a pod whose node is cut off runs, and confirms neither a write nor a read.
    fn expect_isolated(&self, cut_off: &Placement) -> Result {
        let node = self.lab.terminal(&cut_off.node);
        let ctl = format!("dolmen ctl --endpoints {}:2379", cut_off.address);
        for call in ["put isolated yes", "get writer/1"] {
            expect(
                &format!("a member that is cut off confirms `{call}`"),
                node.run(&format!("{ctl} {call}")).is_ok(),
                false,
            )?;
        }
        poll(|| node.run(&format!("{ctl} get writer/1 --consistency s"))).map(drop)
    }

    /// Runs `work`, after which exactly these pods must have a new member.
    fn replacing(&mut self, pods: &[&Placement], work: impl FnOnce(&mut Self) -> Result) -> Result {
        let before = self.release.settle(3)?;
        work(self)?;
        let after = self.release.settle(3)?;
        let changed: BTreeSet<_> = after.keys().filter(|name| after.get(*name) != before.get(*name)).collect();
        expect("pods with a new member", changed, pods.iter().map(|placement| &placement.pod).collect())
    }
}
