//! The state of this member's free space. The services that check the disk and the quota record it here; the node and
//! the API layer act on it.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use dolmen_env::BallastLevel;
use dolmen_types::quorum;
use parking_lot::Mutex;

/// How short of disk space a member is, which decides what it still accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DiskSpace {
    Enough,
    /// A warning: the member keeps little on the volume that is short, but accepts all writes.
    Low,
    /// The disk is full, and the cluster needs this member: only the writes that recovery needs are accepted.
    Needed,
    /// The member serves no clients and accepts no entries, until disk space is free again.
    Out,
}

/// How much of the log is kept on disk beyond what the store needs, from the most to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogRetention {
    #[default]
    Configured,
    /// The disk is nearly full: the configured amount is kept only while this member leads and a follower is behind.
    ForFollowers,
    /// An allocation has failed: nothing extra is kept.
    Nothing,
}

impl LogRetention {
    /// Decides by the state of the log's volume.
    pub(crate) fn decide(is_low: bool, ballast: BallastLevel) -> Self {
        match ballast {
            BallastLevel::Intact if is_low => Self::ForFollowers,
            BallastLevel::Intact => Self::Configured,
            _ => Self::Nothing,
        }
    }
}

/// What a check of the disk tells the node at once. A new [`DiskSpace`] may first wait for a transfer of leadership.
#[derive(Clone, Copy, Debug)]
pub struct DiskState {
    pub ballast: BallastLevel,
    /// The share of its size limit that history may use, in thousandths.
    pub history_share: u64,
    pub log_retention: LogRetention,
    /// Whether all members must stop accepting data, for the sake of this one.
    pub needs_alarm: bool,
}

/// What one round of questions has shown about another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherVoter {
    /// It has said that its ballast is in use. Silence is no evidence, and etcd exits when its disk is full.
    pub lacks_room: bool,
    /// According to the leader. Only meaningful with [`LeaderReply::Judged`] and [`LeaderReply::Own`].
    pub keeps_up: bool,
}

impl OtherVoter {
    /// Whether it counts for a quorum that can commit without this member.
    pub fn can_commit(self) -> bool {
        self.keeps_up && !self.lacks_room
    }
}

/// What the leader has answered in one round of questions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderReply {
    /// This member is the leader.
    Own,
    /// It has said which voters keep up.
    Judged,
    /// It runs etcd, and says nothing about others.
    Etcd,
    /// There is no leader, or it has not answered.
    Silent,
}

/// What a member knows about the other voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerSpace {
    /// Whether every quorum without this member has a voter that has said that it lacks room.
    pub is_full: bool,
    /// The leader's verdict on whether the others can commit without this member.
    pub can_commit: Option<bool>,
}

impl PeerSpace {
    /// What is known after another round. `voters`: their number, with this member if it votes.
    pub fn after(self, others: &[OtherVoter], voters: usize, leader: LeaderReply) -> Self {
        let not_full = others.iter().filter(|voter| !voter.lacks_room).count();
        let able = others.iter().filter(|voter| voter.can_commit()).count();
        let can_commit = match leader {
            // Another leader may reach more members than this one, so it is that one's to say.
            LeaderReply::Own => (able == 0).then_some(false),
            LeaderReply::Judged => Some(able >= quorum::majority(voters)),
            LeaderReply::Etcd => None,
            // Catching up would spend the ballast, which an election is no reason for.
            LeaderReply::Silent => self.can_commit.filter(|can_commit| *can_commit),
        };
        Self { is_full: not_full < quorum::majority(voters), can_commit }
    }

    /// Whether all members must stop accepting data, for the sake of this one.
    pub fn needs_alarm(self, ballast: BallastLevel) -> bool {
        ballast == BallastLevel::Critical && self.can_commit == Some(false)
    }
}

impl DiskSpace {
    /// The next state after `was`. `is_low`: little space is free, which is never more than a warning.
    pub(crate) fn decide(was: Self, is_low: bool, ballast: BallastLevel, peers: PeerSpace) -> Self {
        let is_spared = peers.can_commit == Some(true);
        match ballast {
            BallastLevel::Intact if !is_low => Self::Enough,
            BallastLevel::Intact | BallastLevel::InUse => Self::Low,
            BallastLevel::Exhausted => Self::Out,
            _ if is_spared && (ballast == BallastLevel::Critical || was == Self::Out) => Self::Out,
            _ if peers.is_full || peers.needs_alarm(ballast) => Self::Needed,
            _ => Self::Low,
        }
    }
}

/// The result of the latest check of the member's files, of free disk space and of the quota.
pub(crate) struct Disk {
    space: AtomicU8,
    pub(crate) ballast: Mutex<BallastLevel>,
    pub(crate) log_retention: Mutex<LogRetention>,
    /// See [`crate::Handle::short_volumes`].
    pub(crate) short_volumes: Mutex<String>,
    /// See [`PeerSpace::needs_alarm`].
    pub(crate) needs_alarm: AtomicBool,
    /// See [`crate::Handle::store_backlog`].
    pub(crate) store_backlog: AtomicU64,
    /// Disk space available for an incoming snapshot, in bytes.
    spare: AtomicU64,
    /// Seconds until the quota is reached at the current rate of growth; 0 if unknown.
    full_in: AtomicU64,
    /// The share of its size limit that history may use, in thousandths.
    history: AtomicU64,
    /// See [`crate::Handle::has_lost_files`].
    pub(crate) has_lost_files: AtomicBool,
}

