//! The identity of a cluster's history.
//!
//! Cluster and member ids follow from flags, so a cluster that is founded again, restored or rescued has the ids of the one
//! before it. A [`Timeline`] tells them apart: it has a random id, is committed through the log, and is kept as a row of table
//! `Meta`. Snapshots do not contain it, so a restored cluster begins without one.
//!
//! An entry carries the whole timeline and replaces the previous one. Members that never saw an earlier entry (they ran etcd
//! or an older release then, or began with a snapshot) therefore reach the same state as the others.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use bytes::Bytes;
use dolmen_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest, InternalTimelineRequest, RequestHeader};
use dolmen_proto::raftpb::{Entry, EntryType};
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::Term;
use serde::{Deserialize, Serialize};

use crate::chain::CHAIN;
use crate::{Machine, decode_request};

/// The key in table `Meta` that contains the [`Timeline`] as JSON; never exported.
pub(crate) const TIMELINE: &str = "dolmenTimeline";

/// Maximum number of ancestors that a timeline lists; older ones are forgotten.
const MAX_ANCESTORS: usize = 64;

/// The random id of a timeline. Its text form is 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct TimelineId(NonZeroU64);

impl TimelineId {
    /// An id from random bits.
    pub fn from_random(bits: u64) -> Self {
        Self(NonZeroU64::new(bits).unwrap_or(NonZeroU64::MIN))
    }

    /// The id with this number; 0 is none.
    pub fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }

    /// The number, which is never 0.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A text that is not a [`TimelineId`].
#[derive(Debug, thiserror::Error)]
#[error("invalid timeline id")]
pub struct InvalidTimelineId;

impl FromStr for TimelineId {
    type Err = InvalidTimelineId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).ok().and_then(Self::new).ok_or(InvalidTimelineId)
    }
}

impl TryFrom<String> for TimelineId {
    type Error = InvalidTimelineId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<TimelineId> for String {
    fn from(id: TimelineId) -> Self {
        id.to_string()
    }
}

/// The event that began a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// A cluster was founded without data.
    Founding,
    /// A cluster was founded from a snapshot or a backup.
    Restore,
    /// One member removed all others and continued alone.
    Rescue,
    /// A cluster that had run on etcd or an earlier release got its first timeline.
    Upgrade,
    /// An event that only a later release knows.
    #[serde(other)]
    Unknown,
}

impl Origin {
    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Founding => "founding",
            Self::Restore => "restore",
            Self::Rescue => "rescue",
            Self::Upgrade => "upgrade",
            Self::Unknown => "unknown",
        }
    }
}

/// One history of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    pub id: TimelineId,
    pub origin: Origin,
    /// When it began, in milliseconds since 1970 by the proposer's clock. For display only.
    pub time: u64,
    /// The revision at which it began. 0 in an entry means the revision at which that entry is applied.
    pub revision: i64,
    /// The last revision that it shares with its parent, if a rescue has skipped from there to `revision`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<i64>,
    /// The timelines that it continues, parent first, as far as they are known.
    #[serde(default)]
    pub ancestors: Vec<TimelineId>,
}

impl Timeline {
    /// A timeline that begins where its entry is applied.
    pub fn new(id: TimelineId, origin: Origin, time: u64, parent: Option<&Timeline>) -> Self {
        let lineage = parent.into_iter().flat_map(|parent| [&parent.id].into_iter().chain(&parent.ancestors));
        Self { id, origin, time, revision: 0, fork: None, ancestors: lineage.copied().take(MAX_ANCESTORS).collect() }
    }

    /// The request that makes this the cluster's timeline. It only takes effect in an entry of `term`: a leader's decision
    /// must not be applied after that of its successor.
    pub fn request(&self, term: Term) -> InternalRaftRequest {
        InternalRaftRequest {
            // etcd panics on a request without a header.
            header: Some(RequestHeader::default()),
            // Members that do not know the `timeline` field apply the entry as a request to list alarms, which has no
            // effect.
            alarm: Some(AlarmRequest::default()),
            timeline: Some(InternalTimelineRequest { timeline: self.to_json(), term: term.get() }),
            ..InternalRaftRequest::default()
        }
    }

    /// The timeline that an entry sets.
    pub fn set_by(entry: &Entry) -> Option<Self> {
        let request = decode_request(&entry.data).ok().filter(|_| entry.r#type() == EntryType::EntryNormal)?;
        Self::of_request(request.timeline.as_ref()?, entry.position().term)
    }

    /// A request that cannot be read has no effect, as on a member of etcd.
    fn of_request(request: &InternalTimelineRequest, term: Term) -> Option<Self> {
        serde_json::from_slice(&request.timeline).ok().filter(|_| request.term == term.get())
    }

    /// Reads the stored timeline. A release that does not know the row copies it into snapshots; tables that come from one
    /// lack the running hash, and their row is deleted.
    pub(crate) fn load(tables: &Tables, ops: &mut Vec<TableOp>) -> Option<Self> {
        let json = tables.get(Table::Meta, TIMELINE.as_bytes())?;
        if tables.get(Table::Meta, CHAIN.as_bytes()).is_none() {
            ops.push(row(None));
            return None;
        }
        serde_json::from_slice(json).ok()
    }

    fn to_json(&self) -> Bytes {
        serde_json::to_vec(self).expect("a timeline is plain strings and numbers").into()
    }
}

fn row(value: Option<Bytes>) -> TableOp {
    TableOp { table: Table::Meta, key: Bytes::from_static(TIMELINE.as_bytes()), value }
}

impl Machine {
    /// The timeline that the applied entries have set last.
    pub fn timeline(&self) -> Option<&Timeline> {
        self.timeline.as_ref()
    }

