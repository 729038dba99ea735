//! The order of a round: a leader confirms its term, the member asks the others, and then it decides.

use dolmen_machine::{Origin, Timeline, TimelineId};
use dolmen_node::Handle;
use dolmen_types::{Index, MemberId, Term};

use super::{Reports, TimelineReport, Verdict, leading_term, may_found};

/// The beginning of a round, or the result of the last [`Action`].
pub enum Input {
    Begin,
    /// Whether the read index has succeeded.
    Confirmed(bool),
    /// One for each member that was asked.
    Answers(Vec<(MemberId, Option<TimelineReport>)>),
    Reported,
    /// The outcome does not matter: after a failure, the next round tries again.
    Proposed,
}

/// What the caller of [`Monitor::step`] does.
#[derive(Debug)]
pub enum Action {
    /// Wait for a read index, for a limited time.
    Confirm,
    /// Ask all other members for their reports.
    Ask,
    /// Tell the operator that exactly these members belong to other timelines.
    Report(Vec<(MemberId, TimelineReport)>),
    /// Propose the timeline for this term, and wait for the outcome.
    Propose(Timeline, Term),
    /// Stop serving keys: this other member was rescued, and continues the cluster. No round follows.
    Fence(MemberId, TimelineReport),
    /// The round is over.
    Done,
}

/// The rounds of one task. A founder runs two at the same time, because a comparison may wait long for absent members.
pub struct Monitor {
    /// For a timeline that this member begins.
    id: TimelineId,
    /// The origin and first revision of a new cluster.
    founding: Option<(Origin, i64)>,
    /// The applied index after this member last committed a timeline.
    committed_at: Index,
    /// The term in which it leads. A leader's decision rests on reports that are no older than its term.
    term: Option<Term>,
    /// Reports that wait for a read index.
    unconfirmed: Option<Reports>,
    /// The timeline that a leader commits at the end of this round.
    commit: Option<Timeline>,
}

impl Monitor {
    /// Compares timelines with the other members.
    pub fn comparing(id: TimelineId) -> Self {
        Self { id, founding: None, committed_at: Index::ZERO, term: None, unconfirmed: None, commit: None }
    }

    /// For a founder's first start: commits the first timeline without asking the others, if this member becomes the leader.
    /// It needs rounds as long as [`may_found`] holds.
    pub fn founding(id: TimelineId, origin: Origin, revision: i64) -> Self {
        Self { founding: Some((origin, revision)), ..Self::comparing(id) }
    }

    /// Takes the result of the last action, and returns the next one.
    pub fn step(&mut self, node: &Handle, unix_millis: u64, input: Input) -> Action {
        match input {
            Input::Begin => {
                self.term = leading_term(node);
                if self.term.is_some() { Action::Confirm } else { self.ask_or_found(node, unix_millis) }
            }
            Input::Confirmed(is_confirmed) => match self.unconfirmed.take() {
                Some(reports) => self.decide(node, unix_millis, &reports, is_confirmed),
                None => {
                    self.term = self.term.filter(|term| is_confirmed && leading_term(node) == Some(*term));
                    self.ask_or_found(node, unix_millis)
                }
            },
            Input::Answers(answers) => {
                let reports = Reports::new(node, answers);
                if !reports.need_confirmation(node) {
                    return self.decide(node, unix_millis, &reports, false);
                }
                self.unconfirmed = Some(reports);
                Action::Confirm
            }
            Input::Reported => self.propose(),
            Input::Proposed => {
                self.committed_at = node.status().applied;
                Action::Done
            }
        }
    }

    fn ask_or_found(&mut self, node: &Handle, unix_millis: u64) -> Action {
        let Some((origin, revision)) = self.founding else { return Action::Ask };
        self.commit =
            may_found(node).then(|| Timeline { revision, ..Timeline::new(self.id, origin, unix_millis, None) });
        self.propose()
    }

    fn decide(&mut self, node: &Handle, unix_millis: u64, reports: &Reports, is_confirmed: bool) -> Action {
        let new = || Timeline::new(self.id, Origin::Upgrade, unix_millis, None);
        match reports.decide(node, is_confirmed, self.committed_at, new) {
            Verdict::Fence(id) => Action::Fence(id, reports.by_member[&id].clone()),
            Verdict::Continue { foreign, commit } => {
                self.commit = commit;
                Action::Report(foreign.into_iter().map(|id| (id, reports.by_member[&id].clone())).collect())
            }
        }
    }

    fn propose(&mut self) -> Action {
        self.commit.take().zip(self.term).map_or(Action::Done, |(timeline, term)| Action::Propose(timeline, term))
    }
}
