//! Nodes that are drained, for a while or for good.

use std::thread::{self, ScopedJoinHandle};

use super::{GUIDE, Nodes, Placement};
use crate::kube::{allow_time, expect, poll, release};
use crate::pages::{Example, Section};
use crate::run::Result;

/// The guide's commands to drain a node, and to uncordon it.
pub(super) fn commands() -> Result<[Example; 2]> {
    Section::read(GUIDE, "Drain a node")?.blocks::<1>()?[0].steps()
}

/// The output of a drain that runs in the background.
pub(super) fn output(drain: ScopedJoinHandle<'_, Result<String>>) -> Result<String> {
    drain.join().map_err(|_| "the thread of a drain has panicked")?
}

/// Checks that the disruption budget holds up the drain of a node, and uncordons it.
pub(super) fn expect_blocked(nodes: &Nodes, placement: &Placement) -> Result {
    let ([drain, uncordon], shell) = (commands()?, nodes.shell(placement));
    let output = shell.follow_to(1, &drain.with_flags("--timeout 30s"))?;
    expect("the drain names the budget", output.contains("disruption budget"), true)?;
    shell.follow(&uncordon).map(drop)
}

/// Each node in turn, the leader's first. No call of the writer fails.
pub fn in_turn(nodes: &mut Nodes) -> Result {
    let ([drain, uncordon], placements) = (commands()?, nodes.leader_and_followers()?);
    nodes.replacing(&[], |nodes| {
        nodes.release.without_failed_calls(|| {
            for placement in &placements {
                let shell = nodes.shell(placement);
                shell.follow(&drain)?;
                nodes.await_unschedulable(placement.ordinal)?;
                nodes.release.check_writes()?;
                shell.follow(&uncordon)?;
                nodes.release.settle(3)?;
                expect("the node after its drain", &nodes.placement(placement.ordinal)?.node, &placement.node)?;
            }
            Ok(())
        })
    })
}

/// The leader's node and another at the same time. One drain waits until the member of the other is back.
pub fn together(nodes: &mut Nodes) -> Result {
    let [leader, follower, _] = nodes.leader_and_followers()?;
    nodes.replacing(&[], |nodes| nodes.release.without_failed_calls(|| drain_both(nodes, [&leader, &follower])))
}

fn drain_both(nodes: &Nodes, placements: [&Placement; 2]) -> Result {
    let [drain, uncordon] = &commands()?;
    let shells = placements.map(|placement| nodes.shell(placement));
    thread::scope(|scope| {
        let drains = shells.each_ref().map(|shell| scope.spawn(move || shell.follow(drain)));
        let first = poll(|| drains.iter().position(ScopedJoinHandle::is_finished).ok_or("no drain has ended".into()))?;
        let second = 1 - first;
        nodes.await_unschedulable(placements[first].ordinal)?;
        allow_time();
        let spared = nodes.release.pod(placements[second].ordinal)?;
        let found = (drains[second].is_finished(), release::is_terminating(&spared), release::is_ready(&spared));
        expect("the second drain has ended, its pod is terminating, is ready", found, (false, false, true))?;
        nodes.release.check_writes()?;

        shells[first].follow(uncordon)?;
        let outputs = drains.into_iter().map(output).collect::<Result<Vec<_>>>()?;
        expect("the second drain names the budget", outputs[second].contains("disruption budget"), true)?;
        let returned = nodes.release.pod(placements[first].ordinal)?;
        expect("the first pod is ready when the second drain ends", release::is_ready(&returned), true)?;
        shells[second].follow(uncordon).map(drop)
    })
}

/// With `antiAffinity=required`, the leader's node is drained for good. Its member waits for a node of its own.
pub fn for_good(nodes: &mut Nodes) -> Result {
    let [drain, _] = commands()?;
    let [cordon, claim, pod, status] =
        Section::read(GUIDE, "Move a member to another node")?.blocks::<1>()?[0].steps()?;
    nodes.release.helm("upgrade", "--set antiAffinity=required")?;
    let [leader, ..] = nodes.leader_and_followers()?;
    nodes.replacing(&[&leader], |nodes| {
        let shell = nodes.shell(&leader);
        for step in [drain, cordon, claim, pod] {
            shell.follow(&step)?;
        }
        allow_time();
        nodes.await_unschedulable(leader.ordinal)?;
        nodes.add_worker()?;
        shell.follow(&status)?;
        nodes.kubectl(&format!("delete node {}", leader.node))?;
        nodes.retire(&leader.node)
    })
}
