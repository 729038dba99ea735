//! Which keys are restricted, as a function of the store's records.
//!
//! A *folder* is a key prefix that ends with `/`. A *tenant* is the prefix of a Kubernetes cluster, or else a top-level
//! folder. A *group* is a resource or folder in it. Both are measured by their bytes in a sliding window of the newest
//! records, which is as large as the part of the reserve for new data. Each byte written into the reserve pushes an
//! older byte out of the window, so keys that were written below the quota never reach a limit.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::fmt;

use bytes::Bytes;
use dolmen_kubernetes::ObjectKey;

use super::Quota;

/// A tenant (a Kubernetes cluster or top-level key prefix) may have this many times as many recently written bytes as
/// one group (a resource or sub-prefix) in it.
const GROUPS_IN_TENANT: u64 = 4;
/// Maximum number of Kubernetes clusters that are recognised. Further ones count as ordinary key prefixes.
const MAX_CLUSTERS: usize = 4096;
/// Maximum length of the prefix or key to which a restriction is narrowed.
const MAX_NAME_BYTES: usize = 512;

/// A version of a key that counts towards the quota.
pub struct Record<'a> {
    pub key: &'a [u8],
    pub revision: i64,
    /// The revision that created the key.
    pub created: i64,
    pub bytes: u64,
    /// The lowest revision at which a compaction removes it; `None` for the current version.
    pub removed_at: Option<i64>,
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    Prefix(Bytes),
    /// The keys directly under a prefix, that is, without a further `/` after it.
    Folder(Bytes),
    Key(Bytes),
}

impl Scope {
    /// The prefix or the key.
    pub fn name(&self) -> &[u8] {
        let (Self::Prefix(name) | Self::Folder(name) | Self::Key(name)) = self;
        if name.is_empty() { b"(keys in no folder)" } else { name }
    }

    /// Whether `key` is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Folder(folder) => key.starts_with(folder) && folders(key, folder.len()).next().is_none(),
            Self::Key(own) => key == own,
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if matches!(self, Self::Key(_)) { "key" } else { "prefix" };
        write!(f, "the {what} {}", self.name().escape_ascii())
    }
}

/// Keys that may not grow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    pub scope: Scope,
    /// The bytes that these keys take among the store's most recently written records.
    pub bytes: u64,
    /// The part of `bytes` that has replaced other versions since the last compaction.
    pub rewritten: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// The revision at which the record made the store larger.
    added: i64,
    key: Box<[u8]>,
    bytes: u64,
    is_rewrite: bool,
}

/// Collects the newest records of a scan, without their values.
pub struct Newest {
    quota: Quota,
    compacted: i64,
    entries: BinaryHeap<Reverse<Entry>>,
    bytes: u64,
    /// The prefixes of Kubernetes clusters.
    clusters: BTreeSet<Box<[u8]>>,
}

impl Newest {
    /// Creates an empty collection. `compacted`: the store's compact revision.
    pub fn new(quota: Quota, compacted: i64) -> Self {
        Self { quota, compacted, entries: BinaryHeap::new(), bytes: 0, clusters: BTreeSet::new() }
    }

    /// Counts a record.
    pub fn add(&mut self, &Record { key, revision, created, bytes, .. }: &Record<'_>) {
        let cluster = key.strip_suffix(b"namespaces/kube-system").filter(|_| self.clusters.len() < MAX_CLUSTERS);
        self.clusters.extend(cluster.map(Box::from));
        // An update takes no more space once the version before it is compacted.
        let added = if revision > self.compacted { revision } else { created };
        self.entries.push(Reverse(Entry { added, key: key.into(), bytes, is_rewrite: added != created }));
        let mut excess = (self.bytes + bytes).saturating_sub(self.quota.left(self.quota.0));
        self.bytes = self.bytes + bytes - excess;
        while excess > 0
            && let Some(Reverse(oldest)) = self.entries.pop()
        {
            let rest = oldest.bytes.saturating_sub(excess);
            excess -= oldest.bytes - rest;
            self.entries.extend((rest > 0).then_some(Reverse(Entry { bytes: rest, ..oldest })));
        }
    }

