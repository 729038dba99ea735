//! Plans to create the keys that a snapshot has and a cluster lacks. This needs no history, so it works on etcd.
//!
//! Keys and revisions are compared first. Values are read, on both sides, only where those differ.

mod listing;
mod origin;
pub(crate) mod parts;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_admin::history::after;
use dolmen_client::Client;
use dolmen_kubernetes::is_encrypted;
use dolmen_proto::mvccpb::KeyValue;

pub use self::listing::{Listing, Loss, list};
pub use self::origin::{Mismatch, mismatch};
use crate::error::UndoError;
use crate::find::finder;
use crate::find::losses::Losses;
use crate::layout::{Layout, NAMESPACES, SERVICES};
use crate::object::{Object, is_equivalent};
use crate::plan::Plan;
use crate::request::{Restore, Target};
use crate::rows::Reason;
use crate::scope::Scope;
use crate::snapshot::Snapshot;
use crate::source::history::{HistoryReader, Keys};
use crate::source::live::{FIRST_PAGE_KEYS, Live, PAGE_KEYS, resource_folder};
use crate::warning::Warning;

/// The keys of a snapshot that are not in the cluster with the same revision, each with whether it exists there.
pub(crate) type Differences<'a> = BTreeMap<&'a [u8], bool>;

/// Makes the plan as of now.
pub(crate) async fn plan(client: &Client, restore: &Restore, snapshot: &Snapshot) -> Result<Plan, UndoError> {
    let mut scope = snapshot.complete_scope(restore.scope());
    if scope.exact && !matches!(restore.target, Target::Keys(_)) {
        return Err(UndoError::OnlyCreates);
    }
    if restore.deletions.is_empty() {
        require_names(snapshot, &scope)?;
    }
    let layout = &restore.layout();
    let release = parts::find_release(snapshot, layout, &restore.target)?;
    let (seen, mut differences) = differences(client, snapshot, &scope).await?;
    // Ignore Events and changes to generated objects: the plan would not write them, and they are most of the
    // differences in a cluster.
    differences.retain(|key, exists| {
        let Some(name) = layout.name(key) else { return true };
        if *exists { scope.exact || !name.is_routine() } else { scope.with_volatile || name.resource != "events" }
    });
    let all_differences = differences.clone();
    let hidden = parts::narrow(snapshot, &scope, release.as_deref(), &mut differences)?;
    let (mut hidden_existing, hidden): (Vec<_>, Vec<_>) = hidden.into_iter().partition(|key| all_differences[&key[..]]);
    let locations: BTreeSet<_> = differences.keys().map(|key| finder::location(layout, key)).collect();
    hidden_existing.retain(|key| locations.contains(&finder::location(layout, key)) && scope.exclusion(key).is_none());
    scope.undecided.extend(hidden.iter().filter(|key| locations.contains(&finder::location(layout, key))).cloned());

    let (mut then, mut now, mut changed) = (Keys::new(), Keys::new(), Vec::new());
    let mut equivalent = BTreeSet::new();
    let existing = differences.iter().filter(|(_, exists)| **exists).map(|(key, _)| (*key, ()));
    look_up(client, &scope, existing, seen, false, |key, (), current| {
        let old = snapshot.get(key)?;
        equivalent.extend(current.as_ref().filter(|it| is_equivalent(layout, &old, it)).map(|_| key));
        match current {
            Some(current) if scope.exact || affects_plan(layout, &old, &current) => {
                // Copy the bytes, because a slice would keep the whole response in memory.
                let (key, value) = (old.key.clone(), Bytes::copy_from_slice(&current.value));
                now.insert(key.clone(), KeyValue { key, value, ..current });
                then.insert(old.key.clone(), old);
            }
            current => changed.extend(current.filter(|current| current.value != old.value).map(|_| old.key)),
        }
        Ok(())
    })
    .await?;
    let mut containers = now.values().filter(|kv| layout.name(&kv.key).is_some_and(|name| name.is_container()));
    if let Some(kv) = containers.find(|kv| Object::is_terminating(layout, kv) && scope.exclusion(&kv.key).is_none()) {
        return Err(UndoError::Terminating(kv.key.clone()));
    }
    for (key, _) in differences.iter().filter(|(_, exists)| !**exists) {
        let old = snapshot.get(key)?;
        then.insert(old.key.clone(), old);
    }

    let dependents = snapshot.dependents_beyond_search(client, &restore.target, &scope).await?;
    scope.accept_exclusions(dependents.keys());
    snapshot.check_selectors(&scope, &scope.include)?;
    snapshot.check_selectors(&scope, &scope.exclude)?;
    let needs_keys = then.values().any(|kv| is_encrypted(&kv.value));
    let cluster = Live::around(client, layout, &snapshot.resources, then.keys(), needs_keys);
    let (then, now) = ((snapshot.revision, then), (seen, now));
    let mut plan = Plan::of_missing(&cluster, &scope, then, now).await?;
    require_containers(client, &plan, snapshot.system.is_some()).await?;
    plan.changed.extend(changed);
    plan.changed.retain(|key| !equivalent.contains(&key[..]));
    note_overwritten(&scope, &mut plan);
    look_up(client, &scope, hidden_existing.iter().map(|key| (&key[..], ())), seen, false, |key, (), current| {
        let old = snapshot.get(key)?;
        if current.is_some_and(|it| it.create_revision != old.create_revision && it.value != old.value) {
            plan.skip(Warning::MaybeReplaced, &old.key);
        }
        Ok(())
    })
    .await?;
    for key in hidden.into_iter().filter(|key| scope.exclusion(key).is_none()) {
        plan.warn(Warning::MaybeOwned, &key);
        plan.left_out.insert(key, Reason::MaybeOwned);
    }
    dependents.add_losses(&mut plan, &scope, Losses::new());
    snapshot.complete_plan(&scope, &mut plan);
    // The source's own changes show what was deleted when.
    if !snapshot.deletions().is_empty() {
        plan.warnings.remove(&Warning::NoHistory);
    }
    Ok(plan)
}

