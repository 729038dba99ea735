//! The state of a run, its events, and its end.

use dolmen_env::Rng;
use dolmen_proto::raftpb::Message;
use dolmen_statefulset::Ordinal;
use dolmen_types::{ClusterId, MemberId};

use super::checks::Ledger;
use super::faults::Plan;
use super::kubernetes::{Kubernetes, Update};
use super::pod::{Act, Pod};
use super::{Counters, Mutant};
use crate::Options;
use crate::queue::Queue;
use crate::trace::{NOBODY, Trace};

pub(super) const MILLI: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1000 * MILLI;
/// The highest replica count.
pub(super) const ORDINALS: usize = 5;
/// Time after the last fault by which the cluster must be complete. Several stop timeouts fit in.
const RECOVERY: u64 = 400 * SECOND;

/// An index into [`World::pods`]. Each ordinal has two, so that it can have a duplicate.
pub(super) type Slot = usize;

pub(super) enum Event {
    /// The next step of a pod, unless the pod has left the stage `epoch` since.
    Pod {
        slot: Slot,
        epoch: u64,
        act: Act,
    },
    Message(Box<Envelope>),
    /// A write arrives at the Kubernetes API, even if its sender has ended.
    Update(Box<Update>),
    /// A turn of the StatefulSet controller, the operator and a client.
    Turn,
    /// `is_extra`: aimed at a step of the protocol; it schedules no further one.
    Fault {
        is_extra: bool,
    },
    EndDuplicate(Ordinal),
    Heal,
}

/// A raft message on its way.
pub(super) struct Envelope {
    pub from: Slot,
    pub to: Slot,
    pub cluster: ClusterId,
    pub sender: MemberId,
    pub history: Option<usize>,
    /// Members of different timelines refuse each other.
    pub timeline: Option<u64>,
    pub message: Message,
}

pub(super) struct World {
    pub rng: Rng,
    pub queue: Queue<Event>,
    pub trace: Trace,
    pub counters: Counters,
    pub mutant: Option<Mutant>,
    pub plan: Plan,
    pub kubernetes: Kubernetes,
    pub pods: Vec<Pod>,
    pub ledger: Ledger,
    /// Since when the cluster has had its final members.
    complete_since: Option<u64>,
    result: Option<Result<(), String>>,
}

/// An id from random bits, clear of the values that raft reserves.
pub(super) fn id(bits: u64) -> MemberId {
    MemberId::new(bits >> 16 | 1).expect("an odd number")
}

pub(super) fn mix(hash: u64, word: u64) -> u64 {
    Rng::new(hash.rotate_left(17) ^ word).next_u64()
}

pub(super) fn ordinal_of(slot: Slot) -> Ordinal {
    (slot % ORDINALS) as Ordinal
}

impl World {
    pub fn new(seed: u64, options: &Options<Mutant>) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng, options.short);
        Self {
            kubernetes: Kubernetes::new(*rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5])),
            rng,
            queue: Queue::new(),
            trace: Trace::new(options.verbose),
            counters: Counters::default(),
            mutant: options.mutant,
            plan,
            pods: (0..2 * ORDINALS).map(|_| Pod::default()).collect(),
            ledger: Ledger::default(),
            complete_since: None,
            result: None,
        }
    }

    pub fn run(&mut self) -> Result<(), String> {
        let kind = if self.plan.is_calm { "calm seed" } else { "seed with faults" };
        self.note(None, kind, self.kubernetes.replicas.into(), 0);
        self.queue.at(0, Event::Turn);
        self.queue.at(self.rng.below(8 * SECOND), Event::Fault { is_extra: false });
        self.queue.at(self.plan.heals_at, Event::Heal);
        loop {
            match self.queue.pop().expect("there is always a next turn") {
                Event::Pod { slot, epoch, act } if self.pods[slot].epoch == epoch => self.act(slot, act),
                Event::Pod { .. } => {}
                Event::Message(envelope) => self.deliver(*envelope),
                Event::Update(update) => self.update(*update),
                Event::Turn => self.turn(),
                Event::Fault { is_extra } => self.fault(is_extra),
                Event::EndDuplicate(ordinal) => self.end_duplicate(ordinal),
                Event::Heal => self.heal(),
            }
            if let Some(result) = self.result.take() {
                return result;
            }
        }
    }

    fn turn(&mut self) {
        self.queue.after(self.rng.range(200 * MILLI, 800 * MILLI), Event::Turn);
        self.reconcile();
        self.follow_remedies();
        if self.complete_since.is_some() || self.rng.chance(300) {
            self.write();
        }
        if !self.is_healed() {
            return;
        }
        let now = self.queue.now;
        self.complete_since = self.is_complete().then(|| self.complete_since.unwrap_or(now));
        if self.complete_since.is_some_and(|since| self.ledger.acknowledged_at > since) {
            self.result.get_or_insert(Ok(()));
        } else if now > self.plan.heals_at + RECOVERY {
            if self.is_split_by_rescue() {
                self.note(None, "excused: no recovery from a rescue beside hidden volumes", 0, 0);
                self.result.get_or_insert(Ok(()));
            }
            self.fail(format!("the cluster does not recover\n{}", self.describe()));
        }
    }

    pub fn is_healed(&self) -> bool {
        self.queue.now >= self.plan.heals_at
    }

    pub fn fail(&mut self, what: String) {
        self.result.get_or_insert(Err(what));
    }

    /// Counts an event, and adds it to the trace.
    pub fn note(&mut self, slot: Option<Slot>, what: &'static str, a: u64, b: u64) {
        *self.counters.0.entry(what).or_default() += 1;
        self.trace.note(self.queue.now, slot.map_or(NOBODY, |slot| slot as u8), what, a, b);
    }

    /// Schedules the next step of a pod.
    pub fn after(&mut self, delay: u64, slot: Slot, act: Act) {
        self.queue.after(delay, Event::Pod { slot, epoch: self.pods[slot].epoch, act });
    }

    /// The same after a wait for the network, the disk or the scheduler.
    pub fn soon(&mut self, slot: Slot, act: Act) {
        let delay = self.latency();
        self.after(delay, slot, act);
    }

    fn describe(&self) -> String {
        let Kubernetes { replicas, record, rescue, .. } = &self.kubernetes;
        let pods = self.pods.iter().enumerate().filter(|(_, pod)| pod.is_up() || pod.volume.log.is_some());
        let pods: Vec<String> = pods.map(|(slot, pod)| format!("  n{slot} {}", pod.describe())).collect();
        format!("  replicas {replicas}, {record:?}, rescue {rescue:?}\n{}", pods.join("\n"))
    }
}
