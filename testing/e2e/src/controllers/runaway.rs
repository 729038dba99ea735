//! A writer fills a quota of 64 MB. Only its own writes may fail, no Lease renewal may, and `kubectl` alone must bring the
//! cluster back.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::run::Result;
use crate::wait;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const OBJECT_BYTES: usize = 200_000;
/// Number of objects for each call of `kubectl`.
const BATCH: usize = 20;
/// This many batches are more than the quota and its reserve, even with some compactions.
const MAX_BATCHES: usize = 100;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// Space comes back a minute after a deletion, and deleting may need several rounds.
const RECOVERY: Duration = Duration::from_secs(1200);

pub struct Runaway {
    pub name: &'static str,
    kind: &'static str,
    /// Whether it writes one object again and again.
    updates: bool,
    /// One in so many objects has a finalizer.
    finalizer_every: usize,
    /// What the refusal must name.
    restricted: &'static str,
}

const CREATIONS: Runaway = Runaway {
    name: "runaway-creations",
    kind: "ConfigMap",
    updates: false,
    finalizer_every: 100,
    restricted: "the prefix /registry/configmaps/leak/",
};

pub const RUNAWAYS: &[Runaway] = &[
    CREATIONS,
    Runaway {
        name: "runaway-updates",
        updates: true,
        finalizer_every: 1,
        restricted: "the key /registry/configmaps/leak/o0",
        ..CREATIONS
    },
    Runaway { name: "runaway-events", kind: "Event", restricted: "the prefix /registry/events/leak/", ..CREATIONS },
    Runaway { name: "runaway-finalizers", finalizer_every: 1, ..CREATIONS },
];

impl Runaway {
    pub fn run(&self, server: &Path, dir: &Path) -> Result {
        let mut plane = ControlPlane::start(server, dir, &[], &["--quota-backend-bytes=64000000", "--log-level=warn"])?;
        // The long deadline is for busy machines. A single refused renewal shows in the log.
        plane.start_controllers(&["--leader-elect-lease-duration=120s", "--leader-elect-renew-deadline=100s"])?;
        plane.kubectl("create namespace leak")?;
        plane.kubectl("-n leak create deployment writer --image=writer")?;
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "node"}});
        plane.create("kube-node-lease", &lease.to_string())?;

        let (plane, (running, ended)) = (&plane, mpsc::channel());
        let renewals = std::thread::scope(|scope| {
            let renewing = scope.spawn(move || renew_lease(plane, &ended));
            let outcome = self.fill(plane).and_then(|()| self.recover(plane));
            drop(running);
            let renewals = renewing.join().map_err(|_| "the renewals panicked")??;
            outcome.map(|()| renewals)
        })?;
        let is_fault = |line: &&str| {
            line.contains("leaderelection") && (line.contains(NO_SPACE) || line.contains("lost"))
                || line.contains("alarm NOSPACE")
        };
        if let Some(line) = plane.logs().lines().find(is_fault) {
            return Err(format!("more than the writer was stopped: {line}"));
        }
        println!("{}: {renewals} Lease renewals, none failed", self.name);
        Ok(())
    }

    fn object(&self, number: usize) -> Value {
        let mut object = json!({"apiVersion": "v1", "kind": self.kind, "metadata": {
            "name": format!("o{}", if self.updates { 0 } else { number }),
            "labels": {"leaked": "yes"},
            "annotations": {"number": number.to_string(), "filler": "x".repeat(OBJECT_BYTES)},
        }});
        if number.is_multiple_of(self.finalizer_every) {
            object["metadata"]["finalizers"] = json!(["example.org/hold"]);
        }
        if self.kind == "Event" {
            object["involvedObject"] = json!({"kind": "Deployment", "namespace": "leak", "name": "writer"});
        }
        object
    }

    /// Writes until that is refused, and checks that others can still write.
    fn fill(&self, plane: &ControlPlane) -> Result {
        plane.create("leak", &self.object(0).to_string())?;
        let verb = if self.updates { "replace --validate=false" } else { "create --validate=false" };
        let mut refusals = (0..MAX_BATCHES).filter_map(|batch| {
            let items: Vec<_> = (1..=BATCH).map(|number| self.object(batch * BATCH + number)).collect();
            plane.submit(verb, "leak", &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).err()
        });
        // A controller keeps trying.
        for _ in 0..3 {
            let refusal = refusals.next().ok_or("the writer is not refused; it must fill the quota within a minute")?;
            if !refusal.contains(&format!("{NO_SPACE}: {} ", self.restricted)) {
                return Err(format!("the refusal does not name {}: {refusal}", self.restricted));
            }
        }
        plane.kubectl("-n default create configmap other")?;
        plane.kubectl("-n leak create secret generic other").map(drop)
    }

    fn recover(&self, plane: &ControlPlane) -> Result {
        let kind = self.kind;
        plane.kubectl("-n leak scale deployment writer --replicas=0")?;
        plane.kubectl("-n leak wait --for=delete --timeout=180s pod -l app=writer")?;
        retry(|| {
            let deleted = plane.kubectl(&format!("-n leak delete {kind} -l leaked --wait=false"));
            let marked = "jsonpath={.items[?(@.metadata.deletionTimestamp)].metadata.name}";
            let names = plane.kubectl(&format!("-n leak get {kind} -o {marked}"))?;
            if !names.trim().is_empty() {
                let patch = r#"{"metadata":{"finalizers":null}}"#;
                plane.kubectl(&format!("-n leak patch {kind} {} --type=merge -p {patch}", names.trim()))?;
            }
            deleted.map(drop)
        })?;
        // It has the name of an object with a finalizer, so that one must be gone.
        retry(|| plane.create("leak", &self.object(0).to_string()))
    }
}

/// Like [`wait::until`], with pauses that suit the cost of `kubectl`.
fn retry(attempt: impl Fn() -> Result) -> Result {
    wait::until(RECOVERY, || attempt().inspect_err(|_| std::thread::sleep(Duration::from_secs(5))))
}

/// Renews a node's Lease as a kubelet does, until the sender of `ended` is dropped. Returns how often.
fn renew_lease(plane: &ControlPlane, ended: &mpsc::Receiver<()>) -> Result<usize> {
    let mut renewals = 0;
    while ended.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let patch = json!({"spec": {"renewTime": format!("{:.6}", jiff::Timestamp::now())}});
        plane.kubectl(&format!("-n kube-node-lease patch lease node --type=merge -p {patch}"))?;
        renewals += 1;
    }
    Ok(renewals)
}
