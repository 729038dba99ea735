//! A store without the objects of unrelated namespaces, and the requests that read its past.

use std::collections::BTreeSet;

use bytes::Bytes;
use dolmen_admin::history::{Filter, prefix_range};

use crate::layout::Layout;
use crate::source::history::{self, Range};

/// The longest name of a namespace in Kubernetes, with a slash on both sides.
const MAX_FILTER_BYTES: usize = 65;
/// The resources that have most of a cluster's tombstones. Leaving one out takes one more request, for which an older
/// member scans all tombstones of the period. So the other resources are read across all namespaces.
const OFTEN_DELETED: &[&str] = &["events", "jobs", "leases", "pods", "replicasets"];
/// The namespaced resources that have most of a cluster's changes. A member reads all changes of its history for a range
/// that has many of them, and looks up the others by key.
const OFTEN_WRITTEN: &[&str] = &["events", "leases", "pods"];

/// All keys, except the objects that some resources have in other namespaces.
#[derive(Default)]
pub(crate) struct Part {
    pub namespaces: BTreeSet<Bytes>,
    /// The sorted ranges that hold the existing objects.
    pub ranges: Vec<Range>,
    /// The ranges of the resources of which only `namespaces` are read.
    pub narrowed: Vec<Range>,
}

/// The tombstones that one request asks for. A member may send others too.
pub(crate) type TombstoneRead = (Range, Filter);

impl Part {
    /// Like `ranges`, with those of the resources that had no object when the part was made.
    pub fn ranges_at_any_revision(&self, layout: &Layout) -> Vec<Range> {
        let mut ranges = history::without(&history::object_ranges(layout), self.narrowed.clone());
        ranges.extend(history::within(&self.narrowed, self.ranges.clone()));
        ranges
    }

    /// The requests for the part's tombstones within `outer`. They may overlap, and cover other tombstones too.
    pub fn tombstones(&self, layout: &Layout, outer: &[Range]) -> Vec<TombstoneRead> {
        let mut skipped = layout.ranges_of(OFTEN_DELETED);
        skipped.retain(|range| self.narrowed.contains(range));
        let mut reads = all_tombstones(&history::without(outer, skipped.clone()));
        if !skipped.is_empty() {
            reads.extend(self.namespaces.iter().flat_map(|name| tombstones_in_namespace(layout, outer, name)));
        }
        reads
    }
}

pub(crate) fn all_tombstones(ranges: &[Range]) -> Vec<TombstoneRead> {
    tombstones_containing(ranges, &Bytes::new())
}

/// These do not include the tombstones of the Namespace itself.
pub(crate) fn tombstones_in_namespace(layout: &Layout, ranges: &[Range], name: &[u8]) -> Vec<TombstoneRead> {
    let busy = layout.ranges_of(OFTEN_WRITTEN);
    let folders = busy.iter().map(|(folder, _)| prefix_range(&[folder, name, b"/"].concat()));
    let mut parts = history::within(ranges, folders.collect());
    parts.extend(history::without(ranges, busy));
    let mut segment = [b"/", name, b"/"].concat();
    segment.truncate(MAX_FILTER_BYTES);
    tombstones_containing(&parts, &segment.into())
}

fn tombstones_containing(ranges: &[Range], text: &Bytes) -> Vec<TombstoneRead> {
    ranges.iter().map(|range| (range.clone(), Filter { key_contains: text.clone(), deletions_only: true })).collect()
}