    /// The sets of keys whose recently written bytes exceed their limit. If several contain a key, the first one
    /// applies.
    pub fn restrictions(self, live_bytes: u64) -> Vec<Restriction> {
        let limit = self.quota.left(live_bytes).max(self.quota.negligible());
        let mut rows: Vec<_> = self.entries.iter().map(|Reverse(entry)| self.row(entry)).collect();
        rows.sort_unstable_by_key(|row| (row.tenant, row.group, &row.entry.key));
        let groups = rows.chunk_by(|a, b| (a.tenant, a.group) == (b.tenant, b.group));
        let mut all: Vec<_> = groups.filter(|group| size(group) > limit).map(narrow).collect();
        all.sort_by_key(|restriction| Reverse(restriction.bytes));
        for tenant in rows.chunk_by(|a, b| a.tenant == b.tenant) {
            let name = tenant[0].tenant;
            // A cluster that has the store to itself takes space from no other tenant.
            let is_everything = || name.is_empty() || self.clusters.len() == 1 && self.clusters.contains(name);
            if size(tenant) / GROUPS_IN_TENANT > limit && !is_everything() {
                all.retain(|group| group.scope.name() != name);
                all.push(restrict(Scope::Prefix, name, tenant));
            }
        }
        all
    }

    fn row<'e>(&self, entry: &'e Entry) -> Row<'e> {
        let key = &*entry.key;
        let cluster = folders(key, 0).find(|folder| self.clusters.contains(*folder));
        let tenant = cluster.or_else(|| folders(key, 0).next()).unwrap_or_default();
        let group = match cluster.and_then(|_| ObjectKey::parse(&key[tenant.len()..])) {
            Some(object) => &key[..=tenant.len() + object.resource.len()],
            None => folders(key, tenant.len()).next().unwrap_or(tenant),
        };
        Row { tenant, group, entry }
    }
}

struct Row<'e> {
    tenant: &'e [u8],
    /// Equal to `tenant` for keys directly under the tenant's key prefix.
    group: &'e [u8],
    entry: &'e Entry,
}

/// The prefixes of `key` that end with a `/` after position `len`, the shortest first.
fn folders(key: &[u8], len: usize) -> impl Iterator<Item = &[u8]> {
    (len + 1..key.len().min(MAX_NAME_BYTES)).filter(|at| key[*at] == b'/').map(|at| &key[..=at])
}

