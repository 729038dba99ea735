//! Remembers the last outcome of each subject, and says when a member must act on it.

use dolmen_node::ComparisonCount;
use dolmen_types::MemberId;

use super::Subject;
use super::votes::Outcome;

/// A difference counts after being seen this many times in a row.
const CONFIRMATIONS: u32 = 2;

/// In the order of [`Subject`].
#[derive(Default)]
pub(super) struct Findings([Finding; Subject::ALL.len()]);

#[derive(Default)]
struct Finding {
    /// The last outcome, and how many times in a row that was the outcome.
    last: Option<(Outcome, u32)>,
    total: u64,
}

impl Findings {
    /// Records an outcome, and returns it if the member must act on it: a difference once it is confirmed, and agreement
    /// when no subject puts this member in doubt.
    pub(super) fn note(&mut self, subject: Subject, outcome: Outcome) -> Option<Outcome> {
        let finding = &mut self.0[subject as usize];
        let repeated = finding.last.take().filter(|(last, _)| *last == outcome);
        let times = repeated.map_or(1, |(_, times)| times.saturating_add(1));
        *finding = Finding { last: Some((outcome.clone(), times)), total: finding.total + 1 };
        let must_act = if outcome.differs() { times == CONFIRMATIONS } else { !self.doubt_own() };
        must_act.then_some(outcome)
    }

    /// Forgets a difference if none of its members can be compared any more, since no outcome would replace it.
    pub(super) fn forget_stale(&mut self, can_compare: impl Fn(Subject, MemberId) -> bool) {
        for (subject, finding) in Subject::ALL.into_iter().zip(&mut self.0) {
            finding.last.take_if(|(outcome, _)| match outcome {
                Outcome::Others(ids) | Outcome::Split(ids) => !ids.iter().any(|id| can_compare(subject, *id)),
                // What a majority has found stays true without it.
                Outcome::Same(_) | Outcome::Outvoted(_) => false,
            });
        }
    }

    /// Whether the last outcome of any subject says that this member may be wrong.
    pub(super) fn doubt_own(&self) -> bool {
        self.outcomes().any(Outcome::doubts_own)
    }

    /// Whether the last outcome of any subject is a difference.
    pub(super) fn differ(&self) -> bool {
        self.outcomes().any(Outcome::differs)
    }

    pub(super) fn count(&self, subject: Subject) -> ComparisonCount {
        let Finding { last, total } = &self.0[subject as usize];
        ComparisonCount { total: *total, differs: last.as_ref().is_some_and(|(outcome, _)| outcome.differs()) }
    }

    fn outcomes(&self) -> impl Iterator<Item = &Outcome> {
        self.0.iter().filter_map(|finding| Some(&finding.last.as_ref()?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::super::votes::tests::named;
    use super::*;

    #[test]
    fn a_difference_counts_once_it_repeats_and_agreement_once_no_subject_differs() {
        let (same, outvoted, split) = (Outcome::Same(2), Outcome::Outvoted(named([2, 3])), Outcome::Split(named([2])));
        let mut findings = Findings::default();
        for (step, (subject, outcome, is_acted_on)) in [
            (Subject::Entries, &same, true),
            (Subject::Keys, &outvoted, false),
            (Subject::Keys, &split, false),
            (Subject::Entries, &same, false),
            (Subject::Keys, &split, true),
            (Subject::Keys, &split, false),
            (Subject::Entries, &same, false),
            (Subject::Keys, &same, true),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(findings.note(subject, outcome.clone()), is_acted_on.then(|| outcome.clone()), "step {step}");
        }
    }

    #[test]
    fn a_split_ends_when_a_majority_confirms_this_member_or_the_other_one_is_removed() {
        let mut findings = Findings::default();
        findings.note(Subject::Keys, Outcome::Split(named([2])));
        assert!(findings.doubt_own());
        findings.note(Subject::Keys, Outcome::Others(named([2])));
        assert!(!findings.doubt_own() && findings.differ());

        findings.note(Subject::Entries, Outcome::Split(named([2, 3])));
        findings.forget_stale(|_, id| id.get() == 3);
        assert!(findings.doubt_own());
        findings.forget_stale(|_, _| false);
        assert!(!findings.differ());
        assert_eq!(findings.count(Subject::Keys), ComparisonCount { total: 2, differs: false });

        findings.note(Subject::Keys, Outcome::Outvoted(named([2, 3])));
        findings.forget_stale(|_, _| false);
        assert!(findings.doubt_own());
    }
}