impl Default for Disk {
    /// The disk has not been checked yet.
    fn default() -> Self {
        Self {
            space: AtomicU8::new(DiskSpace::Enough as u8),
            ballast: Mutex::default(),
            log_retention: Mutex::default(),
            short_volumes: Mutex::default(),
            needs_alarm: AtomicBool::new(false),
            store_backlog: AtomicU64::new(0),
            spare: AtomicU64::new(u64::MAX),
            full_in: AtomicU64::new(0),
            history: AtomicU64::new(1000),
            has_lost_files: AtomicBool::new(false),
        }
    }
}

impl Disk {
    pub(crate) fn space(&self) -> DiskSpace {
        match self.space.load(Ordering::Relaxed) {
            space if space == DiskSpace::Out as u8 => DiskSpace::Out,
            space if space == DiskSpace::Low as u8 => DiskSpace::Low,
            space if space == DiskSpace::Needed as u8 => DiskSpace::Needed,
            _ => DiskSpace::Enough,
        }
    }

    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= self.spare.load(Ordering::Relaxed)
    }

    pub(crate) fn full_in(&self) -> u64 {
        self.full_in.load(Ordering::Relaxed)
    }

    pub(crate) fn set_full_in(&self, seconds: u64) {
        self.full_in.store(seconds, Ordering::Relaxed);
    }

    pub(crate) fn for_history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }

    pub(crate) fn set_for_history(&self, thousandths: u64) {
        self.history.store(thousandths, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, space: DiskSpace, spare: u64) {
        self.space.store(space as u8, Ordering::Relaxed);
        self.spare.store(spare, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ABLE: OtherVoter = OtherVoter { lacks_room: false, keeps_up: true };
    const FULL: OtherVoter = OtherVoter { lacks_room: true, keeps_up: true };
    const BEHIND: OtherVoter = OtherVoter { lacks_room: false, keeps_up: false };

    fn first_round(others: &[OtherVoter], leader: LeaderReply) -> PeerSpace {
        PeerSpace::default().after(others, others.len() + 1, leader)
    }

    #[test]
    fn only_failed_allocations_and_evidence_refuse_anything() {
        use DiskSpace::{Enough, Low, Needed, Out};
        let peers = [
            first_round(&[ABLE, ABLE], LeaderReply::Judged),
            first_round(&[ABLE, BEHIND], LeaderReply::Judged),
            first_round(&[ABLE, FULL], LeaderReply::Judged),
            first_round(&[BEHIND, BEHIND], LeaderReply::Silent),
            first_round(&[BEHIND, BEHIND], LeaderReply::Etcd),
        ];
        for (was, ballast, expected) in [
            (Enough, BallastLevel::Intact, [Low, Low, Low, Low, Low]),
            (Low, BallastLevel::InUse, [Low, Low, Low, Low, Low]),
            (Low, BallastLevel::Full, [Low, Low, Needed, Low, Low]),
            (Low, BallastLevel::Critical, [Out, Needed, Needed, Low, Low]),
            (Needed, BallastLevel::Exhausted, [Out, Out, Out, Out, Out]),
            (Out, BallastLevel::Full, [Out, Low, Needed, Low, Low]),
            (Out, BallastLevel::Intact, [Low, Low, Low, Low, Low]),
        ] {
            assert_eq!(
                peers.map(|peers| DiskSpace::decide(was, true, ballast, peers)),
                expected,
                "{was:?} {ballast:?}"
            );
        }
        assert_eq!(peers.map(|peers| peers.needs_alarm(BallastLevel::Critical)), [false, true, true, false, false]);
    }

    #[test]
    fn no_alarm_is_raised_without_the_verdict_of_a_leader() {
        let needed = first_round(&[ABLE, FULL], LeaderReply::Judged);
        for leader in [LeaderReply::Silent, LeaderReply::Etcd] {
            assert!(!needed.after(&[FULL, FULL], 3, leader).needs_alarm(BallastLevel::Critical), "{leader:?}");
        }
    }

    #[test]
    fn a_member_stays_suspended_through_an_election_but_not_under_etcd() {
        let spared = first_round(&[ABLE, ABLE], LeaderReply::Judged);
        let verdict = |leader| spared.after(&[BEHIND, BEHIND], 3, leader).can_commit;
        assert_eq!([LeaderReply::Silent, LeaderReply::Etcd].map(verdict), [Some(true), None]);
    }

    #[test]
    fn a_leader_raises_the_alarm_only_if_nobody_can_succeed_it() {
        let verdict = |others: &[OtherVoter]| first_round(others, LeaderReply::Own).can_commit;
        assert_eq!(
            [verdict(&[ABLE, BEHIND]), verdict(&[FULL, BEHIND]), verdict(&[])],
            [None, Some(false), Some(false)]
        );
    }
}
