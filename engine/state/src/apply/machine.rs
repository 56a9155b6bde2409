//! The state machine: dispatches each committed proposal, and publishes the results of a batch.

use std::path::PathBuf;
use std::sync::Arc;

use api::etcdserverpb::{
    AlarmRequest, CompactionRequest, CompactionResponse, DeleteRangeRequest, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, ResponseHeader,
};
use bytes::{Bytes, BytesMut};
use engine::{Applied, Change, CompactError, DeferredChanges, Store, View, WriteHints};
use entries::{Leadership, Maintenance, MembershipChange, Position, Snapshot};
use grpc::{Code, framing};
use mutants::fault;

use super::alarm::AlarmApplier;
use super::auth::{AuthApplier, Entry, is_auth_operation};
use super::errors::{ApplyError, InstallError, decode, undecodable};
use super::membership::MembershipApplier;
use super::response_writer::{ApplyResult, ResponseWriter};
use super::simple_write::{CheckedWrite, changed_keys};
use super::{Host, Received, SimpleResponse, delete, divergence, lease, put, txn};
use crate::alarm::{ActiveAlarms, Alarms};
use crate::auth::{Access, AuthPolicy};
use crate::cluster::{self, Members, Membership, Witness};
use crate::events::snapshot::Installation;
use crate::kv::{
    CompactionHashes, Failure, Operation, Proposal, ProposalDecodeError, SimpleWrite, StoreSizes, Txn,
};
use crate::lease::{ExpiredLease, Grant, Lessor};
use crate::maintenance::{self, Maintainer};
use crate::metrics::{Executed, Operations};

/// The chunk size of the response arena. A buffer with a capacity allocates that much again when it is full; an empty
/// one would allocate for every response. It is small because one frame that a slow client has not read keeps its whole
/// chunk alive.
const ARENA_CHUNK: usize = 4 << 10;

/// The components of a [`StateMachine`], apart from its store.
pub struct Parts {
    /// The cluster id, for response headers.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Tracks lease expiry.
    pub lessor: Arc<Lessor>,
    /// Publishes the membership.
    pub members: Members,
    /// Publishes the alarms.
    pub alarms: Alarms,
    /// Receives a hash at each compaction, for `HashKV`. With `None` no hash is computed.
    pub hashes: Option<Arc<CompactionHashes>>,
    /// Publishes the size of the store.
    pub sizes: Arc<StoreSizes>,
    /// Runs between batches; no applied state depends on it.
    pub maintainer: Maintainer,
    /// Has the tokens and the metrics.
    pub host: Arc<dyn Host>,
}

/// The local caller that waits for the response to a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// There is none, so no response is built.
    None,
    /// A caller of any request but a login.
    Request,
    /// A login whose password was verified.
    Login {
        /// The id of that password, to detect a change before the apply.
        password: u64,
    },
}

/// A member's replicated state. After a storage error, call none of its methods again.
pub struct StateMachine {
    store: Store,
    header: ResponseHeader,
    lessor: Arc<Lessor>,
    membership: MembershipApplier,
    /// A policy that may revoke a permission was already published during this batch.
    permissions_revoked: bool,
    alarms: AlarmApplier,
    auth: AuthApplier,
    hashes: Option<Arc<CompactionHashes>>,
    sizes: Arc<StoreSizes>,
    host: Arc<dyn Host>,
    executed: Executed,
    maintainer: Maintainer,
    buffer: BytesMut,
    leadership: Leadership,
    /// False while the member replays its log at startup, before it has known a leader.
    had_leader: bool,
    /// The lessor becomes primary when the first entry of this term is applied.
    promotion: Option<u64>,
    has_skipped_v2_write: bool,
}

/// The summary of a published batch.
#[derive(Clone, Copy, Debug)]
pub struct Published {
    /// A permission may have been revoked, so watchers must be authorized again.
    pub permissions_revoked: bool,
    /// The batch's operations.
    pub executed: Executed,
}

impl StateMachine {
    /// Takes ownership of a store. Loads leases and members, but no keys.
    pub fn new(mut store: Store, parts: Parts) -> Result<StateMachine, engine::Error> {
        let Parts { cluster_id, member_id, lessor, members, alarms, hashes, sizes, maintainer, host } = parts;
        lessor.replace(lease::stored(&store, &lessor)?);
        sizes.set(&store);
        store.defer_changes();
        Ok(StateMachine {
            header: ResponseHeader { cluster_id, member_id, revision: 0, raft_term: store.applied().term },
            membership: MembershipApplier::new(&store, members)?,
            alarms: AlarmApplier::new(&store, alarms, Arc::clone(&host))?,
            auth: AuthApplier::new(&store, Arc::clone(&host))?,
            store,
            lessor,
            permissions_revoked: false,
            hashes,
            sizes,
            host,
            executed: Executed::default(),
            maintainer,
            buffer: BytesMut::with_capacity(ARENA_CHUNK),
            leadership: Leadership::default(),
            had_leader: false,
            promotion: None,
            has_skipped_v2_write: false,
        })
    }

