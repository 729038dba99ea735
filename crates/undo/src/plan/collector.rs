//! Notices a garbage collector that could not finish its work on a deletion.
//!
//! When an owner is deleted, the collector queues its dependents, and remembers the owner's uid as absent. Normally that
//! queue is empty long before an undo. If the deletion took the collector's permissions, it retries with growing pauses,
//! and deletes the dependents once they and the permissions are back. Only a restart clears its memory, and the store
//! does not show one.
//!
//! The sign of this is the collector's ServiceAccount, which exists only if it needs permissions of its own.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Candidates, Plan};
use crate::deletion::Deletion;
use crate::layout::{Layout, Name};
use crate::scope::Scope;
use crate::warning::Warning;

/// The key of the account of the collector that is responsible for an object.
fn account_for(name: &Name) -> Bytes {
    name.global("serviceaccounts", b"kube-system/generic-garbage-collector")
}

/// The collectors' accounts among the keys of some deletions.
pub(super) fn accounts(layout: &Layout, deletions: &[Deletion]) -> BTreeSet<Bytes> {
    let keys = deletions.iter().flat_map(|it| it.members.keys());
    keys.filter(|key| layout.name(key).is_some_and(|name| account_for(&name) == *key)).cloned().collect()
}

/// Makes the run incomplete if it restores a collector's account, or dependents that were deleted with it.
pub(crate) fn check(scope: &Scope, candidates: &Candidates, plan: &mut Plan) {
    plan.lost_collectors.clone_from(&scope.lost_collectors);
    for (key, candidate) in candidates.iter().filter(|(_, it)| it.brings_back()) {
        let Some(object) = &candidate.object else { continue };
        // A finished pod may expire with its Job, so that each repetition restores it.
        check_key(plan, key, object.encrypted || !object.owners.is_empty() && !object.progress.finished);
    }
}

/// As [`check`], for one restored key.
pub(super) fn check_key(plan: &mut Plan, key: &Bytes, may_have_owner: bool) {
    let Some(account) = plan.layout.name(key).as_ref().map(account_for) else { return };
    if *key == account || may_have_owner && plan.lost_collectors.contains(&account) {
        plan.warn_unusable(Warning::CollectorOutdated, &account);
    }
}
