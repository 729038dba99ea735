//! Monitors the space for writes that grow the store. There are two separate limits:
//!
//! * The **quota** is on live bytes, which deleting and compacting bring down at once. What reaches it raises the alarm
//!   NOSPACE, and below 95 % the member lifts its alarm again (`--auto-disarm`). The leader does so for members that are
//!   removed, and for those that are down once it has room itself. With the reserve of [`super::quota`], the two levels are
//!   110 % and 109 %. A learner raises no alarm.
//! * The **disk** may be full of anything. Some of it is held back ([`Disk::reserve`]), so that a member can still delete,
//!   compact, take space back and write its log. A member that has come to its reserve hands leadership over, and goes on
//!   serving while a quorum has room. With half of it left, it takes no entries and catches up later. If the others
//!   cannot do without it, it goes on until the disk runs out, and then raises NOSPACE.
//! * **History** makes room long before: it shrinks while less than a fifth of the disk is free, the oldest first, and is gone
//!   where the reserve begins.
//!
//! None of this affects how entries are applied; only the alarm does, in the same way on every member.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dolmen_api::reserve::Quota;
use dolmen_api::{QuotaProtection, Reserve, is_voter};
use dolmen_node::{DiskRoom, Handle, Shared};
use dolmen_proto::etcdserverpb::alarm_request::AlarmAction;
use dolmen_proto::etcdserverpb::{AlarmMember, AlarmType};
use dolmen_transport::ext::{SPACE_PATH, SpaceReport};
use dolmen_types::MemberId;
use dolmen_types::quorum::{self, Voter};

use super::Services;
use crate::config::Config;
use crate::peers::requests::Word;
use crate::process::disk::Disk;

/// Interval between checks, and the shorter one for when the disk is nearly full.
const INTERVAL: Duration = Duration::from_secs(1);
const CLOSE: Duration = Duration::from_millis(100);

/// The log allocates this much at once.
const LOG_SEGMENT: u64 = 64_000_000;
/// Space for the next log segment, and for a segment that reclaim rewrites before removing the old one.
const SPARE_SEGMENTS: u64 = 128 << 20;
/// With less, deleted data could not be reclaimed: a segment of the store.
const LAST_BYTES: u64 = 32 << 20;
/// Upper limit for the margin, which is otherwise a hundredth of the disk.
const MAX_MARGIN: u64 = 256 << 20;

/// Minimum time between messages about dropped history: if the disk is low, and if the flag's limit is reached.
const TOLD_EVERY: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(3600)];

/// How long there has to be room under the quota before an alarm is lifted. A single large write may have raised it.
const SETTLED: Duration = Duration::from_secs(10);

/// The limits that apply to a member.
pub struct Limits {
    /// Maximum number of live bytes; `None`: unlimited.
    quota: Option<u64>,
    /// Whether to clear its own alarm.
    auto_disarm: bool,
    /// The directories that the member writes to. The first one contains the data and its history.
    dirs: Vec<PathBuf>,
}

impl Limits {
    /// The limits according to the flags.
    pub fn of(config: &Config) -> Self {
        let dirs = [Some(config.data_dir.clone()), config.wal_dir.clone()].into_iter().flatten().collect();
        let quota = u64::try_from(dolmen_api::quota(config.quota_bytes)).ok();
        Self { quota, auto_disarm: config.auto_disarm, dirs }
    }

    fn exceeded(&self, live_bytes: u64, has_reserve: bool) -> bool {
        self.quota.is_some_and(|quota| live_bytes >= Quota(quota).alarm_at(has_reserve))
    }

    /// Whether there are few enough live bytes to clear an alarm.
    fn kept(&self, live_bytes: u64, has_reserve: bool) -> bool {
        self.quota.is_none_or(|quota| live_bytes < Quota(quota).disarm_below(has_reserve))
    }
}

impl Disk {
    /// The file system with the least space of those containing `dirs`. Directories that cannot be accessed are
    /// ignored, because writing to them will fail anyway.
    fn tightest(dirs: &[PathBuf]) -> Option<Self> {
        dirs.iter().filter_map(|dir| Self::of(dir)).min_by_key(|disk| disk.spare())
    }

    /// The reserve: spare segments and a margin, but at most a quarter of what the first log segment leaves of the disk.
    fn reserve(self) -> u64 {
        (SPARE_SEGMENTS + (self.total / 100).min(MAX_MARGIN)).min(self.total.saturating_sub(LOG_SEGMENT) / 4)
    }

