//! Nodes that are given up, together with their volumes.

use super::{GUIDE, Nodes, Placement, RECOVERY, drains};
use crate::kube::{allow_time, expect, guide, items, poll};
use crate::pages::{Example, Section};
use crate::run::Result;

/// Follows the guide for a lost node, and returns its last command, which waits until all pods are ready.
fn give_up(nodes: &Nodes, lost: &Placement) -> Result<Example> {
    let (section, shell) = (Section::read(RECOVERY, "A node is lost")?, nodes.shell(lost));
    let [node, volume] = section.blocks()?;
    let [claim, pod, status] = volume.steps()?;
    shell.paste(node)?;
    shell.follow(&claim)?;
    shell.follow(&pod)?;
    Ok(status)
}

fn replace(nodes: &Nodes, lost: &Placement) -> Result {
    nodes.shell(lost).follow(&give_up(nodes, lost)?).map(drop)
}

/// Looks for remedies as the guide says, and checks that there is one with `text`.
fn find_remedy(nodes: &Nodes, lost: &Placement, text: &str) -> Result {
    let [logs] = Section::read(RECOVERY, "Recover on Kubernetes")?.blocks::<1>()?[0].steps()?;
    let remedies = nodes.shell(lost).run(&logs.command)?;
    let line =
        remedies.lines().find(|line| line.contains(text)).ok_or_else(|| format!("no {text:?} in:\n{remedies}"))?;
    println!("{line}");
    Ok(())
}

/// The leader's node is switched off, and never returns.
pub fn one(nodes: &mut Nodes) -> Result {
    let [leader, ..] = nodes.leader_and_followers()?;
    nodes.replacing(&[&leader], |nodes| {
        nodes.lab.run(&format!("kill {}", leader.node))?;
        nodes.await_eviction(&leader)?;
        nodes.add_worker()?;
        replace(nodes, &leader)
    })
}

/// The leader's node is given up without a new one, so two members share a node. Then it boots again, and the guide's
/// move separates them. The pod gets its old volume, with the data of the member that was removed.
pub fn returns(nodes: &mut Nodes) -> Result {
    let [leader, ..] = nodes.leader_and_followers()?;
    let old_volume = volume(nodes, &leader)?;
    nodes.replacing(&[&leader], |nodes| {
        nodes.lab.run(&format!("kill {}", leader.node))?;
        replace(nodes, &leader)
    })?;
    expect("nodes with a member", nodes.occupied()?.len(), 2)?;
    nodes.release.check_writes()?;
    nodes.replacing(&[], |nodes| drains::expect_blocked(nodes, &nodes.placement(leader.ordinal)?))?;

    nodes.boot(&leader.node)?;
    let claim = format!(r#"{{"name":"data-{}","uid":null,"resourceVersion":null}}"#, leader.pod);
    nodes.kubectl(&format!(r#"patch pv {old_volume} -p {{"spec":{{"claimRef":{claim}}}}}"#))?;
    let section = Section::read(GUIDE, "Move a member to another node")?;
    let shared = nodes.placement(leader.ordinal)?;
    nodes.replacing(&[&shared], |nodes| {
        let shell = nodes.shell(&shared);
        shell.paste(&section.blocks::<1>()?[0])?;
        shell.run(section.span("kubectl uncordon")?).map(drop)
    })?;
    expect("the volume after the move", volume(nodes, &leader)?, old_volume)?;
    let log = nodes.kubectl(&format!("logs {}", leader.pod))?;
    expect("the old data was set aside", log.contains("its data was set aside"), true)
}

fn volume(nodes: &Nodes, placement: &Placement) -> Result<String> {
    nodes.kubectl(&format!("get pvc data-{} -o jsonpath={{.spec.volumeName}}", placement.pod))
}

/// The leader's node is given up while it is only cut off. Its server still runs when the network returns.
pub fn reconnects(nodes: &mut Nodes) -> Result {
    let [leader, ..] = nodes.leader_and_followers()?;
    nodes.replacing(&[&leader], |nodes| {
        nodes.lab.run(&format!("disconnect {}", leader.node))?;
        nodes.add_worker()?;
        replace(nodes, &leader)
    })?;
    nodes.expect_isolated(&leader)?;
    nodes.replacing(&[], |nodes| {
        nodes.release.without_failed_calls(|| {
            nodes.lab.run(&format!("connect {}", leader.node))?;
            let node = nodes.lab.terminal(&leader.node);
            poll(|| expect("the search for the old server", node.attempt("pgrep -x etcd")?, (1, String::new())))
        })
    })?;
    nodes.retire(&leader.node)
}

/// A follower's node is given up although only its kubelet hangs. The leader names the pod that must be stopped.
pub fn follower_without_kubelet(nodes: &mut Nodes) -> Result {
    let [_, follower, _] = nodes.leader_and_followers()?;
    without_kubelet(nodes, &follower, &format!("two pods run as {}", follower.pod))
}

/// The same for the leader's node. Its log is out of reach, so the new pod has to name the cause.
pub fn leader_without_kubelet(nodes: &mut Nodes) -> Result {
    let [leader, ..] = nodes.leader_and_followers()?;
    without_kubelet(nodes, &leader, "a leader that is none of them")
}

fn without_kubelet(nodes: &mut Nodes, lost: &Placement, reason: &str) -> Result {
    nodes.replacing(&[lost], |nodes| {
        nodes.add_worker()?;
        let node = nodes.lab.terminal(&lost.node);
        node.run("kill -STOP $(</run/kubelet.pid)")?;
        let status = give_up(nodes, lost)?;
        poll(|| find_remedy(nodes, lost, reason))?;
        poll(|| node.run(&format!("grep -q 'answers 401.*stop this server' /var/log/containers/{}_*", lost.pod)))?;
        nodes.release.expect_waiting(&[lost.ordinal])?;
        nodes.release.check_writes()?;
        nodes.retire(&lost.node)?;
        nodes.shell(lost).follow(&status).map(drop)
    })
}

/// Both followers' nodes are lost. The leader has every acknowledged write, so its rescue may lose none.
pub fn two(nodes: &mut Nodes) -> Result {
    let [_, first, second] = nodes.leader_and_followers()?;
    nodes.replacing(&[&first, &second], |nodes| {
        nodes.lab.run(&format!("kill {} {}", first.node, second.node))?;
        // The guide's search must get past the two pods that are out of reach, and past the survivor's other lines.
        poll(|| find_remedy(nodes, &first, "do not answer"))?;
        allow_time();
        find_remedy(nodes, &first, "do not answer")?;
        for lost in [&first, &second] {
            nodes.add_worker()?;
            give_up(nodes, lost)?;
        }
        nodes.retired.extend([first.node.clone(), second.node.clone()]);
        poll(|| {
            let pods = nodes.release.namespace.get("pods --field-selector status.phase=Running")?;
            expect("running pods, with the writer", items(&pods["items"]).len(), 4)
        })?;
        guide::rescue(&mut nodes.shell(&first), &Section::read(RECOVERY, "Most volumes are lost")?.blocks::<1>()?[0])
    })
}
