//! A pod observes Kubernetes and the other pods, one request at a time, calls a decision, and carries it out.

use dolmen_env::Mono;
use dolmen_statefulset::exit::{self, Exit};
use dolmen_statefulset::leader::{Controller, Step};
use dolmen_statefulset::leaderless::{self, Finding};
use dolmen_statefulset::start::{self, Start, Wait};
use dolmen_statefulset::{Observation, Ordinal, Record, View};

use super::Mutant;
use super::kubernetes::Reason;
use super::member::{Change, Log};
use super::operator::Remedy;
use super::pod::{Act, Stage, founding_ids};
use super::world::{MILLI, ORDINALS, SECOND, Slot, World, ordinal_of};

/// How long a pod waits for an answer that does not come.
const ASK_TIMEOUT: u64 = 2 * SECOND;
/// How long a proposal waits for a leader that takes it.
const REQUEST_TIMEOUT: u64 = 7 * SECOND;

/// The loop of a pod that a round belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Start,
    Supervise,
    Exit,
}

/// What a round waits for.
#[derive(Clone, Copy)]
enum Next {
    Replicas,
    Record,
    Answers,
    Decision,
}

pub(super) struct Round {
    purpose: Purpose,
    next: Next,
    began_at: u64,
    leads: bool,
    seen: Observation,
    has_replicas: bool,
    version: u64,
    unasked: Vec<Ordinal>,
    times_out: bool,
    /// Whether all ordinals are asked, as before a founding.
    asks_all: bool,
}

impl World {
    pub(super) fn observe(&mut self, slot: Slot, purpose: Purpose) {
        let mut leads = false;
        if purpose == Purpose::Supervise {
            let member = self.pods[slot].member_mut().expect("only a member supervises");
            leads = member.raft.is_leader();
            if !leads {
                member.controller = Controller::default();
            }
            if self.has_leader(slot) {
                self.print(slot, None);
                if !leads {
                    return self.repeat(slot, purpose);
                }
            }
        }
        let round = Round {
            purpose,
            next: Next::Replicas,
            began_at: self.queue.now,
            leads,
            seen: Observation::default(),
            has_replicas: false,
            version: 0,
            unasked: Vec::new(),
            times_out: false,
            asks_all: false,
        };
        self.continue_round(slot, Box::new(round));
    }

    pub(super) fn repeat(&mut self, slot: Slot, purpose: Purpose) {
        self.after(if purpose == Purpose::Exit { 500 * MILLI } else { SECOND }, slot, Act::Observe(purpose));
    }

    pub(super) fn continue_round(&mut self, slot: Slot, mut round: Box<Round>) {
        match round.next {
            Next::Replicas => {
                round.has_replicas = self.reaches_api(slot);
                round.seen.replicas = self.kubernetes.replicas;
                round.next = Next::Record;
            }
            Next::Record => {
                if round.purpose != Purpose::Exit && !(round.has_replicas && self.reaches_api(slot)) {
                    return self.repeat(slot, round.purpose);
                }
                round.seen.record.clone_from(&self.kubernetes.record);
                (round.seen.rescue, round.version) = (self.kubernetes.rescue, self.kubernetes.version);
                let known = self.pods[slot].member().map_or(0, |member| member.roster.pods());
                round.unasked = (0..known.max(round.seen.pods())).collect();
                round.next = Next::Answers;
            }
            Next::Answers if round.unasked.is_empty() => {
                if std::mem::take(&mut round.times_out) {
                    return self.after(ASK_TIMEOUT, slot, Act::Continue(round));
                }
                round.next = Next::Decision;
                return if round.leads { self.confirm(slot, round) } else { self.decide(slot, *round) };
            }
            Next::Answers => {
                let ordinal = round.unasked.swap_remove(self.rng.below(round.unasked.len() as u64) as usize);
                let Some(asked) = self.resolve(ordinal) else { return self.continue_round(slot, round) };
                if self.is_linked(slot, asked) && !self.is_lost() {
                    round.seen.reports.insert(ordinal, self.pods[asked].report());
                } else {
                    round.times_out = true;
                }
            }
            Next::Decision => return self.decide(slot, *round),
        }
        self.soon(slot, Act::Continue(round));
    }

    fn decide(&mut self, slot: Slot, mut round: Round) {
        let Some(mut view) = self.view(slot) else { return self.decide_start(slot, round) };
        if round.purpose == Purpose::Exit {
            return self.decide_exit(slot, &view, &round);
        }
        self.mislead_member(&mut view, &mut round.seen);
        if round.leads {
            return self.lead(slot, &view, &round);
        }
        self.repeat(slot, round.purpose);
        self.decide_leaderless(slot, &view, round);
    }

