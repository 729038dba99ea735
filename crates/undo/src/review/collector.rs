//! Notices a garbage collector that could not finish its work on a deletion.
//!
//! When an owner is deleted, the collector queues its dependents, and remembers the owner's uid as absent. Normally that
//! queue is empty long before an undo. If the deletion took the collector's permissions, it retries with growing pauses,
//! and deletes the dependents once they and the permissions are back. Only a restart clears its memory, and the store
//! does not show one.
//!
//! The sign of this is the collector's ServiceAccount, which exists only if it needs permissions of its own.

use super::objects;
use crate::layout::Name;
use crate::plan::{Candidates, Plan};
use crate::scope::Scope;
use crate::warning::Warning;

const ACCOUNTS: &str = "serviceaccounts";
const ACCOUNT: &[u8] = b"kube-system/generic-garbage-collector";

/// Makes the run incomplete if it restores the collector's account, or dependents that were deleted with it.
pub(super) fn check(scope: &Scope, candidates: &Candidates, plan: &mut Plan) {
    for (key, name, _, object) in objects(&scope.layout, candidates).filter(|(_, _, it, _)| it.brings_back()) {
        let account = name.global(ACCOUNTS, ACCOUNT);
        // A finished pod may expire with its Job, so that each repetition restores it.
        let may_be_collected = object.encrypted || !object.owners.is_empty() && !object.progress.finished;
        if *key == account || may_be_collected && scope.member(&account).is_some() {
            plan.warn_unusable(Warning::CollectorOutdated, &account);
        }
    }
}

/// Whether a key with this name is the collector's account.
pub(crate) fn is_account(key: &[u8], name: &Name) -> bool {
    name.global(ACCOUNTS, ACCOUNT) == key
}
