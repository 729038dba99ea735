//! Planted bugs, one for each guard of the protocol. They falsify the inputs or outputs of a decision, or skip a step of the
//! simulated server; the product is unchanged.

use dolmen_statefulset::leader::Step;
use dolmen_statefulset::{Observation, Report, View};

use super::world::{World, id};
use crate::PlantedBug;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A founding overwrites a record that has changed since it was read.
    NoCompareAndSet,
    /// A silent pod counts as empty.
    NoUnanimity,
    /// Only the pods below the replica count must answer, whatever the record says.
    PodsForgotten,
    /// Every volume of an ordinal gets the same id.
    IdFromUrl,
    /// The nonce stays on the volume after the first start.
    NonceKept,
    /// The leader removes a member that does not answer.
    RemoveSilent,
    /// The leader counts members that are down for the quorum after a change.
    RemoveWithoutQuorum,
    /// Zero replicas shrink the cluster to one member.
    ShrinkAtZero,
    /// A learner is promoted as soon as it is added.
    PromoteAtOnce,
    /// The operator's request is enough for a rescue.
    RescueWithoutProof,
    /// A member takes the record of another cluster for its own.
    OtherClusterRuns,
    /// A member exits without regard to the quorum.
    NoExitDelay,
}

impl PlantedBug for Mutant {
    const COMMAND: &str = "sim statefulset";
    const ALL: &[Self] = &[
        Self::NoCompareAndSet,
        Self::NoUnanimity,
        Self::PodsForgotten,
        Self::IdFromUrl,
        Self::NonceKept,
        Self::RemoveSilent,
        Self::RemoveWithoutQuorum,
        Self::ShrinkAtZero,
        Self::PromoteAtOnce,
        Self::RescueWithoutProof,
        Self::OtherClusterRuns,
        Self::NoExitDelay,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::NoCompareAndSet => "no-compare-and-set",
            Self::NoUnanimity => "no-unanimity",
            Self::PodsForgotten => "pods-forgotten",
            Self::IdFromUrl => "id-from-url",
            Self::NonceKept => "nonce-kept",
            Self::RemoveSilent => "remove-silent",
            Self::RemoveWithoutQuorum => "remove-without-quorum",
            Self::ShrinkAtZero => "shrink-at-zero",
            Self::PromoteAtOnce => "promote-at-once",
            Self::RescueWithoutProof => "rescue-without-proof",
            Self::OtherClusterRuns => "other-cluster-runs",
            Self::NoExitDelay => "no-exit-delay",
        }
    }
}

impl World {
    pub(super) fn has_bug(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Falsifies what an empty pod has observed.
    pub(super) fn mislead_empty(&mut self, seen: &mut Observation) {
        match (self.mutant, &mut seen.record) {
            (Some(Mutant::PodsForgotten), Some(record)) => record.pods = 0,
            (Some(Mutant::NoUnanimity), _) => {
                for ordinal in 0..seen.pods() {
                    seen.reports.entry(ordinal).or_insert(Report::Empty { nonce: id(self.rng.next_u64()) });
                }
            }
            _ => {}
        }
    }

    /// Falsifies what a member knows and has observed.
    pub(super) fn mislead_member(&self, view: &mut View, seen: &mut Observation) {
        match (self.mutant, &mut seen.record) {
            (Some(Mutant::OtherClusterRuns), Some(record)) => record.cluster = view.cluster,
            (Some(Mutant::ShrinkAtZero), _) => seen.replicas = seen.replicas.max(1),
            (Some(Mutant::RemoveWithoutQuorum), _) if seen.replicas < view.roster.pods() => {
                // A member that is said to run at no ordinal is live, and no removal waits for its pod.
                for member in &mut view.roster.members {
                    if member.ordinal.is_some_and(|it| it < seen.replicas && !seen.reports.contains_key(&it)) {
                        member.ordinal = None;
                        view.connected.insert(member.id);
                    }
                }
            }
            _ => {}
        }
    }

    /// A step that the leader takes although it has decided on none.
    pub(super) fn wrong_step(&self, view: &View, seen: &Observation) -> Option<Step> {
        let mut members = view.roster.members.iter();
        match self.mutant? {
            Mutant::PromoteAtOnce => members.find(|it| it.is_learner).map(|it| Step::Promote(it.id)),
            Mutant::RemoveSilent => members
                .filter(|it| it.id != view.id && !view.connected.contains(&it.id))
                .find(|it| it.ordinal.is_some_and(|ordinal| !seen.reports.contains_key(&ordinal)))
                .map(|it| Step::Remove(it.id)),
            _ => None,
        }
    }
}
