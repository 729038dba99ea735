//! The keys and the kinds of changes that a request covers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_admin::history::Filter;
use dolmen_types::KeyRange;

use crate::deletion::{Member, Members};
use crate::layout::{CRDS, Layout, NAMESPACES, Name, is_record};
use crate::origin::Origin;
use crate::rows;

/// The longest name of a namespace in Kubernetes.
const MAX_FILTER: usize = 63;

/// The keys to restore, and the changes to include.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub layout: Layout,
    /// The ranges (start, end) to read.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// If the user is known to be allowed to read only some keys: those ranges.
    pub readable: Vec<(Bytes, Bytes)>,
    /// Only Kubernetes objects in these namespaces, if there are any.
    pub namespaces: Vec<Bytes>,
    /// Only the CustomResourceDefinition of this name, its objects, and what they own.
    pub crd: Option<Bytes>,
    /// Only the objects of a Helm release, which may be anywhere.
    pub is_release: bool,
    /// If set, only these keys are restored: those of the deletions or edits that the user chose.
    pub members: Option<Members>,
    /// The keys that the user added with `--include`. They are restored even if they lie outside `ranges`.
    pub added: Members,
    /// Deleted objects that may have belonged to the requested ones, but whose owners are hidden by encryption. The
    /// undo is reported as incomplete until the user decides with `--include` or `--exclude`.
    pub undecided: BTreeSet<Bytes>,
    /// The garbage collectors' ServiceAccounts that went with the undone deletions, also outside the scope.
    pub lost_collectors: BTreeSet<Bytes>,
    /// The `--include` patterns, which add keys to the plan.
    pub include: Vec<Bytes>,
    /// The `--exclude` patterns. Matching keys are left as they are.
    pub exclude: Vec<Bytes>,
    /// The patterns that are known to match a related key outside the plan.
    pub matched: Vec<Bytes>,
    /// Set when reverting an earlier undo: the keys that it wrote, each with the revision of that write (0: it deleted
    /// the key). A key that has another revision now was changed by somebody else.
    pub untouched: Option<BTreeMap<Bytes, i64>>,
    /// Besides restoring deleted keys, also revert changed keys and delete newly created ones.
    pub exact: bool,
    pub with_leased: bool,
    /// Include objects that controllers recreate.
    pub with_volatile: bool,
    /// Even with `with_volatile`, skip objects that a controller replaces, such as a ReplicaSet's pods. Otherwise the
    /// controller would have too many, and might delete the replacements.
    pub skips_surplus: bool,
    /// Include values that the API server may be unable to read.
    pub force: bool,
    pub origin: Origin,
}

impl Scope {
    /// Whether planning has to read this key. When restoring a CRD, that is true of all objects, because only an
    /// object's value shows whether one of the custom resources owned it.
    pub fn holds(&self, key: &[u8]) -> bool {
        if self.added.contains_key(key) {
            return true;
        }
        let namespace = || self.layout.name(key)?.namespace;
        self.ranges.iter().any(|(start, end)| KeyRange::parse(start.clone(), end.clone()).contains(key))
            && !self.layout.is_internal(key)
            && !is_record(key)
            && (self.namespaces.is_empty() || self.namespaces.iter().any(|wanted| namespace() == Some(wanted)))
            && self.untouched.as_ref().is_none_or(|untouched| untouched.contains_key(key))
            && (self.is_reached(key)
                || !self.namespaces.is_empty() && self.layout.name(key).is_some_and(|it| it.resource == NAMESPACES))
    }

    /// Whether the chosen deletion removed the key, or is still emptying the key's namespace or CRD. True if no
    /// deletion was chosen.
    pub(super) fn is_reached(&self, key: &[u8]) -> bool {
        let Some(members) = &self.members else { return true };
        let is_emptying = |container: Bytes| members.get(&container).is_some_and(|it| it.removed.is_none());
        self.member(key).is_some() || self.layout.name(key).is_some_and(|name| name.containers().any(is_emptying))
    }

    /// Whether one of the scope's namespaces has none of these keys, as after a typo.
    pub(super) fn lacks_namespace<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> bool {
        let found: BTreeSet<&[u8]> = keys.filter_map(|key| self.layout.name(key)?.namespace).collect();
        self.namespaces.iter().any(|wanted| !found.contains(&wanted[..]))
    }

    /// The ranges in which to look for deletions, if the user may not read all keys. Related keys are only looked for
    /// among the objects of the scope's API server.
    pub(super) fn searched_by_tenant(&self) -> Vec<(Bytes, Bytes)> {
        let is_inside = |outer: &[(Bytes, Bytes)], (start, end): &(Bytes, Bytes)| {
            let ends_by = |last: &Bytes| last[..] == [0] || start < last && end <= last && end[..] != [0];
            outer.iter().any(|(first, last)| first <= start && ends_by(last))
        };
        let mut objects = self.layout.ranges();
        objects.retain(|range| is_inside(&self.readable, range));
        if self.ranges.iter().all(|range| is_inside(&objects, range)) { objects } else { self.ranges.clone() }
    }