    fn decide_start(&mut self, slot: Slot, mut round: Round) {
        let Stage::Empty(nonce) = self.pods[slot].stage else { unreachable!("a change of stage ends a round") };
        self.mislead_empty(&mut round.seen);
        let mut remedy = None;
        match start::decide(ordinal_of(slot), nonce, &round.seen) {
            Start::Propose { .. } if !round.asks_all => {
                round.seen.reports.clear();
                let unasked = (0..ORDINALS as Ordinal).collect();
                return self
                    .continue_round(slot, Box::new(Round { next: Next::Answers, unasked, asks_all: true, ..round }));
            }
            Start::Propose { founders, lost } => {
                let restore_token = self.backup();
                if lost.is_some() && restore_token.is_none() {
                    remedy = Some(Remedy::ClearRecord);
                } else {
                    let (_, cluster) = founding_ids(&founders);
                    let record = Record { cluster, pods: founders.len() as Ordinal, founders, restore_token };
                    let reason = Reason::Founding { observed_at: round.began_at };
                    self.send_update(slot, round.version, Some(record), reason);
                    self.tempt_fault();
                }
            }
            Start::Found { record, is_late } => {
                self.print(slot, None);
                let cannot_restore = is_late && record.restore_token.is_some() && self.rng.chance(500);
                return if cannot_restore { self.renew_nonce(slot) } else { self.found(slot, &record) };
            }
            Start::Join { cluster, .. } => {
                self.print(slot, None);
                return self.create(slot, Log::empty(cluster, nonce));
            }
            Start::RenewNonce => return self.renew_nonce(slot),
            Start::Wait(Wait::Silent(silent)) => remedy = Remedy::for_silent(&silent, round.seen.replicas),
            Start::Wait(_) => {}
        }
        self.print(slot, remedy);
        self.repeat(slot, Purpose::Start);
    }

    fn renew_nonce(&mut self, slot: Slot) {
        self.note(Some(slot), "pod: nonce renewed", 0, 0);
        self.pods[slot].volume.nonce = None;
        self.reopen(slot);
    }

    fn lead(&mut self, slot: Slot, view: &View, round: &Round) {
        let now = self.queue.now;
        let member = self.pods[slot].member_mut().expect("a view is a member's");
        let step = member.controller.step(Mono(now), view, &round.seen).or_else(|| self.wrong_step(view, &round.seen));
        // After a change the server goes on at once. Here that may be before the change is committed, as after a timeout.
        let pause = if step.is_some() { self.rng.range(100 * MILLI, SECOND) } else { SECOND };
        self.after(pause, slot, Act::Observe(Purpose::Supervise));
        let change = match step {
            None => return,
            Some(Step::Refuse(_)) => return self.refuse(slot),
            Some(Step::WriteRecord(record)) => {
                return self.send_update(slot, round.version, Some(record), Reason::Leader);
            }
            Some(Step::MoveLeader(heir)) => {
                self.note(Some(slot), "leader: moves", heir.get(), 0);
                return self.transfer(slot, heir.get());
            }
            Some(Step::Remove(id)) => Change::Remove(id),
            Some(Step::AddLearner { ordinal, id }) => Change::Add { id, ordinal, is_learner: true },
            Some(Step::Promote(id)) => Change::Promote(id),
        };
        self.trace.say(now, || format!("n{slot} proposes {change:?}"));
        let change = Box::new(change.encode(round.began_at));
        self.soon(slot, Act::Propose { change, until: now + REQUEST_TIMEOUT });
        self.tempt_fault();
    }

    fn decide_leaderless(&mut self, slot: Slot, view: &View, round: Round) {
        let is_named = round.seen.rescue == Some(view.id);
        let finding = match leaderless::decide(view, &round.seen) {
            Finding::Silent(_) if is_named && self.has_bug(Mutant::RescueWithoutProof) => Finding::Rescue,
            finding => finding,
        };
        let mut remedy = None;
        match finding {
            Finding::Refuse(_) => return self.refuse(slot),
            Finding::Removed => self.soon(slot, Act::SetAside),
            Finding::QuorumLost { survivor, .. } => remedy = Some(Remedy::Rescue(survivor)),
            Finding::Rescue => {
                let reason = Reason::Rescue { observed_at: round.began_at };
                self.send_update(slot, round.version, round.seen.record, reason);
            }
            Finding::Silent(silent) => remedy = Remedy::for_silent(&silent, round.seen.replicas),
            Finding::Electing => {}
        }
        self.print(slot, remedy);
    }

    fn refuse(&mut self, slot: Slot) {
        self.note(Some(slot), "member: stopped by another cluster's record", 0, 0);
        self.reopen(slot);
    }

    fn decide_exit(&mut self, slot: Slot, view: &View, round: &Round) {
        let replicas = round.has_replicas.then_some(round.seen.replicas);
        if exit::decide(view, replicas, &round.seen.reports) != Exit::Now && !self.has_bug(Mutant::NoExitDelay) {
            return self.repeat(slot, Purpose::Exit);
        }
        self.trace.say(self.queue.now, || format!("n{slot} may exit: {replicas:?} {view:?} {:?}", round.seen.reports));
        self.pods[slot].exit = Some(self.excuse_for_exit(slot, round.seen.replicas));
        let member = self.pods[slot].member_mut().expect("a view is a member's");
        member.is_exiting = true;
        if let Some(heir) = member.raft.most_caught_up_voter() {
            self.transfer(slot, heir);
        }
        let delay = self.rng.range(50 * MILLI, SECOND);
        self.after(delay, slot, Act::Exit);
    }
}