    /// Reads and keeps in `file` the values of `--max-learners` with which etcd's entries were applied.
    pub fn open_learner_limits(&mut self, file: PathBuf) -> std::io::Result<()> {
        self.membership.learner_limits.open(file)
    }

    /// The store, including the unpublished batch.
    #[inline]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The maintainer.
    #[inline]
    pub fn maintainer(&self) -> &Maintainer {
        &self.maintainer
    }

    /// The maintainer, for requests and for reports about the log.
    #[inline]
    pub fn maintainer_mut(&mut self) -> &mut Maintainer {
        &mut self.maintainer
    }

    /// The last applied entry.
    pub fn last_applied(&self) -> Position {
        let Applied { index, term } = self.store.applied();
        Position { index, term }
    }

    /// The leadership that was last reported.
    #[inline]
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Applies an entry, and returns its decoded request with the result. Other members may understand an entry that
    /// fails to decode, so the member must stop: skipping the entry would make it diverge.
    #[inline]
    pub fn apply(
        &mut self,
        at: Position,
        entry: Bytes,
        caller: Caller,
    ) -> Result<(Proposal, Result<ApplyResult, Failure>), ApplyError> {
        let applied = at;
        fault!(Mutant::RefusalKeepsIndex, let applied = self.last_applied());
        self.advance(applied);
        fault!(Mutant::IndexStoredEarly, _ = self.store.checkpoint_now());
        let raw_entry = self.auth.is_on().then(|| entry.clone());
        let request = match Proposal::decode(entry) {
            Err(ProposalDecodeError::V2Keys) => self.skip_v2_write(at.index),
            decoded => decoded.map_err(|why| ApplyError { index: at.index, why })?,
        };
        let mut result = self.execute(at, raw_entry.as_deref(), request.clone(), caller);
        if matches!(&result, Err(Failure::Rejected(why)) if *why == undecodable())
            && let Some(readable) = request.with_known_fields()
        {
            result = self.execute(at, raw_entry.as_deref(), readable, caller);
        }
        if let Err(Failure::Rejected(why)) = &result {
            divergence::report(self.membership.members(), self.alarms.active(), at.index, &request, why);
            if why.code == Code::Internal {
                tracing::error!(index = at.index, term = at.term, error = %why.message, "entry was not understood");
            }
        }
        fault!(Mutant::RefusalKeepsIndex, result.iter().for_each(|_| self.advance(at)));
        Ok((request, result))
    }

    /// Applies an entry like [`StateMachine::apply`], but faster, if it is a simple write that succeeds.
    /// With `None` nothing has changed, and `apply` must be called.
    #[doc(hidden)]
    // A result that is returned through memory makes its reader wait for all stores of the put.
    #[inline(always)]
    pub fn apply_simple(
        &mut self,
        at: Position,
        entry: &Bytes,
        caller: Caller,
    ) -> Result<Option<SimpleResponse>, engine::Error> {
        if !self.alarms.active().all().is_empty() {
            return Ok(None);
        }
        let Some(write) = SimpleWrite::decode(entry) else { return Ok(None) };
        if self.auth.is_on() && !self.is_permitted(entry, &write)? {
            return Ok(None);
        }
        let host = (caller != Caller::None).then_some(&*self.host);
        let Some(write) = CheckedWrite::of(&self.store, &write, host)? else { return Ok(None) };
        self.advance(at);
        fault!(Mutant::IndexStoredEarly, _ = self.store.checkpoint_now());
        let kind = write.response_kind();
        let revision = write.execute(&mut self.store, &mut self.executed)?;
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = self.header;
        let header = grpc::header::Header { cluster_id, member_id, revision, raft_term };
        Ok(Some(SimpleResponse { header, kind }))
    }

    /// Takes the result of [`prepare_writes`](super::prepare_writes) for the next entries.
    #[doc(hidden)]
    pub fn offer_hints(&mut self, hints: WriteHints) {
        self.store.offer_hints(hints);
    }

