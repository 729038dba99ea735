//! What members know about each other's disks and connections. Followers describe themselves in their heartbeat responses
//! ([`Fitness`]), and the leader's heartbeats name the voters whose logs hang.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use dolmen_env::{BallastLevel, Mono};
use dolmen_proto::raftpb::{Fitness, Message, MessageType};
use dolmen_types::MemberId;

use super::Node;
use crate::disk_space::DiskSpace;

#[derive(Default)]
pub(super) struct Reports {
    /// The last report of each member that was heard within an election timeout, and its age in ticks. The report of an
    /// etcd member is empty.
    heard: BTreeMap<u64, (Fitness, usize)>,
    /// The other voters to which this member was connected at the last tick.
    connected: Vec<u64>,
    /// The voters whose logs hung at the last tick, perhaps including this one.
    stalled: Vec<u64>,
}

impl Reports {
    pub(super) fn of(&self, id: u64) -> Option<&Fitness> {
        self.heard.get(&id).map(|(report, _)| report)
    }

    pub(super) fn is_stalled(&self, id: u64) -> bool {
        self.stalled.contains(&id)
    }

    /// What a leader's heartbeats carry.
    pub(super) fn for_followers(&self) -> Option<Fitness> {
        (!self.stalled.is_empty()).then(|| Fitness { stalled: self.stalled.clone(), ..Fitness::default() })
    }
}

impl Node {
    pub(super) fn voters(&self) -> impl Iterator<Item = u64> {
        self.machine.conf_state().voters.iter().copied()
    }

    /// What this member tells its leader about itself.
    pub(super) fn fitness(&self) -> Fitness {
        let shared = &self.cx.shared;
        let sync_time = self.log.sync_time(self.cx.now).max(shared.last_sync.load(Ordering::Relaxed));
        Fitness {
            sync_micros: u32::try_from(sync_time / 1000).unwrap_or(u32::MAX),
            priority: self.cx.config.leader_priority,
            declines: self.succession.declines(self.cx.now)
                || self.shutdown.is_stopping()
                || self.is_blocked_by_storage()
                || shared.disk_space() == DiskSpace::Out
                || shared.ballast_level() != BallastLevel::Intact
                || shared.agreement().is_fenced(),
            blocked: self.is_blocked_by_storage(),
            connected: self.reports.connected.clone(),
            // With a full disk this member accepts no entries, which affects a quorum like a stalled log.
            stalled: Vec::from_iter(
                (self.log_hangs() || shared.disk_space() == DiskSpace::Out).then_some(self.cx.config.member_id.get()),
            ),
        }
    }

    /// Takes the report out of a heartbeat or its response.
    pub(super) fn take_fitness(&mut self, message: &mut Message) {
        let kinds = [MessageType::MsgHeartbeat as i32, MessageType::MsgHeartbeatResp as i32];
        if kinds.contains(&message.r#type) && self.voters().any(|id| id == message.from) {
            let (mut report, members) = (message.fitness.take().unwrap_or_default(), self.raft.progress().count());
            // Peers are not trusted to send short lists.
            report.connected.truncate(members);
            report.stalled.truncate(members);
            self.reports.heard.insert(message.from, (report, 0));
        }
    }

    /// Handles a tick.
    pub(super) fn update_reports(&mut self) {
        let (config, shared) = (&self.cx.config, &self.cx.shared);
        self.reports.heard.retain(|_, (_, age)| {
            *age += 1;
            *age <= config.election_ticks
        });
        let is_connected = |id: &u64| MemberId::new(*id).is_some_and(|id| shared.is_connected(id, Mono(u64::MAX)));
        self.reports.connected = self.voters().filter(is_connected).collect();
        let hangs = |id: &u64| {
            let reporter = if self.leads() { *id } else { self.raft.leader_id() };
            *id == config.member_id.get() && self.log_hangs()
                || self.reports.of(reporter).is_some_and(|report| report.stalled.contains(id))
        };
        self.reports.stalled = self.voters().filter(hangs).collect();
        shared.set_stalled_voters(&self.reports.stalled);
        let mut awaiting = self.awaiting_snapshots();
        awaiting.retain(|id| !self.catch_up.is_serving(*id));
        shared.set_awaiting_snapshots(awaiting);
        shared.set_store_backlog(self.store_backlog() as u64);
    }

    /// Whether this member's log has finished no write for a request timeout. A disk that takes less time only counts
    /// as slow.
    pub(super) fn log_hangs(&self) -> bool {
        // One tick is added, because stalls are counted in whole ticks.
        self.log.sync_time(self.cx.now) + self.cx.config.tick_nanos >= self.cx.config.request_timeout_nanos()
    }

    /// Whether a disk keeps this member from accepting or applying entries.
    pub(super) fn is_blocked_by_storage(&self) -> bool {
        self.is_behind() || self.waits_for_store() || self.records.is_waiting()
    }
}
