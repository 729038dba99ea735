//! Finds the keys that are responsible for a full quota, from a scan of the store's records.
//!
//! Keys are compared by *group*: a Kubernetes resource, or else the first folder. A restriction is then narrowed to the
//! namespace, folder or key that has most of the group's bytes.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use dolmen_types::kubernetes::ObjectKey;

use super::Quota;

/// Number of scopes kept while counting. At twice as many, the smaller half is forgotten.
const MAX_SCOPES: usize = 8192;
/// Longer keys and prefixes only count towards shorter prefixes.
const MAX_SCOPE_BYTES: usize = 512;
/// Number of folder levels below a group to which a restriction can be narrowed.
const MAX_DEPTH: usize = 3;
/// With this many restrictions, further groups are only stopped by the limits of the reserve.
const MAX_RESTRICTIONS: usize = 8;
/// The percentage of the quota that a group must have, or must have added in the reserve, to be restricted.
const MIN_SHARE: u64 = 3;
/// A group that recently wrote this percentage of the quota is responsible, even if another is larger.
const RECENT_SHARE: u64 = 10;

/// A version of a key that counts towards the quota.
pub struct Record<'a> {
    pub key: &'a [u8],
    pub revision: i64,
    pub bytes: u64,
    /// The lowest revision at which a compaction removes it; `None` for the current version.
    pub removed_at: Option<i64>,
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    Prefix(Bytes),
    Key(Bytes),
}

impl Scope {
    fn named(name: &[u8]) -> Self {
        let name = Bytes::copy_from_slice(name);
        if name.ends_with(b"/") { Self::Prefix(name) } else { Self::Key(name) }
    }

    /// The prefix or the key.
    pub fn name(&self) -> &[u8] {
        let (Self::Prefix(name) | Self::Key(name)) = self;
        name
    }

    /// Whether `key` is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Key(own) => key == own,
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if matches!(self, Self::Prefix(_)) { "prefix" } else { "key" };
        write!(f, "the {what} {}", self.name().escape_ascii())
    }
}

/// Keys that may not grow beyond the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    pub scope: Scope,
    /// Their size, with old versions.
    pub bytes: u64,
    /// The size of the old versions.
    pub superseded_bytes: u64,
    /// `bytes` when the restriction began.
    pub initial_bytes: u64,
}

#[derive(Clone, Copy, Default)]
struct Size {
    is_group: bool,
    bytes: u64,
    superseded: u64,
    recent: u64,
}

/// The sizes found by one scan; see [`Restrictions::tally`].
pub struct Tally {
    is_kubernetes: bool,
    before_recent: i64,
    restricted: Vec<Restriction>,
    /// By name, without the restricted keys.
    scopes: BTreeMap<Box<[u8]>, Size>,
}

impl Tally {
    /// Counts a record.
    pub fn add(&mut self, record: &Record<'_>) {
        let Record { key, bytes, .. } = *record;
        let superseded = if record.removed_at.is_some() { bytes } else { 0 };
        if let Some(restriction) = self.restricted.iter_mut().find(|it| it.scope.contains(key)) {
            restriction.bytes += bytes;
            restriction.superseded_bytes += superseded;
            return;
        }
        let recent = if record.revision > self.before_recent { bytes } else { 0 };
        let group = self.group(key).len();
        let folders = (group + 1..key.len().min(MAX_SCOPE_BYTES)).filter(|end| key[end - 1] == b'/').take(MAX_DEPTH);
        // A single key can only matter if it has old versions.
        let whole = (key.len() > group && (superseded > 0 || self.scopes.contains_key(key))).then_some(key.len());
        for end in [group].into_iter().chain(folders).chain(whole).filter(|end| *end <= MAX_SCOPE_BYTES) {
            if let Some(size) = self.scopes.get_mut(&key[..end]) {
                size.bytes += bytes;
                size.superseded += superseded;
                size.recent += recent;
            } else {
                self.scopes.insert(key[..end].into(), Size { is_group: end == group, bytes, superseded, recent });
            }
        }
        if self.scopes.len() >= 2 * MAX_SCOPES {
            let mut scopes: Vec<_> = std::mem::take(&mut self.scopes).into_iter().collect();
            scopes.sort_by_key(|(_, size)| std::cmp::Reverse((size.is_group, size.bytes)));
            self.scopes = scopes.into_iter().take(MAX_SCOPES).collect();
        }
    }

