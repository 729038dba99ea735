//! Leaves out the deletions that would make the garbage collector delete an object which the plan keeps.

use std::collections::BTreeSet;

use super::{Cluster, Owners, Warning};
use crate::undo::plan::{Candidate, Candidates, Plan};
use crate::undo::scope::Scope;

/// Keeps the owners, direct or not, of every object that is outside the plan and that no controller has generated.
pub(super) fn protect(scope: &Scope, cluster: &Cluster, candidates: &mut Candidates, plan: &mut Plan) {
    let layout = &scope.layout;
    // `--exact` replaces an object's successor together with what that owns, and its plan says so.
    let removes =
        |candidate: &Candidate| candidate.delete || scope.untouched.is_some() && candidate.displaced.is_some();
    let decoded = || cluster.objects.iter().filter_map(|(key, object)| Some((&key[..], object.as_ref()?)));
    let displaced = candidates.iter().filter_map(|(key, it)| Some((&key[..], it.displaced.as_ref()?)));
    let owners = Owners::new(layout, decoded().chain(displaced));
    let kept = decoded().filter(|(key, object)| {
        let is_own = layout.name(key).is_some_and(|name| !object.is_generated(&name));
        is_own && !object.terminating && !candidates.contains_key(*key)
    });
    let (mut waiting, mut needed): (Vec<&[u8]>, _) = (kept.map(|(key, _)| key).collect(), BTreeSet::new());
    while let Some(key) = waiting.pop() {
        let (Some(name), Some(Some(object))) = (layout.name(key), cluster.objects.get(key)) else { continue };
        let found = object.owners.iter().filter_map(|owner| owners.find(&name, owner));
        waiting.extend(found.filter(|owner| needed.insert(owner.to_vec())));
    }
    candidates.retain(|key, candidate| {
        let is_in_use = removes(candidate) && needed.contains(&key[..]);
        if is_in_use {
            plan.warn(Warning::OwnerInUse, key);
        }
        !is_in_use
    });
}
