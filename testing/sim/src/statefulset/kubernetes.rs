//! Kubernetes: the API with the cluster record, the StatefulSet controller (parallel pods, retained volumes), and DNS.

use dolmen_statefulset::{Ordinal, Record};
use dolmen_types::MemberId;

use super::Mutant;
use super::pod::Act;
use super::world::{Event, ORDINALS, Slot, World, ordinal_of};

pub(super) struct Kubernetes {
    pub replicas: Ordinal,
    pub record: Option<Record>,
    pub rescue: Option<MemberId>,
    /// The resource version of the ConfigMap with `record` and `rescue`.
    pub version: u64,
    /// The revision of the pod template.
    pub revision: u64,
    /// The pod of each ordinal that the controller manages. The other one, if it runs, was deleted by force.
    pub managed: [Slot; ORDINALS],
}

/// A compare-and-set of the ConfigMap. It always drops the request for a rescue.
pub(super) struct Update {
    pub slot: Slot,
    pub epoch: u64,
    pub version: u64,
    pub record: Option<Record>,
    pub reason: Reason,
}

#[derive(Clone, Copy)]
pub(super) enum Reason {
    Founding { observed_at: u64 },
    Leader,
    Rescue { observed_at: u64 },
}

impl Kubernetes {
    pub fn new(replicas: Ordinal) -> Self {
        let managed = std::array::from_fn(|ordinal| ordinal);
        Self { replicas, record: None, rescue: None, version: 0, revision: 0, managed }
    }
}

/// The other slot of the same ordinal.
pub(super) fn twin(slot: Slot) -> Slot {
    (slot + ORDINALS) % (2 * ORDINALS)
}

impl World {
    pub(super) fn scale(&mut self, replicas: Ordinal) {
        self.ledger.scaled(self.queue.now, replicas);
        self.kubernetes.replicas = replicas;
    }

    pub(super) fn clear_record(&mut self) {
        self.kubernetes.record = None;
        self.kubernetes.version += 1;
    }

    pub(super) fn request_rescue(&mut self, member: MemberId) {
        self.kubernetes.rescue = Some(member);
        self.kubernetes.version += 1;
    }

    pub(super) fn send_update(&mut self, slot: Slot, version: u64, record: Option<Record>, reason: Reason) {
        let update = Update { slot, epoch: self.pods[slot].epoch, version, record, reason };
        let delay = self.latency();
        self.queue.after(delay, Event::Update(Box::new(update)));
    }

    pub(super) fn update(&mut self, Update { slot, epoch, version, record, reason }: Update) {
        let is_blind = matches!(reason, Reason::Founding { .. }) && self.has_bug(Mutant::NoCompareAndSet);
        if !self.reaches_api(slot) {
            return;
        }
        if version != self.kubernetes.version && !is_blind {
            return self.note(Some(slot), "record: conflict", version, 0);
        }
        match (reason, &record) {
            (Reason::Founding { observed_at }, Some(record)) => self.check_founding(slot, record, observed_at),
            (Reason::Leader, Some(record)) if self.kubernetes.record.is_none() => {
                self.note(Some(slot), "record: filled again", record.pods.into(), 0);
            }
            _ => {}
        }
        let Kubernetes { record: stored, rescue, version, .. } = &mut self.kubernetes;
        (*stored, *rescue, *version) = (record, None, *version + 1);
        // Only a rescue depends on the reply, which may be lost. The others read the record again.
        if let Reason::Rescue { observed_at } = reason
            && !self.is_lost()
        {
            let delay = self.latency();
            self.queue.after(delay, Event::Pod { slot, epoch, act: Act::Rescue { observed_at } });
        }
        self.tempt_fault();
    }

    /// Starts and stops pods, and replaces the highest outdated one once those above it are ready.
    pub(super) fn reconcile(&mut self) {
        let mut may_roll = true;
        for slot in self.kubernetes.managed.into_iter().rev() {
            let pod = &self.pods[slot];
            if ordinal_of(slot) >= self.kubernetes.replicas {
                self.terminate(slot);
            } else if !pod.is_up() {
                may_roll = false;
                if self.queue.now >= pod.starts_at {
                    self.start(slot);
                }
            } else if pod.revision != self.kubernetes.revision {
                if std::mem::take(&mut may_roll) {
                    self.terminate(slot);
                }
            } else {
                may_roll &= pod.is_ready_voter();
            }
        }
    }

    /// The pod that answers at the peer URL of an ordinal. DNS lags behind a start, and may name either of two pods.
    pub(super) fn resolve(&mut self, ordinal: Ordinal) -> Option<Slot> {
        let managed = self.kubernetes.managed[ordinal as usize];
        let is_stale = self.pods[twin(managed)].is_up() && self.rng.chance(self.plan.stale_dns);
        let slot = if is_stale { twin(managed) } else { managed };
        (self.pods[slot].is_up() && self.queue.now >= self.pods[slot].resolves_at).then_some(slot)
    }
}
