//! Checks that Kubernetes has not reversed the changes of an undo run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_client::history::Moment;
use dolmen_proto::mvccpb::KeyValue;

use crate::error::UndoError;
use crate::layout::{CLAIMS, NAMESPACES, VOLUMES, is_of_api_server};
use crate::object::Object;
use crate::plan::{Plan, Step};
use crate::source::history::{self, HistoryReader};
use crate::warning::Warning;

/// What Kubernetes has reversed.
#[derive(Debug, Default)]
pub struct Reversed {
    /// Objects that were written or had survived the deletion, and were then deleted, marked for deletion or replaced.
    pub deleted: Vec<Bytes>,
    /// Objects that the undo run deleted, and that exist again.
    pub created: Vec<Bytes>,
    /// The objects in `deleted` that were removed in normal operation: a controller replaced them, or their time to
    /// live expired.
    pub routine: BTreeSet<Bytes>,
}

/// Whether the plan has anything to check.
pub fn is_needed(plan: &Plan) -> bool {
    !plan.objects.is_empty() || !plan.unwanted.is_empty()
}

/// Compares the plan with the current state. `written`: keys with the revisions at which the undo run wrote them.
pub(crate) async fn reversed(
    past: &impl HistoryReader,
    plan: &Plan,
    written: &BTreeMap<Bytes, i64>,
) -> Result<Reversed, UndoError> {
    let restored = written.iter().filter(|(key, revision)| **revision != 0 && plan.objects.contains(*key));
    let mut missing: BTreeMap<&Bytes, i64> = restored.map(|(key, revision)| (key, *revision)).collect();
    missing.extend(plan.survivors.iter().map(|key| (key, plan.seen)));
    let (mut created, mut routine) = (Vec::new(), BTreeSet::new());
    for range in
        history::ranges_by_folder(missing.keys().copied()).into_iter().chain(history::ranges_by_folder(&plan.unwanted))
    {
        past.each_key(range, Moment::default(), |kv| {
            let is_kept =
                |revision: &i64| kv.create_revision <= *revision && !Object::is_terminating(&plan.layout, &kv);
            if missing.get(&kv.key).is_some_and(is_kept) {
                missing.remove(&kv.key);
            } else if plan.unwanted.contains(&kv.key) && kv.create_revision > plan.seen {
                created.push(kv.key);
            } else if missing.contains_key(&kv.key)
                && is_regenerated(plan, &kv.key)
                && !Object::is_terminating(&plan.layout, &kv)
            {
                routine.insert(kv.key);
            }
        })
        .await?;
    }
    created.sort();
    created.dedup();
    let expires = |key: &Bytes| plan.warnings.get(&Warning::Expires).is_some_and(|jobs| jobs.contains(key));
    let has_expired = |key: &&Bytes| {
        expires(key) || plan.layout.name(key).is_some_and(|name| name.controllers_by_name().iter().any(expires))
    };
    routine.extend(missing.keys().copied().filter(has_expired).cloned());
    Ok(Reversed { deleted: missing.into_keys().cloned().collect(), created, routine })
}

/// Whether a new object with this key is Kubernetes' own replacement for the old one.
pub(crate) fn is_regenerated(plan: &Plan, key: &[u8]) -> bool {
    plan.layout.name(key).is_some_and(|name| name.is_default() || name.may_be_routine() || is_of_api_server(&name))
}

/// Judges the default ServiceAccounts that Kubernetes has created since the plan was made, as the plan judges earlier
/// ones. `displaced`: the keys whose steps were skipped or reversed.
pub(crate) async fn check_accounts(
    past: &impl HistoryReader,
    plan: &mut Plan,
    displaced: &BTreeSet<&Bytes>,
) -> Result<(), UndoError> {
    let is_account = |key: &Bytes| plan.layout.name(key).is_some_and(|name| name.is_default_account());
    let mut replaced = Vec::new();
    for (key, _, step) in plan.steps_of_run().filter(|(key, ..)| displaced.contains(key) && is_account(key)) {
        let (Step::Put(value), Some(now)) = (step, past.key_at(key, 0).await?) else { continue };
        let new = Object::read(&plan.layout, &now);
        let old = Object::read(&plan.layout, &KeyValue { value: value.clone(), ..now });
        if let Some((old, new)) = old.zip(new).filter(|(old, new)| new.encrypted || old.uid != new.uid) {
            replaced.push((key.clone(), old.settings_lost_in(&new)));
        }
    }
    for (key, lost) in replaced {
        if lost.is_empty() {
            plan.warn(Warning::Replaced, &key);
        } else {
            plan.skip(Warning::SettingsLost(lost), &key);
        }
    }
    Ok(())
}

/// Updates the plan's predictions for claims with their actual state: a released volume may have been bound again in
/// time, and another may have been deleted during the undo run.
pub(crate) async fn check_claims(past: &impl HistoryReader, plan: &mut Plan) -> Result<(), UndoError> {
    let is_claim = |key: &&Bytes| plan.layout.name(key).is_some_and(|name| name.resource == CLAIMS);
    let keys: BTreeSet<Bytes> = plan.objects.iter().chain(plan.unusable.keys()).filter(is_claim).cloned().collect();
    let mut claims = Vec::new();
    for range in history::ranges_by_folder(&keys) {
        past.each_key(range, Moment::default(), |kv| {
            claims.extend(keys.get(&kv.key).zip(Object::read(&plan.layout, &kv)))
        })
        .await?;
    }
    for (key, claim) in claims {
        let Some((name, volume)) = plan.layout.name(key).zip(claim.volume()) else { continue };
        let volume = name.global(VOLUMES, volume.as_bytes());
        match plan.unusable.get(key) {
            None if claim.phase == "Lost" => plan.warn_unusable(Warning::VolumeGone(volume), key),
            Some(Warning::VolumeGone(_) | Warning::VolumeTaken(_)) => {
                let volume = past.key_at(&volume, 0).await?.and_then(|kv| Object::read(&plan.layout, &kv));
                if volume.is_some_and(|it| it.claim == claim.uid && !it.terminating && !it.is_being_erased()) {
                    plan.unusable.remove(key);
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Notes the namespaces that have lost their finalizer since the undo run wrote over them.
pub(crate) async fn check_finalizers(past: &impl HistoryReader, plan: &mut Plan) -> Result<(), UndoError> {
    let mut lost = Vec::new();
    let is_namespace = |key: &Bytes| plan.layout.name(key).is_some_and(|name| name.resource == NAMESPACES);
    for step in plan.steps_of_run().filter(|(key, ..)| is_namespace(key)) {
        let (key, 1.., Step::Put(value)) = step else { continue };
        let Some(now) = past.key_at(key, 0).await? else { continue };
        let has_finalizer = |kv: &KeyValue| Object::read(&plan.layout, kv).is_some_and(|it| it.has_finalizer);
        if !has_finalizer(&now) && has_finalizer(&KeyValue { value: value.clone(), ..now }) {
            lost.push(key.clone());
        }
    }
    lost.iter().for_each(|key| plan.warn_unusable(Warning::FinalizerLost, key));
    Ok(())
}
