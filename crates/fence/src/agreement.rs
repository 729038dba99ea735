//! Decides whether a member's state is correct by comparing it with the reports of the others.

mod findings;
mod points;
mod snapshots;
pub(crate) mod votes;

use dolmen_node::{Agreement, ComparisonCount, Handle};
use dolmen_types::MemberId;

use self::findings::Findings;
use self::points::Points;
pub use self::points::{ChainReport, PeerPoint, report};
pub use self::snapshots::Doubt;
use self::snapshots::SnapshotGuard;
pub use self::votes::Outcome;
use self::votes::Voters;

/// What is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Entries,
    Revisions,
    Keys,
    /// Leases, users and roles.
    Tables,
}

impl Subject {
    /// All subjects, in the order of their discriminants.
    pub const ALL: [Self; 4] = [Self::Entries, Self::Revisions, Self::Keys, Self::Tables];

    /// The name that is used as a metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Entries => "entries",
            Self::Revisions => "revision",
            Self::Keys => "keys",
            Self::Tables => "leases_and_users",
        }
    }
}

/// The result of a round of [`crate::key_hashes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysOutcome {
    pub outcome: Outcome,
    /// Whether a majority has this member's hash at its newest revision.
    pub is_confirmed: bool,
}

/// What a member has observed.
pub enum Input {
    /// Its process has started.
    Start,
    /// The [`report`] of each other member. By now, this member has most likely applied what they had.
    Points(Vec<(MemberId, ChainReport)>),
    Keys(KeysOutcome),
}

/// What the caller of [`Monitor::step`] does. Each action begins when the one before it has ended.
#[derive(Debug)]
pub enum Action {
    /// Call [`Handle::withhold_snapshots`].
    WithholdSnapshots(bool),
    /// Tell the operator why these members get no snapshot.
    ReportWithheld(Vec<MemberId>, Doubt),
    /// Tell the operator of a confirmed outcome.
    Report(Subject, Outcome),
    /// If this member leads, transfer leadership to the first of these that accepts it.
    HandOver(Vec<MemberId>),
    /// Call [`Handle::set_agreement`].
    SetAgreement(Agreement),
    /// Call [`Handle::clear_outvoted`].
    Resume,
    /// Call [`Handle::hide_chain`].
    HideChain(bool),
    /// Propose [`dolmen_machine::Chain::reset_request`]. After a failure, the next round tries again.
    ResetChain,
}

/// That a majority has outvoted this member.
struct Fence {
    majority: Vec<MemberId>,
    /// Whether more than the hash of its keys has differed. Only that one is computed anew from the data, so that its
    /// agreement proves the current keys right.
    is_final: bool,
}

/// What a process remembers between comparisons.
#[derive(Default)]
pub struct Monitor {
    findings: Findings,
    guard: SnapshotGuard,
    fence: Option<Fence>,
    /// See [`KeysOutcome::is_confirmed`]; as of the last round.
    are_keys_confirmed: bool,
    /// The members from which snapshots were withheld in the last round, and why.
    withheld: Option<(Vec<MemberId>, Doubt)>,
}

impl Monitor {
    /// Decides after an observation.
    pub fn step(&mut self, node: &Handle, input: Input) -> Vec<Action> {
        match input {
            // Snapshots wait for the first comparison.
            Input::Start => vec![Action::WithholdSnapshots(!Voters::of(node).others.is_empty())],
            Input::Points(theirs) => self.compare_points(node, &theirs),
            Input::Keys(keys) => self.compare_keys(keys),
        }
    }

    /// How often a subject was compared, and with which result.
    pub fn count(&self, subject: Subject) -> ComparisonCount {
        self.findings.count(subject)
    }

