//! The state machine as raft sees it in a server. It responds to the local callers of each batch.

mod maintenance;

use std::cell::Cell;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use api::etcdserverpb::ResponseHeader;
use base::threads::lock;
use bytes::{Bytes, BytesMut};
use engine::{Applied, Contents, Store, View, WriteHints};
use net::front::grpc::{self, CallId, Frame, Status};
use replication::{
    Apply, ConcurrentWork, Detached, Entry, Inspect, Leadership, MembershipChange, Position, Prepared,
    Progress, RejectReason, Snapshot, Snapshots, SpaceEffect,
};
use server_base::grpc::header::Header;
use state::apply::{Caller, ProposalInspector, Received, StateMachine, may_have_diverged};
use state::cluster;
use state::data_dir::DataDir;
use state::kv::Proposal;
use state::lease::ClockFile;
use state::maintenance::Maintainer;

use super::finisher::{Batch, Finisher, Response};
use super::host::ServerHost;
use super::inspector::{ApplyWork, Inspector};
use super::prefetch::Prefetcher;
use super::responses::{ApplyResponse, ResponseWriter, corruption_status, rejection};
use super::simple_response::SimpleResponse;
use super::stopwatch::{LogWrites, Stopwatch};
use super::{ChangeSink, Handles, InternalProposal, Ticket, Waiter};
use crate::kv::Failure;
use crate::maintenance::DefragmentCalls;
use crate::watch::{ChangedKeys, Compaction};

/// The chunk size of the response arena. A buffer with a capacity allocates that much again when it is full; an empty
/// one would allocate for every response. It is small because one frame that a slow client has not read keeps its whole
/// chunk alive.
const ARENA_CHUNK_BYTES: usize = 4 << 10;

/// A member's replicated state machine.
pub(crate) struct Applier {
    machine: StateMachine,
    /// The ids and the term for every response. Its revision is not used.
    header: ResponseHeader,
    /// Responses are encoded here and then split off, so that several share one allocation.
    response_arena: BytesMut,
    /// Held back until the batch is published.
    batch: Batch,
    finisher: Finisher,
    inspector: Inspector,
    /// Raft has a copy of the inspector, and reports the leadership to it sooner.
    is_detached: Cell<bool>,
    /// A proposal was applied since the last batch was published.
    is_in_batch: bool,
    stopwatch: Stopwatch,
    defragment_calls: DefragmentCalls,
    /// Callers that wait for the physical compaction to finish.
    compacting: Vec<CallId>,
    /// As of the last step of maintenance.
    compact_revision: i64,
    /// The revision and the compact revision of the last published batch.
    published_revision: i64,
    published_compaction: i64,
    was_sweeping: bool,
    /// A simulation has none.
    data_dir: Option<Arc<DataDir>>,
    failed: Cell<bool>,
    /// Must be the last field, so that [`Handles::fail_stop`] is dropped after everything that reads the database.
    handles: Handles,
}

impl Applier {
    /// Takes ownership of a store. Loads leases and members, but no keys.
    pub(crate) fn open(
        store: Store,
        handles: &Handles,
        maintainer: Maintainer,
        changes: Box<dyn ChangeSink>,
    ) -> Result<Applier, engine::Error> {
        let parts = state::apply::Parts {
            lessor: Arc::clone(&handles.lessor),
            members: handles.members.clone(),
            alarms: handles.alarms.clone(),
            hashes: Some(Arc::clone(&handles.hashes)),
            sizes: Arc::clone(&handles.sizes),
            maintainer,
            host: Arc::new(ServerHost(handles.clone())),
        };
        let machine = StateMachine::new(store, parts)?;
        let log_writes = Arc::new(LogWrites::new(Arc::clone(&handles.clock)));
        let inspector = Inspector {
            proposals: ProposalInspector(handles.members.clone()),
            log_writes: Arc::clone(&log_writes),
            prefetcher: Prefetcher::new(machine.store().reader(), Arc::clone(&handles.fetch)),
            notifier: Arc::clone(&handles.notifier),
            apply_steps: machine.steps(),
        };
        let Handles { cluster_id, member_id, .. } = *handles;
        Ok(Applier {
            header: ResponseHeader {
                cluster_id,
                member_id,
                revision: 0,
                raft_term: machine.last_applied().term,
            },
            response_arena: BytesMut::with_capacity(ARENA_CHUNK_BYTES),
            compact_revision: machine.store().compact_revision(),
            published_revision: machine.store().revision(),
            published_compaction: machine.store().compact_revision(),
            machine,
            batch: Batch::default(),
            finisher: Finisher::new(handles, changes),
            stopwatch: Stopwatch::new(handles, log_writes),
            inspector,
            is_detached: Cell::new(false),
            is_in_batch: false,
            defragment_calls: DefragmentCalls::new(
                Arc::clone(&handles.defragments),
                Arc::clone(&handles.metrics),
            ),
            compacting: Vec::new(),
            was_sweeping: false,
            data_dir: None,
            failed: Cell::new(false),
            handles: handles.clone(),
        })
    }

