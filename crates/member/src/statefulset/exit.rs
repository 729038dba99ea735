//! The end of a pod's member: the delay after SIGTERM, and the cases in which the process starts again.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use dolmen_host::start_failure::Reason;
use dolmen_node::Handle;
use dolmen_statefulset::exit::{self, Exit};

use super::Pod;
use super::messages::{self, CANNOT_START, Notices};
use crate::process::failure::Failure;

/// How long a stopping member keeps serving at least, so that Kubernetes Services drop its address, and other stopping
/// members see its report.
const DRAIN: Duration = Duration::from_secs(3);
const INTERVAL: Duration = Duration::from_millis(500);
/// How long the API must deny access before the StatefulSet counts as deleted.
const DENIAL: Duration = Duration::from_secs(15);
/// How long a pod that cannot start stays up before it tries again.
const RETRY: Duration = Duration::from_secs(30);

/// Why a member has to start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// The member was removed, and restarts as an empty pod.
    Removed,
    /// The member is being rescued, and restarts as the only member.
    Rescue,
    /// The member restarts, and waits until the cluster record names its cluster.
    Refuse,
}

/// Returns when the member may exit after SIGTERM.
pub async fn delay(pod: &Pod, node: &Handle) {
    pod.is_stopping.store(true, Relaxed);
    if tokio::time::timeout(pod.set.stop_timeout, wait(pod, node)).await.is_err() {
        tracing::warn!(timeout = ?pod.set.stop_timeout, "stopping although the cluster still needs this member");
    }
    pod.is_exiting.store(true, Relaxed);
}

async fn wait(pod: &Pod, node: &Handle) {
    let mut allowed_at = Instant::now();
    let mut replicas = async || match pod.api.replicas().await {
        // An uninstallation deletes the right to read the StatefulSet along with it.
        Err(error) if error.is_denied() => (allowed_at.elapsed() >= DENIAL).then_some(0),
        answer => {
            allowed_at = Instant::now();
            answer.map_or_else(|error| error.is_not_found().then_some(0), Some)
        }
    };
    let drained = tokio::time::sleep(DRAIN);
    if replicas().await == Some(0) {
        return;
    }
    drained.await;
    let mut logged = Exit::Now;
    loop {
        let replicas = replicas().await;
        let reports = pod.ask(pod.roster(node).pods()).await.reports;
        let exit = exit::decide(&pod.view(node), replicas, &reports);
        let until = match exit {
            Exit::Now => return,
            Exit::AfterRemoval => "the leader has removed it",
            Exit::AfterQuorum => "the others have a quorum without it",
        };
        if std::mem::replace(&mut logged, exit) != exit {
            tracing::info!(until, "this member delays its exit");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Prepares the volume of a stopped member for its next start.
///
/// # Errors
/// The disk fails.
pub fn prepare(pod: &Pod, restart: Restart) -> Result<(), Failure> {
    match restart {
        Restart::Removed => {
            let path = pod.volume.set_aside()?;
            tracing::info!(path = %path.display(), "this member was removed; its data was set aside");
        }
        Restart::Rescue => {
            tracing::warn!("this member continues alone, as the operator has asked");
            let volume = &pod.volume;
            dolmen_datadir::survivor_on(&volume.disk, &volume.data_dir, Some(&volume.layout.wal))
                .and_then(|member| member.rescue(&*volume.disk, dolmen_datadir::Counters::default()))
                .map_err(|error| Failure::new(Reason::DataDirectory, dolmen_types::error_chain(&error)))?;
        }
        Restart::Refuse => {}
    }
    Ok(())
}

/// Returns when a restart makes sense. A pod that was scaled away will get SIGTERM, which a starting process could miss.
pub async fn until_wanted(pod: &Pod) {
    let until = Instant::now() + RETRY;
    while Instant::now() < until && pod.api.replicas().await.is_ok_and(|replicas| pod.set.ordinal >= replicas) {
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reports a failed start, and returns when it is time to try again. A pod that exited would only hide the reason behind a
/// crash loop.
pub async fn pause_after(pod: &Pod, failure: &Failure) {
    let (reason, remedy) = messages::failed(&pod.set, failure);
    Notices::new(CANNOT_START).log_now(reason, remedy);
    tokio::time::sleep(RETRY).await;
}

/// Replaces this process by a new one with the same arguments, without the kubelet's back-off. Returns only on failure.
pub fn restart() -> Failure {
    crate::logging::flush();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).exec(),
        Err(error) => error,
    };
    Failure::new(Reason::Restart, error.to_string())
}