    fn compare_points(&mut self, node: &Handle, theirs: &[(MemberId, ChainReport)]) -> Vec<Action> {
        let mut actions = self.handle_denied(node.take_denied_snapshots());
        let (voters, own) = (Voters::of(node), node.chain());
        let points = Points { voters: &voters, own: &own, theirs };

        let of_voters: Vec<_> = theirs.iter().filter(|(id, _)| voters.others.contains(id)).cloned().collect();
        actions.push(Action::WithholdSnapshots(self.withholds(&Points { theirs: &of_voters, ..points })));
        actions.extend(points.should_hide().filter(|hides| *hides != node.hides_chain()).map(Action::HideChain));

        // An outvoted member may have been elected since.
        let elected = self.fence.as_ref().filter(|_| node.status().is_leader());
        actions.extend(elected.map(|_| Action::HandOver(voters.others.clone())));

        self.findings.forget_stale(|subject, id| points.can_compare(subject, id));
        for (subject, outcome) in points.outcomes() {
            actions.extend(self.note(subject, outcome));
        }
        actions.extend(self.resume());
        if node.agreement() == Agreement::Split && !self.findings.doubt_own() {
            actions.push(Action::SetAgreement(Agreement::Agrees));
        }
        // A joiner that has not yet applied its own addition has asked nobody.
        let is_member = node.members().members.contains_key(&node.status().member_id);
        if is_member && points.should_reset() && !self.findings.differ() && self.fence.is_none() {
            actions.push(Action::ResetChain);
        }
        actions
    }

    /// Takes the reports of the other voters, and returns whether to withhold snapshots.
    fn withholds(&mut self, points: &Points<'_>) -> bool {
        if let Some(members) = points.suspected_by() {
            self.guard.suspected_by = members;
        }
        let outcomes = points.outcomes();
        self.guard.withholds(points.voters, &outcomes.iter().map(|(_, outcome)| outcome).collect::<Vec<_>>())
    }

    fn compare_keys(&mut self, KeysOutcome { outcome, is_confirmed }: KeysOutcome) -> Vec<Action> {
        let mut actions = self.note(Subject::Keys, outcome);
        self.are_keys_confirmed = is_confirmed;
        actions.extend(self.resume());
        actions
    }

    /// Ends a fence for the keys alone, if a majority has confirmed them since and nothing else is in doubt.
    fn resume(&mut self) -> Option<Action> {
        let is_right = self.are_keys_confirmed && !self.findings.doubt_own();
        self.fence.take_if(|fence| is_right && !fence.is_final).map(|_| Action::Resume)
    }

    fn note(&mut self, subject: Subject, outcome: Outcome) -> Vec<Action> {
        let Some(outcome) = self.findings.note(subject, outcome) else { return Vec::new() };
        let (mut actions, report) = (Vec::new(), Action::Report(subject, outcome.clone()));
        match outcome {
            Outcome::Same(_) => actions.push(Action::SetAgreement(Agreement::Agrees)),
            Outcome::Others(_) => {}
            Outcome::Split(_) => actions.push(Action::SetAgreement(Agreement::Split)),
            Outcome::Outvoted(majority) => {
                if self.fence.is_none() {
                    actions.extend([Action::HandOver(majority.clone()), Action::SetAgreement(Agreement::Outvoted)]);
                }
                let is_final = subject != Subject::Keys || self.fence.as_ref().is_some_and(|fence| fence.is_final);
                self.fence = Some(Fence { majority, is_final });
            }
        }
        // It comes last, because it may say that this member no longer serves.
        actions.push(report);
        actions
    }

    /// Takes the members that were denied a snapshot since the last round.
    fn handle_denied(&mut self, denied: Vec<MemberId>) -> Vec<Action> {
        let mut actions = Vec::from_iter(self.explain_withheld(denied));
        // Nothing confirms this member before one of those has caught up, so a rolling upgrade would wait for ever.
        if let Some((denied, Doubt::Unconfirmed(majority))) = &self.withheld {
            actions.push(Action::HandOver(majority.iter().copied().filter(|id| !denied.contains(id)).collect()));
        }
        actions
    }

