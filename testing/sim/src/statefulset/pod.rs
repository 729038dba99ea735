//! The life of a pod's process, and what it keeps on its volume.

use dolmen_proto::raftpb::ConfChange;
use dolmen_statefulset::{Nonce, Record, Report};
use dolmen_types::{ClusterId, MemberId};

use super::Mutant;
use super::member::{Log, Member};
use super::operator::Remedy;
use super::round::{Purpose, Round};
use super::world::{MILLI, SECOND, Slot, World, id, mix, ordinal_of};

/// How long a member serves on after SIGTERM, unless there are no replicas.
const STOP_DELAY: u64 = 3 * SECOND;
const STOP_TIMEOUT: u64 = 100 * SECOND;

#[derive(Default)]
pub(super) struct Volume {
    pub nonce: Option<Nonce>,
    pub log: Option<Log>,
}

#[derive(Default)]
pub(super) enum Stage {
    #[default]
    Down,
    /// It has not looked at its volume yet, is opening its data, or refuses to.
    Opening,
    Empty(Nonce),
    Running(Box<Member>),
}

#[derive(Default)]
pub(super) struct Pod {
    pub volume: Volume,
    pub stage: Stage,
    /// Changes with the stage, which cancels the pod's scheduled steps.
    pub epoch: u64,
    pub revision: u64,
    pub is_stopping: bool,
    /// Set once it has decided to exit: why that may cost the quorum, if it may.
    pub exit: Option<Option<&'static str>>,
    pub starts_at: u64,
    pub resolves_at: u64,
    /// What its log asks the operator to do, and since when.
    pub remedy: Option<(Remedy, u64)>,
}

/// A step of a pod.
pub(super) enum Act {
    /// Look at the volume: store a nonce, or check the record against the data.
    Open,
    CreateLog(Box<Log>),
    DeleteNonce,
    Run,
    Tick,
    Observe(Purpose),
    Continue(Box<Round>),
    Propose {
        change: Box<ConfChange>,
        until: u64,
    },
    /// Mark the data to continue alone, and restart.
    Rescue {
        observed_at: u64,
    },
    /// Set the data of a removed member aside.
    SetAside,
    Exit,
}

/// The ids of the founders, by ordinal, and of their cluster.
pub(super) fn founding_ids(founders: &[Nonce]) -> (Vec<MemberId>, ClusterId) {
    let cluster = founders.iter().fold(0, |hash, nonce| mix(hash, nonce.get()));
    ((0..founders.len() as u64).map(|ordinal| id(mix(cluster, ordinal))).collect(), id(cluster).get())
}

impl Pod {
    pub fn is_up(&self) -> bool {
        !matches!(self.stage, Stage::Down)
    }

    pub fn member(&self) -> Option<&Member> {
        if let Stage::Running(member) = &self.stage { Some(member) } else { None }
    }

    pub fn member_mut(&mut self) -> Option<&mut Member> {
        if let Stage::Running(member) = &mut self.stage { Some(member) } else { None }
    }

    pub fn is_ready_voter(&self) -> bool {
        !self.is_stopping && self.member().is_some_and(|member| member.is_ready() && member.is_voter())
    }

    /// The timeline that its member announces, once that has joined.
    pub fn timeline(&self) -> Option<u64> {
        let has_joined = self.member().is_some_and(|own| own.roster.members.iter().any(|member| member.id == own.id));
        self.volume.log.as_ref()?.history.filter(|_| has_joined).map(|history| history as u64)
    }

    /// Its answer to another pod.
    pub fn report(&self) -> Report {
        match &self.stage {
            Stage::Empty(nonce) => Report::Empty { nonce: *nonce },
            Stage::Running(member) => Report::Running(member.status(self.timeline(), self.is_stopping)),
            Stage::Down | Stage::Opening => Report::Other,
        }
    }

    pub fn describe(&self) -> String {
        let roster = self.member().map(|member| &member.roster);
        format!("up {}, {:?}, {roster:?}, remedy {:?}", self.is_up(), self.report(), self.remedy)
    }
}

impl World {
    pub(super) fn act(&mut self, slot: Slot, act: Act) {
        match act {
            Act::Open => self.open(slot),
            Act::CreateLog(log) => {
                self.check_first_start(slot, log.id);
                self.pods[slot].volume.log = Some(Log { created_at: self.queue.now, ..*log });
                self.enter(slot, Stage::Opening);
                self.soon(slot, Act::DeleteNonce);
                self.tempt_fault();
            }
            Act::DeleteNonce => {
                if !self.has_bug(Mutant::NonceKept) {
                    self.pods[slot].volume.nonce = None;
                }
                self.soon(slot, Act::Run);
            }
            Act::Run => self.run_member(slot),
            Act::Tick => self.tick(slot),
            Act::Observe(purpose) => self.observe(slot, purpose),
            Act::Continue(round) => self.continue_round(slot, round),
            Act::Propose { change, until } => self.propose(slot, change, until),
            Act::Rescue { observed_at } => {
                self.pods[slot].volume.log.as_mut().expect("a member has a log").rescue = Some(observed_at);
                self.reopen(slot);
                self.tempt_fault();
            }
            Act::SetAside => {
                self.check_set_aside(slot);
                self.reopen(slot);
                self.pods[slot].volume.log = None;
            }
            Act::Exit => self.exit(slot),
        }
    }

