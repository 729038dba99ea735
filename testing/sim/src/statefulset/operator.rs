//! An operator who does what the pods' logs say, and nothing else.

use dolmen_statefulset::Ordinal;
use dolmen_types::MemberId;

use super::world::{SECOND, Slot, World};

/// How long a pod has printed a remedy before the operator follows it.
const PATIENCE: u64 = 4 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    Rescue(MemberId),
    ClearRecord,
    ScaleUp(Ordinal),
    /// The volume is of another cluster than the record's.
    DeleteVolume,
}

impl Remedy {
    /// Silent pods that are wanted return by themselves.
    pub fn for_silent(silent: &[Ordinal], replicas: Ordinal) -> Option<Self> {
        silent
            .iter()
            .max()
            .filter(|highest| **highest >= replicas && replicas > 0)
            .map(|highest| Self::ScaleUp(highest + 1))
    }
}

impl World {
    pub(super) fn print(&mut self, slot: Slot, remedy: Option<Remedy>) {
        let printed = &mut self.pods[slot].remedy;
        if printed.map(|(remedy, _)| remedy) != remedy {
            *printed = remedy.map(|remedy| (remedy, self.queue.now));
            let what = match remedy {
                None => return,
                Some(Remedy::Rescue(_)) => "refusal: quorum lost",
                Some(Remedy::ClearRecord) => "refusal: all volumes lost",
                Some(Remedy::ScaleUp(_)) => "refusal: pods scaled away",
                Some(Remedy::DeleteVolume) => "refusal: volume of another cluster",
            };
            self.note(Some(slot), what, 0, 0);
        }
    }

    pub(super) fn follow_remedies(&mut self) {
        // A calm seed needs no operator, unless it has lost its quorum with an excuse.
        let is_present =
            if self.plan.is_calm { self.ledger.lost_quorum } else { self.plan.has_operator || self.is_healed() };
        if !is_present {
            return;
        }
        let now = self.queue.now;
        let is_due = |(_, since): &mut (Remedy, u64)| now >= *since + PATIENCE;
        let due = self
            .kubernetes
            .managed
            .into_iter()
            .find_map(|slot| Some((slot, self.pods[slot].remedy.take_if(is_due)?.0)));
        match due {
            Some((slot, Remedy::Rescue(member))) if self.kubernetes.rescue != Some(member) => {
                self.note(Some(slot), "operator: requests a rescue", member.get(), 0);
                self.request_rescue(member);
            }
            Some((slot, Remedy::ClearRecord)) => {
                self.note(Some(slot), "operator: clears the record", 0, 0);
                self.clear_record();
                // The other pods have printed the same.
                self.pods.iter_mut().for_each(|pod| pod.remedy = None);
            }
            Some((slot, Remedy::ScaleUp(replicas))) if replicas > self.kubernetes.replicas => {
                self.note(Some(slot), "operator: scales back up", replicas.into(), 0);
                self.scale(replicas);
            }
            Some((slot, Remedy::DeleteVolume)) => {
                self.note(Some(slot), "operator: deletes a volume", 0, 0);
                self.wipe(slot);
            }
            _ => {}
        }
    }
}
