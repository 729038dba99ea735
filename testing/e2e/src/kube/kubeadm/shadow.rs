//! Dolmen beside kubeadm's unchanged etcd.

use super::{ControlPlane, prepare};
use crate::kube::{expect, poll, word_after};
use crate::pages::{Example, Section, Terminal};
use crate::run::{self, Result};

const PAGE: &str = "docs/guide/shadow.md";
const LEARNER_PAGE: &str = "docs/guide/shadow-learner.md";

/// The README's commands, and then the guide's, all in a shell without variables.
pub fn readme(plane: &mut ControlPlane) -> Result {
    let readme = Section::read("README.md", "Use it on your etcd")?;
    let [_install, doctor, from_revisions] = Section::read("README.md", "Install it")?.blocks::<1>()?[0].steps()?;
    let [shadow] = readme.blocks::<3>()?[2].steps()?;
    let from_snapshot = from_revisions.with_flags(readme.span("--from")?);
    let [undo, status, console] = Section::read(PAGE, "Use it")?.blocks::<1>()?[0].steps()?;
    let [report] = Section::read(PAGE, "Read the report")?.blocks::<1>()?[0].steps()?;
    let mut node = plane.lab.terminal("m1");
    // The shell is root's.
    node.substitute("sudo ", "");
    node.follow(&doctor)?;
    delete_and_undo(plane, &node, &from_revisions)?;
    plane.first().run("dolmen ctl snapshot save snapshot.db")?;
    delete_and_undo(plane, &node, &from_snapshot)?;

    // The line break ends the command's comment.
    let start = format!("{{ exec {}\n}} &>>shadow.log & shadow_pid=$!", shadow.command);
    node.run(&start)?;
    await_report(&node, &report)?;
    plane.add_object()?;
    delete_and_undo(plane, &node, &undo)?;
    node.follow(&status)?;
    node.run(&format!("{} &>console.log &", console.command))?;
    poll(|| node.run("cat console.log && grep -q :12379 console.log"))?;

    plane.reboot()?;
    node.run(&start)?;
    await_report(&node, &report)?;
    node.run("kill $shadow_pid && tail --pid $shadow_pid -f /dev/null")?;
    node.run("rm snapshot.db && dolmen backup --repo /var/backups/etcd export latest snapshot.db")?;
    delete_and_undo(plane, &node, &from_snapshot)?;
    node.run("rm -r /var/backups/etcd").map(drop)
}

/// The `StatefulSet`, by the commands at the top of its file.
pub fn stateful_set(plane: &mut ControlPlane) -> Result {
    let file = run::read(&run::root().join("deploy/kubernetes/shadow.yaml"))?;
    let script: String = file.split_inclusive('\n').filter_map(|line| line.strip_prefix("#   ")).collect();
    let script = script.replace("\\\n", "");
    let [secret, apply, report] = script.lines().collect::<Vec<_>>()[..] else {
        return Err(format!("the test expects three commands in:\n{script}"));
    };
    plane.first().run("cp $ETCDCTL_CACERT deploy/kubernetes/shadow.yaml .")?;
    plane.first().run("cp $ETCDCTL_CERT tls.crt && cp $ETCDCTL_KEY tls.key")?;
    let mut node = plane.lab.terminal("m1");
    let endpoints = plane.list(",", |number| format!("https://10.0.0.{number}:2379"));
    node.substitute(word_after(secret, "endpoints=")?, &endpoints);
    node.run(secret)?;
    node.run(apply)?;
    poll(|| node.run(report))?;
    plane.reboot()?;
    print!("{}", poll(|| node.run(report))?);
    let get = "kubectl -n kube-system exec dolmen-shadow-0 -- etcdctl --endpoints=https://127.0.0.1:12379 \
               --insecure-skip-tls-verify get --prefix /registry/configmaps/shop/order- --keys-only";
    expect("the objects in the shadow", node.run(get)?.matches("/order-").count(), plane.objects.len())?;
    node.run("kubectl -n kube-system delete --cascade=foreground -f shadow.yaml").map(drop)
}

/// The static pod.
pub fn learner(plane: &mut ControlPlane) -> Result {
    let start = Section::read(LEARNER_PAGE, "Start it")?;
    let folders = format!("{} {}", start.span("/var/lib/")?, start.span("/var/backups/")?);
    let manifests = start.span("/etc/kubernetes/")?;
    let [report, undo] = start.blocks::<2>()?[1].steps()?;
    let node = prepare(&plane.lab, "m1")?;
    node.run(&format!("mkdir -m 700 {folders} && cp deploy/kubeadm/shadow.yaml {manifests}"))?;
    await_report(&node, &report)?;
    plane.add_object()?;
    delete_and_undo(plane, &node, &undo)?;
    plane.reboot()?;
    await_report(&node, &report)?;

    let members = || plane.first().run("dolmen ctl member list").map(|list| list.lines().count());
    expect("the members with the learner", members()?, plane.nodes.len() + 1)?;
    plane.first().paste(&Section::read(LEARNER_PAGE, "Remove it")?.blocks::<1>()?[0])?;
    node.run(&format!("rm {manifests}/shadow.yaml"))?;
    node.run("kubectl -n kube-system wait --for delete pod/dolmen-shadow-m1 --timeout 4m")?;
    node.run(&format!("rm -r {folders}"))?;
    expect("the members after its removal", members()?, plane.nodes.len())
}

/// Waits until the shadow follows etcd.
fn await_report(node: &Terminal, report: &Example) -> Result {
    print!("{}", poll(|| node.run(&report.command))?);
    Ok(())
}

/// Without a terminal, `undo` prints a plan, which is then applied by its hash.
fn delete_and_undo(plane: &mut ControlPlane, node: &Terminal, undo: &Example) -> Result {
    node.run("kubectl delete namespace shop --timeout 4m")?;
    let plan = node.follow(undo)?;
    let command = undo.command.split('#').next().unwrap_or_default();
    print!("{}", node.run(&format!("{command} --apply --plan-hash {}", word_after(&plan, "--plan-hash ")?))?);
    plane.check_data()
}
