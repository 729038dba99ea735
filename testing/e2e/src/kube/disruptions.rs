//! Pods that stop and keep their volumes.

use std::time::Instant;

use serde_json::json;

use super::release::{NAME, Release};
use super::{allow_time, expect, expect_refusal, poll};
use crate::run::Result;

/// Evicts pods as `kubectl drain` does.
pub fn drain(release: &mut Release) -> Result {
    let (members, namespace) = (release.settle(3)?, &release.namespace);
    let evict = |ordinal| {
        let pod = release.pod_name(ordinal);
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        namespace.write("eviction.json", &eviction.to_string())?;
        namespace.kubectl(&format!(
            "create --raw /api/v1/namespaces/{}/pods/{pod}/eviction -f eviction.json",
            namespace.name
        ))
    };
    release.without_failed_calls(|| {
        poll(|| evict(0))?;
        expect_refusal("a second eviction", evict(1), "disruption budget")?;
        // Failure 2.
        expect("the members after an eviction", release.settle(3)?, members)
    })
}

/// Failure 10: the controller stops pod 2 although pod 0 is down, and the quorum must survive that.
pub fn sick_rollout(release: &mut Release) -> Result {
    let members = release.settle(3)?;
    release.suspend(0)?;
    release.without_failed_calls(|| {
        release.helm("upgrade", "--set replicas=3,podAnnotations.rollout=sick")?;
        allow_time();
        release.resume(0)?;
        release.await_pods(3)
    })?;
    expect("the members after the rollout", release.settle(3)?, members)
}

/// Failure 3: all pods are killed at once, and then all are deleted with their grace period.
pub fn restart_all(release: &mut Release) -> Result {
    let members = release.settle(3)?;
    release.kill(&[0, 1, 2])?;
    expect("the members after all were killed", &release.settle(3)?, &members)?;
    release.check_writes()?;
    let begin = Instant::now();
    release.namespace.kubectl(&format!("delete pods --wait=false {NAME}-0 {NAME}-1 {NAME}-2"))?;
    expect("the members after all were deleted", &release.settle(3)?, &members)?;
    println!("all pods were ready {} s after their deletion", begin.elapsed().as_secs());
    Ok(())
}