    /// Reads and keeps in `file` the values of `--max-learners` with which etcd's entries were applied.
    pub(crate) fn open_learner_limits(&mut self, file: PathBuf) -> std::io::Result<()> {
        self.machine.open_learner_limits(file)
    }

    pub(crate) fn set_data_dir(&mut self, data_dir: Arc<DataDir>) {
        if let (_, Some(reading)) = ClockFile::open(Arc::clone(&data_dir), None) {
            self.handles.library_clock.get_or_init(|| reading);
        }
        self.data_dir = Some(data_dir);
    }

    /// A batch that waits for disk space stops the member once `must_stop` returns true.
    pub(crate) fn end_waits_when(&mut self, must_stop: state::apply::MustStop) {
        self.machine.end_waits_when(must_stop);
    }

    pub(crate) fn maintainer_mut(&mut self) -> &mut Maintainer {
        self.machine.maintainer_mut()
    }

    #[cfg(test)]
    pub(crate) fn apply_steps(&self) -> Arc<std::sync::atomic::AtomicU64> {
        Arc::clone(&self.inspector.apply_steps)
    }

    /// The store, for tests and for shutdown.
    pub(crate) fn store(&self) -> &Store {
        self.machine.store()
    }

    /// Writes a last checkpoint. Call it after the driver has stopped without an error.
    pub(crate) fn checkpoint_before_stop(&mut self) -> Result<(), engine::Error> {
        if self.failed.get() { Ok(()) } else { self.machine.checkpoint_before_stop() }
    }

    #[inline]
    fn apply_one(&mut self, at: Position, proposal: &Bytes, waiter: Option<&Waiter>) {
        if self.failed.get() {
            return;
        }
        let has_peers = || self.handles.members.get().members.len() > 1;
        let started = self.stopwatch.begin(at.index, has_peers);
        if !mem::replace(&mut self.is_in_batch, true) && self.machine.leadership().is_leader && has_peers() {
            self.handles.lessor.batch_started(started);
        }
        let ticket = waiter.map(|waiter| waiter.ticket);
        let applied = match ticket {
            None | Some(Ticket::Call(_)) => {
                let caller = if ticket.is_some() { Caller::Request } else { Caller::None };
                self.machine.apply_simple(at, proposal, caller)
            }
            Some(_) => Ok(None),
        };
        match applied {
            Ok(Some((result, revision))) => {
                let ResponseHeader { cluster_id, member_id, raft_term, .. } = self.header;
                let header = Header { cluster_id, member_id, revision, raft_term };
                let response = SimpleResponse { header, result };
                if let Some(Ticket::Call(id)) = ticket {
                    self.batch.responses.push((id, Response::Simple(response)));
                }
                self.stopwatch.applied_simple(started, proposal, &response, waiter);
            }
            Ok(None) => {
                let started = self.stopwatch.end_group().unwrap_or(started);
                self.apply_general(at, proposal.clone(), waiter.copied(), started);
            }
            Err(error) => self.fail_request(ticket, &error),
        }
    }

    /// Single puts do not check the memory themselves.
    #[inline]
    fn spill_if_due(&mut self) {
        if !self.failed.get()
            && let Err(error) = self.machine.spill_if_due()
        {
            self.fail(&error);
        }
    }

    /// Applies a proposal that is not a simple write.
    #[inline(never)]
    fn apply_general(&mut self, at: Position, proposal: Bytes, waiter: Option<Waiter>, started: Instant) {
        let ticket = waiter.map(|waiter| waiter.ticket);
        let caller = ticket.map_or(Caller::None, Ticket::for_apply);
        let mut writer = ResponseWriter::new(&mut self.response_arena, self.header, &self.handles.budget);
        let (request, result) = match self.machine.apply(at, proposal, caller, &mut writer) {
            Ok(applied) => applied,
            Err(error) => return self.fail(&error),
        };
        let result = match result {
            Ok(_) if caller == Caller::None => Ok(ApplyResponse::Done(None)),
            Ok(result) => Ok(writer.finish(result, self.machine.store().revision())),
            Err(failure) => {
                self.log_divergence(at, &request, &failure);
                Err(Failure::from(failure))
            }
        };
        self.stopwatch.applied(started, &request, &result, waiter);
        match (result, ticket) {
            (Err(Failure::Storage(error)), ticket) => self.fail_request(ticket, &error),
            (Err(Failure::Rejected(status)), Some(ticket)) => self.response(ticket, Err(status)),
            (Ok(ApplyResponse::TooLarge(status)), Some(ticket)) => {
                if let Some(id) = ticket.caller() {
                    self.handles.completions.mark_executed(id, self.store().contents().revision());
                }
                self.response(ticket, Err(status));
            }
            (Ok(ApplyResponse::AfterCompaction), Some(ticket)) => self.compacting.extend(ticket.caller()),
            (Ok(ApplyResponse::Done(Some(response))), Some(ticket)) => {
                self.response(ticket, Ok(Frame::with_prefix(response)));
            }
            (Ok(_), Some(Ticket::Internal(internal))) => {
                if internal == InternalProposal::ExpireLease {
                    self.handles.metrics.debugging_server_lease_expired_total.inc();
                }
                self.finish_internal(internal, Ok(()));
            }
            (Ok(_), Some(ticket @ Ticket::OverQuota(_))) => self.response(ticket, Err(grpc::NO_SPACE)),
            _ => {}
        }
    }

