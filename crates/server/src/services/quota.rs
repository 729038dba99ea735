//! `--quota-protection`: scans a nearly full store, compacts it early, and tells the edge which keys are restricted.
//!
//! This module observes and acts; [`dolmen_api::reserve`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dolmen_api::reserve::{Quota, Reclaimable, Record, Restriction, Restrictions, Revisions, Tally};
use dolmen_api::{QuotaProtection, Reserve};
use dolmen_mvcc::{RangeError, Reader};
use dolmen_node::{ApplyError, RequestError};
use dolmen_proto::etcdserverpb::{AlarmType, CompactionRequest, InternalRaftRequest};
use dolmen_transport::ext::{SPACE_PATH, SpaceReport};

use super::Services;
use crate::config::Config;
use crate::peers::requests::Word;

const TICK: Duration = Duration::from_secs(1);
/// Interval between requests to the other members, and minimum interval between scans for which no write waits.
const INTERVAL: Duration = Duration::from_secs(5);
/// After a scan, the next regular one waits this many times as long as it took.
const SCAN_PAUSE_FACTOR: u32 = 10;
/// How long the restrictions of a nearly full store outlast the last write that reached the quota.
const RESTRICTIONS_KEPT: Duration = Duration::from_secs(300);
/// An upper estimate of the bytes of a record besides its payload.
const RECORD_OVERHEAD: u64 = 48;

/// Starts the service, unless protection is off or there is no quota.
pub fn start(config: &Config, services: &Services, reserve: Arc<Reserve>) {
    let Ok(quota) = u64::try_from(dolmen_api::quota(config.quota_bytes)).map(Quota) else { return };
    if reserve.protection() == QuotaProtection::Never {
        return;
    }
    tokio::spawn(follow_support(services.clone(), reserve.clone()));
    let (revisions, restrictions) = Default::default();
    tokio::spawn(Scanner { services: services.clone(), reserve, quota, revisions, restrictions }.run());
}