    fn group<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if !self.is_kubernetes {
            return key.iter().skip(1).position(|byte| *byte == b'/').map_or(key, |at| &key[..at + 2]);
        }
        match ObjectKey::parse_prefixed(key) {
            Some((prefix, object)) => &key[..=prefix.len() + object.resource.len()],
            // Its first folder may be the one that has all of Kubernetes' resources.
            None => key,
        }
    }

    fn groups(&self) -> impl Iterator<Item = (&[u8], &Size)> {
        self.scopes.iter().filter(|(_, size)| size.is_group).map(|(name, size)| (&**name, size))
    }

    /// Restricts the narrowest scope that has three quarters of a group by `measure`.
    fn narrow(&self, (group, size): (&[u8], &Size), measure: fn(&Size) -> u64) -> Restriction {
        let (all, enough) = (Scope::named(group), measure(size) / 4 * 3);
        let large = self.scopes.iter().filter(|(name, size)| all.contains(name) && measure(size) > enough);
        let (name, size) = large.max_by_key(|(name, _)| name.len()).map_or((group, size), |(name, size)| (name, size));
        let Size { bytes, superseded, .. } = *size;
        Restriction { scope: Scope::named(name), bytes, superseded_bytes: superseded, initial_bytes: bytes }
    }

    /// The keys that filled the quota; `None` if no group is large enough.
    fn responsible(&self, quota: Quota) -> Option<Restriction> {
        let largest = |measure: fn(&Size) -> u64, share| {
            let group = self.groups().max_by_key(|(_, size)| measure(size))?;
            (measure(group.1) >= quota.percent(share)).then(|| self.narrow(group, measure))
        };
        largest(|size| size.recent, RECENT_SHARE).or_else(|| largest(|size| size.bytes, MIN_SHARE))
    }
}

/// The restrictions since the quota became full.
#[derive(Default)]
pub struct Restrictions {
    active: Vec<Restriction>,
    /// The size of each group's unrestricted keys, from which its growth is measured; `None` before the first scan.
    baseline: Option<BTreeMap<Box<[u8]>, u64>>,
}

impl Restrictions {
    /// The restrictions, the oldest first. Of those that contain a key, the first applies.
    pub fn active(&self) -> &[Restriction] {
        &self.active
    }

    /// An empty tally for the next scan. Revisions after `before_recent` count as recent.
    pub fn tally(&self, is_kubernetes: bool, before_recent: i64) -> Tally {
        let emptied = |it: &Restriction| Restriction { bytes: 0, superseded_bytes: 0, ..it.clone() };
        let restricted = self.active.iter().map(emptied).collect();
        Tally { is_kubernetes, before_recent, restricted, scopes: BTreeMap::new() }
    }

