//! Nodes that are cut off from the network, and come back with their members.

use std::thread;

use super::{Nodes, drains};
use crate::kube::{expect, poll, release};
use crate::run::Result;

/// The leader's node is away until its pod is evicted. Meanwhile, no other node can be drained.
pub fn cut_off(nodes: &mut Nodes) -> Result {
    let [leader, follower, _] = nodes.leader_and_followers()?;
    nodes.replacing(&[], |nodes| {
        nodes.lab.run(&format!("disconnect {}", leader.node))?;
        nodes.expect_isolated(&leader)?;
        nodes.await_eviction(&leader)?;
        let before = nodes.release.pod(follower.ordinal)?;
        drains::expect_blocked(nodes, &follower)?;
        let after = nodes.release.pod(follower.ordinal)?;
        let found = (&after["metadata"]["uid"], release::is_terminating(&after));
        expect("the other pod, and whether it is terminating", found, (&before["metadata"]["uid"], false))?;
        nodes.lab.run(&format!("connect {}", leader.node))?;
        nodes.await_schedulable(&leader.node)
    })
}

/// The leader's node is drained before Kubernetes notices that another is cut off. The budget allows that, so the evicted
/// member has to keep the quorum itself.
pub fn unnoticed(nodes: &mut Nodes) -> Result {
    let ([drain, uncordon], [leader, follower, _]) = (drains::commands()?, nodes.leader_and_followers()?);
    nodes.replacing(&[], |nodes| {
        let shell = nodes.shell(&leader);
        nodes.lab.run(&format!("disconnect {}", follower.node))?;
        thread::scope(|scope| {
            let draining = scope.spawn(|| shell.follow(&drain));
            poll(|| {
                let log = nodes.kubectl(&format!("logs {}", leader.pod))?;
                expect("the evicted member delays its exit", log.contains("delays its exit"), true)
            })?;
            nodes.release.writer.await_write(&nodes.release.namespace)?;
            expect("the drain has ended while the quorum needs its member", draining.is_finished(), false)?;
            nodes.lab.run(&format!("connect {}", follower.node))?;
            drains::output(draining)
        })?;
        nodes.release.check_writes()?;
        shell.follow(&uncordon)?;
        nodes.await_schedulable(&follower.node)
    })
}

/// The pod of the node that is cut off is deleted by force. When the node returns, it has two pods for one volume.
pub fn forced(nodes: &mut Nodes) -> Result {
    let [leader, ..] = nodes.leader_and_followers()?;
    nodes.replacing(&[], |nodes| {
        nodes.lab.run(&format!("disconnect {}", leader.node))?;
        nodes.kubectl(&format!("delete pod {} --force", leader.pod))?;
        poll(|| {
            expect("the new pod", nodes.release.pod(leader.ordinal)?["status"]["phase"].as_str(), Some("Pending"))
        })?;
        nodes.release.check_writes()?;
        nodes.lab.run(&format!("connect {}", leader.node))?;
        nodes.await_schedulable(&leader.node)
    })
}
