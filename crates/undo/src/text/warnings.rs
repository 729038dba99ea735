//! Says what a warning means, and what to do about it.

mod deletions;
mod formats;
mod owners;
mod replacements;
mod sources;
mod volumes;
mod workloads;

use bytes::Bytes;
use dolmen_cli::shell::Suggestion;

pub(super) use self::formats::unreadable_because;
use super::command::{repeat_command, replace_command, sole_key, undo_command};
use crate::plan::Plan;
use crate::request::UndoRequest;
use crate::warning::Warning;

/// Maximum number of keys in a command that replaces new objects.
const MAX_REPLACED: usize = 100;

/// A plan, and the commands that its warnings suggest.
struct Context<'a> {
    request: &'a UndoRequest,
    plan: &'a Plan,
    /// Repeats the request.
    again: Suggestion,
    /// Restores the key `KEY`.
    undo_any: Suggestion,
    /// Overwrites the warning's key if it has only one, or else `KEY`.
    exact_key: Suggestion,
    manifest: Suggestion,
}

impl<'a> Context<'a> {
    fn new(request: &'a UndoRequest, plan: &'a Plan, warning: &Warning) -> Self {
        let at = plan.at.revision;
        Self {
            request,
            plan,
            again: repeat_command(request, at),
            undo_any: undo_command(request, at, b"KEY", false),
            exact_key: undo_command(request, at, sole_key(plan.warnings.get(warning).into_iter().flatten()), true),
            manifest: manifest_command(request, plan),
        }
    }

    /// The command that restores one key. `exact`: the key exists.
    fn undo(&self, key: &[u8], exact: bool) -> Suggestion {
        undo_command(self.request, self.plan.at.revision, key, exact)
    }
}

/// The words for putting the old objects in the place of the new ones that have these keys.
pub(super) fn exactly(request: &UndoRequest, plan: &Plan, keys: &[Bytes]) -> String {
    let again = repeat_command(request, plan.at.revision);
    match request {
        _ if plan.is_without_history => format!("`kubectl delete` of the new ones, followed by `{again}`,"),
        UndoRequest::Restore(restore) if keys.len() > MAX_REPLACED => format!(
            "`{}` (for the first {MAX_REPLACED}; `{again}` then names the next)",
            replace_command(restore, plan, &keys[..MAX_REPLACED])
        ),
        UndoRequest::Restore(restore) => format!("`{}`", replace_command(restore, plan, keys)),
        UndoRequest::Revert(_) => format!("`{again}`"),
    }
}

/// The command that prints an object of the plan's source as a manifest.
pub fn manifest_command(request: &UndoRequest, plan: &Plan) -> Suggestion {
    undo_command(request, plan.at.revision, b"KEY", false).flag("write-out", "yaml")
}

