//! The state machine: dispatches each committed proposal, and publishes the results of a batch.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;

use api::etcdserverpb::{
    AlarmRequest, CompactionRequest, CompactionResponse, DeleteRangeRequest, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, ResponseHeader,
};
use bytes::{Bytes, BytesMut};
use engine::{Applied, Change, CompactError, Contents, Store, View};
use front::grpc::{self, Code, Frame, Status};
use front::loops::{CompletionBatch, Completions};
use mutants::fault;
use replication::{
    Apply, Detached, Inspect, Leadership, Maintain, Maintenance, MembershipChange, Position, Progress,
    RejectReason, Snapshot, Snapshots, SpaceEffect,
};

use super::alarm::AlarmApplier;
use super::auth::{AuthApplier, Entry, is_auth_operation};
use super::errors::{ApplyError, InstallError, decode, rejection, undecodable};
use super::inspector::Inspector;
use super::log_writes::LogWrites;
use super::membership::MembershipApplier;
use super::response_writer::{ApplyResult, ResponseWriter, corruption_status};
use super::stopwatch::Stopwatch;
use super::{
    EventSink, InternalProposal, Received, TaskNotifier, Ticket, Waiter, delete, divergence, lease, put, txn,
};
use crate::alarm::{ActiveAlarms, Alarms};
use crate::auth::{Access, AuthPolicy, Authorizer};
use crate::cluster::{self, Members, Membership};
use crate::compaction::AutoCompactionResult;
use crate::kv::{CompactionHashes, Failure, Operation, Proposal, Quota, StoreSizes, Txn};
use crate::lease::{Clock, ExpiredLease, Grant, Lessor};
use crate::logging::events::snapshot::Installation;
use crate::maintenance::Maintainer;
use crate::metrics::{Executed, Metrics, Operations};

/// The chunk size of the response arena. A buffer with a capacity allocates that much again when it is full; an empty
/// one would allocate for every response. It is small because one frame that a slow client has not read keeps its whole
/// chunk alive.
const ARENA_CHUNK: usize = 4 << 10;

/// The list of changes shrinks to this capacity after a batch.
const MAX_KEPT_CHANGES: usize = 4096;