    /// Free bytes beyond the reserve.
    fn spare(self) -> u64 {
        self.free.saturating_sub(self.reserve())
    }

    /// The share of its maximum size that history may use, in thousandths.
    fn for_history(self) -> u64 {
        // A member that has come to its reserve keeps none until this much is free.
        let none = self.reserve() + self.reserve() / 8;
        let all = (self.total / 5).max(2 * self.reserve());
        self.free.min(all).saturating_sub(none) * 1000 / (all - none).max(1)
    }

    /// How much room that is. It takes an eighth more to leave a level than to enter it.
    fn room(self, was: DiskRoom) -> DiskRoom {
        let below = |bytes: u64, level: DiskRoom| {
            let margin = if was as u8 >= level as u8 { bytes / 8 } else { 0 };
            self.free < bytes + margin
        };
        if below(self.reserve() / 2, DiskRoom::Out) {
            DiskRoom::Out
        } else if below(self.reserve(), DiskRoom::Low) {
            DiskRoom::Low
        } else {
            DiskRoom::Enough
        }
    }
}

/// Live bytes at intervals of an hour, over the last day.
#[derive(Default)]
struct Growth(VecDeque<(Duration, u64)>);

const HOUR: Duration = Duration::from_secs(3600);

impl Growth {
    /// Seconds until `quota` is reached if live bytes continue to grow at the same rate; 0: they do not grow, or it is
    /// too early to tell.
    fn full_in(&mut self, now: Duration, live_bytes: u64, quota: u64) -> u64 {
        let Self(hours) = self;
        if hours.back().is_none_or(|(last, _)| now - *last >= HOUR) {
            hours.push_back((now, live_bytes));
            if hours.len() > 25 {
                hours.pop_front();
            }
        }
        let (since, before) = hours.front().copied().unwrap_or((now, live_bytes));
        let (passed, grown) = (now - since, live_bytes.saturating_sub(before));
        if passed < HOUR || grown == 0 {
            return 0;
        }
        let left = u128::from(quota.saturating_sub(live_bytes)) * u128::from(passed.as_secs());
        u64::try_from(left / u128::from(grown)).unwrap_or(u64::MAX)
    }
}

/// Tells the node how much space is free. A leader may offer a snapshot before [`keep`] has looked.
pub fn measure_at_start(config: &Config, node: &Shared) {
    if let Some(disk) = Disk::of(&config.data_dir) {
        node.set_disk_room(DiskRoom::Enough, disk.spare());
    }
}

/// Watches for as long as the member runs.
pub async fn keep(services: Services, limits: Limits, reserve: Arc<Reserve>) {
    let mut keeper = Keeper {
        services,
        limits,
        reserve,
        exceeded: false,
        began: Instant::now(),
        room: DiskRoom::Enough,
        answers: None,
        is_exhausted: false,
        raised: false,
        room_since: None,
        growth: Growth::default(),
        dropped: None,
    };
    loop {
        let pause = keeper.turn().await;
        tokio::time::sleep(pause).await;
    }
}

struct Keeper {
    services: Services,
    limits: Limits,
    reserve: Arc<Reserve>,
    /// Whether the live bytes were over the limit at the last check.
    exceeded: bool,
    began: Instant,
    /// The level of this member's disk, regardless of the others.
    room: DiskRoom,
    /// The last answers of the other members, and their time.
    answers: Option<(Instant, Vec<(MemberId, Word)>)>,
    /// Whether the disk has run out while the cluster needs this member.
    is_exhausted: bool,
    /// Whether this member's alarm is raised, by this member or an operator.
    raised: bool,
    /// Since when an alarm could have been lifted.
    room_since: Option<Instant>,
    growth: Growth,
    /// When dropped history was last reported, and how much had been dropped by then.
    dropped: Option<(Instant, u64)>,
}

