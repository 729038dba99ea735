//! Runs the steps of `dolmen_fence` on every member: asks the peers, and carries out the actions.
//!
//! No fault may make a member find a difference or a second timeline. When the run has settled, it gets a real [`Cause`], for
//! which the right members must be fenced, and no others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_fence::agreement::{self, ChainReport, Outcome};
use dolmen_fence::key_hashes::{self, Answer};
use dolmen_fence::timeline::{self, TimelineReport};
use dolmen_machine::{Machine, Origin, Timeline, TimelineId};
use dolmen_mvcc::{RangeError, RangeOptions};
use dolmen_node::{Agreement, Handle, ProposeKind, Request};
use dolmen_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use dolmen_types::{Index, KeyRange, MemberId, Term, error_chain};
use prost::Message;

use crate::member::Member;
use crate::mutants::{self, Mutant};
use crate::plan::MS;
use crate::service_calls::{Purpose, Service};
use crate::world::{Event, World};

/// What a diverged member has written to its store alone.
const STRAY_KEY: &[u8] = b"stray";

/// Why members must be fenced.
pub(crate) enum Cause {
    /// This member's store has a write that the log has not.
    Diverged(usize),
    /// This member was rescued although the others have a quorum, and answers with this report.
    Rescued(usize, Box<TimelineReport>),
}

/// What a process remembers between comparisons.
pub(crate) struct Comparisons {
    agreement: agreement::Monitor,
    /// Its actions that wait for a transfer of leadership.
    actions: VecDeque<agreement::Action>,
    keys: key_hashes::Comparison,
    /// In the order of [`TimelineTask`].
    timelines: [timeline::Monitor; 2],
}