    /// Logs an error if an etcd member may have applied a request that this member has rejected.
    fn log_divergence(&self, at: Position, request: &Proposal, failure: &state::kv::Failure) {
        if let state::kv::Failure::Rejected(why) = *failure
            && may_have_diverged(&self.handles.members, &self.handles.alarms.get(), request, why)
        {
            tracing::error!(
                index = at.index,
                error = %Status::from(why).message,
                "an older etcd member may have applied a request that this member rejected; compare the members with `endpoint hashkv`, and replace those that differ"
            );
        }
    }

    fn response(&mut self, ticket: Ticket, response: Result<Frame, Status>) {
        match ticket {
            Ticket::Call(id) | Ticket::Login { call: id, .. } => {
                self.batch.responses.push((id, Response::Encoded(self.handles.hand_over(id, response))))
            }
            Ticket::OverQuota(id) => self.batch.responses.push((id, Response::Encoded(Err(grpc::NO_SPACE)))),
            Ticket::Internal(internal) => self.finish_internal(internal, response.map(drop)),
        }
    }

    fn finish_internal(&mut self, internal: InternalProposal, outcome: Result<(), Status>) {
        match internal {
            InternalProposal::ExpireLease => {
                self.handles.lessor.revocation_ended(outcome.map_err(|status| status.message.into()))
            }
            InternalProposal::Compact => *lock(&self.handles.compaction_result) = Some(outcome),
            InternalProposal::Awaited(id) => self.batch.results.push((id, outcome)),
            InternalProposal::NoSpace => {}
        }
    }

    fn fail_request(&mut self, ticket: Option<Ticket>, error: &engine::Error) {
        if let Some(id) = ticket.and_then(Ticket::caller) {
            self.batch.responses.push((id, Response::Encoded(Err(corruption_status(error)))));
        }
        self.fail(error);
    }

    /// Storage is corrupt, or an entry cannot be applied: stop applying and responding.
    fn fail(&self, error: &(dyn std::error::Error + 'static)) {
        if !self.failed.replace(true) {
            tracing::error!(%error, "the state can't be trusted any more, stopping");
            (self.handles.fail_stop)(error);
        }
    }

    /// The keys of the published changes from `revision` on. The watchers meet an error again, and report it.
    #[cold]
    fn changed_keys(&self, revision: i64) -> ChangedKeys {
        if !self.finisher.has_watchers() {
            return ChangedKeys::default();
        }
        let step = || _ = self.inspector.apply_steps.fetch_add(1, Ordering::Relaxed);
        ChangedKeys::read(self.machine.view().contents(), revision, step).unwrap_or_default()
    }

    /// Without the membership the member can neither continue nor send a snapshot.
    fn conf_state_in(&self, contents: Contents<'_>) -> Vec<u8> {
        cluster::conf_state(contents).inspect_err(|error| self.fail(error)).unwrap_or_default()
    }
}

impl Apply for Applier {
    type Ticket = Waiter;

    fn last_applied(&self) -> Position {
        self.machine.last_applied()
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.conf_state_in(self.store().contents())
    }

    fn prefetch(&mut self, proposals: &mut dyn Iterator<Item = (&Bytes, bool)>) {
        let mut count = 0;
        let mut proposals = proposals.inspect(|(proposal, _)| count += usize::from(!proposal.is_empty()));
        self.inspector.prefetcher.finish(proposals.by_ref());
        proposals.for_each(drop);
        self.stopwatch.announce(count);
    }

    fn concurrent_work(&self) -> Option<Arc<dyn ConcurrentWork>> {
        Some(Arc::new(ApplyWork {
            reader: self.store().reader(),
            _fail_stop: Arc::clone(&self.handles.fail_stop),
        }))
    }

    fn offer_prepared(&mut self, prepared: Prepared) {
        if !self.failed.get()
            && let Ok(positions) = prepared.downcast::<WriteHints>()
        {
            self.machine.offer_hints(*positions);
        }
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, waiter: Option<Waiter>) {
        self.apply_one(at, &proposal, waiter.as_ref());
        self.spill_if_due();
    }