impl Keeper {
    async fn turn(&mut self) -> Duration {
        let dirs = self.limits.dirs.clone();
        // A disk that hangs keeps a thread of its own waiting.
        let looked =
            tokio::task::spawn_blocking(move || (Disk::tightest(&dirs), dirs.first().and_then(|dir| Disk::of(dir))));
        let (disk, of_data) = looked.await.unwrap_or_default();
        let mut pause = INTERVAL;
        if let Some(disk) = disk {
            let was = self.services.node.disk_room();
            self.room = disk.room(self.room);
            let room = if self.room == DiskRoom::Enough { self.room } else { self.room_beside_others().await };
            let was_exhausted = self.is_exhausted;
            let is_needed = self.room == DiskRoom::Out && room != DiskRoom::Out;
            self.is_exhausted = is_needed && (was_exhausted || disk.free < LAST_BYTES.min(disk.reserve() / 4));
            let room = if self.is_exhausted { DiskRoom::Needed } else { room };
            if was_exhausted && !self.is_exhausted && self.limits.auto_disarm && !self.exceeded {
                // Now, while this member still applies entries.
                tracing::info!("there is space again; lifting alarm NOSPACE of this member");
                self.set_alarm(AlarmAction::Deactivate, self.services.node.status().member_id).await;
            }
            self.services.node.set_disk_room(room, of_data.unwrap_or(disk).spare());
            log_room(was, room, disk);
            if disk.spare() < disk.reserve() {
                pause = CLOSE;
            }
        }
        if let Some(disk) = of_data {
            self.services.node.set_history_room(disk.for_history());
            self.tell_dropped(disk);
        }
        self.raise_alarm().await;
        if self.limits.auto_disarm {
            self.lift_alarms().await;
        }
        pause
    }

    /// Logs how much history was dropped for lack of space, and what is left.
    fn tell_dropped(&mut self, disk: Disk) {
        let node = &self.services.node;
        let sizes = node.reader().sizes();
        let is_short = node.history_room() < 1000;
        let (told, before) = self.dropped.map_or((None, 0), |(told, before)| (Some(told), before));
        let is_due = told.is_none_or(|told| told.elapsed() > TOLD_EVERY[usize::from(!is_short)]);
        if sizes.history_dropped == before || !is_due {
            return;
        }
        self.dropped = Some((Instant::now(), sizes.history_dropped));
        tracing::warn!(
            bytes = sizes.history_dropped - before,
            revision = sizes.history_floor,
            since = dolmen_backup::rfc3339(node.times().time_of(sizes.history_floor)),
            left = sizes.history_bytes,
            free = disk.free,
            reason = if is_short { "less than a fifth of the disk is free" } else { "--history-max-bytes" },
            "the oldest history was dropped early: history and undo reach back to this revision"
        );
    }

    /// What a member in its reserve accepts. If it leads and the others can do without it, it hands over.
    async fn room_beside_others(&mut self) -> DiskRoom {
        let recent = self.answers.take().filter(|(asked, _)| asked.elapsed() < INTERVAL);
        let is_new = recent.is_none();
        let (_, words) = self.answers.insert(match recent {
            Some(recent) => recent,
            None => (Instant::now(), self.services.ask_others(SPACE_PATH).await),
        });
        let (node, members) = (&self.services.node, self.services.node.members());
        let voters = || members.members.values().filter(|member| !member.is_learner).map(|member| member.id);
        let word = |id| words.iter().find(|(other, _)| *other == id).map(|(_, word)| word);
        let unable: Vec<_> =
            words.iter().filter_map(|(_, word)| word.decode()).flat_map(|it: SpaceReport| it.unable).collect();
        let voter = |id: MemberId| Voter {
            is_reachable: node.voter(id).can_sync() && !unable.contains(&id.get()),
            is_stalled: !word(id).is_some_and(has_room),
        };
        if quorum::can_sync(voters().map(voter)) {
            if is_new && node.status().is_leader() {
                tracing::warn!("handing over leadership, because the disk of this member is nearly full");
                self.services.hand_over(&voters().filter(|id| voter(*id).can_sync()).collect::<Vec<_>>()).await;
            }
            return self.room;
        }
        // The restart of another member is no reason to refuse writes.
        let with_room = voters().filter_map(word).filter(|word| **word == Word::Nothing || has_room(word));
        if with_room.count() >= quorum::majority(voters().count()) { DiskRoom::Low } else { DiskRoom::Needed }
    }

    /// Whether the reserve above the quota applies. A store with enough space is not searched for Kubernetes' keys.
    fn has_reserve(&self, live_bytes: u64) -> bool {
        !self.limits.kept(live_bytes, false) && self.reserve.is_available(&self.services.node)
    }