/// Called once, with the cause, when storage is corrupt. In a server it does not return.
pub type FailStop = Arc<dyn Fn(&(dyn std::error::Error + 'static)) + Send + Sync>;

/// The components of an [`Applier`], apart from its store.
pub struct Parts {
    /// The cluster id, for response headers.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Delivers responses to the event loops.
    pub completions: Completions,
    /// Receives the changes of each batch.
    pub events: Box<dyn EventSink>,
    /// Tracks lease expiry.
    pub lessor: Arc<Lessor>,
    /// Publishes the membership.
    pub members: Members,
    /// Reports results to the member's own tasks.
    pub notices: Arc<TaskNotifier>,
    /// Publishes the alarms.
    pub alarms: Alarms,
    /// Publishes the auth policy.
    pub rights: Arc<Authorizer>,
    /// Hashes computed at compactions, for `HashKV`.
    pub hashes: Arc<CompactionHashes>,
    /// Receives the result of this member's auto-compactions.
    pub compactions: Arc<AutoCompactionResult>,
    /// Publishes the size of the store.
    pub sizes: Arc<StoreSizes>,
    /// Is notified of added data. Apply never rejects a request because of the quota.
    pub quota: Arc<Quota>,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// For metrics only; no applied state depends on it.
    pub clock: Clock,
    /// Runs between batches; no applied state depends on it.
    pub upkeep: Maintainer,
    /// Called when storage is corrupt.
    pub fail_stop: FailStop,
}

/// A member's replicated state machine.
pub struct Applier {
    store: Store,
    header: ResponseHeader,
    events: Box<dyn EventSink>,
    lessor: Arc<Lessor>,
    membership: MembershipApplier,
    notices: Arc<TaskNotifier>,
    /// Results for tasks, held back until the batch is published.
    results: Vec<(u64, Result<(), Status>)>,
    /// A policy that may revoke a permission was already published during this batch.
    permissions_revoked: bool,
    alarms: AlarmApplier,
    auth: AuthApplier,
    hashes: Arc<CompactionHashes>,
    compactions: Arc<AutoCompactionResult>,
    sizes: Arc<StoreSizes>,
    quota: Arc<Quota>,
    metrics: Arc<Metrics>,
    executed: Executed,
    inspector: Inspector,
    /// Raft has a copy of the inspector, and reports the leadership to it sooner.
    is_detached: Cell<bool>,
    /// A proposal was applied since the last batch was published.
    is_in_batch: bool,
    stopwatch: Stopwatch,
    maintainer: Maintainer,
    completions: Completions,
    responses: CompletionBatch,
    buffer: BytesMut,
    changes: Vec<Change>,
    /// Callers that wait for the physical compaction to finish.
    compacting: Vec<Ticket>,
    leadership: Leadership,
    /// False while the member replays its log at startup, before it has known a leader.
    had_leader: bool,
    /// The lessor becomes primary when the first entry of this term is applied.
    promotion: Option<u64>,
    fail_stop: FailStop,
    failed: bool,
}

impl Applier {
    /// Takes ownership of a store. Loads leases and members, but no keys.
    pub fn new(store: Store, parts: Parts) -> Result<Applier, engine::Error> {
        parts.lessor.replace(lease::stored(&store, &parts.lessor)?);
        let log_writes = Arc::new(LogWrites::new(Arc::clone(&parts.clock)));
        let inspector = Inspector {
            members: parts.members.clone(),
            log_writes: Arc::clone(&log_writes),
            notices: Arc::clone(&parts.notices),
        };
        let membership = MembershipApplier::new(&store, parts.members)?;
        parts.sizes.set(&store);
        let alarms = AlarmApplier::new(&store, parts.alarms, Arc::clone(&parts.metrics))?;
        let auth = AuthApplier::new(&store, parts.rights)?;
        let header = ResponseHeader {
            cluster_id: parts.cluster_id,
            member_id: parts.member_id,
            revision: 0,
            raft_term: store.applied().term,
        };
        Ok(Applier {
            maintainer: parts.upkeep,
            store,
            header,
            events: parts.events,
            lessor: parts.lessor,
            membership,
            notices: parts.notices,
            results: Vec::new(),
            permissions_revoked: false,
            alarms,
            auth,
            hashes: parts.hashes,
            compactions: parts.compactions,
            sizes: parts.sizes,
            quota: parts.quota,
            stopwatch: Stopwatch::new(
                parts.clock,
                Arc::clone(&parts.metrics),
                parts.completions.clone(),
                log_writes,
            ),
            inspector,
            is_detached: Cell::new(false),
            is_in_batch: false,
            metrics: parts.metrics,
            executed: Executed::default(),
            responses: parts.completions.batch(),
            completions: parts.completions,
            buffer: BytesMut::with_capacity(ARENA_CHUNK),
            changes: Vec::new(),
            compacting: Vec::new(),
            leadership: Leadership::default(),
            had_leader: false,
            promotion: None,
            fail_stop: parts.fail_stop,
            failed: false,
        })
    }

    /// Reads and keeps in `file` the values of `--max-learners` with which etcd's entries were applied.
    pub(crate) fn open_learner_limits(&mut self, file: PathBuf) -> std::io::Result<()> {
        self.membership.learner_limits.open(file)
    }

    /// The store, for tests and for shutdown.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Writes a last checkpoint. Call it after the driver has stopped without an error.
    pub(crate) fn checkpoint_before_stop(&mut self) -> Result<(), crate::maintenance::Error> {
        if self.failed { Ok(()) } else { self.maintainer.checkpoint_before_stop(&mut self.store) }
    }

    /// `raw_entry` is the entry with its header, if authentication is enabled.
    fn execute(
        &mut self,
        at: Position,
        raw_entry: Option<&[u8]>,
        proposal: Proposal,
        ticket: Option<Ticket>,
    ) -> Result<ApplyResult, Failure> {
        self.alarms.admit(&proposal)?;
        let has_caller = ticket.is_some_and(|ticket| ticket.caller().is_some());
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
                write.finish_into(&mut self.changes)?;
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
                write.finish_into(&mut self.changes)?;
                self.executed.add(counted);
                Ok(response)
            }
            Operation::Txn => {
                let request = Txn::decode_committed(body).map_err(|_| undecodable())?;
                self.auth.authorize(raw_entry, Access::Txn(&request), self.store.contents())?;
                let write = self.store.begin();
                let budget = self.metrics.budget();
                txn::execute(write, &request, &mut writer, budget, &mut self.executed, &mut self.changes)
            }
            Operation::Compaction => {
                // As for alarms and lease grants, permissions are not rechecked: etcd does not recheck them, and all
                // members must agree.
                self.compact(&decode(body)?, has_caller)
            }
            Operation::LeaseGrant => {
                let request = decode::<Grant>(body)?;
                lease::grant(&mut self.store, &self.lessor, &self.metrics, &request, &mut writer)
            }
            Operation::LeaseRevoke => {
                let request = decode::<LeaseRevokeRequest>(body)?;
                self.auth.authorize(raw_entry, Access::Attached(request.id), self.store.contents())?;
                self.revoke(request.id)?;
                if ticket == Some(Ticket::Errand(InternalProposal::ExpireLease)) {
                    self.metrics.debugging_server_lease_expired_total.inc();
                }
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
                let entry = Entry { index: at.index, raw_entry, operation, body, ticket, is_new };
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
        lease::revoke(&mut self.store, &self.lessor, id, &mut counted, &mut self.changes)?;
        self.executed.add(counted);
        self.metrics.debugging_lease_revoked_total.inc();
        Ok(())
    }

    fn compact(&mut self, request: &CompactionRequest, has_caller: bool) -> Result<ApplyResult, Failure> {
        let revision = request.revision;
        let allowed = self.store.compact_revision() < revision && revision <= self.store.revision();
        if allowed {
            // The hash covers the history before the compaction, including earlier requests of this batch. It is safe
            // to publish those before their responses are sent.
            self.permissions_revoked |= self.publish();
            self.maintainer.hash(self.store.reader(), revision, self.hashes.clone());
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

    fn compaction_response(&mut self) -> Frame {
        let header = ResponseHeader { revision: self.store.revision(), ..self.header };
        Frame::encode(&CompactionResponse { header: Some(header) }, &mut self.buffer)
    }

    fn response(&mut self, ticket: Ticket, response: Result<Frame, Status>) {
        match ticket {
            Ticket::Call(id) | Ticket::Login { call: id, .. } => {
                self.responses.push(id, self.metrics.budget().hand_over(id, response))
            }
            Ticket::OverQuota(id) => self.responses.push(id, Err(grpc::NO_SPACE)),
            Ticket::Errand(internal) => self.finish_internal(internal, response.map(drop)),
        }
    }

    fn finish_internal(&mut self, internal: InternalProposal, outcome: Result<(), Status>) {
        match internal {
            InternalProposal::ExpireLease => self.lessor.revocation_ended(outcome),
            InternalProposal::Compact => self.compactions.set(outcome),
            InternalProposal::Awaited(id) => self.results.push((id, outcome)),
            InternalProposal::NoSpace => {}
        }
    }

    /// Storage is corrupt, or an entry cannot be applied: stop applying and responding.
    fn fail(&mut self, error: &(dyn std::error::Error + 'static)) {
        if !self.failed {
            self.failed = true;
            tracing::error!(%error, "the state can't be trusted any more, stopping");
            (self.fail_stop)(error);
        }
    }

    fn conf_state_in(&self, contents: Contents<'_>) -> Vec<u8> {
        match cluster::conf_state(contents) {
            Ok(state) => state,
            Err(error) => {
                // Without the membership the member can neither continue nor send a snapshot.
                (self.fail_stop)(&error);
                Vec::new()
            }
        }
    }

    /// Loads leases, members, alarms and the policy from the snapshot before it publishes any of the new state.
    fn replace_state(&mut self, snapshot: Snapshot<Received>) -> Result<(), InstallError> {
        let Snapshot { at, conf_state, state: Received { mut store, keep } } = snapshot;
        let place = |store: &Store| (store.applied().index, store.revision());
        let (own, received) = (place(&self.store), place(&store));
        if received.0 > at.index || at.index <= own.0 || received.1 < own.1 {
            return Err(InstallError::Stale { at: at.index, own, received });
        }
        store.set_applied(Applied { index: at.index, term: at.term });
        cluster::store_conf_state(&mut store, &conf_state)?;
        let (leases, membership) =
            (lease::stored(&store, &self.lessor)?, Membership::load(store.contents())?);
        let (active, policy) = (ActiveAlarms::load(store.contents())?, AuthPolicy::load(store.contents())?);
        keep().map_err(InstallError::NotPersisted)?;
        store.publish();
        fault!(Mutant::AuthStaleAfterSnapshot, let policy = AuthPolicy::clone(&self.auth.policy));
        self.auth.replace(policy);
        self.auth.publish();
        self.store.install(store);
        self.lessor.replace(leases);
        self.membership.replace(membership);
        self.alarms.replace(active);
        self.hashes.forget();
        self.sizes.set(&self.store);
        self.header.raft_term = self.header.raft_term.max(at.term);
        self.events.installed(self.store.revision());
        self.events.rights_changed();
        Ok(())
    }

    fn advance(&mut self, at: Position) {
        self.store.set_applied(Applied { index: at.index, term: at.term });
        if self.promotion == Some(at.term) {
            self.promotion = None;
            self.lessor.promote(at.term);
        }
    }
}

impl Apply for Applier {
    type Ticket = Waiter;

    fn last_applied(&self) -> Position {
        let Applied { index, term } = self.store.applied();
        Position { index, term }
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.conf_state_in(self.store.contents())
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, waiter: Option<Waiter>) {
        if self.failed {
            return;
        }
        let has_peers = || self.inspector.members.get().members.len() > 1;
        let started = self.stopwatch.begin(at.index, has_peers);
        if !std::mem::replace(&mut self.is_in_batch, true) && self.leadership.is_leader && has_peers() {
            self.lessor.batch_started(started);
        }
        let applied = at;
        fault!(Mutant::RefusalKeepsIndex, let applied = self.last_applied());
        self.advance(applied);
        fault!(Mutant::IndexStoredEarly, _ = self.store.checkpoint_now());
        let ticket = waiter.map(|waiter| waiter.ticket);
        let raw_entry = self.auth.is_on().then(|| proposal.clone());
        let result = match Proposal::decode(proposal) {
            Ok(proposal) => {
                let request = proposal.clone();
                let mut result = self.execute(at, raw_entry.as_deref(), proposal, ticket);
                if matches!(&result, Err(Failure::Rejected(why)) if *why == undecodable())
                    && let Some(readable) = request.with_known_fields()
                {
                    result = self.execute(at, raw_entry.as_deref(), readable, ticket);
                }
                if let Err(Failure::Rejected(why)) = &result {
                    divergence::report(
                        self.membership.members(),
                        self.alarms.active(),
                        at.index,
                        &request,
                        why,
                    );
                }
                self.stopwatch.applied(started, request, &result, waiter);
                result
            }
            // Other members may understand the entry. Skipping it would make this member diverge.
            Err(why) => return self.fail(&ApplyError { index: at.index, why }),
        };
        fault!(Mutant::RefusalKeepsIndex, result.iter().for_each(|_| self.advance(at)));
        match (result, ticket) {
            (Err(Failure::Storage(error)), ticket) => {
                if let Some(id) = ticket.and_then(Ticket::caller) {
                    self.responses.push(id, Err(corruption_status(&error)));
                }
                self.fail(&error);
            }
            (Err(Failure::Rejected(status)), ticket) => {
                if status.code == Code::Internal {
                    tracing::error!(index = at.index, term = at.term, error = %status.message, "entry was not understood");
                }
                if let Some(ticket) = ticket {
                    self.response(ticket, Err(status));
                }
            }
            (Ok(ApplyResult::AfterCompaction), Some(ticket)) => self.compacting.push(ticket),
            (Ok(ApplyResult::Done(Some(frame))), Some(ticket)) => self.response(ticket, Ok(frame)),
            (Ok(ApplyResult::TooLarge(status)), Some(ticket)) => self.response(ticket, Err(status)),
            (Ok(_), Some(Ticket::Errand(internal))) => self.finish_internal(internal, Ok(())),
            (Ok(_), Some(Ticket::OverQuota(id))) => self.responses.push(id, Err(grpc::NO_SPACE)),
            (Ok(_), _) => {}
        }
    }

    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        waiter: Option<Waiter>,
    ) {
        if self.failed {
            return;
        }
        self.advance(at);
        let outcome = match self.membership.change(&mut self.store, &change, &conf_state) {
            Ok(()) => Ok(()),
            Err(Failure::Rejected(status)) => Err(status),
            Err(Failure::Storage(error)) => return self.fail(&error),
        };
        if let Some(Ticket::Errand(internal)) = waiter.map(|waiter| waiter.ticket) {
            self.finish_internal(internal, outcome);
        }
    }

    fn apply_empty(&mut self, at: Position) {
        self.advance(at);
    }

    fn reject(&mut self, waiter: Waiter, why: RejectReason) {
        let was_proposed =
            matches!(why, RejectReason::Overwritten | RejectReason::LeaderChanged | RejectReason::Stopped);
        self.stopwatch.rejected(&waiter, was_proposed);
        match waiter.ticket {
            // Bypass the batch: a rejection may come without one, and the batch is not published yet.
            Ticket::Call(id) | Ticket::Login { call: id, .. } => {
                self.completions.complete(id, Err(rejection(why)));
            }
            Ticket::OverQuota(id) => self.completions.complete(id, Err(grpc::NO_SPACE)),
            Ticket::Errand(InternalProposal::Awaited(id)) => self.notices.complete(id, Err(rejection(why))),
            Ticket::Errand(internal) => self.finish_internal(internal, Err(rejection(why))),
        }
    }

    fn caller_id(&self, waiter: &Waiter) -> Option<u128> {
        waiter.ticket.caller_id()
    }

    fn detach(&self) -> Option<Box<dyn Detached<Waiter>>> {
        self.is_detached.set(true);
        Some(Box::new(self.inspector.clone()))
    }

    fn leadership_changed(&mut self, leadership: Leadership) {
        self.header.raft_term = leadership.term;
        if !leadership.is_leader || leadership != self.leadership {
            // Also between two of its own terms: another leader may have renewed leases in between.
            self.lessor.demote();
            self.promotion = leadership.is_leader.then_some(leadership.term);
        }
        self.leadership = leadership;
        self.had_leader |= leadership.leader != 0;
        if !self.is_detached.get() {
            self.notices.set_leadership(leadership);
        }
    }

    fn publish_batch(&mut self, _progress: Progress) {
        if self.failed {
            return;
        }
        if std::mem::take(&mut self.is_in_batch) {
            self.lessor.batch_ended();
        }
        let permissions_revoked = self.publish() | std::mem::take(&mut self.permissions_revoked);
        self.store.batch_ended();
        if let Err(error) = self.membership.publish(&self.store) {
            return self.fail(&error);
        }
        if !self.changes.is_empty() {
            self.events.publish(&mut self.changes);
            self.changes.clear();
            self.changes.shrink_to(MAX_KEPT_CHANGES);
        }
        if permissions_revoked {
            self.events.rights_changed();
        }
        if self.executed.has_puts() {
            self.quota.note_added();
        }
        self.executed.report(&self.metrics);
        self.responses.flush();
        self.results.drain(..).for_each(|(id, result)| self.notices.complete(id, result));
        self.stopwatch.responded();
    }
}

impl Inspect for Applier {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        self.inspector.request_id(proposal)
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        self.inspector.space_effect(proposal)
    }

    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        self.inspector.can_apply_early(proposal)
    }

    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool {
        match self.membership.admits(&self.store, change) {
            Ok(admitted) => admitted,
            Err(error) => {
                (self.fail_stop)(&error);
                false
            }
        }
    }
}

impl Snapshots for Applier {
    type View = View;
    type Received = Received;

    fn take_snapshot(&self) -> Snapshot<View> {
        let view = self.store.reader().view();
        let Applied { index, term } = view.applied();
        let conf_state = self.conf_state_in(view.contents());
        Snapshot { at: Position { index, term }, conf_state, state: view }
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Received>) {
        if self.failed {
            return;
        }
        assert!(self.changes.is_empty(), "a state is installed between two batches");
        let installation = Installation::begin(&self.store, snapshot.at);
        match self.replace_state(snapshot) {
            Ok(()) => installation.end(self.store.revision()),
            Err(error) => self.fail(&error),
        }
    }
}

impl Maintain for Applier {
    fn run_maintenance(&mut self) -> Maintenance {
        if self.failed {
            return Maintenance::default();
        }
        self.sizes.set(&self.store);
        let maintenance = match self.maintainer.turn(&mut self.store, &self.quota) {
            Ok(maintenance) => maintenance,
            Err(error) => {
                self.fail(&error);
                return Maintenance::default();
            }
        };
        if !self.compacting.is_empty() && !self.store.compaction_pending() && !self.maintainer.is_hashing() {
            for ticket in std::mem::take(&mut self.compacting) {
                let frame = self.compaction_response();
                self.response(ticket, Ok(frame));
            }
            self.responses.flush();
        }
        maintenance
    }

    fn is_memory_full(&self) -> bool {
        self.maintainer.is_full(&self.store)
    }

    fn is_memory_exhausted(&self) -> bool {
        self.maintainer.is_exhausted(&self.store)
    }

    fn memory_left_on_full_disk(&self) -> Option<u64> {
        self.maintainer.memory_left_on_full_disk(&self.store)
    }

    fn log_durable(&mut self, index: u64) {
        self.maintainer.log_durable(index);
    }

    fn log_restarted(&mut self) {
        self.maintainer.log_restarted();
    }

    fn storage_failed(&mut self, error: &replication::Error) {
        self.failed = true;
        tracing::error!(%error, "the log failed, stopping");
    }
}
