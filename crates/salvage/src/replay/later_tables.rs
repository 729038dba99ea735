//! The entries that the tables already include meet the tables of a later moment when they are replayed.
//!
//! A request may then be accepted that was refused, or the reverse. The number of revisions does not always show that:
//! a put too many can make a later comparison fail.

use std::collections::HashMap;

use crate::Error;
use crate::log::{Log, LoggedEntry};
use crate::request::{Kind, Request};

/// The last entry of a run that has changed each reason for a refusal.
#[derive(Default)]
pub(super) struct LaterTables {
    alarms: u64,
    users: u64,
    grants: HashMap<i64, u64>,
}

impl LaterTables {
    pub(super) fn of(log: &Log, entries: &[LoggedEntry]) -> Result<Self, Error> {
        let mut later = Self::default();
        for logged in entries.iter().filter(|logged| logged.kind != Kind::Keys) {
            let fields = log.request(logged)?.fields;
            if fields.alarm.is_some_and(|alarm| alarm.action != 0) {
                later.alarms = logged.index;
            } else if logged.kind == Kind::Users {
                later.users = logged.index;
            }
            later.grants.extend(fields.lease_grant.map(|grant| (grant.id, logged.index)));
        }
        Ok(later)
    }

    /// Whether a later entry has changed what decides about the request at `index`.
    pub(super) fn may_differ_for(&self, index: u64, request: &Request) -> bool {
        let is_granted_later = |lease: i64| self.grants.get(&lease).is_some_and(|grant| index < *grant);
        index < self.alarms && !request.puts.is_empty()
            || index < self.users && !request.is_from_root()
            || request.puts.iter().any(|put| is_granted_later(put.lease))
    }
}