    /// Looks up the keys of the next entries together on this thread, which overlaps their cache misses.
    pub(crate) fn prepare_writes<'e>(&mut self, entries: impl Iterator<Item = &'e [u8]>) {
        self.store.prepare_writes(changed_keys(entries));
    }

    /// Whether a committed membership change is valid.
    pub fn is_valid_conf_change(&self, change: &MembershipChange) -> Result<bool, engine::Error> {
        self.membership.admits(&self.store, change)
    }

    /// Applies a membership change. `conf_state` is raft's state after it, even if the change is invalid.
    pub fn apply_conf_change(
        &mut self,
        at: Position,
        change: &MembershipChange,
        conf_state: &[u8],
    ) -> Result<(), Failure> {
        self.advance(at);
        self.membership.change(&mut self.store, change, conf_state)
    }

    /// The leader or the term has changed.
    pub fn leadership_changed(&mut self, leadership: Leadership) {
        self.header.raft_term = leadership.term;
        if !leadership.is_leader || leadership != self.leadership {
            // Also between two of its own terms: another leader may have renewed leases in between.
            self.lessor.demote();
            self.promotion = leadership.is_leader.then_some(leadership.term);
        }
        self.leadership = leadership;
        self.had_leader |= leadership.leader != 0;
    }

    /// Makes the batch visible, and then passes its changes, if any, to `on_changes`. Respond to callers afterward.
    pub fn publish_batch(
        &mut self,
        on_changes: impl FnOnce(&mut Vec<Change>),
    ) -> Result<Published, engine::Error> {
        let (published, changes) = self.publish_deferred()?;
        if let Some(changes) = changes {
            on_changes(&mut changes.read()?);
        }
        Ok(published)
    }

    /// Like [`StateMachine::publish_batch`], but any thread may read the changes later, if it needs them.
    #[doc(hidden)]
    pub fn publish_deferred(&mut self) -> Result<(Published, Option<DeferredChanges>), engine::Error> {
        let permissions_revoked = self.publish() | std::mem::take(&mut self.permissions_revoked);
        self.store.batch_ended();
        self.membership.publish(&self.store)?;
        let executed = std::mem::take(&mut self.executed);
        Ok((Published { permissions_revoked, executed }, self.store.take_changes()))
    }

    /// One iteration of maintenance, between two batches. `wants_checkpoint` may request one before it is due.
    pub fn run_maintenance(
        &mut self,
        wants_checkpoint: impl FnOnce(&Store) -> bool,
    ) -> Result<Maintenance, maintenance::Error> {
        self.sizes.set(&self.store);
        let wants_checkpoint = wants_checkpoint(&self.store);
        if self.store.is_checkpointed() {
            // It may still hold the allocation of a large response.
            self.buffer = BytesMut::with_capacity(ARENA_CHUNK);
        }
        self.maintainer.turn(&mut self.store, &self.sizes, wants_checkpoint)
    }

    /// Runs a slice of compaction before the batch is published, and returns whether another may follow.
    pub(crate) fn compact_while_waiting(&mut self) -> Result<bool, engine::Error> {
        self.maintainer.compact_while_waiting(&mut self.store)
    }

    /// Has the worker take the page faults of the next changes.
    pub(crate) fn populate_memory(&mut self) {
        self.maintainer.populate_memory(&mut self.store);
    }

    /// Whether a compaction still has records to remove.
    pub fn is_compacting(&self) -> bool {
        self.store.compaction_pending() || self.maintainer.is_hashing()
    }

    /// The response to a compaction, with gRPC's prefix.
    pub fn compaction_response(&mut self) -> Bytes {
        let header = ResponseHeader { revision: self.store.revision(), ..self.header };
        framing::encode(&CompactionResponse { header: Some(header) }, &mut self.buffer)
    }

    /// The published state.
    pub fn view(&self) -> View {
        self.store.reader().view()
    }

    /// Replaces the state with a snapshot of the leader.
    pub fn install_snapshot(&mut self, snapshot: Snapshot<Received>) -> Result<(), InstallError> {
        let installation = Installation::begin(&self.store, snapshot.at);
        self.replace_state(snapshot)?;
        installation.end(self.store.revision());
        Ok(())
    }

    /// Writes a last checkpoint. Call it after the driver has stopped without an error.
    pub fn checkpoint_before_stop(&mut self) -> Result<(), maintenance::Error> {
        self.maintainer.checkpoint_before_stop(&mut self.store)
    }

    /// For the reserve of the file and for compaction. The caller must not write keys.
    pub(crate) fn store_for_reserve(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Gives free pages back to the file system after the last checkpoint.
    pub(crate) fn shrink_database(&mut self) -> Result<(), engine::Error> {
        self.store.shrink_file()
    }

    /// Ends the threads of maintenance and waits for them.
    pub fn join(self) {
        self.maintainer.join();
    }

    /// Returns a request without effect. etcd stores the keys of the v2 API apart from all other state, so the members
    /// stay equal. A leader sends such an entry to each member whose log ends before it, however old it is.
    #[cold]
    fn skip_v2_write(&mut self, index: u64) -> Proposal {
        if !std::mem::replace(&mut self.has_skipped_v2_write, true) {
            tracing::warn!(index, "skipping writes of the v2 API; their keys remain only on etcd members");
        }
        Proposal { operation: Operation::Range, body: Bytes::new() }
    }

    /// False for a transaction, whose permissions only the general path checks.
    fn is_permitted(&self, entry: &Bytes, write: &SimpleWrite<'_>) -> Result<bool, engine::Error> {
        let SimpleWrite::Put(put) = write else { return Ok(false) };
        let request = PutRequest { key: entry.slice_ref(put.key), lease: put.lease, ..PutRequest::default() };
        match self.auth.authorize(Some(&entry[..]), Access::Put(&request), self.store.contents()) {
            Ok(()) => Ok(true),
            Err(Failure::Rejected(_)) => Ok(false),
            Err(Failure::Storage(error)) => Err(error),
        }
    }

    /// `raw_entry` is the entry with its header, if authentication is enabled.
    fn execute(
        &mut self,
        at: Position,
        raw_entry: Option<&[u8]>,
        proposal: Proposal,
        caller: Caller,
    ) -> Result<ApplyResult, Failure> {
        self.alarms.admit(&proposal)?;
        let has_caller = caller != Caller::None;
        let mut writer = ResponseWriter { buffer: &mut self.buffer, header: self.header, has_caller };
        let body = proposal.body;
        match proposal.operation {
            Operation::Put => {
                let request = decode::<PutRequest>(body)?;
                self.auth.authorize(raw_entry, Access::Put(&request), self.store.contents())?;
                let mut counted = Operations::default();
                let checked = put::check(self.store.contents(), &request, &mut counted);
                if checked.is_err() {
                    self.executed.add(counted);
                }
                checked?;
                let mut write = self.store.begin();
                let header = writer.header;
                let response =
                    writer.build(|out| put::execute(&mut write, &request, header, &mut counted, out))?;
                write.finish()?;
                self.executed.add(counted);
                Ok(response)
            }
            Operation::DeleteRange => {
                let request = decode::<DeleteRangeRequest>(body)?;
                self.auth.authorize(raw_entry, Access::DeleteRange(&request), self.store.contents())?;
                let mut write = self.store.begin();
                let header = writer.header;
                let mut counted = Operations::default();
                let response =
                    writer.build(|out| delete::execute(&mut write, &request, header, &mut counted, out))?;
                write.finish()?;
                self.executed.add(counted);
                Ok(response)
            }
            Operation::Txn => {
                let request = Txn::decode_committed(body).map_err(|_| undecodable())?;
                self.auth.authorize(raw_entry, Access::Txn(&request), self.store.contents())?;
                let write = self.store.begin();
                txn::execute(write, &request, &mut writer, &*self.host, &mut self.executed)
            }
            Operation::Compaction => {
                // As for alarms and lease grants, permissions are not rechecked: etcd does not recheck them, and all
                // members must agree.
                self.compact(&decode(body)?, has_caller)
            }
            Operation::LeaseGrant => {
                let request = decode::<Grant>(body)?;
                lease::grant(&mut self.store, &self.lessor, &*self.host, &request, &mut writer)
            }
            Operation::LeaseRevoke => {
                let request = decode::<LeaseRevokeRequest>(body)?;
                self.auth.authorize(raw_entry, Access::Attached(request.id), self.store.contents())?;
                self.revoke(request.id)?;
                let header = Some(ResponseHeader { revision: self.store.revision(), ..self.header });
                let mut writer = ResponseWriter { buffer: &mut self.buffer, header: self.header, has_caller };
                Ok(writer.message(&LeaseRevokeResponse { header }))
            }
            Operation::LeaseExpire => {
                let expired = decode::<ExpiredLease>(body)?;
                // Ignore an expiry that the leader of an earlier term detected: its successor may have renewed the
                // lease.
                if expired.term == at.term {
                    self.revoke(expired.id)?;
                }
                Ok(ApplyResult::Done(None))
            }
            Operation::Alarm => {
                self.alarms.execute(&mut self.store, &decode::<AlarmRequest>(body)?, &mut writer)
            }
            operation if is_auth_operation(operation) => {
                let is_new = self.had_leader;
                let password = if let Caller::Login { password } = caller { Some(password) } else { None };
                let entry = Entry { index: at.index, raw_entry, operation, body, password, is_new };
                self.auth.execute(&mut self.store, entry, &mut writer)
            }
            Operation::LeaseCheckpoint => {
                lease::checkpoint(&mut self.store, &self.lessor, &decode(body)?)?;
                Ok(ApplyResult::Done(None))
            }
            Operation::Range | Operation::DowngradeVersionTest => Ok(ApplyResult::Done(None)),
            operation => {
                self.membership.execute(&mut self.store, operation, body).map(|()| ApplyResult::Done(None))
            }
        }
    }

    /// Publishes the policy before the store, so that a reader who sees a write also sees its policy. Returns true if a
    /// permission may have been revoked.
    fn publish(&mut self) -> bool {
        let permissions_revoked = self.auth.publish();
        self.store.publish();
        permissions_revoked
    }

    fn revoke(&mut self, id: i64) -> Result<(), Failure> {
        let mut counted = Operations::default();
        lease::revoke(&mut self.store, &self.lessor, id, &mut counted)?;
        self.executed.add(counted);
        self.host.lease_revoked();
        Ok(())
    }

    fn compact(&mut self, request: &CompactionRequest, has_caller: bool) -> Result<ApplyResult, Failure> {
        let revision = request.revision;
        let allowed = self.store.compact_revision() < revision && revision <= self.store.revision();
        if allowed && request.physical && has_caller {
            self.maintainer.prioritize_compaction();
        }
        if allowed && let Some(hashes) = self.hashes.clone() {
            // The hash covers the history before the compaction, including earlier requests of this batch. It is safe
            // to publish those before their responses are sent.
            self.permissions_revoked |= self.publish();
            self.maintainer.hash(self.store.reader(), revision, hashes);
        }
        self.store.compact(revision).map_err(|error| match error {
            CompactError::Compacted => grpc::COMPACTED,
            CompactError::Future => grpc::FUTURE_REV,
        })?;
        // etcd reads an arbitrary key to learn the revision.
        self.executed.add(Operations { ranges: 1, ..Operations::default() });
        if request.physical && has_caller {
            return Ok(ApplyResult::AfterCompaction);
        }
        Ok(ApplyResult::Done(has_caller.then(|| self.compaction_response())))
    }

    /// Loads leases, members, alarms and the policy from the snapshot before it publishes any of the new state.
    fn replace_state(&mut self, snapshot: Snapshot<Received>) -> Result<(), InstallError> {
        let Snapshot { at, conf_state, state: Received { mut store, keep } } = snapshot;
        let place = |store: &Store| (store.applied().index, store.revision());
        let own = place(&self.store);
        let received = place(&store);
        if received.0 > at.index || at.index <= own.0 || received.1 < own.1 {
            return Err(InstallError::Stale { at: at.index, own, received });
        }
        store.set_applied(Applied { index: at.index, term: at.term });
        cluster::store_conf_state(&mut store, &conf_state)?;
        let leases = lease::stored(&store, &self.lessor)?;
        let membership = Membership::load(store.contents())?;
        let witness = Witness::load(store.contents())?;
        let active = ActiveAlarms::load(store.contents())?;
        let policy = AuthPolicy::load(store.contents())?;
        keep().map_err(InstallError::NotPersisted)?;
        store.publish();
        fault!(Mutant::AuthStaleAfterSnapshot, let policy = AuthPolicy::clone(&self.auth.policy));
        self.auth.replace(policy);
        self.auth.publish();
        self.store.install(store);
        self.lessor.replace(leases);
        self.membership.replace(membership, witness);
        self.alarms.replace(active);
        self.hashes.iter().for_each(|hashes| hashes.forget());
        self.sizes.set(&self.store);
        self.header.raft_term = self.header.raft_term.max(at.term);
        Ok(())
    }

    /// Moves the applied index. An empty entry needs nothing else.
    #[inline]
    pub fn advance(&mut self, at: Position) {
        self.store.set_applied(Applied { index: at.index, term: at.term });
        if self.promotion == Some(at.term) {
            self.promotion = None;
            self.lessor.promote(at.term);
        }
    }
}