impl Comparisons {
    /// `process`: a number that no other process has.
    pub fn new(process: u64) -> Self {
        let id = TimelineId::from_random(process);
        Self {
            agreement: agreement::Monitor::default(),
            actions: VecDeque::new(),
            keys: key_hashes::Comparison::default(),
            timelines: [timeline::Monitor::founding(id, Origin::Founding, 1), timeline::Monitor::comparing(id)],
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimelineTask {
    Founding,
    Comparing,
}

pub(crate) enum CompareEvent {
    AskForPoints,
    Points(Vec<(MemberId, ChainReport)>),
    BeginKeys,
    Keys(key_hashes::Input),
    Timeline(TimelineTask, timeline::Input),
}

impl World {
    /// Starts the services of a new process.
    pub(crate) fn start_comparisons(&mut self, node: usize) -> Result<(), String> {
        let begin = |task: TimelineTask| CompareEvent::Timeline(task, timeline::Input::Begin);
        let mut events = vec![CompareEvent::AskForPoints, CompareEvent::BeginKeys, begin(TimelineTask::Comparing)];
        if self.members[node].epoch == 1 && node < self.plan.founders {
            events.push(begin(TimelineTask::Founding));
        }
        for event in events {
            self.compare_later(node, MS, 200 * MS, event);
        }
        self.step_agreement(node, agreement::Input::Start)
    }

    fn comparisons(&mut self, node: usize) -> &mut Comparisons {
        &mut self.members[node].running.as_mut().expect("services run only in a process").comparisons
    }

    fn compare_later(&mut self, node: usize, low: u64, high: u64, event: CompareEvent) {
        self.queue.after(self.rng.range(low, high), Event::Compare { node, epoch: self.members[node].epoch, event });
    }

    fn deliver_result(&mut self, node: usize, event: CompareEvent) {
        self.compare_later(node, MS, 30 * MS, event);
    }

    fn schedule_round(&mut self, node: usize, event: CompareEvent) {
        self.compare_later(node, 100 * MS * self.plan.stretch, 400 * MS * self.plan.stretch, event);
    }

    /// The answer of each other member, given its position and its process, if that can be reached.
    fn ask_others<T>(&self, node: usize, answer: impl Fn(usize, Option<Handle>) -> T) -> Vec<(MemberId, T)> {
        let ask = |other: usize| (self.members[other].id, answer(other, self.peer(node, other)));
        self.others(node).into_iter().map(ask).collect()
    }

    pub(crate) fn compare(&mut self, node: usize, event: CompareEvent) -> Result<(), String> {
        let is_superseded = |own: &Handle| own.agreement() == Agreement::Superseded;
        let Some(own) = self.members[node].handle().filter(|own| !is_superseded(own)) else { return Ok(()) };
        match event {
            CompareEvent::AskForPoints => {
                let points = |theirs: Handle| agreement::report(&theirs, Index::MAX);
                let answers = self.ask_others(node, |_, theirs| theirs.map(points).unwrap_or_default());
                self.deliver_result(node, CompareEvent::Points(answers));
                Ok(())
            }
            CompareEvent::Points(mut answers) => {
                if self.options.mutant == Some(Mutant::CompareAnyIndex) {
                    let newest = answers.iter_mut().filter_map(|(_, report)| report.points.last_mut());
                    newest.for_each(|point| point.index = own.status().applied);
                }
                self.schedule_round(node, CompareEvent::AskForPoints);
                self.step_agreement(node, agreement::Input::Points(answers))
            }
            CompareEvent::BeginKeys => {
                self.step_keys(node, &own, key_hashes::Input::Begin { now: Duration::from_nanos(self.queue.now) })
            }
            CompareEvent::Keys(input) => self.step_keys(node, &own, input),
            CompareEvent::Timeline(task, input) => self.step_timeline(node, task, input),
        }
    }

    fn step_keys(&mut self, node: usize, own: &Handle, input: key_hashes::Input) -> Result<(), String> {
        let result = match self.comparisons(node).keys.step(own, input) {
            key_hashes::Action::Hash { revision } => {
                let took = Duration::from_nanos(self.rng.below(5 * MS) * self.plan.stretch);
                key_hashes::Input::Hashed { hash: own.reader().hash_kv(revision).ok(), took }
            }
            key_hashes::Action::Ask { revision, .. } => {
                let answer = |theirs: Handle| match theirs.reader().hash_kv(revision) {
                    Ok(hash) => Answer::Hash(hash),
                    Err(RangeError::FutureRevision) => Answer::Behind,
                    Err(_) => Answer::Failed,
                };
                key_hashes::Input::Answers(self.ask_others(node, |_, theirs| theirs.map_or(Answer::Failed, answer)))
            }
            key_hashes::Action::AskEtcd { .. } => key_hashes::Input::EtcdAnswers(Vec::new()),
            key_hashes::Action::Done(outcome) => {
                self.schedule_round(node, CompareEvent::BeginKeys);
                return outcome.map_or(Ok(()), |outcome| self.step_agreement(node, agreement::Input::Keys(outcome)));
            }
        };
        self.deliver_result(node, CompareEvent::Keys(result));
        Ok(())
    }

    fn step_agreement(&mut self, node: usize, input: agreement::Input) -> Result<(), String> {
        let Some(own) = self.members[node].handle() else { return Ok(()) };
        if self.options.mutant == Some(Mutant::DifferenceForgotten) {
            self.comparisons(node).agreement = agreement::Monitor::default();
        }
        let state = self.comparisons(node);
        // Only an outvoted member has actions left, while it transfers leadership.
        if !state.actions.is_empty() {
            return Ok(());
        }
        state.actions = state.agreement.step(&own, input).into();
        self.carry_out_agreement_actions(node)
    }

    /// Carries out actions until one of them has to wait.
    pub(crate) fn carry_out_agreement_actions(&mut self, node: usize) -> Result<(), String> {
        let Some(own) = self.members[node].handle() else { return Ok(()) };
        while let Some(action) = self.comparisons(node).actions.pop_front() {
            match action {
                agreement::Action::WithholdSnapshots(withholds) => own.withhold_snapshots(withholds),
                agreement::Action::ReportWithheld(_, doubt) => {
                    if doubt != agreement::Doubt::NotCompared && !matches!(self.cause, Some(Cause::Diverged(_))) {
                        return Err(format!("n{node} has the right data, and withholds a snapshot: {doubt:x?}"));
                    }
                }
                action @ (agreement::Action::HideChain(_) | agreement::Action::ResetChain) => {
                    return Err(format!("n{node} takes its running hash for that of an earlier release: {action:?}"));
                }
                agreement::Action::Resume if has_stray_key(&own) => {
                    return Err(format!("n{node} serves again with a key that the log has not"));
                }
                agreement::Action::Resume => own.clear_outvoted(),
                agreement::Action::Report(subject, outcome) => {
                    let is_unfounded = outcome.differs() && !matches!(self.cause, Some(Cause::Diverged(_)));
                    if is_unfounded || matches!(outcome, Outcome::Outvoted(_)) && !self.has_diverged(node) {
                        return Err(format!("n{node} has the right data, and finds {outcome:x?} for {subject:?}"));
                    }
                }
                agreement::Action::HandOver(majority) => {
                    return self.hand_over(node, Service::Agreement, majority.into());
                }
                agreement::Action::SetAgreement(agreement) if agreement.is_fenced() && !self.has_diverged(node) => {
                    return Err(format!("n{node} has the right data, and is fenced"));
                }
                agreement::Action::SetAgreement(agreement) => {
                    self.stats.outvoted += u64::from(agreement.is_fenced());
                    own.set_agreement(agreement);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn step_timeline(
        &mut self,
        node: usize,
        task: TimelineTask,
        input: timeline::Input,
    ) -> Result<(), String> {
        let Some(own) = self.members[node].handle() else { return Ok(()) };
        match self.comparisons(node).timelines[task as usize].step(&own, 0, input) {
            timeline::Action::Confirm => {
                self.call(node, Request::ReadIndex, Purpose::ConfirmTimeline(task), Some(600 * MS * self.plan.stretch));
            }
            timeline::Action::Ask => {
                let answers = self.ask_others(node, |other, theirs| match &self.cause {
                    Some(Cause::Rescued(rescued, report)) if *rescued == other => Some((**report).clone()),
                    _ => theirs.as_ref().map(timeline::report),
                });
                self.deliver_result(node, CompareEvent::Timeline(task, timeline::Input::Answers(answers)));
            }
            timeline::Action::Report(foreign) if foreign.iter().all(|(id, _)| self.is_rescued(*id)) => {
                return self.step_timeline(node, task, timeline::Input::Reported);
            }
            timeline::Action::Fence(by, _) if self.is_rescued(by) => {
                self.stats.superseded += 1;
                own.set_agreement(Agreement::Superseded);
            }
            action @ (timeline::Action::Report(_) | timeline::Action::Fence(..)) => {
                return Err(format!("n{node} finds a second timeline in one history: {action:x?}"));
            }
            timeline::Action::Propose(timeline, term) => {
                self.trace.note(self.queue.now, node as u8, "timeline", timeline.id.get(), term.get());
                self.call(node, proposal(&own, &timeline, term), Purpose::ProposeTimeline(task), None);
            }
            timeline::Action::Done if task == TimelineTask::Founding && !timeline::may_found(&own) => {}
            timeline::Action::Done => self.schedule_round(node, CompareEvent::Timeline(task, timeline::Input::Begin)),
        }
        Ok(())
    }

    fn is_rescued(&self, id: MemberId) -> bool {
        matches!(self.cause, Some(Cause::Rescued(at, _)) if self.members[at].id == id)
    }

    /// Changes a member's data or rescues it, if the others are a healthy quorum.
    pub(crate) fn cause_fence(&mut self) -> Result<Option<Cause>, String> {
        let staying = self.model.roster.now().0.difference(&self.leaving).count();
        let is_troubled = |member: &Member| member.hit || member.disk.crashed();
        if !self.plan.compares || staying < 3 || self.members.iter().any(is_troubled) {
            return Ok(None);
        }
        let node = self.rng.below(self.plan.nodes as u64) as usize;
        let member = &self.members[node];
        let is_current = self.durable_commit(node) == self.model.last_index() && !self.leaving.contains(&member.id);
        let Some(own) = member.handle().filter(|_| is_current) else { return Ok(None) };
        // A rescue can only name a timeline that its member knows.
        let report = if own.timeline().is_some() && self.rng.chance(600) { self.rescue(node)? } else { None };
        self.members[node].disk.kill();
        self.stop(node, "kill");
        let Some(mut report) = report else { return self.diverge(node) };
        if self.options.mutant == Some(Mutant::RescueHidesParent) {
            report.timeline.iter_mut().for_each(|timeline| timeline.ancestors.clear());
        }
        self.members[node].dead = true;
        Ok(Some(Cause::Rescued(node, Box::new(report))))
    }

    fn diverge(&self, node: usize) -> Result<Option<Cause>, String> {
        let disk = Arc::new(self.members[node].disk.clone());
        let opened = Machine::open(disk, &self.plan.layout().store(), self.plan.machine());
        let mut machine = opened.map_err(|error| error_chain(&error))?;
        let position = machine.position();
        let mut txn = machine.store_mut().begin();
        txn.put(&Bytes::from_static(STRAY_KEY), b"", None);
        let _changes = txn.finish();
        machine.store_mut().commit(position.index, position.term, Vec::new());
        mutants::write_store(&mut machine);
        Ok(Some(Cause::Diverged(node)))
    }

    pub(crate) fn has_diverged(&self, node: usize) -> bool {
        matches!(self.cause, Some(Cause::Diverged(at)) if at == node)
    }

    /// Whether the diverged member reports a split, and no majority can form because a voter waits for a snapshot.
    fn is_undecidable(&self, diverged: usize) -> bool {
        let rafts = self.members.iter().filter_map(|member| Some(member.running.as_ref()?.node.raft()));
        let voter_waits = rafts.filter(|raft| raft.is_leader()).any(|leader| {
            leader.progress().any(|(_, progress)| !progress.is_learner && progress.next < leader.raft().first_index())
        });
        voter_waits && self.members[diverged].handle().is_some_and(|own| own.agreement() == Agreement::Split)
    }

    /// Names a member that has yet to be fenced.
    pub(crate) fn unfenced(&self) -> Option<String> {
        let serves = |node: &usize| self.members[*node].handle().is_none_or(|own| !own.agreement().is_fenced());
        let node = match self.cause.as_ref()? {
            Cause::Diverged(node) if self.is_undecidable(*node) => None,
            Cause::Diverged(node) => {
                // A snapshot repairs it, and a transaction that fails only there can even out the revisions.
                let machine = self.members[*node].running.as_ref().map(|running| running.node.machine());
                let stands = machine.map(|machine| (machine.applied(), machine.store().revision()));
                Some(*node)
                    .filter(|node| serves(node) && stands != Some((self.model.last_index(), self.model.revision())))
            }
            Cause::Rescued(..) => (0..self.plan.nodes).find(|node| !self.members[*node].dead && serves(node)),
        };
        node.map(|node| format!("n{node} is not fenced"))
    }
}

fn has_stray_key(own: &Handle) -> bool {
    let found = own.reader().range(&KeyRange::Single(Bytes::from_static(STRAY_KEY)), &RangeOptions::default());
    found.is_ok_and(|found| found.count > 0)
}

fn proposal(own: &Handle, timeline: &Timeline, term: Term) -> Request {
    let id = own.next_id();
    let header = Some(RequestHeader { id, ..RequestHeader::default() });
    let data = InternalRaftRequest { header, ..timeline.request(term) }.encode_to_vec().into();
    Request::Propose { id, data, kind: ProposeKind::Normal, sender: Default::default() }
}