    /// Ends the present stage. The log of a member returns to the volume.
    pub(super) fn enter(&mut self, slot: Slot, stage: Stage) {
        let pod = &mut self.pods[slot];
        pod.epoch += 1;
        if let Stage::Running(member) = std::mem::replace(&mut pod.stage, stage) {
            self.ledger.stopped_at.insert(member.id, self.queue.now);
            member.close(pod.volume.log.as_mut().expect("a member has a log"));
            pod.remedy = None;
        }
    }

    pub(super) fn start(&mut self, slot: Slot) {
        let lag = if self.rng.chance(200) { self.rng.below(5 * SECOND) } else { 0 };
        let pod = &mut self.pods[slot];
        (pod.revision, pod.resolves_at) = (self.kubernetes.revision, self.queue.now + lag);
        self.note(Some(slot), "pod: started", 0, 0);
        self.reopen(slot);
    }

    /// Begins again with what is on the volume; a pod that was asked to stop ends instead.
    pub(super) fn reopen(&mut self, slot: Slot) {
        if self.pods[slot].is_stopping {
            return self.end(slot);
        }
        self.enter(slot, Stage::Opening);
        self.soon(slot, Act::Open);
    }

    /// Data wins over a nonce. The record is checked only if the API answers.
    fn open(&mut self, slot: Slot) {
        let Some(cluster) = self.pods[slot].volume.log.as_ref().map(|log| log.cluster) else {
            let bits =
                if self.has_bug(Mutant::IdFromUrl) { mix(0, ordinal_of(slot).into()) } else { self.rng.next_u64() };
            let nonce = *self.pods[slot].volume.nonce.get_or_insert(id(bits));
            self.enter(slot, Stage::Empty(nonce));
            return self.soon(slot, Act::Observe(Purpose::Start));
        };
        let is_other = self.kubernetes.record.as_ref().is_some_and(|record| record.cluster != cluster);
        if is_other && self.reaches_api(slot) && !self.has_bug(Mutant::OtherClusterRuns) {
            self.print(slot, Some(Remedy::DeleteVolume));
            return self.after(2 * SECOND, slot, Act::Open);
        }
        self.print(slot, None);
        self.soon(slot, Act::DeleteNonce);
    }

    pub(super) fn found(&mut self, slot: Slot, record: &Record) {
        let (ids, _) = founding_ids(&record.founders);
        let mut log = Log::founded(record, &ids, ordinal_of(slot));
        log.history = self.ledger.founding_of(record.cluster);
        self.create(slot, log);
    }

    /// A pod answers that it is empty until its log exists.
    pub(super) fn create(&mut self, slot: Slot, log: Log) {
        self.soon(slot, Act::CreateLog(Box::new(log)));
    }

    /// SIGTERM.
    pub(super) fn terminate(&mut self, slot: Slot) {
        let pod = &mut self.pods[slot];
        if !pod.is_up() || pod.is_stopping {
            return;
        }
        pod.is_stopping = true;
        self.note(Some(slot), "pod: asked to stop", 0, 0);
        if self.pods[slot].member().is_none() {
            return self.end(slot);
        }
        let is_last = self.kubernetes.replicas == 0 && self.reaches_api(slot);
        self.after(if is_last { 0 } else { STOP_DELAY }, slot, Act::Observe(Purpose::Exit));
        self.after(STOP_TIMEOUT, slot, Act::Exit);
    }

    fn exit(&mut self, slot: Slot) {
        let what = if self.pods[slot].exit.is_some() { "pod: exited" } else { "pod: exited at the timeout" };
        self.note(Some(slot), what, 0, 0);
        self.check_exit(slot);
        let pod = &mut self.pods[slot];
        pod.member_mut().expect("only a member delays its exit").sync();
        self.end(slot);
    }

    /// The process ends, for whatever reason.
    pub(super) fn end(&mut self, slot: Slot) {
        self.enter(slot, Stage::Down);
        let longest = if self.rng.chance(200) { 15 * SECOND } else { 2 * SECOND };
        let pod = &mut self.pods[slot];
        (pod.is_stopping, pod.exit, pod.remedy) = (false, None, None);
        pod.starts_at = self.queue.now + self.rng.range(100 * MILLI, longest);
    }

    /// The pod is deleted together with its volume.
    pub(super) fn wipe(&mut self, slot: Slot) {
        self.end(slot);
        self.pods[slot].volume = Volume::default();
    }
}
