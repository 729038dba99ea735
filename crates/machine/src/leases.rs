//! Lease requests in the log. The lessor manages the leases, a table makes them durable, and revoking one deletes its keys.

use bytes::Bytes;
use dolmen_env::Mono;
use dolmen_lease::{GrantError, LeaseRecord, record_key};
use dolmen_mvcc::{Budget, Change};
use dolmen_proto::etcdserverpb::{
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use dolmen_revlog::{Table, TableOp};
use dolmen_types::LeaseId;

use crate::apply::Slice;
use crate::{ApplyError, Machine, Response};

/// Number of a lease's keys that are deleted at a time.
const REVOKE_BATCH: usize = 128;
/// Additional cost of deleting a lease's key, compared to one deleted by a range: it must be detached, and looked up
/// individually.
const REVOKE_COST: usize = 512;

impl Machine {
    pub(crate) fn grant(&mut self, request: &LeaseGrantRequest, now: Mono) -> Result<LeaseGrantResponse, ApplyError> {
        // The proposer chooses the id.
        let id = LeaseId::new(request.id).ok_or(ApplyError::LeaseNotFound)?;
        match self.lessor.grant(id, request.ttl, now) {
            Ok(ttl) => {
                self.save_lease(id);
                Ok(LeaseGrantResponse { header: self.header(), id: request.id, ttl, error: String::new() })
            }
            Err(GrantError::Exists) => Err(ApplyError::LeaseExists),
            Err(GrantError::TooLarge) => Err(ApplyError::LeaseTtlTooLarge),
        }
    }

    /// Revokes a lease and deletes its keys, all in one revision. The keys are deleted first, until the budget is spent; the
    /// lease exists until the last of them is gone.
    pub(crate) fn revoke(
        &mut self,
        request: &LeaseRevokeRequest,
        suspended: bool,
        budget: &mut Budget,
    ) -> Result<Slice, ApplyError> {
        let id = LeaseId::new(request.id).filter(|id| self.lessor.contains(*id)).ok_or(ApplyError::LeaseNotFound)?;
        let mut txn = if suspended { self.store.resume() } else { self.store.begin() };
        loop {
            if budget.is_spent() {
                return Ok(Slice::More(txn.suspend()));
            }
            let keys = self.lessor.take_keys(id, REVOKE_BATCH);
            if keys.is_empty() {
                break;
            }
            txn.delete_keys(&keys);
            keys.iter().for_each(|key| budget.spend(2 * key.len() + REVOKE_COST));
        }
        let changes = txn.finish();
        let _no_keys_left = self.lessor.revoke(id);
        self.touched_leases.push(id);
        self.ops.push(TableOp { table: Table::Lease, key: record_key(id), value: None });
        let response = LeaseRevokeResponse { header: self.header() };
        Ok(Slice::Done(Response::LeaseRevoke(response), changes))
    }

    pub(crate) fn checkpoint(&mut self, request: LeaseCheckpointRequest, now: Mono) {
        for checkpoint in request.checkpoints {
            let Some(id) = LeaseId::new(checkpoint.id) else { continue };
            self.lessor.apply_checkpoint(id, checkpoint.remaining_ttl, now);
            self.save_lease(id);
            self.touched_leases.push(id);
        }
    }

    pub(crate) fn save_lease(&mut self, id: LeaseId) {
        let value = self.lessor.record(id).as_ref().map(LeaseRecord::encode);
        if value.is_some() {
            self.ops.push(TableOp { table: Table::Lease, key: record_key(id), value });
        }
    }

    /// Updates the leases' keys for applied changes.
    pub(crate) fn attach(&mut self, changes: &[Change]) {
        for change in changes {
            if let Some(before) = change.prev_lease.filter(|_| change.prev_lease != change.lease) {
                self.lessor.detach(before, &change.key);
            }
            if let Some(lease) = change.lease {
                // Copy the key, because the lessor must not keep the whole value in memory. Unknown leases were rejected
                // before.
                let _known = self.lessor.attach(lease, Bytes::copy_from_slice(&change.key));
            }
        }
    }
}
