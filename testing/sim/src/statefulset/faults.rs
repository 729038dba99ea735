//! What goes wrong. Each seed draws a few kinds of faults, so that rare combinations repeat within it.

use dolmen_env::Rng;
use dolmen_statefulset::Ordinal;

use super::kubernetes::twin;
use super::world::{Event, MILLI, ORDINALS, SECOND, Slot, World, ordinal_of};

#[derive(Clone, Copy)]
enum Fault {
    Scale,
    Rollout,
    /// SIGTERM for some pods at once.
    Delete,
    Crash,
    Wipe,
    /// Every volume is lost with a probability of two thirds.
    WipeMany,
    Partition,
    ApiOutage,
    LoseRecord,
    Duplicate,
    /// The operator requests a rescue that no log has advised.
    NeedlessRescue,
}

/// The settings of a seed, and the faults that last.
pub(super) struct Plan {
    pub is_calm: bool,
    pub heals_at: u64,
    /// Whether the operator also acts while there are faults.
    pub has_operator: bool,
    has_backups: bool,
    pub append_bytes: u64,
    /// Of 1,000 lookups, how many name the pod that was deleted by force.
    pub stale_dns: u64,
    /// Of 1,000 messages, how many are lost.
    loss: u64,
    /// Of 1,000 waits, how many are long.
    delays: u64,
    faults: Vec<Fault>,
    /// The slots on one side of the partition, as bits.
    side: u64,
    pub cut_at: u64,
    cut_until: u64,
    /// The slots that do not reach the API, as bits.
    without_api: u64,
    without_api_until: u64,
}

impl Plan {
    pub fn draw(rng: &mut Rng, is_short: bool) -> Self {
        use Fault::*;
        let is_calm = rng.chance(200);
        let mut faults = vec![Scale, Scale, Rollout, Delete];
        if !is_calm {
            faults.extend([
                Crash,
                Wipe,
                WipeMany,
                Partition,
                Partition,
                ApiOutage,
                LoseRecord,
                Duplicate,
                NeedlessRescue,
            ]);
        }
        faults.retain(|_| rng.chance(600));
        faults.push(Scale);
        Self {
            is_calm,
            heals_at: rng.range(10 * SECOND, if is_short { 30 * SECOND } else { 70 * SECOND }),
            has_operator: rng.chance(700),
            has_backups: rng.chance(500),
            append_bytes: *rng.pick(&[100, 1 << 20, 1 << 20]),
            stale_dns: *rng.pick(&[0, 500, 900]),
            loss: if is_calm { 0 } else { *rng.pick(&[0, 0, 10, 100]) },
            delays: if is_calm { 0 } else { *rng.pick(&[0, 10, 50]) },
            faults,
            side: 0,
            cut_at: 0,
            cut_until: 0,
            without_api: 0,
            without_api_until: 0,
        }
    }
}

impl World {
    pub(super) fn latency(&mut self) -> u64 {
        let is_long = self.plan.delays > 0 && !self.is_healed() && self.rng.chance(self.plan.delays);
        self.rng.below(if is_long { 4 * SECOND } else { 20 * MILLI })
    }

    pub(super) fn is_lost(&mut self) -> bool {
        self.plan.loss > 0 && !self.is_healed() && self.rng.chance(self.plan.loss)
    }

    pub(super) fn is_linked(&self, one: Slot, other: Slot) -> bool {
        self.queue.now >= self.plan.cut_until || (self.plan.side >> one ^ self.plan.side >> other) & 1 == 0
    }

    pub(super) fn reaches_api(&self, slot: Slot) -> bool {
        self.queue.now >= self.plan.without_api_until || self.plan.without_api >> slot & 1 == 0
    }

    /// The token of the newest backup, if one exists.
    pub(super) fn backup(&self) -> Option<String> {
        let at = self.ledger.acknowledged_at;
        (self.plan.has_backups && at > 0).then(|| at.to_string())
    }

    /// Sometimes aims a fault at the moment after a step of the protocol, which one at a random time would seldom hit.
    pub(super) fn tempt_fault(&mut self) {
        if self.rng.chance(100) {
            self.queue.after(self.rng.below(30 * MILLI), Event::Fault { is_extra: true });
        }
    }

