//! The general path of apply: decodes, authorizes, validates and executes a request of any kind.

use api::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
};
use bytes::Bytes;
use engine::CompactError;
use entries::Position;

use super::{Caller, StateMachine};
use crate::apply::auth::{AuthEntry, is_auth_operation};
use crate::apply::errors::{decode, undecodable};
use crate::apply::response_writer::{ApplyResult, ResponseWriter};
use crate::apply::{delete, lease, put, txn};
use crate::auth::Access;
use crate::kv::{Failure, Operation, Proposal, Txn};
use crate::lease::{ExpiredLease, Grant};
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
    ) -> Result<ApplyResult, Failure> {
        self.alarms.admit(&proposal)?;

        let Proposal { operation, body } = proposal;
        match operation {
            Operation::Put => self.put(raw_entry, body, caller),
            Operation::DeleteRange => self.delete_range(raw_entry, body, caller),
            Operation::Txn => self.txn(raw_entry, body, caller),
            Operation::Compaction => self.compact(body, caller),
            Operation::LeaseGrant => self.grant_lease(body, caller),
            Operation::LeaseRevoke => self.revoke_lease(raw_entry, body, caller),
            Operation::LeaseExpire => self.expire_lease(at, body),
            Operation::LeaseCheckpoint => {
                lease::checkpoint(&mut self.store, &self.lessor, body)?;
                Ok(ApplyResult::Done(None))
            }
            Operation::Alarm => {
                let request = decode::<AlarmRequest>(body)?;
                let mut writer = ResponseWriter::new(&mut self.response_arena, self.header, caller);
                self.alarms.execute(&mut self.store, &request, &mut writer)
            }
            Operation::Range | Operation::DowngradeVersionTest => Ok(ApplyResult::Done(None)),
            _ if is_auth_operation(operation) => {
                let entry = AuthEntry {
                    index: at.index,
                    raw_entry,
                    operation,
                    body,
                    password_id: caller.password_id(),
                    is_new: self.had_leader,
                };
                let mut writer = ResponseWriter::new(&mut self.response_arena, self.header, caller);
                self.auth.execute(&mut self.store, entry, &mut writer)
            }
            _ => {
                self.membership.execute(&mut self.store, operation, body)?;
                if operation == Operation::ClusterMemberAttrSet {
                    lease::remove_clock(&mut self.store, &self.lessor)?;
                }
                Ok(ApplyResult::Done(None))
            }
        }
    }

    fn put(&mut self, raw_entry: Option<&[u8]>, body: Bytes, caller: Caller) -> Result<ApplyResult, Failure> {
        let request = decode::<PutRequest>(body)?;
        self.auth.authorize(raw_entry, Access::Put(&request), self.store.contents())?;

        let mut counted = Operations::default();
        if let Err(failure) = put::check(self.store.contents(), &request, &mut counted) {
            // The metrics also count the reads of a rejected put.
            self.executed.add(counted);
            return Err(failure);
        }

        let header = self.header;
        let mut writer = ResponseWriter::new(&mut self.response_arena, header, caller);
        let mut write = self.store.begin();
        let response = writer.build(|out| put::execute(&mut write, &request, header, &mut counted, out))?;
        write.finish()?;

        self.executed.add(counted);
        Ok(response)
    }

    fn delete_range(
        &mut self,
        raw_entry: Option<&[u8]>,
        body: Bytes,
        caller: Caller,
    ) -> Result<ApplyResult, Failure> {
        let request = decode::<DeleteRangeRequest>(body)?;
        self.auth.authorize(raw_entry, Access::DeleteRange(&request), self.store.contents())?;

        let header = self.header;
        let mut writer = ResponseWriter::new(&mut self.response_arena, header, caller);
        let mut counted = Operations::default();
        let mut spiller = self.spills.with(&mut self.maintainer);
        let mut write = self.store.begin();
        let mut too_large = None;
        let response = writer.build(|out| {
            let host = &*self.host;
            too_large = delete::execute(&mut write, &request, header, &mut counted, out, host, &mut spiller)?;
            Ok(())
        })?;
        write.finish()?;

        self.executed.add(counted);
        let response = too_large.map_or(response, ApplyResult::TooLarge);
        Ok(response)
    }

    fn txn(&mut self, raw_entry: Option<&[u8]>, body: Bytes, caller: Caller) -> Result<ApplyResult, Failure> {
        let request = Txn::decode_committed(body).map_err(|_| undecodable())?;
        self.auth.authorize(raw_entry, Access::Txn(&request), self.store.contents())?;

        let mut writer = ResponseWriter::new(&mut self.response_arena, self.header, caller);
        let write = self.store.begin();
        let mut spiller = self.spills.with(&mut self.maintainer);
        txn::execute(write, &request, &mut writer, &*self.host, &mut self.executed, &mut spiller)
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
            CompactError::Compacted => grpc::COMPACTED,
            CompactError::Future => grpc::FUTURE_REV,
        })?;
        // etcd reads an arbitrary key to learn the revision.
        self.executed.add(Operations { ranges: 1, ..Operations::default() });

        if waits_for_removal {
            return Ok(ApplyResult::AfterCompaction);
        }
        let response = caller.is_waiting().then(|| self.compaction_response());
        Ok(ApplyResult::Done(response))
    }

    fn grant_lease(&mut self, body: Bytes, caller: Caller) -> Result<ApplyResult, Failure> {
        let request = decode::<Grant>(body)?;
        let mut writer = ResponseWriter::new(&mut self.response_arena, self.header, caller);
        lease::grant(&mut self.store, &self.lessor, &*self.host, &request, &mut writer)
    }

    fn revoke_lease(
        &mut self,
        raw_entry: Option<&[u8]>,
        body: Bytes,
        caller: Caller,
    ) -> Result<ApplyResult, Failure> {
        let request = decode::<LeaseRevokeRequest>(body)?;
        self.auth.authorize(raw_entry, Access::Attached(request.id), self.store.contents())?;
        self.remove_lease(request.id)?;

        let mut writer = ResponseWriter::new(&mut self.response_arena, self.header, caller);
        let header = Some(writer.header(self.store.revision()));
        Ok(writer.message(&LeaseRevokeResponse { header }))
    }

    fn expire_lease(&mut self, at: Position, body: Bytes) -> Result<ApplyResult, Failure> {
        let expired = decode::<ExpiredLease>(body)?;
        // Ignore an expiry that the leader of an earlier term detected: its successor may have renewed the lease.
        if expired.term == at.term {
            self.remove_lease(expired.id)?;
        }
        Ok(ApplyResult::Done(None))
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
