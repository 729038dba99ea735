//! Decides what a member does when its disk fills (`docs/internals/adr/0023-serve-until-space-runs-out.md`).
//!
//! [`Monitor::step`] runs after each measurement. It never waits for other members, so it uses the last [`Round`] of their
//! answers, which may be several seconds old.

use std::collections::BTreeMap;

use dolmen_env::BallastLevel;
use dolmen_types::MemberId;

use crate::disk_space::{DiskSpace, DiskState, LeaderReply, LogRetention, OtherVoter, PeerSpace};
use crate::role::Role;
use crate::shared::Handle;

/// The state of the file system that has the store or the log.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// Whether few bytes are free.
    pub is_low: bool,
    pub lacks_inodes: bool,
    pub ballast: BallastLevel,
}

impl Volume {
    /// Whether it deserves a warning.
    pub fn is_short(self) -> bool {
        self.is_low || self.lacks_inodes || self.ballast != BallastLevel::Intact
    }
}

/// The state of a member's disks.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    pub store: Volume,
    pub log: Volume,
    /// The highest level of all ballasts.
    pub ballast: BallastLevel,
    /// Whether a thread waits for space.
    pub has_waiting_thread: bool,
    /// The share of the history's size limit for which the store's volume has free space, in thousandths.
    pub for_history: u64,
    /// The size of the largest snapshot that could fit, in bytes.
    pub for_snapshot: u64,
}

/// What a member tells the others about space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub has_room: bool,
    /// The members that do not keep up. Only a leader lists any.
    pub unable: Vec<u64>,
}

impl Report {
    /// A member's current report.
    pub fn of(node: &Handle) -> Self {
        let is_unable = |id: &&MemberId| node.status().is_leader() && !node.keeps_up_with_leader(**id);
        let unable = node.members().members.keys().filter(is_unable).map(|id| id.get()).collect();
        Self { has_room: node.ballast_level() == BallastLevel::Intact, unable }
    }
}

/// Another member's answer to the question for its [`Report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Dolmen(Report),
    Etcd,
}

impl Answer {
    /// The report, which etcd does not give.
    pub fn report(&self) -> Option<&Report> {
        match self {
            Self::Dolmen(report) => Some(report),
            Self::Etcd => None,
        }
    }
}

/// The result of a round of questions. The default is for a member that does not ask.
#[derive(Clone, Debug, Default)]
pub struct Round {
    space: PeerSpace,
    /// The other voters that keep up and do not lack room. Those that have said that they have room come first.
    successors: Vec<MemberId>,
}

impl Round {
    /// The round that follows this one. `leader`: who led when the questions were sent. Silent members have no answer.
    pub fn after(&self, node: &Handle, leader: Option<MemberId>, answers: &BTreeMap<MemberId, Answer>) -> Self {
        let report_of = |id: MemberId| answers.get(&id).and_then(Answer::report);
        let own = node.status().member_id;
        // A member that no longer leads lists nobody as unable.
        let (reply, unable) = match leader.filter(|_| node.status().leader == leader) {
            Some(id) if id == own => (LeaderReply::Own, Report::of(node).unable),
            leader => match leader.and_then(|id| answers.get(&id)) {
                Some(Answer::Dolmen(report)) => (LeaderReply::Judged, report.unable.clone()),
                Some(Answer::Etcd) => (LeaderReply::Etcd, Vec::new()),
                None => (LeaderReply::Silent, Vec::new()),
            },
        };
        let judge = |id: MemberId| OtherVoter {
            lacks_room: report_of(id).is_some_and(|report| !report.has_room),
            keeps_up: !unable.contains(&id.get()),
        };
        let voters: Vec<MemberId> = node.members().voters().map(|member| member.id).collect();
        let others = voters.iter().copied().filter(|id| *id != own);
        let judged: Vec<OtherVoter> = others.clone().map(judge).collect();
        let mut successors: Vec<MemberId> = others.filter(|id| judge(*id).can_commit()).collect();
        successors.sort_by_key(|id| report_of(*id).is_none());
        Self { space: self.space.after(&judged, voters.len(), reply), successors }
    }
}