    pub(super) fn fault(&mut self, is_extra: bool) {
        if self.is_healed() {
            return;
        }
        if !is_extra {
            let longest = *self.rng.pick(&[100 * MILLI, 3 * SECOND, 10 * SECOND, 25 * SECOND]);
            self.queue.after(self.rng.below(longest), Event::Fault { is_extra });
        }
        // A founding that is scaled down before it is complete has no quorum to keep.
        if self.plan.is_calm && self.ledger.acknowledged_at == 0 {
            return;
        }
        let now = self.queue.now;
        let until = self.plan.heals_at.min(now + self.rng.range(SECOND, 25 * SECOND));
        let ordinals = if self.rng.chance(800) { self.kubernetes.replicas.max(1).into() } else { ORDINALS as u64 };
        let slot = self.kubernetes.managed[self.rng.below(ordinals) as usize];
        match *self.rng.pick(&self.plan.faults) {
            Fault::Scale => {
                let replicas = self.rng.range(self.plan.is_calm.into(), ORDINALS as u64 + 1);
                self.note(None, "fault: scale", replicas, 0);
                self.scale(replicas as Ordinal);
            }
            Fault::Rollout => {
                self.note(None, "fault: rollout", 0, 0);
                self.kubernetes.revision += 1;
            }
            Fault::Delete => self.for_most("fault: pod deleted", Self::terminate),
            Fault::WipeMany => self.for_most("fault: volume lost", Self::wipe),
            Fault::Crash => {
                self.note(Some(slot), "fault: crash", 0, 0);
                self.end(slot);
            }
            Fault::Wipe => {
                self.note(Some(slot), "fault: volume lost", 0, 0);
                self.wipe(slot);
            }
            Fault::Partition => {
                let side = if self.rng.chance(500) { 1 << slot } else { self.rng.below(1 << (2 * ORDINALS)) };
                self.cut(side, until);
            }
            Fault::ApiOutage => {
                let slots = if self.rng.chance(500) { u64::MAX } else { self.rng.next_u64() } % (1 << (2 * ORDINALS));
                self.note(None, "fault: API outage", slots, until / MILLI);
                (self.plan.without_api, self.plan.without_api_until) = (slots, until);
            }
            Fault::LoseRecord => {
                self.note(None, "fault: record lost", 0, 0);
                self.clear_record();
                self.kubernetes.rescue = None;
            }
            Fault::Duplicate => self.duplicate(slot, until),
            Fault::NeedlessRescue => {
                if let Some(id) = self.pods[slot].member().map(|member| member.id) {
                    self.note(Some(slot), "fault: needless rescue request", id.get(), 0);
                    self.request_rescue(id);
                }
            }
        }
    }

    fn for_most(&mut self, what: &'static str, fault: fn(&mut Self, Slot)) {
        for slot in self.kubernetes.managed {
            if (self.pods[slot].is_up() || self.pods[slot].volume.log.is_some()) && self.rng.chance(667) {
                self.note(Some(slot), what, 0, 0);
                fault(self, slot);
            }
        }
    }

    fn cut(&mut self, side: u64, until: u64) {
        self.note(None, "fault: partition", side, until / MILLI);
        (self.plan.side, self.plan.cut_at, self.plan.cut_until) = (side, self.queue.now, until);
    }

    /// A pod and its claim are deleted by force, but the process runs on, often on a node that is cut off.
    fn duplicate(&mut self, slot: Slot, until: u64) {
        let ordinal = ordinal_of(slot);
        if !self.pods[slot].is_up() || self.ledger.duplicated_until[ordinal as usize] >= self.queue.now {
            return;
        }
        self.note(Some(slot), "fault: duplicate", until / MILLI, 0);
        self.kubernetes.managed[ordinal as usize] = twin(slot);
        self.ledger.duplicated_until[ordinal as usize] = until;
        self.queue.at(until, Event::EndDuplicate(ordinal));
        if self.rng.chance(500) {
            self.cut(1 << slot, until);
        }
    }

    /// One of the two pods goes with its volume: usually the older one.
    pub(super) fn end_duplicate(&mut self, ordinal: Ordinal) {
        let managed = &mut self.kubernetes.managed[ordinal as usize];
        if self.rng.chance(300) {
            *managed = twin(*managed);
        }
        let ended = twin(*managed);
        self.note(Some(ended), "fault: one of two pods ends", 0, 0);
        self.wipe(ended);
    }

    /// All other faults end by this time.
    pub(super) fn heal(&mut self) {
        if self.kubernetes.replicas == 0 {
            let replicas = self.rng.range(1, ORDINALS as u64 + 1);
            self.scale(replicas as Ordinal);
        }
        self.note(None, "faults end", self.kubernetes.replicas.into(), 0);
    }
}