    /// Applies a request from an entry of `term`.
    pub(crate) fn set_timeline(&mut self, request: &InternalTimelineRequest, term: Term) {
        let Some(mut timeline) = Timeline::of_request(request, term) else { return };
        if self.timeline.as_ref().is_some_and(|own| own.id == timeline.id) {
            return;
        }
        if timeline.revision == 0 {
            timeline.revision = self.store.revision();
        }
        self.ops.push(row(Some(timeline.to_json())));
        self.timeline = Some(timeline);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use dolmen_bolt::Source as _;
    use dolmen_env::{Mono, SimDisk};
    use prost::Message as _;

    use super::*;

    fn timeline(id: u64) -> Timeline {
        Timeline::new(TimelineId::from_random(id), Origin::Founding, 1000, None)
    }

    fn machine() -> Machine {
        Machine::open(Arc::new(SimDisk::new(1)), Path::new("/store"), crate::Config::default()).expect("opens")
    }

    fn apply(machine: &mut Machine, term: u64, request: &InternalRaftRequest) {
        let (index, data) = (machine.applied().next().get(), request.encode_to_vec().into());
        machine.apply(&Entry { index, term, data, ..Entry::default() }, Mono(0)).expect("applies");
        machine.commit();
    }

    #[test]
    fn a_request_counts_only_in_the_term_of_its_leader() {
        let mut machine = machine();
        apply(&mut machine, 3, &timeline(1).request(Term::new(3)));
        apply(&mut machine, 3, &timeline(2).request(Term::new(2)));
        assert_eq!(machine.timeline(), Some(&Timeline { revision: 1, ..timeline(1) }));
        apply(&mut machine, 4, &timeline(3).request(Term::new(4)));
        assert_eq!(machine.timeline().map(|timeline| timeline.id.get()), Some(3));
    }

    #[test]
    fn the_timeline_is_stored_and_stays_out_of_snapshots() {
        let mut machine = machine();
        apply(&mut machine, 2, &timeline(1).request(Term::new(2)));
        assert_eq!(Timeline::load(machine.store().log_ref().tables(), &mut Vec::new()).as_ref(), machine.timeline());
        let mut keys = Vec::new();
        let source = machine.snapshot_source().expect("readable");
        source
            .for_each(b"meta", &mut |key, _| {
                keys.push(String::from_utf8_lossy(key).into_owned());
                Ok(())
            })
            .expect("readable");
        assert!(!keys.is_empty() && keys.iter().all(|key| !key.starts_with("dolmen")), "{keys:?}");
    }

    #[test]
    fn a_row_that_came_with_a_snapshot_is_deleted() {
        let (mut tables, mut ops) = (Tables::default(), Vec::new());
        tables.apply(row(Some(timeline(1).to_json())));
        assert_eq!(Timeline::load(&tables, &mut ops), None);
        ops.into_iter().for_each(|op| tables.apply(op));
        assert!(tables.get(Table::Meta, TIMELINE.as_bytes()).is_none());
    }

    #[test]
    fn the_request_has_what_etcd_needs_to_apply_it() {
        let request = timeline(1).request(Term::new(2));
        assert!(request.header.is_some() && request.alarm == Some(AlarmRequest::default()));
        let entry = |term| Entry { term, data: request.encode_to_vec().into(), ..Entry::default() };
        assert_eq!((Timeline::set_by(&entry(2)), Timeline::set_by(&entry(3))), (Some(timeline(1)), None));
    }

    /// The stored sample of this format.
    #[test]
    fn the_stored_form_is_read_and_later_releases_may_add_to_it() {
        let stored =
            r#"{"id":"00000000000000b2","origin":"rescue","time":1000,"revision":7,"ancestors":["00000000000000a1"]}"#;
        let rescued = Timeline::new(TimelineId::from_random(0xb2), Origin::Rescue, 1000, Some(&timeline(0xa1)));
        let rescued = Timeline { revision: 7, ..rescued };
        assert_eq!(rescued.to_json(), stored);
        assert_eq!(serde_json::from_str::<Timeline>(stored).expect("valid"), rescued);
        let raised = r#"{"id":"b2","origin":"rescue","time":1,"revision":1001000000,"fork":7}"#;
        assert_eq!(serde_json::from_str::<Timeline>(raised).expect("valid").fork, Some(7));
        let later = r#"{"id":"b2","origin":"clone","time":1,"revision":7,"more":true}"#;
        assert_eq!(serde_json::from_str::<Timeline>(later).expect("valid").origin, Origin::Unknown);
    }
}