/// Asks the other members whether they support the reserve. For one that does not respond, its last response holds.
async fn follow_support(services: Services, reserve: Arc<Reserve>) {
    let mut lacking = BTreeSet::new();
    loop {
        if reserve.is_enabled(&services.node) {
            let responses = services.ask_others(SPACE_PATH).await.into_iter();
            let without = responses.filter(|(id, word)| match word {
                Word::Nothing => lacking.contains(id),
                word => !word.decode().is_some_and(|report: SpaceReport| report.reserve),
            });
            let without: BTreeSet<_> = without.map(|(id, _)| id).collect();
            reserve.set_supported(without.is_empty());
            for member in without.difference(&lacking) {
                tracing::warn!(
                    member = member.to_string(),
                    reason = "it runs etcd, an older Dolmen, or has --quota-protection=never",
                    "a member does not support the quota reserve: a full quota stops all writes"
                );
            }
            lacking = without;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

struct Scanner {
    services: Services,
    reserve: Arc<Reserve>,
    quota: Quota,
    revisions: Revisions,
    /// `None` unless the quota is full.
    restrictions: Option<Restrictions>,
}

impl Scanner {
    async fn run(mut self) {
        let (began, node) = (Instant::now(), self.services.node.clone());
        let mut next_scan = began;
        loop {
            let revision = node.revision();
            self.revisions.note(began.elapsed(), revision);
            let is_wanted = tokio::time::timeout(TICK, self.reserve.scan_wanted()).await.is_ok();
            if self.is_full() {
                self.restrictions.get_or_insert_default();
            } else if let Some(ended) = self.restrictions.take() {
                self.reserve.publish(None);
                log_changes(ended.active(), &[]);
            }
            let start = Instant::now();
            let is_due = start >= next_scan;
            let compactable = self.revisions.compactable(began.elapsed());
            let may_compact = is_due && self.may_compact(compactable);
            if !(may_compact || self.restrictions.is_some() && (is_due || is_wanted)) {
                continue;
            }
            let reclaimable = self.scan(compactable).await;
            if is_due {
                next_scan = Instant::now() + INTERVAL.max(start.elapsed() * SCAN_PAUSE_FACTOR);
            }
            match reclaimable {
                Ok(reclaimable) if may_compact => self.compact(&reclaimable).await,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(error, "cannot find out which keys fill the quota");
                    tokio::time::sleep(INTERVAL).await;
                }
            }
        }
    }

    /// Whether restrictions are needed.
    fn is_full(&self) -> bool {
        let node = &self.services.node;
        let stays_full = self.restrictions.is_some() && node.live_bytes() >= self.quota.nearly_full();
        let was_reached = self.reserve.was_reached_within(if stays_full { RESTRICTIONS_KEPT } else { INTERVAL });
        (was_reached || node.live_bytes() >= self.quota.0) && self.reserve.is_available(node)
    }

    fn has_alarm(&self) -> bool {
        let node = &self.services.node;
        let own = (node.status().member_id.get(), AlarmType::Nospace as i32);
        node.alarms().iter().any(|alarm| (alarm.member_id, alarm.alarm) == own)
    }

    /// The leader compacts. So does a voter whose alarm stops the cluster, because the leader may be etcd.
    fn may_compact(&self, compactable: i64) -> bool {
        let node = &self.services.node;
        node.live_bytes() >= self.quota.nearly_full()
            && compactable > node.reader().compact_revision().unwrap_or(0)
            && (node.status().is_leader() || self.has_alarm() && dolmen_api::is_voter(node))
            && self.reserve.is_enabled(node)
    }

    /// Scans the store and updates the restrictions. Writes may wait for this, so it does not queue behind other services.
    async fn scan(&mut self, compactable: i64) -> Result<Reclaimable, String> {
        let (reader, is_kubernetes) = (self.services.node.reader(), self.reserve.is_kubernetes(&self.services.node));
        let tally = self.restrictions.as_ref().map(|it| it.tally(is_kubernetes, self.revisions.before_recent()));
        let scanned = tokio::task::spawn_blocking(move || count_records(&reader, compactable, tally)).await;
        let (reclaimable, tally) = scanned.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        if let Some((restrictions, tally)) = self.restrictions.as_mut().zip(tally) {
            let before = restrictions.active().to_vec();
            restrictions.update(self.quota, &tally);
            self.reserve.publish(Some(restrictions.active().to_vec()));
            log_changes(&before, restrictions.active());
        }
        Ok(reclaimable)
    }

    async fn compact(&self, reclaimable: &Reclaimable) {
        let (live_bytes, quota_bytes) = (self.services.node.live_bytes(), self.quota.0);
        let Some((revision, freed_bytes)) = reclaimable.choose(self.quota, live_bytes, self.has_alarm()) else {
            return;
        };
        let compaction = Some(CompactionRequest { revision, physical: false });
        match self.services.propose(InternalRaftRequest { compaction, ..InternalRaftRequest::default() }).await {
            Ok(_) => tracing::warn!(
                revision,
                freed_bytes,
                live_bytes,
                quota_bytes,
                "compacted early because the quota is nearly full; watches before this revision must start again"
            ),
            // Another compaction has already gone further.
            Err(RequestError::Apply(ApplyError::Compacted)) => {}
            Err(error) => tracing::warn!(revision, error = error.to_string(), "failed early compaction"),
        }
    }
}

fn count_records(
    reader: &Reader,
    compactable: i64,
    mut tally: Option<Tally>,
) -> Result<(Reclaimable, Option<Tally>), RangeError> {
    let mut reclaimable = Reclaimable::new(reader.compact_revision().unwrap_or(0), compactable);
    reader.usage().for_each_live(|meta, removed_at| {
        let bytes = u64::from(meta.len) + RECORD_OVERHEAD;
        let record = Record { key: &meta.key, revision: meta.rev.main, bytes, removed_at };
        reclaimable.add(&record);
        if let Some(tally) = &mut tally {
            tally.add(&record);
        }
    })?;
    Ok((reclaimable, tally))
}

fn log_changes(before: &[Restriction], after: &[Restriction]) {
    let lacks = |list: &[Restriction], one: &Restriction| list.iter().all(|other| other.scope != one.scope);
    for Restriction { scope, bytes, superseded_bytes, .. } in after.iter().filter(|one| lacks(before, one)) {
        tracing::warn!(
            keys = scope.to_string(),
            bytes,
            superseded_bytes,
            remedy = "stop their writer and delete what is not needed, or raise --quota-backend-bytes",
            "the quota is full: writes to the keys that filled it are restricted"
        );
    }
    for Restriction { scope, .. } in before.iter().filter(|one| lacks(after, one)) {
        tracing::info!(keys = scope.to_string(), "writes to these keys are no longer restricted");
    }
}