    /// Raises this member's alarm NOSPACE when necessary.
    async fn raise_alarm(&mut self) {
        let node = &self.services.node;
        let live_bytes = node.reader().sizes().live_bytes;
        let id = node.status().member_id;
        let own = AlarmMember { member_id: id.get(), alarm: AlarmType::Nospace as i32 };
        let raised = node.alarms().contains(&own);
        let quota_bytes = self.limits.quota;
        if let Some(quota) = quota_bytes {
            node.set_full_in(self.growth.full_in(self.began.elapsed(), live_bytes, quota));
        }
        if raised && !self.raised {
            tracing::warn!(
                live_bytes,
                quota_bytes,
                reason = if self.room == DiskRoom::Enough { "quota" } else { "disk" },
                remedy = "delete keys and compact, or make room on the disk; the alarm is lifted by itself then",
                "no space is left: alarm NOSPACE is raised for this member"
            );
        }
        self.raised = raised;
        let exceeded = self.limits.exceeded(live_bytes, self.has_reserve(live_bytes));
        if exceeded && !self.exceeded && !is_voter(node) {
            tracing::warn!(
                live_bytes,
                quota_bytes,
                remedy = "raise its --quota-backend-bytes before promoting it",
                "this learner is over its quota: it keeps replicating, but accepts no writes from clients"
            );
        }
        self.exceeded = exceeded;
        if !raised && (exceeded || self.is_exhausted) && is_voter(node) {
            self.set_alarm(AlarmAction::Activate, id).await;
        }
    }

    /// Clears this member's alarm once it has had room for a while. A leader also clears those of members that are down,
    /// which raise them again if they return without room, and at once those of former members.
    async fn lift_alarms(&mut self) {
        let node = &self.services.node;
        let (own, leads) = (node.status().member_id, node.status().is_leader());
        // The order matters: a member in the later list includes everyone who could have raised one of these alarms.
        let (alarms, members) = (node.alarms(), node.members());
        let (present, former): (Vec<_>, Vec<_>) =
            without_space(&alarms).partition(|id| *id == own || members.members.contains_key(id));
        let waiting: Vec<_> =
            present.into_iter().filter(|id| *id == own || leads && node.connected_for(*id).is_none()).collect();
        let live_bytes = node.reader().sizes().live_bytes;
        // A learner may still have an alarm from an earlier release.
        let has_room = node.status().is_learner
            || !self.is_exhausted && self.limits.kept(live_bytes, self.has_reserve(live_bytes));
        self.room_since = (has_room && !waiting.is_empty()).then(|| self.room_since.unwrap_or_else(Instant::now));
        if self.room_since.take_if(|since| since.elapsed() >= SETTLED).is_some() {
            let quota_bytes = self.limits.quota;
            for id in waiting {
                let whose = if id == own { "this member" } else { "a member that is down" };
                let member = id.to_string();
                tracing::info!(
                    member,
                    live_bytes,
                    quota_bytes,
                    "there is space again; lifting alarm NOSPACE of {whose}"
                );
                self.set_alarm(AlarmAction::Deactivate, id).await;
            }
        }
        for id in former.into_iter().filter(|_| leads) {
            tracing::info!(member = id.to_string(), "lifting alarm NOSPACE of what is no member any more");
            self.set_alarm(AlarmAction::Deactivate, id).await;
        }
    }

    async fn set_alarm(&self, action: AlarmAction, id: MemberId) {
        if let Err(error) = self.services.alarm(action, Some(id), AlarmType::Nospace).await {
            tracing::warn!(error = error.to_string(), "the alarm stays as it is for now");
        }
    }
}

/// The ids whose alarm NOSPACE is raised. They may be of removed members, or of the cluster from which a backup was made.
/// An alarm of the whole cluster does not count.
fn without_space(alarms: &[AlarmMember]) -> impl Iterator<Item = MemberId> {
    let raised = alarms.iter().filter(|raised| raised.alarm == AlarmType::Nospace as i32);
    raised.filter_map(|raised| MemberId::new(raised.member_id))
}

fn log_room(was: DiskRoom, room: DiskRoom, disk: Disk) {
    let Disk { free, total } = disk;
    let reserve = disk.reserve();
    let text = match room {
        _ if was == room => return,
        DiskRoom::Enough => return tracing::info!(free, total, reserve, "the disk has room again"),
        DiskRoom::Low => "the disk is nearly full: free some space on it",
        DiskRoom::Needed => {
            "the disk is nearly full: this member refuses what makes its store grow until there is room"
        }
        DiskRoom::Out => {
            "the disk is full: this member falls behind while the others can do without it, and catches up once there is room"
        }
    };
    tracing::warn!(free, total, reserve, "{text}");
}