/// Fails if the snapshot lacks a key or namespace that the user has named.
fn require_names(snapshot: &Snapshot, scope: &Scope) -> Result<(), UndoError> {
    let keys = || snapshot.versions().map(|(key, _)| key);
    let has_all = keys().any(|key| scope.names(key))
        && scope.single_keys().all(|named| keys().any(|key| key == named))
        && !scope.lacks_namespace(keys());
    if has_all { Ok(()) } else { Err(snapshot.lacks_scope()) }
}

/// Reports named keys that now have a different value, because a user who names a key wants its old value. Replaced
/// objects already have a warning.
fn note_overwritten(scope: &Scope, plan: &mut Plan) {
    for key in scope.single_keys().filter(|key| scope.exclusion(key).is_none()) {
        if plan.changed.contains(key) && !plan.warnings.values().any(|keys| keys.contains(key)) {
            plan.skip(Warning::Overwritten, key);
        }
    }
}

/// Whether the plan needs the values of a changed key, instead of only listing the key as kept.
fn affects_plan(layout: &Layout, old: &KeyValue, current: &KeyValue) -> bool {
    let is_created_again = old.create_revision != current.create_revision;
    let Some(name) = layout.name(&old.key) else { return is_created_again && old.value != current.value };
    let is_special =
        name.is_container() || name.may_be_routine() || matches!(name.resource, SERVICES | "statefulsets" | "cronjobs");
    let is_uninstalled =
        || name.helm_record().is_some() && Object::read(layout, current).is_some_and(|it| it.uninstalled);
    is_special || is_created_again || Object::is_terminating(layout, current) || is_uninstalled()
}

/// Fails if the plan writes objects whose namespace or CRD is being deleted. If `is_kubernetes` is set, it also fails
/// if their namespace does not exist.
async fn require_containers(client: &Client, plan: &Plan, is_kubernetes: bool) -> Result<(), UndoError> {
    for warning in plan.warnings.keys() {
        let Warning::Missing(key) = warning else { continue };
        let Some(name) = plan.layout.name(key).filter(|name| name.is_container()) else { continue };
        match Live::new(client).key_at(key, plan.seen).await? {
            Some(kv) if Object::is_terminating(&plan.layout, &kv) => return Err(UndoError::Terminating(kv.key)),
            None if is_kubernetes && name.resource == NAMESPACES => {
                return Err(UndoError::NoNamespace(Bytes::copy_from_slice(name.name)));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The cluster's revision, and the keys of the snapshot that differ in the cluster.
async fn differences<'a>(
    client: &Client,
    snapshot: &'a Snapshot,
    scope: &Scope,
) -> Result<(i64, Differences<'a>), UndoError> {
    let mut found = Differences::new();
    let seen = look_up(client, scope, snapshot.versions(), 0, true, |key, revision, current| {
        if current.as_ref().is_none_or(|current| current.mod_revision != revision) {
            found.insert(key, current.is_some());
        }
        Ok(())
    });
    Ok((seen.await?, found))
}

/// Visits sorted keys with what the cluster has for them at `revision` (0: now), and returns that revision.
///
/// Each request ends at one of the given keys, because etcd scans the whole range regardless of the limit. It also
/// begins at one, so at most one page of unrelated keys is read between two given keys.
pub(crate) async fn look_up<'a, T>(
    client: &Client,
    scope: &Scope,
    keys: impl Iterator<Item = (&'a [u8], T)>,
    mut revision: i64,
    keys_only: bool,
    mut visit: impl FnMut(&'a [u8], T, Option<KeyValue>) -> Result<(), UndoError>,
) -> Result<i64, UndoError> {
    let (layout, limit) = (&scope.layout, if keys_only { PAGE_KEYS } else { FIRST_PAGE_KEYS });
    // Read keys that were given as arguments one at a time: the user may lack permission for the range between them.
    let batch_keys = if scope.single_keys().next().is_some() { 1 } else { PAGE_KEYS };
    let mut keys = keys.peekable();
    while let Some(&(first, _)) = keys.peek() {
        let folder = resource_folder(layout, first);
        let alike = std::iter::from_fn(|| keys.next_if(|(key, _)| resource_folder(layout, key) == folder));
        let mut batch: BTreeMap<&[u8], T> = alike.take(batch_keys).collect();
        while let Some((&first, &last)) = batch.keys().next().zip(batch.keys().next_back()) {
            let end = if first == last { Bytes::new() } else { after(last) };
            let get = client.get(first.to_vec()).range_end(end).revision(revision).keys_only(keys_only);
            let page = get.limit(limit as i64).await.map_err(UndoError::History)?;
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            let reached = page.kvs.last().filter(|_| page.more).map(|kv| kv.key.clone());
            let mut found: Keys = page.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
            for (key, known) in batch.extract_if(.., |key, _| reached.as_ref().is_none_or(|it| **key <= it[..])) {
                visit(key, known, found.remove(key))?;
            }
        }
    }
    Ok(revision)
}
