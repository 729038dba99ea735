//! A deletion: the keys that one action removed, together with what Kubernetes removed because of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::history::Moment;

use crate::clock::Clock;

/// Number of keys from which a deletion counts as a mass deletion.
pub const MANY: usize = 20;

/// Keys that were deleted together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The first revision at which the deletion set a `deletionTimestamp` or removed a key.
    pub id: i64,
    /// The last such revision.
    pub last: i64,
    /// When the deletion first and last set a `deletionTimestamp` or removed a key, in milliseconds since 1970; 0 if
    /// unknown.
    pub time: i64,
    pub ended: i64,
    pub subject: Subject,
    /// Identifies who removed the first key, if that is not a Kubernetes object. Empty if unknown.
    pub author: String,
    pub members: Members,
    /// It may have begun before the searched revisions, and so may have more keys than `members`.
    pub is_partial: bool,
}

/// Keys, each with the revision to restore it from.
pub type Members = BTreeMap<Bytes, Member>;

/// What was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The key of a namespace or CRD.
    Container(Bytes),
    /// A Helm release, as `namespace/name`.
    Release(String),
    /// Objects with the same tracking label or annotation, such as `Argo CD application shop`.
    Tracked(String),
    /// Several keys that one request removed.
    Request,
    /// Any other group of keys, identified by its first key.
    Keys(Bytes),
    /// Keys that are removed in normal operation.
    Routine(Routine),
}

/// Why a removal is part of normal operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Routine {
    /// A key with a lease, an Event or a Lease.
    Expired,
    /// A controller or Helm has replaced it.
    Replaced,
    /// A Job or pod that has finished.
    Finished,
    Hook,
    /// One of many similar keys that are created and soon deleted, as in a queue.
    ShortLived,
    /// An undo run removed the key.
    Undo,
}

/// A key of a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The last revision before the deletion of the key, or of its owner, namespace or CRD. That state is restored.
    pub before: i64,
    /// The revision of the key's creation; 0 if that was not read.
    pub created: i64,
    /// The revision of the key's last write that is not known to have a `deletionTimestamp`; 0 if that was not read.
    pub written: i64,
    /// The revision that set the object's `deletionTimestamp`, or else the one that removed the key.
    pub first: i64,
    /// The time of `first`.
    pub time: i64,
    /// The revision of the removal; `None` if the object is marked for deletion and still exists.
    pub removed: Option<i64>,
    /// The key expires anyway, or its controller recreates it.
    pub is_generated: bool,
    /// The key has been created again.
    pub is_back: bool,
    /// The key was recreated by something other than an undo, so it may have a different value.
    pub is_replaced: bool,
    pub is_encrypted: bool,
    /// The object comes from a manifest of `kubectl apply` or Helm.
    pub is_applied: bool,
    /// The object is encrypted, and was written after `before`: perhaps to set its `deletionTimestamp`, perhaps to edit
    /// it.
    pub is_rewritten: bool,
}

impl Member {
    /// Whether the key is missing, and only an undo would restore it.
    pub fn is_missing(&self) -> bool {
        !self.is_generated && !self.is_back
    }
}

impl Deletion {
    pub fn is_routine(&self) -> bool {
        matches!(self.subject, Subject::Routine(_))
    }

    /// The milliseconds between two deletions, in either order; 0 if they overlap.
    pub(crate) fn distance(&self, other: &Self, clock: Clock) -> i64 {
        let (earlier, later) = if self.id <= other.id { (self, other) } else { (other, self) };
        let end = Moment { revision: earlier.last, time: earlier.ended };
        clock.between(end, Moment { revision: later.id, time: later.time }).max(0)
    }

    /// Removes times that are not times of day.
    pub(crate) fn keep_wall_times(&mut self, clock: Clock) {
        if clock != Clock::Wall {
            self.time = 0;
            self.ended = 0;
        }
    }

    /// Number of deleted keys, except those that expire anyway or that a controller recreates.
    pub fn keys(&self) -> usize {
        self.members.values().filter(|member| !member.is_generated).count()
    }

    /// Number of keys, without the generated ones, that have not been created again.
    pub fn missing(&self) -> usize {
        self.members.values().filter(|member| member.is_missing()).count()
    }

    /// Whether a namespace, a CRD, a release or many keys are missing.
    pub fn is_significant(&self) -> bool {
        self.missing() >= if matches!(self.subject, Subject::Container(_) | Subject::Release(_)) { 1 } else { MANY }
    }

    /// Whether `id` refers to this deletion. Any revision at which it set a `deletionTimestamp` or removed a key is
    /// accepted, not only the first. Reading more history can reveal an earlier first revision, and an id that was
    /// already shown to the user must still work.
    pub fn has_id(&self, id: i64) -> bool {
        self.members.values().any(|member| member.first == id || member.removed == Some(id))
    }

    /// Number of objects that have a `deletionTimestamp`, and still exist.
    pub fn terminating(&self) -> usize {
        self.members.values().filter(|member| member.removed.is_none()).count()
    }

    /// The longest prefix up to a slash that all its keys have.
    pub fn common_folder(&self) -> &[u8] {
        let (Some(first), Some(last)) = (self.members.keys().next(), self.members.keys().next_back()) else {
            return &[];
        };
        let common = dolmen_types::common_prefix_len(first, last);
        &first[..first[..common].iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
    }
}