    /// The keys that the user has named one by one.
    pub(super) fn single_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.ranges.iter().filter(|(_, end)| end.is_empty()).map(|(key, _)| key)
    }

    /// The keys of the scope's namespaces, or of its CRD.
    pub(super) fn container_keys(&self) -> Vec<Bytes> {
        let key = |resource, name: &Bytes| [&self.layout.ranges_of(&[resource])[0].0[..], name].concat().into();
        let namespaces = self.namespaces.iter().map(|name| key(NAMESPACES, name));
        namespaces.chain(self.crd.iter().map(|name| key(CRDS, name))).collect()
    }

    /// The details of the key's deletion or edit, if the key is in `added` or `members`.
    pub(super) fn member(&self, key: &[u8]) -> Option<&Member> {
        self.added.get(key).or_else(|| self.members.as_ref()?.get(key))
    }

    /// The keys that have revisions of their own, which may have other values than `at`.
    pub(super) fn not_at(&self, at: i64) -> impl Iterator<Item = (&Bytes, i64)> {
        let differs = move |member: &Member| member.written.min(member.before) > at || member.before < at;
        let all = self.members.iter().flatten().chain(&self.added);
        all.filter(move |(key, member)| differs(member) && self.holds(key)).map(|(key, member)| (key, member.before))
    }

    /// The selector that excludes a key.
    pub(super) fn exclusion(&self, key: &[u8]) -> Option<&Bytes> {
        self.exclude.iter().find(|selector| rows::matches(selector, key))
    }

    /// Accepts the `--exclude` patterns that match one of these related keys, although they may match no key of the plan.
    pub(super) fn accept_exclusions<'a>(&mut self, related: impl Iterator<Item = &'a Bytes> + Clone) {
        let is_related = |selector: &&Bytes| related.clone().any(|key| rows::matches(selector, key));
        self.matched.extend(self.exclude.iter().filter(is_related).cloned());
    }

    /// Whether the object is in one of the scope's namespaces, if it has any.
    pub(super) fn has_namespace(&self, name: &Name) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|wanted| name.namespace == Some(wanted))
    }

    /// Whether a Job or CronJob from a snapshot may be restored: either the user's options accept that it may run
    /// again, or it is known not to have run since the snapshot.
    pub(super) fn accepts_rerun(&self, key: &[u8]) -> bool {
        self.exact || self.with_volatile && !self.skips_surplus || self.includes(key) || self.origin.is_settled(key)
    }

    pub(super) fn includes(&self, key: &[u8]) -> bool {
        self.include.iter().any(|selector| rows::matches(selector, key))
    }

    /// A filter that lets a member skip most keys outside the scope.
    pub(super) fn filter(&self) -> Filter {
        let only = self.namespaces.first().filter(|_| self.namespaces.len() == 1);
        let name = only.map(|name| [b"/", &name[..name.len().min(MAX_FILTER)]].concat());
        Filter { key_contains: name.unwrap_or_default().into(), deletions_only: false }
    }

    /// Whether the key alone shows that the user requested it. Unlike [`Self::holds`], this is false for objects that
    /// are read only because a requested custom resource might own them.
    pub fn names(&self, key: &[u8]) -> bool {
        let Some(crd) = self.crd.as_ref().filter(|_| !self.added.contains_key(key)) else { return self.holds(key) };
        self.layout.name(key).is_some_and(|name| {
            name.resource == CRDS && name.name == crd || name.crd_key() == Some(name.global(CRDS, crd))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_is_a_range_without_internal_keys() {
        let of = |start: &'static str, end: &'static str| Scope {
            ranges: vec![(start.into(), end.into())],
            ..Scope::default()
        };
        let range = of("a/", "a0");
        assert_eq!([&b"a/"[..], b"a/b", b"a0", b"a"].map(|key| range.holds(key)), [true, true, false, false]);
        assert!(of("a", "").holds(b"a") && !of("a", "").holds(b"a/"));
        let shop = Scope { namespaces: vec!["shop".into()], ..of("\0", "\0") };
        assert!(shop.holds(b"/registry/secrets/shop/a") && !shop.holds(b"/registry/secrets/shop2/a"));
        for internal in [&b"dolmen/undo/5"[..], b"compact_rev_key", b"/registry/masterleases/10.0.0.1"] {
            assert!(!of("\0", "\0").holds(internal));
        }
    }
}