    /// Says why snapshots were withheld from `denied` since the last round, unless that was said then.
    fn explain_withheld(&mut self, denied: Vec<MemberId>) -> Option<Action> {
        let doubt = match &self.fence {
            Some(fence) => Doubt::DiffersFrom(fence.majority.clone()),
            None => self.guard.doubt(),
        };
        let withheld = (!denied.is_empty()).then_some((denied, doubt));
        let is_new = std::mem::replace(&mut self.withheld, withheld.clone()) != withheld;
        withheld.filter(|_| is_new).map(|(denied, doubt)| Action::ReportWithheld(denied, doubt))
    }
}

#[cfg(test)]
mod tests {
    use super::votes::tests::named;
    use super::*;

    fn outvote(monitor: &mut Monitor, subject: Subject) {
        let outvoted = Outcome::Outvoted(named([2, 3]));
        assert!(monitor.note(subject, outvoted.clone()).is_empty());
        assert!(!monitor.note(subject, outvoted).is_empty());
    }

    fn resumes(monitor: &mut Monitor, is_confirmed: bool) -> bool {
        let actions = monitor.compare_keys(KeysOutcome { outcome: Outcome::Same(2), is_confirmed });
        actions.iter().any(|action| matches!(action, Action::Resume))
    }

    #[test]
    fn a_member_outvoted_for_its_keys_resumes_once_a_majority_confirms_them_and_nothing_else_differs() {
        let mut monitor = Monitor::default();
        assert!(!resumes(&mut monitor, true), "it serves already");
        outvote(&mut monitor, Subject::Keys);
        assert!(!resumes(&mut monitor, false));
        monitor.note(Subject::Revisions, Outcome::Split(named([2])));
        assert!(!resumes(&mut monitor, true));
        monitor.note(Subject::Revisions, Outcome::Same(2));
        assert!(matches!(monitor.resume(), Some(Action::Resume)), "without a write, the keys are not compared again");
        outvote(&mut monitor, Subject::Keys);
        assert!(monitor.fence.is_some());
    }

    #[test]
    fn an_outvoted_member_is_reported_only_once_it_is_fenced() {
        let (mut monitor, outvoted) = (Monitor::default(), Outcome::Outvoted(named([2, 3])));
        monitor.note(Subject::Keys, outvoted.clone());
        let actions = monitor.note(Subject::Keys, outvoted);
        let is_in_order =
            matches!(actions[..], [Action::HandOver(_), Action::SetAgreement(Agreement::Outvoted), Action::Report(..)]);
        assert!(is_in_order, "{actions:?}");
    }

    #[test]
    fn a_member_outvoted_for_anything_else_never_resumes() {
        for subject in [Subject::Entries, Subject::Revisions, Subject::Tables] {
            for order in [[subject, Subject::Keys], [Subject::Keys, subject]] {
                let mut monitor = Monitor::default();
                order.into_iter().for_each(|subject| outvote(&mut monitor, subject));
                monitor.note(subject, Outcome::Same(2));
                assert!(!resumes(&mut monitor, true), "{order:?}");
            }
        }
    }

    #[test]
    fn an_unconfirmed_leader_hands_over_to_a_member_that_can_send_the_snapshot() {
        let mut monitor = Monitor::default();
        monitor.guard.suspected_by = named([2, 3]);
        assert!(monitor.handle_denied(named([])).is_empty());
        for _round in 0..2 {
            let actions = monitor.handle_denied(named([2]));
            assert!(matches!(actions.last(), Some(Action::HandOver(to)) if *to == named([3])), "{actions:?}");
        }
    }

    #[test]
    fn a_withheld_snapshot_is_explained_once_for_each_reason() {
        let mut monitor = Monitor::default();
        let doubt = |monitor: &mut Monitor, denied| match monitor.explain_withheld(denied) {
            Some(Action::ReportWithheld(_, doubt)) => Some(doubt),
            _ => None,
        };
        assert_eq!(doubt(&mut monitor, named([3])), Some(Doubt::NotCompared));
        monitor.guard.disputed_by = named([2]);
        assert_eq!(doubt(&mut monitor, named([3])), Some(Doubt::DiffersFrom(named([2]))));
        assert_eq!(doubt(&mut monitor, named([3])), None);
        assert_eq!(doubt(&mut monitor, named([])), None);
    }
}
