//! Runs [`Monitor::step`] on every member: asks the peers, carries out the actions, and checks the decisions.
//!
//! An election timeout stands for the server's interval of one second. Answers arrive up to five intervals after they were
//! given, and count until the next round has arrived, so members act on states that have ended.

use std::collections::{BTreeMap, VecDeque};

use dolmen_env::BallastLevel;
use dolmen_node::services::disk::{Action, Answer, Decision, Measurement, Monitor, Report, Round};
use dolmen_node::{DiskSpace, Handle, Request, Role};
use dolmen_types::MemberId;

use crate::mutants::Mutant;
use crate::plan::{MS, SECOND};
use crate::service_calls::{Purpose, Service};
use crate::world::{Event, World};

/// The state of one process's service.
#[derive(Default)]
pub(crate) struct DiskService {
    pub is_suspended: bool,
    /// Whether an action is under way. The disk is not measured meanwhile.
    pub is_busy: bool,
    actions: VecDeque<Action>,
    wants_rounds: bool,
    is_asking: bool,
    round: Round,
    /// The answers from which `round` was made.
    answers: Option<Answers>,
    /// Whether a leader has shown in them that the cluster needs this member.
    is_needed: bool,
}

/// The answers to one round of questions.
#[derive(PartialEq, Eq)]
pub(crate) struct Answers {
    /// Who led when they were asked.
    leader: Option<MemberId>,
    by_member: BTreeMap<MemberId, Answer>,
}

impl Answers {
    /// Whether they prove that no quorum can commit without this member. Only the checks use this.
    fn prove_need(&self, own: &Handle) -> bool {
        let (status, members) = (own.status(), own.members());
        let report_of = |id: MemberId| match id == status.member_id {
            true => Some(Report::of(own)),
            false => self.by_member.get(&id)?.report().cloned(),
        };
        let Some(leader) = self.leader.filter(|_| self.leader == status.leader).and_then(report_of) else {
            return false;
        };
        let is_able = |id: MemberId| !leader.unable.contains(&id.get()) && report_of(id).is_none_or(|it| it.has_room);
        let able = members.voters().filter(|voter| voter.id != status.member_id && is_able(voter.id)).count();
        if status.is_leader() { able == 0 } else { 2 * able <= members.voters().count() }
    }
}

pub(crate) enum DiskEvent {
    /// The pause after a round is over.
    Ask,
    Answered(Answers),
    Drained,
}

impl World {
    pub(crate) fn disk_event(&mut self, node: usize, event: DiskEvent) -> Result<(), String> {
        match event {
            DiskEvent::Ask => self.begin_round(node),
            DiskEvent::Answered(answers) => self.end_round(node, answers),
            DiskEvent::Drained => return self.carry_out_disk_actions(node),
        }
        Ok(())
    }

    fn disk_service(&mut self, node: usize) -> &mut DiskService {
        &mut self.members[node].running.as_mut().expect("services run only in a process").disk_service
    }

    fn schedule_disk_event(&mut self, node: usize, delay: u64, event: DiskEvent) {
        self.queue.after(delay, Event::Disk { node, epoch: self.members[node].epoch, event });
    }

    /// Decides after a measurement, and begins to act.
    pub(crate) fn step_disk(&mut self, node: usize, measured: Measurement) -> Result<(), String> {
        let Some(own) = self.members[node].handle() else { return Ok(()) };
        let (role, mutant) = (self.disk_role(node, &own), self.options.mutant);
        let (mut monitor, mut shown) = (Monitor { role, ballast_bytes: self.plan.ballast_bytes }, measured);
        match mutant {
            Some(Mutant::ShadowAsMember) => monitor.role = Role::Member,
            Some(Mutant::StuckStoreServes) => shown.has_waiting_thread = false,
            _ => {}
        }
        let service = self.disk_service(node);
        let mut decision = monitor.step(&own, &shown, &service.round, service.is_suspended);
        if let Some(what) = self.broken_disk_rule(node, &own, &measured, &decision) {
            return Err(format!("n{node} {what}: {decision:?} after {measured:?}"));
        }
        if measured.store.is_low && mutant == Some(Mutant::ForecastSuspends) {
            decision.actions = vec![Action::Suspend, Action::SetSpace { space: DiskSpace::Out, spare: 0 }];
        }
        self.count_decision(node, &own, &decision);
        own.set_disk_state(decision.state);
        let service = self.disk_service(node);
        (service.wants_rounds, service.actions) = (decision.asks_peers, decision.actions.into());
        if !service.is_asking {
            self.begin_round(node);
        }
        self.carry_out_disk_actions(node)
    }

    /// Only this service treats a member as a shadow. Its node still takes the clients' writes.
    fn disk_role(&self, node: usize, own: &Handle) -> Role {
        if self.plan.shadows && self.plan.nodes == 1 {
            Role::ClientShadow
        } else if self.plan.shadows && self.is_learner(node) {
            Role::LearnerShadow
        } else {
            own.role()
        }
    }

    /// Carries out actions until one of them has to wait.
    pub(crate) fn carry_out_disk_actions(&mut self, node: usize) -> Result<(), String> {
        let Some(own) = self.members[node].handle() else { return Ok(()) };
        self.disk_service(node).is_busy = true;
        while let Some(action) = self.disk_service(node).actions.pop_front() {
            match action {
                Action::Suspend => {
                    self.disk_service(node).is_suspended = true;
                    self.drop_watches(node);
                }
                Action::HandOver(successors) => return self.hand_over(node, Service::Disk, successors.into()),
                Action::Drain => {
                    self.schedule_disk_event(node, self.plan.election_timeout() / 5, DiskEvent::Drained);
                    return Ok(());
                }
                Action::SetSpace { space, spare } => own.set_disk_space(space, spare),
                Action::Resume => self.disk_service(node).is_suspended = false,
                Action::ResumeIfCurrent => {
                    self.call(node, Request::ReadIndex, Purpose::Resume, Some(SECOND));
                    return Ok(());
                }
            }
        }
        self.disk_service(node).is_busy = false;
        Ok(())
    }