/// What follows from a measurement.
#[derive(Debug)]
pub struct Decision {
    /// For [`Handle::set_disk_state`], before any action.
    pub state: DiskState,
    /// Whether rounds of questions are needed.
    pub asks_peers: bool,
    /// Each begins when the one before it has ended, and the next measurement follows the last.
    pub actions: Vec<Action>,
}

/// What the caller of [`Monitor::step`] does.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Suspend the client ports.
    Suspend,
    /// Transfer leadership to the first of these that accepts it.
    HandOver(Vec<MemberId>),
    /// Pause, so that open writes get their outcome while the member still replicates.
    Drain,
    /// Call [`Handle::set_disk_space`].
    SetSpace { space: DiskSpace, spare: u64 },
    /// Serve clients again.
    Resume,
    /// Serve clients again if a read index shows soon that the member has caught up.
    ResumeIfCurrent,
}

/// The settings on which the decisions depend.
#[derive(Clone, Copy, Debug)]
pub struct Monitor {
    pub role: Role,
    /// The size of a whole ballast.
    pub ballast_bytes: u64,
}

impl Monitor {
    /// Decides after a measurement. `is_suspended`: the state of the client ports.
    pub fn step(self, node: &Handle, measured: &Measurement, round: &Round, is_suspended: bool) -> Decision {
        let ballast = self.ballast_level(node, measured);
        let is_short = measured.store.is_short() || measured.log.is_short();
        let mut space = DiskSpace::decide(node.disk_space(), is_short, ballast, round.space);
        // A shadow may share its disk with etcd, which has priority. A client shadow stops following by itself.
        if self.role == Role::LearnerShadow && space != DiskSpace::Enough {
            space = DiskSpace::Out;
        }
        let is_out = space == DiskSpace::Out;
        let mut actions = Vec::new();
        // A shadow's history stays readable.
        if !self.role.is_shadow() && (is_out || ballast >= BallastLevel::Critical) {
            actions.extend(is_out.then_some(Action::Suspend));
            actions.extend(hand_over(node, round, is_out));
            actions.extend((is_out && !is_suspended).then_some(Action::Drain));
        }
        actions.push(Action::SetSpace { space, spare: if is_out { 0 } else { measured.for_snapshot } });
        if is_suspended && !is_out {
            // Without a leader there is nothing to catch up with, and the member serves as any other without a quorum.
            actions.push(if node.status().leader.is_some() { Action::ResumeIfCurrent } else { Action::Resume });
        }
        let state = DiskState {
            ballast,
            // Current data has priority over history.
            history_share: if measured.store.ballast == BallastLevel::Intact { measured.for_history } else { 0 },
            log_retention: LogRetention::decide(measured.log.is_low, measured.log.ballast),
            needs_alarm: round.space.needs_alarm(ballast),
        };
        Decision { state, asks_peers: is_short, actions }
    }

    /// Where the ballast cannot be freed, the store's thread waits for space while the log has some left. That counts as
    /// exhausted once the log's thread waits too, or as much as a ballast holds is waiting in memory.
    fn ballast_level(self, node: &Handle, measured: &Measurement) -> BallastLevel {
        let is_stuck = measured.has_waiting_thread && (node.log_hangs() || node.store_backlog() >= self.ballast_bytes);
        if is_stuck { BallastLevel::Exhausted } else { measured.ballast }
    }
}

/// The transfer of leadership, if this member leads and has a successor.
fn hand_over(node: &Handle, round: &Round, is_out: bool) -> Option<Action> {
    let (status, members) = (node.status(), node.members());
    let mut successors = round.successors.clone();
    if is_out && successors.is_empty() {
        // A leader that cannot write is worse than one that soon cannot.
        let voters = members.voters().map(|member| member.id);
        successors.extend(voters.filter(|id| *id != status.member_id && node.keeps_up_with_leader(*id)));
    }
    (status.is_leader() && !successors.is_empty()).then_some(Action::HandOver(successors))
}