    fn apply_proposals(&mut self, entries: &mut [Entry], waiters: &mut [Option<Waiter>]) {
        for (entry, waiter) in entries.iter().zip(waiters) {
            self.apply_one(Position { index: entry.index, term: entry.term }, &entry.data, waiter.as_ref());
        }
        self.spill_if_due();
    }

    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        waiter: Option<Waiter>,
    ) {
        if self.failed.get() {
            return;
        }
        let outcome = match self.machine.apply_conf_change(at, &change, &conf_state).map_err(Failure::from) {
            Ok(()) => Ok(()),
            Err(Failure::Rejected(status)) => Err(status),
            Err(Failure::Storage(error)) => return self.fail(&error),
        };
        if let Some(Ticket::Internal(internal)) = waiter.map(|waiter| waiter.ticket) {
            self.finish_internal(internal, outcome);
        }
    }

    fn apply_empty(&mut self, at: Position) {
        if !self.failed.get() {
            self.machine.advance(at);
        }
    }

    fn reject(&mut self, waiter: Waiter, why: RejectReason) {
        let was_proposed =
            matches!(why, RejectReason::Overwritten | RejectReason::LeaderChanged | RejectReason::Stopped);
        self.finisher.timer.rejected(&waiter, was_proposed);
        self.handles.metrics.proposal_rejected(why, waiter.since);
        match waiter.ticket {
            // Bypass the batch: a rejection may come without one, and the batch is not published yet.
            Ticket::Call(id) | Ticket::Login { call: id, .. } => {
                self.handles.completions.complete(id, Err(rejection(why)));
            }
            Ticket::OverQuota(id) => self.handles.completions.complete(id, Err(grpc::NO_SPACE)),
            Ticket::Internal(InternalProposal::Awaited(id)) => {
                self.handles.notifier.complete(id, Err(rejection(why)))
            }
            Ticket::Internal(internal) => self.finish_internal(internal, Err(rejection(why))),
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
        self.machine.leadership_changed(leadership);
        if !self.is_detached.get() {
            self.handles.notifier.set_leadership(leadership);
        }
    }

    fn publish_batch(&mut self, progress: Progress) {
        self.publish_unfinished(progress);
        self.finish_batch();
    }

    fn publish_unfinished(&mut self, _progress: Progress) {
        if self.failed.get() {
            return;
        }
        if mem::take(&mut self.is_in_batch) {
            self.handles.activity.record();
            base::threads::record_request();
            self.handles.lessor.batch_ended();
        }
        self.stopwatch.end_batch(&mut self.batch.times);
        let compact_revision = self.store().compact_revision();
        let has_compacted =
            mem::replace(&mut self.published_compaction, compact_revision) != compact_revision;
        let before_compaction = has_compacted.then(|| self.machine.view());
        let published = self.machine.publish_batch();
        let Ok((published, changes)) = published.inspect_err(|error| self.fail(error)) else { return };
        self.batch.changes = changes;
        let revision = self.store().revision();
        let first_revision = mem::replace(&mut self.published_revision, revision) + 1;
        if self.machine.take_changes_in_history() {
            self.batch.in_history = Some((revision, self.changed_keys(first_revision)));
        }
        if let Some(before) = before_compaction {
            self.batch.compaction = Some(Compaction::in_batch(before, self.machine.view()));
        }
        if published.executed.has_puts() {
            self.handles.quota.note_added();
        }
        self.batch.permissions_revoked = published.permissions_revoked;
        self.batch.executed = published.executed;
    }

    fn finish_batch(&mut self) {
        if !self.failed.get() {
            self.finisher.finish(&mut self.batch, &self.handles);
        }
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

    fn changes_permissions(&self, proposal: &[u8]) -> bool {
        self.inspector.changes_permissions(proposal)
    }

    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool {
        self.machine.is_valid_conf_change(change).inspect_err(|error| self.fail(error)).unwrap_or(false)
    }
}

impl Snapshots for Applier {
    type View = View;
    type Received = Received;

    fn take_snapshot(&self) -> Snapshot<View> {
        let view = self.machine.view();
        let Applied { index, term } = view.applied();
        let conf_state = self.conf_state_in(view.contents());
        Snapshot { at: Position { index, term }, conf_state, state: view }
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Received>) {
        if self.failed.get() {
            return;
        }
        if let Err(error) = self.machine.install_snapshot(snapshot) {
            return self.fail(&error);
        }
        self.header.raft_term = self.header.raft_term.max(self.machine.last_applied().term);
        self.published_revision = self.store().revision();
        self.published_compaction = self.store().compact_revision();
        self.finisher.installed(self.published_revision, self.published_compaction);
    }
}
