//! Holds the logged writes of one key against the version that an account has of it.

use dolmen_proto::etcdserverpb::PutRequest;

use super::refusals::Lease;
use super::writes::Guard;
use crate::account::Replacement;

/// Stands for a value and its lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Content {
    checksum: u32,
    len: usize,
    lease: i64,
}

impl Content {
    pub(super) fn of(value: &[u8], lease: i64) -> Self {
        Self { checksum: crc32c::crc32c(value), len: value.len(), lease }
    }

    fn may_come_from(self, put: &PutRequest) -> bool {
        (put.ignore_lease || put.lease == self.lease)
            && (put.ignore_value || put.value.len() == self.len && crc32c::crc32c(&put.value) == self.checksum)
    }
}

/// A write of the key.
pub(super) struct Step<'a> {
    pub index: u64,
    /// `None` for a deletion.
    pub put: Option<(&'a PutRequest, Replacement)>,
    pub guard: Guard,
    pub lease: Lease,
}

/// What a write shows that compares with a later revision than the stored one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LaterComparison {
    /// Its client may have that revision from anywhere.
    #[default]
    Nothing,
    /// The key was changed: Kubernetes compares only with revisions that it has read from it.
    Change,
    /// The same, and damage explains the missing version, so the write is taken to have succeeded.
    Success,
}

#[derive(Default)]
pub(super) struct History {
    /// The account's version; `None` if the key does not exist there.
    content: Option<Content>,
    /// Its main revision, if it is a stored record.
    pub stored_at: Option<i64>,
    /// Whether an entry has its value, and whether such an entry must be the one that made it.
    pub is_logged: bool,
    pub is_made_in_log: bool,
    /// Whether any entry can have changed this version, and none has certainly brought it back.
    pub may_be_changed: bool,
    /// Whether an entry after the last one that can have left this version can have changed it, and whether one must
    /// have.
    pub is_followed: bool,
    pub is_changed: bool,
    /// The last such entry that would have created the key. A lease's end may have made room for it only later.
    pub created_at: Option<u64>,
    /// The last write that is inferred to have taken effect, unless it leaves the account's version.
    pub inferred: Option<Option<Replacement>>,
    /// A put that can have made the stored record, and has another value of the same length.
    pub twin: Option<Replacement>,
    twin_compared: i64,
    /// Whether `twin` has certainly made the record.
    is_twin_certain: bool,
    later: LaterComparison,
    /// Whether the key exists after the inferred writes, if they show it, and the last revision that they compared
    /// with.
    exists: Option<bool>,
    compared: i64,
}

impl History {
    pub(super) fn new(content: Option<Content>, stored_at: Option<i64>, later: LaterComparison) -> Self {
        // No key is written at revision 1.
        Self { content, stored_at, later, exists: stored_at.map(|_| true), compared: 1, ..Self::default() }
    }

    pub(super) fn take(&mut self, step: &Step<'_>) {
        let takes_effect = self.takes_effect(step);
        if self.may_come_from(step) {
            (self.is_followed, self.is_changed, self.created_at) = (false, false, None);
            self.may_be_changed &= step.guard != Guard::Always;
            self.may_be_changed |= !matches!(step.lease, Lease::None | Lease::Exists);
            self.note_origin(step);
            // That a key is missing does not show that a conditional deletion has succeeded.
            if takes_effect || self.content.is_some() || !matches!(step.guard, Guard::Revision(_)) {
                self.advance(step, self.content.is_some());
                self.inferred = None;
            }
            return;
        }
        self.check(step);
        if takes_effect {
            let replacement = step.put.filter(|_| step.lease != Lease::RevokedLater).map(|(_, place)| place);
            self.advance(step, replacement.is_some());
            self.inferred = Some(replacement);
        }
    }

    /// Whether the stored record has the length of this put's value, but other bytes or another lease.
    pub(super) fn may_be_damaged_copy_of(&self, put: &PutRequest) -> bool {
        let differs = |content: Content| content.len == put.value.len() && !content.may_come_from(put);
        self.stored_at.is_some() && self.content.is_some_and(differs)
    }

    /// Notes a put that has certainly made the stored record, although that has another value now.
    pub(super) fn note_original(&mut self, put: Replacement) {
        (self.twin, self.is_twin_certain, self.is_made_in_log) = (Some(put), true, true);
    }

    fn may_come_from(&self, step: &Step<'_>) -> bool {
        match (self.content, step.put) {
            (Some(content), Some((put, _))) => content.may_come_from(put),
            (Some(_), None) => false,
            (None, Some((put, _))) => put.ignore_lease || step.lease == Lease::RevokedLater,
            (None, None) => true,
        }
    }

    fn note_origin(&mut self, step: &Step<'_>) {
        let Some(stored_at) = self.stored_at else { return };
        self.is_logged = true;
        self.is_made_in_log |= match step.guard {
            Guard::Always => true,
            Guard::Revision(compared) => (1..stored_at).contains(&compared),
            Guard::Unknown => false,
        };
    }

    /// Asks what the write would have done to the account's version.
    fn check(&mut self, step: &Step<'_>) {
        self.note_twin(step);
        let is_unleased = step.lease == Lease::None;
        match (step.guard, self.stored_at) {
            // Neither can have left a key behind.
            _ if self.content.is_none() && (step.lease == Lease::Missing || step.guard == Guard::Revision(1)) => return,
            (Guard::Always, _) => self.is_changed |= is_unleased,
            (Guard::Revision(0), _) if self.content.is_none() && is_unleased => self.created_at = Some(step.index),
            (Guard::Revision(compared), Some(stored_at)) if compared < stored_at => return,
            (Guard::Revision(compared), Some(stored_at)) => {
                self.is_changed |=
                    if compared == stored_at { is_unleased } else { self.later != LaterComparison::Nothing };
            }
            (Guard::Revision(_) | Guard::Unknown, _) => {}
        }
        (self.may_be_changed, self.is_followed) = (true, true);
    }

    fn note_twin(&mut self, step: &Step<'_>) {
        let (Some(content), Some(stored_at), Some((put, place))) = (self.content, self.stored_at, step.put) else {
            return;
        };
        let is_likelier = match step.guard {
            Guard::Revision(compared) if compared >= stored_at => return,
            // Of several writes that compare with one revision, only the first can succeed.
            Guard::Revision(compared) => {
                let is_first = compared > self.twin_compared;
                self.twin_compared = self.twin_compared.max(compared);
                is_first
            }
            Guard::Always | Guard::Unknown => put.lease == content.lease,
        };
        if put.value.len() == content.len && !self.is_twin_certain && (is_likelier || self.twin.is_none()) {
            self.twin = Some(place);
        }
    }

    /// A client compares with a revision that it has seen. So if that is later than the one that the last successful
    /// write compared with, it is the revision of that write.
    fn takes_effect(&self, step: &Step<'_>) -> bool {
        let stored_at = self.stored_at.filter(|_| self.inferred.is_none());
        step.lease != Lease::Missing
            && match (step.guard, stored_at) {
                (Guard::Always, _) => true,
                (Guard::Revision(compared), Some(stored_at)) => {
                    compared == stored_at || self.later == LaterComparison::Success && compared > stored_at
                }
                (Guard::Revision(0), None) => self.exists != Some(true),
                (Guard::Revision(compared), None) => self.exists != Some(false) && compared > self.compared,
                (Guard::Unknown, _) => false,
            }
    }

    fn advance(&mut self, step: &Step<'_>, exists: bool) {
        self.exists = Some(exists);
        if let Guard::Revision(compared) = step.guard {
            self.compared = self.compared.max(compared);
        }
    }
}