/// The response at [`SPACE_PATH`].
pub fn report(node: &Handle, protection: QuotaProtection) -> SpaceReport {
    let is_unable = |id: &&MemberId| node.status().is_leader() && !node.voter(**id).can_sync();
    SpaceReport {
        room: node.disk_room() == DiskRoom::Enough,
        reserve: protection != QuotaProtection::Never || !is_voter(node),
        prefix_quotas: true,
        unable: node.members().members.keys().filter(is_unable).map(|id| id.get()).collect(),
    }
}

/// Whether a member has space. Go members do not report it and are assumed to have some.
fn has_room(word: &Word) -> bool {
    *word == Word::OfGo || word.decode().is_some_and(|report: SpaceReport| report.room)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn the_reserve_is_spare_segments_and_a_margin_or_a_quarter() {
        let reserve = |total: u64| Disk { free: 0, total }.reserve() / MIB;
        assert_eq!([reserve(1 << 40), reserve(10 * GIB), reserve(256 * MIB)], [384, 230, 48]);
        assert_eq!(Disk { free: 2 * MIB, total: 64 * MIB }.room(DiskRoom::Enough), DiskRoom::Enough);
    }

    #[test]
    fn history_makes_room_from_a_fifth_of_the_disk_on_and_is_gone_where_the_reserve_begins() {
        let room = |total: u64| {
            let of = |free: u64| Disk { free, total }.for_history();
            let reserve = Disk { free: 0, total }.reserve();
            [of(total), of(total / 5), of(total / 10), of(reserve + reserve / 8), of(0)]
        };
        assert_eq!(room(100 * GIB), [1000, 1000, 489, 0, 0]);
        assert_eq!(room(1 << 50), [1000, 1000, 499, 0, 0]);
        assert_eq!(room(256 * MIB), [1000, 0, 0, 0, 0], "it holds back a quarter");
    }

    #[test]
    fn levels_are_not_left_as_easily_as_entered() {
        let room = |free: u64, was| Disk { free: free * MIB, total: 1 << 40 }.room(was);
        let (enough, low, out) = (DiskRoom::Enough, DiskRoom::Low, DiskRoom::Out);
        assert_eq!([room(384, enough), room(383, enough), room(191, enough)], [enough, low, out]);
        assert_eq!([room(384, low), room(431, low), room(432, low)], [low, low, enough]);
        assert_eq!([room(192, out), room(216, out), room(432, out)], [out, low, enough]);
    }

    #[test]
    fn only_nospace_alarms_of_single_members_are_lifted() {
        let alarm = |member_id, alarm: AlarmType| AlarmMember { member_id, alarm: alarm as i32 };
        let (nospace, corrupt) = (AlarmType::Nospace, AlarmType::Corrupt);
        let alarms = [alarm(0, nospace), alarm(1, nospace), alarm(2, nospace), alarm(3, corrupt), alarm(4, nospace)];
        assert_eq!(without_space(&alarms).map(MemberId::get).collect::<Vec<_>>(), [1, 2, 4]);
    }

    #[test]
    fn a_quota_is_reached_as_fast_as_live_data_has_grown() {
        let mut growth = Growth::default();
        let mut at = |hours: u32, live| growth.full_in(HOUR * hours, live, 1000) / HOUR.as_secs();
        assert_eq!([at(0, 100), at(1, 100), at(2, 200), at(3, 400)], [0, 0, 16, 6]);
        // After a day, the first hours no longer count.
        for hour in 4..30 {
            at(hour, 400);
        }
        assert_eq!([at(30, 400), at(31, 300)], [0, 0]);
    }

    #[test]
    fn an_alarm_goes_below_95_percent_of_the_quota() {
        let limits = |quota| Limits { quota, auto_disarm: true, dirs: Vec::new() };
        let judge = |live| (limits(Some(1000)).exceeded(live, false), limits(Some(1000)).kept(live, false));
        assert_eq!(
            [judge(1000), judge(999), judge(950), judge(949)],
            [(true, false), (false, false), (false, false), (false, true)]
        );
        assert!(limits(None).kept(u64::MAX, false) && !limits(None).exceeded(u64::MAX, false));
    }
}