fn size(rows: &[Row<'_>]) -> u64 {
    rows.iter().map(|row| row.entry.bytes).sum()
}

fn restrict(scope: fn(Bytes) -> Scope, name: &[u8], rows: &[Row<'_>]) -> Restriction {
    let rewritten = rows.iter().filter(|row| row.entry.is_rewrite).map(|row| row.entry.bytes).sum();
    Restriction { scope: scope(Bytes::copy_from_slice(name)), bytes: size(rows), rewritten }
}

/// Restricts the longest key prefix (ending with `/`) that holds over three quarters of a group's bytes, or a single
/// key if its versions do.
fn narrow<'e>(mut rows: &[Row<'e>]) -> Restriction {
    let (mut name, most) = (rows[0].group, size(rows) / 4 * 3);
    loop {
        let child = |row: &Row<'e>| folders(&row.entry.key, name.len()).next().ok_or(&*row.entry.key);
        let large = rows.chunk_by(|a, b| child(a) == child(b)).find(|part| size(part) > most);
        match large.map(|part| (child(&part[0]), part)) {
            Some((Ok(folder), part)) => (name, rows) = (folder, part),
            Some((Err(key), part)) if part.len() > 1 && key.len() <= MAX_NAME_BYTES => {
                return restrict(Scope::Key, key, part);
            }
            _ => return restrict(if name == rows[0].tenant { Scope::Folder } else { Scope::Prefix }, name, rows),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: Quota = Quota(10_000);
    const RECORD_BYTES: u64 = 10;

    /// Holds 1000 records within its quota.
    #[derive(Default)]
    struct Store {
        /// Key, revision and revision of creation.
        records: Vec<(String, i64, i64)>,
        compacted: i64,
    }

    impl Store {
        fn of_clusters(prefixes: &[&str]) -> Self {
            let mut store = Self::default();
            for prefix in prefixes {
                store.write(&[&format!("{prefix}namespaces/kube-system")], 1);
            }
            store
        }

        fn restrictions(&self) -> Vec<Restriction> {
            let mut newest = Newest::new(QUOTA, self.compacted);
            for &(ref key, revision, created) in &self.records {
                newest.add(&Record { key: key.as_bytes(), revision, created, bytes: RECORD_BYTES, removed_at: None });
            }
            newest.restrictions(self.records.len() as u64 * RECORD_BYTES)
        }

        fn names(&self) -> Vec<String> {
            self.restrictions().iter().map(|it| it.scope.name().escape_ascii().to_string()).collect()
        }

        /// Writes the keys in turn, replacing `*` with the revision, until all are restricted. Returns how many it
        /// wrote.
        fn write(&mut self, patterns: &[&str], rounds: usize) -> usize {
            let (before, mut refused) = (self.records.len(), 0);
            for pattern in patterns.repeat(rounds) {
                let revision = self.records.last().map_or(1, |last| last.1 + 1);
                let key = pattern.replace('*', &revision.to_string());
                if self.records.len() < 1000 || self.restrictions().iter().all(|it| !it.scope.contains(key.as_bytes()))
                {
                    let created = self.records.iter().find(|it| it.0 == key).map_or(revision, |it| it.2);
                    self.records.push((key, revision, created));
                    refused = 0;
                } else if refused == patterns.len() {
                    break;
                } else {
                    refused += 1;
                }
            }
            self.records.len() - before
        }

        fn compact(&mut self) {
            self.compacted = self.records.last().unwrap().1;
            let mut seen = BTreeSet::new();
            self.records.reverse();
            self.records.retain(|it| seen.insert(it.0.clone()));
            self.records.reverse();
        }
    }

    #[test]
    fn a_runaway_stops_at_the_quota_whatever_its_keys_look_like() {
        let long = "/r/pods/".to_owned() + &"x".repeat(600);
        for (pattern, name) in [
            ("/r/x.io/reports/*/a", "/r/x.io/reports/"),
            ("/r/pods/ci/*", "/r/pods/ci/"),
            ("/r/pods/ci/hot", "/r/pods/ci/hot"),
            ("/k8s/prod/pods/*/a", "/k8s/prod/pods/"),
            ("/r/*", "/r/"),
            ("app/logs/*", "app/logs/"),
            ("/flat*", "(keys in no folder)"),
            ("/", "/"),
            ("/r//", "/r//"),
            ("/r/x.y/", "/r/x.y/"),
            (&long, "/r/pods/"),
        ] {
            let mut store = Store::of_clusters(&["/r/", "/k8s/prod/"]);
            assert_eq!(store.write(&[pattern], 2000), 999, "{pattern}");
            assert_eq!(store.names(), [name]);
            assert_eq!(store.write(&["/r/secrets/a/*", "/k8s/prod/secrets/a/*", "app/users/*"], 3), 9, "{pattern}");
            assert_eq!(store.names(), [name]);
        }
    }

    #[test]
    fn what_was_written_below_the_quota_is_never_restricted() {
        for secrets in [550, 950, 999] {
            let mut store = Store::of_clusters(&["/r/"]);
            store.write(&["/r/secrets/*/a"], secrets);
            store.write(&["/r/jobs/ci/*"], 2000);
            assert_eq!(store.names(), ["/r/jobs/ci/"]);
        }
    }

    #[test]
    fn a_slow_leak_is_restricted_beside_a_larger_resource_that_is_written_more() {
        let mut store = Store::of_clusters(&["/r/"]);
        let pods: Vec<_> = (0..800).map(|number| format!("/r/pods/a/{number}")).collect();
        let pods: Vec<_> = pods.iter().map(String::as_str).collect();
        store.write(&pods, 1);
        for updated in pods.chunks(20).cycle().take(60) {
            store.compact();
            assert_eq!(store.write(updated, 1), 20);
            store.write(&["/r/jobs/ci/*"], 4);
        }
        assert_eq!(store.names(), ["/r/jobs/ci/"]);
    }

    #[test]
    fn each_further_runaway_gets_half_of_what_is_left() {
        let mut store = Store::of_clusters(&["/r/"]);
        let written = ["/r/a/*", "/r/b/*", "/r/c/*", "/r/d/*"].map(|pattern| store.write(&[pattern], 2000));
        assert_eq!(written, [1000, 40, 20, 10]);
        assert_eq!(store.write(&["/r/pods/a/*"], 3), 3);
    }

    #[test]
    fn a_tenant_with_many_groups_leaves_room_for_the_others() {
        for (mut store, red) in [(Store::of_clusters(&["/k/red/", "/k/blue/"]), "/k/red/"), (Store::default(), "/red/")]
        {
            store.write(&[&format!("{red}*/a")], 2000);
            assert_eq!((store.records.len(), store.names()), (1061, vec![red.to_owned()]));
            assert_eq!(store.write(&["/k/blue/pods/a/*"], 9), 9);
        }
    }
}
