//! Words the warnings about names and addresses that something else has taken.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use dolmen_cli::escape;

use super::{Context, MAX_REPLACED, exactly};
use crate::object::{Address, Owner};
use crate::plan::Plan;
use crate::plan::owners::may_be;
use crate::warning::Warning;

pub(super) fn overwritten(Context { exact_key, .. }: &Context) -> String {
    format!("these keys exist, with other values. `{exact_key}` writes the old value of one.")
}

pub(super) fn maybe_replaced(Context { undo_any, .. }: &Context) -> String {
    format!(
        "new encrypted objects have these names, perhaps with new passwords. If the restored \
         objects need an old one, find the new one, delete \
         it with kubectl, and run `{undo_any}`. If not, add --exclude and its key."
    )
}

pub(super) fn replaced(Context { request, plan, .. }: &Context) -> String {
    let all = Vec::from_iter(plan.warnings.get(&Warning::Replaced).into_iter().flatten());
    let not_back = all.iter().copied().filter(|key| plan.not_reverted.contains(*key));
    let keys = with_owners_and_dependents(plan, not_back.cloned().collect());
    if keys.is_empty() {
        return "Kubernetes or a controller has created these objects again. The new ones are kept, and count as restored."
            .to_owned();
    }
    let replacing: BTreeSet<&Bytes> = keys.iter().collect();
    let has_others = all.iter().any(|key| !replacing.contains(key));
    let others = if has_others { " Those that Kubernetes or a controller has created can stay." } else { "" };
    format!(
        "these objects are not restored, because new ones have their names. {} puts the old ones in their place.{others}",
        exactly(request, plan, &keys)
    )
}

/// Adds the new objects without which undo refuses to replace those with these keys: the successors of the old ones'
/// owners, and what belongs to the new ones, directly or not. Related objects follow each other.
pub(super) fn with_owners_and_dependents(plan: &Plan, keys: Vec<Bytes>) -> Vec<Bytes> {
    let replaced = plan.warnings.get(&Warning::Replaced);
    let is_owner = |key: &Bytes, dependent: &Bytes, owner: &Owner| {
        let names = plan.layout.name(key).zip(plan.layout.name(dependent));
        names.is_some_and(|(name, dependent)| may_be(&name, &dependent, owner))
    };
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    let mut waiting = VecDeque::from(keys);
    // A command names only that many, and each key costs a pass over the others.
    while all.len() <= MAX_REPLACED
        && let Some(key) = waiting.pop_front()
    {
        if !seen.insert(key.clone()) {
            continue;
        }
        let old_owners = plan.old_owners.get(&key).into_iter().flatten();
        let owners = old_owners.filter_map(|owner| replaced?.iter().find(|it| is_owner(it, &key, owner)));
        let dependents = plan.with_new_owner.iter().filter(|(dependent, owner)| is_owner(&key, dependent, owner));
        let related: Vec<&Bytes> = owners.chain(dependents.map(|(dependent, _)| dependent)).collect();
        related.into_iter().rev().for_each(|key| waiting.push_front(key.clone()));
        all.push(key);
    }
    all.extend(waiting.into_iter().filter(|key| seen.insert(key.clone())));
    all
}

pub(super) fn container_replaced() -> String {
    "these namespaces or CRDs were created again, and the new ones are kept. Check that they have the labels, \
     annotations and settings that you need."
        .to_owned()
}

pub(super) fn settings_lost(settings: &[String]) -> String {
    format!(
        "Kubernetes has created this ServiceAccount again, without its imagePullSecrets and annotations. Add them \
         with `kubectl edit`, and restart the pods that use it: {}",
        escape::line(settings.join(", "))
    )
}

pub(super) fn address_taken(Context { manifest, .. }: &Context, address: &Address, holder: &Bytes) -> String {
    let unless = if matches!(address, Address::NodePort(_)) { " unless you leave that nodePort in it" } else { "" };
    let (kind, address) = match address {
        Address::ClusterIp(ip) => ("Service", format!("cluster IP {ip}")),
        Address::NodePort(port) => ("Service", format!("node port {port}")),
        Address::PodCidr(range) => ("Node", format!("pod CIDR {range}")),
    };
    format!(
        "this {kind} is skipped, because {} now has its {address}. `{manifest}` prints it for `kubectl \
         create`, which assigns a new one{unless}.",
        escape::name(holder)
    )
}

pub(super) fn node_ports(ports: &[u64]) -> String {
    let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
    format!(
        "the API server takes up to 3 minutes to reserve this Service's node ports again ({}). \
         Do not create Services with node ports until then.",
        ports.join(", ")
    )
}