/// What a warning means, and what to do.
pub fn explain(request: &UndoRequest, plan: &Plan, warning: &Warning) -> String {
    let context = &Context::new(request, plan, warning);
    match warning {
        Warning::Terminating => deletions::terminating(context),
        Warning::InsideDeletion => deletions::inside_deletion(context),
        Warning::StillDeleting => deletions::still_deleting(),
        Warning::MaybeDeleting => deletions::maybe_deleting(context),
        Warning::FinalizerLost => deletions::finalizer_lost(context),
        Warning::DeletedMeanwhile => deletions::deleted_meanwhile(context),
        Warning::StaysMarked => deletions::stays_marked(context),
        Warning::NamespaceNotEmpty => deletions::namespace_not_empty(),
        Warning::NoHistory => sources::no_history(),
        Warning::Thinned => sources::thinned(),
        Warning::Unchecked => sources::unchecked(context),
        Warning::Unreadable(why) => formats::unreadable(context, why),
        Warning::FormatUnconfirmed => formats::format_unconfirmed(),
        Warning::Encrypted => formats::encrypted(),
        Warning::KeyUnknown(encryption) => formats::key_unknown(encryption),
        Warning::Rewritten => formats::rewritten(),
        Warning::AddressesHidden => formats::addresses_hidden(),
        Warning::MaybeNeeded => formats::maybe_needed(context),
        Warning::MaybeOwned => formats::maybe_owned(context),
        Warning::Overwritten => replacements::overwritten(context),
        Warning::MaybeReplaced => replacements::maybe_replaced(context),
        Warning::Replaced => replacements::replaced(context),
        Warning::ContainerReplaced => replacements::container_replaced(),
        Warning::SettingsLost(settings) => replacements::settings_lost(settings),
        Warning::AddressTaken { address, holder } => replacements::address_taken(context, address, holder),
        Warning::NodePorts(ports) => replacements::node_ports(ports),
        Warning::AlreadyRan => workloads::already_ran(context),
        Warning::MayRunAgain => workloads::may_run_again(),
        Warning::Expires => workloads::expires(),
        Warning::JobPodsHidden => workloads::job_pods_hidden(),
        Warning::NodeGone => workloads::node_gone(context),
        Warning::ReleaseHidden => workloads::release_hidden(),
        Warning::NewerRecords => workloads::newer_records(),
        Warning::OwnerGone { kind, name, key, replaced } => {
            owners::owner_gone(context, kind, name, key.as_ref(), *replaced)
        }
        Warning::CollectorOutdated => owners::collector_outdated(context),
        Warning::Missing(key) => owners::missing(context, key),
        Warning::LeftBehind => owners::left_behind(context),
        Warning::OwnerInUse => owners::owner_in_use(context),
        Warning::NeedsOwner => owners::needs_owner(context),
        Warning::ClaimReplaced => volumes::claim_replaced(context),
        Warning::DiskAtRisk => volumes::disk_at_risk(context),
        Warning::ClaimGone => volumes::claim_gone(context),
        Warning::VolumeGone(key) => volumes::volume_gone(context, key),
        Warning::VolumeTaken(key) => volumes::volume_taken(context, key),
        Warning::DiskErased => volumes::disk_erased(),
        Warning::DiskDeleted => volumes::disk_deleted(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Address;
    use crate::request::{Point, Restore, Source, Target};
    use crate::warning::Unreadable;

    #[test]
    fn a_replaced_owner_is_restored_with_exact() {
        for replaced in [false, true] {
            let warning =
                Warning::OwnerGone { kind: "Widget".into(), name: "w".into(), key: Some("/w".into()), replaced };
            let text = explain(&UndoRequest::Revert(1), &Plan::default(), &warning);
            assert_eq!(text.contains("--exact"), replaced, "{text}");
        }
    }

    #[test]
    fn a_command_for_one_key_names_it_unless_there_are_several() {
        let mut plan = Plan::default();
        for (key, expected) in [("/a", "undo --exact /a "), ("/b", "undo --exact KEY ")] {
            plan.skip(Warning::Terminating, &key.into());
            let text = explain(&UndoRequest::Revert(1), &plan, &Warning::Terminating);
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn unrestorable_objects_suggest_a_manifest_from_the_same_source() {
        let request = UndoRequest::Restore(Restore::new(
            Target::Namespaces(vec!["shop".into()]),
            Source::Snapshot { path: "f".into(), identities: Vec::new(), revision: None },
        ));
        for warning in [
            Warning::AddressTaken { address: Address::NodePort(1), holder: "/h".into() },
            Warning::VolumeGone("/v".into()),
            Warning::VolumeTaken("/v".into()),
            Warning::NodeGone,
            Warning::NeedsOwner,
            Warning::Unreadable(Unreadable::Version("v0".into())),
        ] {
            let text = explain(&request, &Plan::default(), &warning);
            assert!(text.contains("--from=f --write-out=yaml"), "{text}");
        }
    }

    #[test]
    fn advice_to_repeat_an_undo_names_the_same_state() {
        let mut plan = Plan::default();
        plan.at.revision = 7;
        let repository = Source::Repository { url: "s3://b".into(), identity: String::new(), at: None };
        let warnings = [
            Warning::MaybeDeleting,
            Warning::OwnerGone { kind: "Widget".into(), name: "w".into(), key: None, replaced: false },
            Warning::Missing("/m".into()),
            Warning::DiskAtRisk,
            Warning::ClaimGone,
            Warning::Unchecked,
        ];
        for (source, flags) in [
            (Source::Deletion, "--at=rev:7"),
            (Source::History(Point::Time(1000)), "--at=rev:7"),
            (Source::Snapshot { path: "a b".into(), identities: Vec::new(), revision: None }, "--from='a b'"),
            (repository, "--at=rev:7 --from=s3://b"),
        ] {
            let restore = Restore::new(Target::Namespaces(vec!["shop".into()]), source);
            let request = UndoRequest::Restore(Restore { exact: true, force: true, ..restore });
            for warning in &warnings {
                let text = explain(&request, &plan, warning);
                assert!(text.contains(&format!(" undo --exact {flags} --namespace=shop --force")), "{text}");
            }
        }
    }
}