    /// Takes the result of a scan. The first restricts the keys that filled the quota. Later ones restrict groups that
    /// fill the reserve, and release keys that have shrunk to half.
    pub fn update(&mut self, quota: Quota, tally: &Tally) {
        let added: Vec<_> = match &self.baseline {
            None => tally.responsible(quota).into_iter().collect(),
            Some(baseline) => tally
                .groups()
                .filter(|(name, size)| size.bytes >= baseline.get(*name).unwrap_or(&0) + quota.percent(MIN_SHARE))
                .take(MAX_RESTRICTIONS - tally.restricted.len())
                .map(|group| tally.narrow(group, |size| size.recent))
                .collect(),
        };
        let baseline =
            self.baseline.get_or_insert_with(|| tally.groups().map(|(name, size)| (name.into(), size.bytes)).collect());
        for restriction in &added {
            let group = tally.group(restriction.scope.name());
            let bytes = tally.scopes.get(group).map_or(0, |size| size.bytes);
            baseline.insert(group.into(), bytes.saturating_sub(restriction.bytes));
        }
        self.active.clear();
        for restriction in tally.restricted.iter().cloned().chain(added) {
            if restriction.bytes > restriction.initial_bytes / 2 {
                self.active.push(restriction);
            } else {
                *baseline.entry(tally.group(restriction.scope.name()).into()).or_default() += restriction.bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: Quota = Quota(1000);
    const OLD: i64 = 1;
    const NEW: i64 = 9;

    /// Scans rows of key, revision and bytes, in records of 10 bytes. With a `*` they are different keys, and otherwise
    /// versions of one. Returns the restricted names.
    fn scan(restrictions: &mut Restrictions, rows: &[(&str, i64, u64)]) -> Vec<String> {
        let mut tally = restrictions.tally(rows[0].0.starts_with("/r/"), 5);
        for &(pattern, revision, bytes) in rows {
            for left in (0..bytes / 10).rev() {
                let removed_at = (left > 0 && !pattern.contains('*')).then_some(revision + 1);
                let key = pattern.replace('*', &left.to_string());
                tally.add(&Record { key: key.as_bytes(), revision, bytes: 10, removed_at });
                assert!(tally.scopes.len() < 2 * MAX_SCOPES);
            }
        }
        restrictions.update(QUOTA, &tally);
        restrictions.active().iter().map(|it| it.scope.name().escape_ascii().to_string()).collect()
    }

    fn first(rows: &[(&str, i64, u64)]) -> Vec<String> {
        scan(&mut Restrictions::default(), rows)
    }

    #[test]
    fn the_narrowest_responsible_scope_is_restricted() {
        let pods = ("/r/pods/*/web", NEW, 90);
        assert_eq!(first(&[pods, ("/r/x.io/reports/*/a", OLD, 900)]), ["/r/x.io/reports/"]);
        assert_eq!(first(&[pods, ("/r/pods/ci/*", OLD, 900)]), ["/r/pods/ci/"]);
        assert_eq!(first(&[pods, ("/r/pods/ci/hot", NEW, 900)]), ["/r/pods/ci/hot"]);
        assert_eq!(first(&[("/a/*/x", OLD, 700), ("/b/*", OLD, 300)]), ["/a/"]);
        assert!(first(&[("flat*", NEW, 1000)]).is_empty());
        assert!(first(&[pods, ("/r/*", NEW, 900)]).iter().all(|name| name != "/r/"));
        assert!(!Scope::named(b"/r/pods/ci/hot").contains(b"/r/pods/ci/hotel"));
    }

    #[test]
    fn a_larger_resource_that_does_not_grow_is_not_restricted() {
        let (mut restrictions, secrets) = (Restrictions::default(), ("/r/secrets/*/a", OLD, 700));
        for age in [NEW, OLD] {
            assert_eq!(scan(&mut restrictions, &[secrets, ("/r/events/*/a", age, 300)]), ["/r/events/"]);
        }
    }

    #[test]
    fn a_second_writer_is_restricted_and_one_that_shrinks_is_released() {
        let mut restrictions = Restrictions::default();
        let mut jobs = |a, b| scan(&mut restrictions, &[("/r/jobs/a/*", NEW, a), ("/r/jobs/b/*", NEW, b)]);
        assert_eq!(jobs(900, 100), ["/r/jobs/a/"]);
        assert_eq!(jobs(900, 120), ["/r/jobs/a/"]);
        assert_eq!(jobs(900, 130), ["/r/jobs/a/", "/r/jobs/b/"]);
        assert_eq!([jobs(900, 60), jobs(900, 60)], [["/r/jobs/a/"]; 2]);
    }

    #[test]
    fn a_hot_key_is_found_among_more_scopes_than_are_kept() {
        assert_eq!(first(&[("/r/pods/*/a", OLD, 400_000), ("/r/pods/x/hot", NEW, 900)]), ["/r/pods/x/hot"]);
    }

    #[test]
    fn odd_keys_are_counted() {
        let long = "/r/pods/".to_owned() + &"x".repeat(600);
        for key in ["/", "//", "/r/", "/r//", "/r/x.y/", "/r/pods/", "/r/pods/////////", &long] {
            assert_eq!(first(&[(key, NEW, 1000)]).len(), 1, "{key}");
        }
    }
}
