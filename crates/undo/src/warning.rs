//! What a plan tells the user about the keys that may not end up as they were.

use bytes::Bytes;
use dolmen_kubernetes::Encryption;

use crate::object::Address;

/// Why the API server may be unable to read a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unreadable {
    /// The object's `apiVersion`, which its CRD lacks, or which its resource is not known to use.
    Version(String),
    /// Encryption hides the object's version, and its CRD was replaced or has dropped a version.
    HiddenVersion,
    /// The object is a CRD that lacks the version of an existing object.
    DropsVersion,
    Cbor,
    /// The object's resource is encrypted now.
    Unencrypted,
    /// The object's resource no longer uses this encryption key.
    Key(Encryption),
}

/// Why objects may not end up as they were. Fields of type `Bytes` are keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Warning {
    /// Nothing is known of what has happened since the snapshot. It is about the whole plan, and has no keys.
    NoHistory,
    /// The objects are not restored, because the API server may be unable to read them. A single unreadable object
    /// makes every list request for its resource fail.
    Unreadable(Unreadable),
    /// The objects are restored, but it is unknown whether the API server still reads their API version and encoding.
    FormatUnconfirmed,
    /// The objects still exist, with a `deletionTimestamp`. Without a history, undo overwrites them only with
    /// `--exact`.
    Terminating,
    /// Keys that the user named, but that have different values now. A plan without the history keeps those values.
    Overwritten,
    /// Encrypted objects that may belong to the Helm release or CRD, and that were replaced by new objects with the
    /// same names.
    MaybeReplaced,
    /// Jobs, CronJobs and pods that have done work since. They are skipped, or come back in their later state.
    AlreadyRan,
    /// Jobs, CronJobs and pods that are restored although they have done work since, or whose later work is unknown.
    MayRunAgain,
    /// Encrypted records of Helm, which hide the status of their release.
    ReleaseHidden,
    /// Records of a later installation of a Helm release, which remain beside the restored ones.
    NewerRecords,
    /// The deletion of this namespace or CRD had already begun at the chosen moment.
    InsideDeletion,
    /// The deletion of this namespace or CRD has not finished, and the undo run cancels it.
    StillDeleting,
    /// This encrypted namespace or CRD was written since, perhaps to mark it for deletion, and is kept.
    MaybeDeleting,
    /// The controller has removed the finalizer of this namespace, although its deletion was cancelled.
    FinalizerLost,
    /// The objects were deleted after the deletion of their namespace was cancelled, perhaps by somebody else.
    DeletedMeanwhile,
    /// Pods that are marked for deletion, and are left to their controllers or kubelets.
    StaysMarked,
    /// Other claims with the same names were created since, and are kept. They are not known to have the old volumes.
    ClaimReplaced,
    /// Other objects with the same names were created since, and are kept.
    Replaced,
    /// Namespaces and CRDs that were created again. The new ones are kept, and count as restored.
    ContainerReplaced,
    /// Default ServiceAccounts that Kubernetes has created again, without these pull secrets and annotations.
    SettingsLost(Vec<String>),
    /// An owner no longer exists. If its own owner is missing too, the topmost missing owner is named. `key`: the
    /// owner's key, if the history shows it. `replaced`: another object has that key now.
    OwnerGone { kind: String, name: String, key: Option<Bytes>, replaced: bool },
    /// The garbage collector lost its permissions with this ServiceAccount. It retries what it could not delete, and
    /// still takes the owners for deleted.
    CollectorOutdated,
    /// The objects need an object outside the scope that is deleted, or is being deleted.
    Missing(Bytes),
    /// Pods whose Node does not exist.
    NodeGone,
    /// Deleted cluster-scoped objects outside the scope, which restored objects owned or got permissions from.
    LeftBehind,
    /// The objects are encrypted, were written after the deletion began, and come back without that change.
    Rewritten,
    /// Claims that are left as they are, with their volumes, owners and StatefulSets, because a disk could be erased.
    DiskAtRisk,
    /// PersistentVolumes that are left out, because their disks would be erased for lack of their claims.
    ClaimGone,
    /// The claim's PersistentVolume is deleted, or is being deleted.
    VolumeGone(Bytes),
    /// The claim's PersistentVolume now belongs to another claim.
    VolumeTaken(Bytes),
    /// A PersistentVolume is restored whose disk was probably deleted with it.
    DiskDeleted,
    /// Like `DiskDeleted`, and the history shows that Kubernetes released the volume for deletion.
    DiskErased,
    /// The Service or Node is left out, because another one has its address now.
    AddressTaken { address: Address, holder: Bytes },
    /// The restored Services use these node ports, but the API server considers the ports free until its periodic check
    /// of allocations.
    NodePorts(Vec<u64>),
    /// Finished Jobs with a time to live.
    Expires,
    /// The namespace or CRD is not deleted, because objects would remain in it.
    NamespaceNotEmpty,
    /// The objects are not deleted, because Kubernetes would delete objects with them that the plan keeps.
    OwnerInUse,
    /// The objects are left as they are, because their old versions have, or may have, owners that are not restored.
    NeedsOwner,
    /// The objects' owners and references cannot be read.
    Encrypted,
    /// The values do not record which key of this provider encrypted them, so that key may no longer exist.
    KeyUnknown(Encryption),
    /// Encrypted Services and Nodes, whose addresses cannot be compared.
    AddressesHidden,
    /// Encrypted pods of Jobs are left out; those that had finished are not recreated.
    JobPodsHidden,
    /// Objects outside the scope that were deleted since, and that encrypted objects may need.
    MaybeNeeded,
    /// Encrypted objects that were deleted since, and that may have belonged to the CRD or the Helm release.
    MaybeOwned,
    /// The keys cannot be restored, because the history has dropped the requested values to save space.
    Thinned,
    /// Nothing was checked: the user may not read the rest of the cluster, or the objects are below no known prefix.
    Unchecked,
}