    fn begin_round(&mut self, node: usize) {
        let service = self.disk_service(node);
        service.is_asking = service.wants_rounds;
        if !service.is_asking {
            (service.round, service.answers, service.is_needed) = (Round::default(), None, false);
            return;
        }
        let answers = self.ask_for_space(node);
        // A round waits for its slowest member.
        let is_slow = self.rng.chance(if answers.by_member.len() < self.others(node).len() { 500 } else { 100 });
        let delay = self.rng.range(MS, if is_slow { 5 * self.plan.election_timeout() } else { 10 * MS });
        self.schedule_disk_event(node, delay, DiskEvent::Answered(answers));
    }

    fn ask_for_space(&self, node: usize) -> Answers {
        let answer = |other: usize| {
            let theirs = self.peer(node, other)?;
            // In a mixed cluster, all members but the first stand for etcd.
            let answer = if self.plan.known || other == 0 { Answer::Dolmen(Report::of(&theirs)) } else { Answer::Etcd };
            Some((self.members[other].id, answer))
        };
        let leader = self.members[node].handle().and_then(|own| own.status().leader);
        Answers { leader, by_member: self.others(node).into_iter().filter_map(answer).collect() }
    }

    fn end_round(&mut self, node: usize, answers: Answers) {
        let Some(own) = self.members[node].handle() else { return };
        let is_ignored = self.options.mutant == Some(Mutant::VerdictKept) && own.needs_disk_alarm();
        let service = self.disk_service(node);
        if !is_ignored {
            service.round = service.round.after(&own, answers.leader, &answers.by_member);
        }
        service.is_needed = answers.prove_need(&own);
        service.answers = Some(answers);
        self.schedule_disk_event(node, self.plan.election_timeout(), DiskEvent::Ask);
    }

    /// Compares a decision with `docs/internals/adr/0023-serve-until-space-runs-out.md`.
    fn broken_disk_rule(
        &self,
        node: usize,
        own: &Handle,
        measured: &Measurement,
        decision: &Decision,
    ) -> Option<&'static str> {
        let is_needed = self.members[node].running.as_ref()?.disk_service.is_needed;
        let (role, is_out) = (self.disk_role(node, own), space_of(decision) == Some(DiskSpace::Out));
        let is_stuck =
            measured.has_waiting_thread && (own.log_hangs() || own.store_backlog() >= self.plan.ballast_bytes);
        let is_short = measured.store.is_short() || measured.log.is_short();
        let must_stop = is_stuck || role == Role::LearnerShadow && is_short;
        let may_stop = must_stop || measured.ballast >= BallastLevel::Full && !is_needed;
        let has_alarm_evidence = is_needed && measured.ballast == BallastLevel::Critical && !is_stuck;
        let suspends = decision.actions.contains(&Action::Suspend);
        let rules = [
            (is_stuck && !is_out, "replicates although its store is stuck"),
            (must_stop && !is_out, "is a shadow that follows although its disk is short"),
            (is_out && !may_stop, "stops replicating although it has room, or is needed"),
            (is_out && !suspends && !role.is_shadow(), "serves clients without replicating"),
            (suspends && role.is_shadow(), "is a shadow whose history cannot be read"),
            (
                decision.state.needs_alarm && !has_alarm_evidence,
                "asks for the alarm without evidence in its last round",
            ),
            (has_alarm_evidence && !decision.state.needs_alarm, "is needed and nearly full, and asks for no alarm"),
        ];
        rules.into_iter().find_map(|(is_broken, what)| is_broken.then_some(what))
    }

    fn count_decision(&mut self, node: usize, own: &Handle, decision: &Decision) {
        let (room, level) = (space_of(decision).unwrap_or(own.disk_space()), decision.state.ballast);
        if (room, level) != (own.disk_space(), own.ballast_level()) {
            self.trace.note(self.queue.now, node as u8, "room", room as u64, level as u64);
        }
        let enters = |counted: DiskSpace| u64::from(room == counted && own.disk_space() != counted);
        self.stats.room_low += enters(DiskSpace::Low);
        self.stats.room_needed += enters(DiskSpace::Needed);
        self.stats.room_out += enters(DiskSpace::Out);
        if self.disk_role(node, own).is_shadow() {
            self.stats.shadows_out += enters(DiskSpace::Out);
        }
        let rises_to = |counted: BallastLevel| u64::from(level == counted && own.ballast_level() < counted);
        self.stats.ballast_in_use += rises_to(BallastLevel::InUse);
        self.stats.ballast_full += rises_to(BallastLevel::Full);
        self.stats.ballast_critical += rises_to(BallastLevel::Critical);
        self.stats.stuck_stores += rises_to(BallastLevel::Exhausted);
        self.stats.disk_alarms += u64::from(decision.state.needs_alarm && !own.needs_disk_alarm());
        if level >= BallastLevel::Full {
            let current = self.ask_for_space(node);
            let is_stale = self.disk_service(node).answers.as_ref().is_some_and(|used| *used != current);
            self.stats.stale_rounds += u64::from(is_stale);
        }
    }
}

fn space_of(decision: &Decision) -> Option<DiskSpace> {
    decision.actions.iter().find_map(|action| match action {
        Action::SetSpace { space, .. } => Some(*space),
        _ => None,
    })
}
