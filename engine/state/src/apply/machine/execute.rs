//! The general path of apply: decodes, authorizes, validates and executes a request of any kind.

use api::Rejection;
use api::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest,
};
use bytes::Bytes;
use engine::CompactError;
use entries::Position;

use super::{Caller, StateMachine};
use crate::apply::auth::{AuthEntry, is_auth_operation};
use crate::apply::errors::decode;
use crate::apply::{ApplyResult, Reporter, lease, txn};
use crate::auth::Access;
use crate::kv::{Failure, Operation, Proposal, Txn};
use crate::lease::ExpiredLease;
use crate::metrics::Operations;

impl StateMachine {
    /// Executes a request. `raw_entry` is the entry with its header, if authentication is enabled.
    ///
    /// Permissions are not checked again for compactions, alarms and lease grants: etcd does not check them during
    /// apply, and all members must agree.
    pub(super) fn execute(
        &mut self,
        at: Position,
        raw_entry: Option<&[u8]>,
        proposal: Proposal,
        caller: Caller,
        report: &mut dyn Reporter,
    ) -> Result<ApplyResult, Failure> {
        self.alarms.admit(&proposal)?;

        let Proposal { operation, body } = proposal;
        match operation {
            Operation::Put => self.put(raw_entry, body, report),
            Operation::DeleteRange => self.delete_range(raw_entry, body, report),
            Operation::Txn => self.txn(raw_entry, body, report),
            Operation::Compaction => self.compact(body, caller),
            Operation::LeaseGrant => lease::grant(&mut self.store, &self.lessor, &*self.host, body),
            Operation::LeaseRevoke => self.revoke_lease(raw_entry, body),
            Operation::LeaseExpire => self.expire_lease(at, body),
            Operation::LeaseCheckpoint => {
                crate::library_records::apply(&mut self.store, body.clone())?;
                lease::checkpoint(&mut self.store, &self.lessor, body)?;
                Ok(ApplyResult::Internal)
            }
            Operation::Alarm => {
                let request = decode::<AlarmRequest>(body)?;
                self.alarms.execute(&mut self.store, &request)
            }
            Operation::Range | Operation::DowngradeVersionTest => Ok(ApplyResult::Internal),
            _ if is_auth_operation(operation) => {
                let entry = AuthEntry {
                    index: at.index,
                    raw_entry,
                    operation,
                    body,
                    password_id: caller.password_id(),
                    is_new: self.had_leader,
                };
                self.auth.execute(&mut self.store, entry)
            }
            _ => {
                self.membership.execute(&mut self.store, operation, body)?;
                if operation == Operation::ClusterMemberAttrSet {
                    lease::remove_clock(&mut self.store, &self.lessor)?;
                }
                Ok(ApplyResult::Internal)
            }
        }
    }

    fn put(
        &mut self,
        raw_entry: Option<&[u8]>,
        body: Bytes,
        report: &mut dyn Reporter,
    ) -> Result<ApplyResult, Failure> {
        let request = decode::<PutRequest>(body)?;
        self.auth.authorize(raw_entry, Access::Put(&request), self.store.contents())?;

        let mut counted = Operations::default();
        if let Err(failure) = txn::check_put(self.store.contents(), &request, &mut counted) {
            // The metrics also count the reads of a rejected put.
            self.executed.add(counted);
            return Err(failure);
        }

        let mut write = self.store.begin();
        txn::put(&mut write, &request, &mut counted, report)?;
        write.finish()?;

        self.executed.add(counted);
        Ok(ApplyResult::Keys)
    }

    fn delete_range(
        &mut self,
        raw_entry: Option<&[u8]>,
        body: Bytes,
        report: &mut dyn Reporter,
    ) -> Result<ApplyResult, Failure> {
        let request = decode::<DeleteRangeRequest>(body)?;
        self.auth.authorize(raw_entry, Access::DeleteRange(&request), self.store.contents())?;

        let mut counted = Operations::default();
        let mut spiller = self.spills.with(&mut self.maintainer);
        let mut write = self.store.begin();
        txn::delete(&mut write, &request, &mut counted, report, &mut spiller)?;
        write.finish()?;

        self.executed.add(counted);
        Ok(ApplyResult::Keys)
    }

    fn txn(
        &mut self,
        raw_entry: Option<&[u8]>,
        body: Bytes,
        report: &mut dyn Reporter,
    ) -> Result<ApplyResult, Failure> {
        let request = Txn::decode_committed(body).map_err(|_| Rejection::UndecodableEntry)?;
        self.auth.authorize(raw_entry, Access::Txn(&request), self.store.contents())?;

        let write = self.store.begin();
        let mut spiller = self.spills.with(&mut self.maintainer);
        txn::execute(write, &request, report, &mut self.executed, &mut spiller)?;
        Ok(ApplyResult::Keys)
    }

    /// Moves the compact revision. Maintenance removes the records later.
    fn compact(&mut self, body: Bytes, caller: Caller) -> Result<ApplyResult, Failure> {
        let CompactionRequest { revision, physical } = decode(body)?;
        let will_succeed = self.store.compact_revision() < revision && revision <= self.store.revision();
        let waits_for_removal = physical && caller.is_waiting();

        if will_succeed && waits_for_removal {
            self.maintainer.prioritize_compaction();
        }
        if will_succeed && let Some(hashes) = self.hashes.clone() {
            // The hash covers the history before the compaction, including earlier requests of this batch. It is safe
            // to publish those before their responses are sent.
            self.permissions_revoked |= self.publish_policy_and_store();
            self.maintainer.hash(self.store.reader(), revision, hashes);
        }

        self.store.compact(revision).map_err(|error| match error {
            CompactError::Compacted => Rejection::Compacted,
            CompactError::Future => Rejection::FutureRevision,
        })?;
        if physical {
            self.free_space();
        }
        // etcd reads an arbitrary key to learn the revision.
        self.executed.add(Operations { ranges: 1, ..Operations::default() });

        Ok(if waits_for_removal { ApplyResult::AfterCompaction } else { ApplyResult::Done })
    }

    fn revoke_lease(&mut self, raw_entry: Option<&[u8]>, body: Bytes) -> Result<ApplyResult, Failure> {
        let request = decode::<LeaseRevokeRequest>(body)?;
        self.auth.authorize(raw_entry, Access::Attached(request.id), self.store.contents())?;
        self.remove_lease(request.id)?;
        Ok(ApplyResult::Done)
    }

    fn expire_lease(&mut self, at: Position, body: Bytes) -> Result<ApplyResult, Failure> {
        let expired = decode::<ExpiredLease>(body)?;
        // Ignore an expiry that the leader of an earlier term detected: its successor may have renewed the lease.
        if expired.term == at.term {
            self.remove_lease(expired.id)?;
        }
        Ok(ApplyResult::Internal)
    }

    /// Removes a lease with its keys, and reports that to the metrics.
    pub(crate) fn remove_lease(&mut self, id: i64) -> Result<(), Failure> {
        let mut counted = Operations::default();
        let mut spiller = self.spills.with(&mut self.maintainer);
        lease::revoke(&mut self.store, &self.lessor, id, &mut counted, &mut spiller)?;
        self.executed.add(counted);
        self.host.lease_revoked();
        Ok(())
    }
}
