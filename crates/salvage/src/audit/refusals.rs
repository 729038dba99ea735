//! What may have refused an entry, apart from its comparisons.

use std::collections::HashMap;

use dolmen_revlog::{Table, Tables};

use crate::Error;
use crate::log::{Log, LoggedEntry};
use crate::replay::Outcome;
use crate::request::{Kind, Request};

/// The tables at the end of a run of entries, and the last entry of that run that has changed each.
pub(super) struct Refusals {
    /// After the last entry that has changed keys without naming them, such as a rescue.
    pub first_telling: u64,
    pub last_revocation: u64,
    revocations: HashMap<i64, u64>,
    alarms: u64,
    users: u64,
    /// The revision of the users, if authentication is on.
    auth_revision: Option<u64>,
    tables: Tables,
}

/// What has become of the lease of a put.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lease {
    None,
    Exists,
    RevokedLater,
    Missing,
}

impl Refusals {
    pub(super) fn of(log: &Log, entries: &[LoggedEntry], outcome: &Outcome<'_>) -> Result<Self, Error> {
        let tables = outcome.scratch.tables()?;
        let auth = outcome.scratch.machine.auth();
        let has_alarm = outcome.doubts.doubts_alarms || tables.len(Table::Alarm) > 0;
        let mut refusals = Self {
            first_telling: 0,
            last_revocation: 0,
            revocations: HashMap::new(),
            alarms: if has_alarm { u64::MAX } else { 0 },
            users: if outcome.doubts.doubts_users { u64::MAX } else { 0 },
            auth_revision: auth.is_enabled().then(|| auth.revision()),
            tables,
        };
        for logged in entries.iter().filter(|logged| logged.kind != Kind::Keys) {
            let fields = log.request(logged)?.fields;
            if fields.mirror.is_some() || fields.timeline.is_some() {
                refusals.first_telling = logged.index + 1;
            } else if let Some(revoke) = fields.lease_revoke {
                refusals.revocations.insert(revoke.id, logged.index);
                refusals.last_revocation = logged.index;
            } else if fields.alarm.is_some_and(|alarm| alarm.action != 0) {
                refusals.alarms = refusals.alarms.max(logged.index);
            } else if logged.kind == Kind::Users {
                refusals.users = refusals.users.max(logged.index);
            }
        }
        Ok(refusals)
    }

    /// Whether an alarm or a permission may have refused it. Even root is refused with a token from before a change of
    /// users.
    pub(super) fn may_refuse(&self, index: u64, request: &Request) -> bool {
        let token = request.fields.header.as_ref().map_or(0, |header| header.auth_revision);
        index < self.alarms.max(self.users)
            || self.auth_revision.is_some_and(|revision| !request.is_from_root() || token < revision)
    }

    pub(super) fn lease(&self, index: u64, id: i64) -> Lease {
        if id == 0 {
            Lease::None
        } else if self.revocations.get(&id).is_some_and(|revocation| *revocation > index) {
            Lease::RevokedLater
        } else if self.tables.get(Table::Lease, &id.to_be_bytes()).is_some() {
            Lease::Exists
        } else {
            Lease::Missing
        }
    }
}