impl Warning {
    /// The code by which programs know the warning. Several warnings may share one.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoHistory => "no_history",
            Self::Unreadable(_) => "unreadable",
            Self::FormatUnconfirmed => "format_unconfirmed",
            Self::Terminating => "terminating",
            Self::Overwritten => "overwritten",
            Self::MaybeReplaced | Self::Replaced | Self::ContainerReplaced | Self::SettingsLost(_) => "replaced",
            Self::AlreadyRan => "already_ran",
            Self::MayRunAgain => "may_run_again",
            Self::ReleaseHidden => "release_hidden",
            Self::NewerRecords => "newer_records",
            Self::InsideDeletion => "inside_deletion",
            Self::OwnerGone { .. } => "owner_gone",
            Self::Missing(_) => "missing",
            Self::Thinned => "thinned",
            Self::StillDeleting => "still_deleting",
            Self::MaybeDeleting | Self::CollectorOutdated => "maybe_deleting",
            Self::FinalizerLost => "finalizer_lost",
            Self::DeletedMeanwhile => "deleted_meanwhile",
            Self::StaysMarked => "stays_marked",
            Self::ClaimReplaced => "claim_replaced",
            Self::NodeGone => "node_gone",
            Self::LeftBehind => "left_behind",
            Self::Rewritten => "rewritten",
            Self::DiskAtRisk => "disk_at_risk",
            Self::ClaimGone => "claim_gone",
            Self::VolumeGone(_) => "volume_gone",
            Self::VolumeTaken(_) => "volume_taken",
            Self::DiskErased | Self::DiskDeleted => "disk_deleted",
            Self::AddressTaken { .. } => "address_taken",
            Self::NodePorts(_) => "node_ports",
            Self::Expires => "expires",
            Self::NamespaceNotEmpty => "namespace_not_empty",
            Self::OwnerInUse => "owner_in_use",
            Self::NeedsOwner => "needs_owner",
            Self::Encrypted => "encrypted",
            Self::KeyUnknown(_) => "key_unknown",
            Self::AddressesHidden => "addresses_hidden",
            Self::JobPodsHidden => "job_pods_hidden",
            Self::MaybeNeeded => "maybe_needed",
            Self::MaybeOwned => "maybe_owned",
            Self::Unchecked => "unchecked",
        }
    }
}
