//! Applies what a client shadow has read from etcd: `docs/internals/formats/shadow.md`.

use bytes::Bytes;
use dolmen_env::Mono;
use dolmen_mvcc::{Change, Missed};
use dolmen_proto::dolmen::MISSED_BY_SHADOW;
use dolmen_proto::dolmen::v1::Author;
use dolmen_proto::etcdserverpb::{InternalMirrorRequest, MirrorUsers};
use dolmen_proto::mvccpb::Event;
use dolmen_proto::mvccpb::event::EventType;
use dolmen_revlog::{Table, TableOp, Tables};
use dolmen_types::LeaseId;
use prost::Message;

use crate::{ApplyError, Machine, Response, users};

/// The row of table `Meta` with the missed revisions: `after` and `before` of each, 8 bytes, big-endian.
pub(crate) const MISSED: &str = "dolmenMissed1";
/// Limit for the number of ranges of missed revisions. Above it, the two oldest are merged.
const MAX_MISSED: usize = 1000;
/// The TTL assumed for a lease that a mirrored key refers to, until etcd reports the real one.
const ASSUMED_TTL_SECONDS: i64 = 3600;

pub(crate) fn load(tables: &Tables) -> Vec<Missed> {
    let row = tables.get(Table::Meta, MISSED.as_bytes()).cloned().unwrap_or_default();
    let numbers: Vec<i64> = row.as_chunks().0.iter().copied().map(i64::from_be_bytes).collect();
    numbers.as_chunks().0.iter().map(|&[after, before]| Missed { after, before }).collect()
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

impl Machine {
    /// Revisions that the store already has are skipped, so a request may be repeated. A request that belongs to a full
    /// copy of etcd's keys adds nothing to `changes`, and is answered like a compaction.
    pub(crate) fn mirror(
        &mut self,
        request: InternalMirrorRequest,
        (time, now): (u64, Mono),
        changes: &mut Vec<Change>,
    ) -> Result<Response, ApplyError> {
        let InternalMirrorRequest { events, copy_revision, mut compact_revision, leases, ended_leases, users } =
            request;
        if let Some(users) = users {
            self.replace_users(&users)?;
        }
        if copy_revision != 0 {
            self.mark_missed_until(copy_revision);
        }
        for events in events.chunk_by(|one, next| revision(one) == revision(next)) {
            let revision = revision(&events[0]);
            if revision <= self.store.revision() {
                continue;
            }
            let copied = self.copy_revision(revision, events, now);
            if copy_revision == 0 {
                changes.extend(copied);
                self.authors.record(revision, &[], &mut self.ops);
                self.clock.note(&self.times, revision, time, &mut self.ops);
            } else {
                compact_revision = compact_revision.max(revision);
            }
        }
        if compact_revision != 0 {
            self.store.skip_to(compact_revision.min(copy_revision));
            let _repeated = self.store.compact(compact_revision);
        }
        for (id, ttl) in leases.iter().filter_map(|lease| Some((LeaseId::new(lease.id)?, lease.ttl))) {
            self.set_lease(id, ttl, now);
        }
        for id in ended_leases.into_iter().filter_map(LeaseId::new) {
            // Remove the lease only if it has no keys; otherwise their deletion has not arrived yet.
            if self.lessor.first_key_from(id, &[]).is_none() && self.lessor.revoke(id).is_some() {
                self.ops.push(TableOp { table: Table::Lease, key: dolmen_lease::record_key(id), value: None });
            }
        }
        Ok(if copy_revision == 0 { Response::Empty } else { self.compacted() })
    }

    fn copy_revision(&mut self, revision: i64, events: &[Event], now: Mono) -> Vec<Change> {
        self.store.skip_to(revision - 1);
        let mut txn = self.store.begin();
        for (kind, kv) in events.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?))) {
            match kind {
                EventType::Put => {
                    txn.put_copy(&kv.key, &kv.value, LeaseId::new(kv.lease), kv.create_revision, kv.version)
                }
                EventType::Delete => txn.delete_keys(std::slice::from_ref(&kv.key)),
            }
        }
        let changes = txn.finish();
        for id in changes.iter().filter_map(|change| change.lease) {
            if !self.lessor.contains(id) {
                self.set_lease(id, ASSUMED_TTL_SECONDS, now);
            }
        }
        self.attach(&changes);
        changes
    }

    /// Marks the revisions from the current one up to `before` as missed.
    fn mark_missed_until(&mut self, before: i64) {
        let (current, mut all) = (self.store.revision(), self.store.reader().missed());
        match all.last_mut() {
            None => all.push(Missed { after: 0, before }),
            Some(last) if before <= last.before => return,
            // The last full copy of etcd's keys was interrupted, so its range of missed revisions is extended.
            Some(last) if current < last.before => last.before = before,
            Some(_) => all.push(Missed { after: current, before }),
        }
        if all.len() > MAX_MISSED {
            all[0].before = all.remove(1).before;
        }
        if all.len() > 1 {
            let author = Author { cause: MISSED_BY_SHADOW.into(), ..Author::default() };
            self.authors.record(current + 1, &author.encode_to_vec(), &mut self.ops);
            self.clock.note(&self.times, current + 1, 0, &mut self.ops);
        }
        let row: Bytes = all.iter().flat_map(|it| [it.after, it.before]).flat_map(i64::to_be_bytes).collect();
        self.ops.push(TableOp { table: Table::Meta, key: MISSED.into(), value: Some(row) });
        self.store.set_missed(all);
    }

    /// Adds a lease, or changes its TTL.
    fn set_lease(&mut self, id: LeaseId, ttl: i64, now: Mono) {
        if self.lessor.record(id).is_some_and(|known| known.ttl == ttl) {
            return;
        }
        let keys = self.lessor.revoke(id).unwrap_or_default();
        let _granted = self.lessor.grant(id, ttl.min(dolmen_lease::MAX_TTL_SECONDS), now);
        for key in keys {
            let _granted = self.lessor.attach(id, key);
        }
        self.save_lease(id);
    }

    fn replace_users(&mut self, new: &MirrorUsers) -> Result<(), ApplyError> {
        let mut records = Vec::new();
        self.auth.replace(new, &mut records).map_err(|_| ApplyError::NotSupported)?;
        self.ops.extend(records.into_iter().map(users::table_op));
        // Any password may have changed, so all tokens are invalidated.
        self.tokens.set_enabled(false);
        self.tokens.set_enabled(new.enabled);
        Ok(())
    }
}
