//! The deterministic core of a member, without a clock or a thread.
//!
//! One step takes peer messages (`messages`), proposes (`propose`, `forward`, `batching`), starts a ReadIndex request,
//! handles the node's outputs (`persist`) and sends (`deferred`). It leaves jobs for the log (`persist`) and for the
//! state machine (`apply`, `concurrent`, `snapshots`), whose results come back before a later step. `resend` carries requests across
//! a change of leader. `reject` fails requests that cannot complete, `lag` all requests of a member that cannot keep
//! up, and `cancel` those whose callers have left. `divergence` stops a member whose history is not the leader's.
//! `catch_up` serves followers from the log on disk, and `idle` skips ticks without work. `witness` sends requests to the witness.
//! Every step ends with the assertions in `invariants`.

mod apply;
mod batching;
mod cancel;
mod catch_up;
pub(crate) mod concurrent;
mod deferred;
mod distance;
mod divergence;
mod forward;
mod idle;
mod invariants;
mod lag;
mod leader_transfer;
mod messages;
mod persist;
mod propose;
mod quorum_space;
mod reject;
mod resend;
mod snapshots;
mod state;
mod witness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use self::apply::ApplyQueue;
use self::catch_up::CatchUp;
use self::concurrent::ConcurrentJobs;
use self::deferred::DeferredMessages;
use self::distance::Distances;
use self::idle::IdleTimer;
use self::lag::LagTracker;
use self::leader_transfer::TransferTimers;
use self::quorum_space::QuorumSpace;
use self::state::State;
use crate::config::{Config, Limits};
use crate::cores::Cores;
use crate::due::Due;
use crate::entry::Position;
use crate::error::Error;
use crate::hints::Hints;
use crate::membership::MembershipChange;
use crate::node::{Node, NodeConfig};
use crate::proposals::batch::{Caller, ProposalBatch};
use crate::proposals::pending::{Original, PendingProposals};
use crate::proposals::relay::Relay;
use crate::queue::peer_inbox::{ReceivedSnapshot, SnapshotSlot};
use crate::queue::{Inputs, Queue};
use crate::read_index::gate::LocalReads;
use crate::read_index::pending::PendingReads;
use crate::startup::Log;
use crate::state_machine::{Leadership, RejectReason, ReplicatedState};
use crate::status::{Status, set_flag, set_number};
use crate::storage::Storage;
use crate::storage::markers::{MarkerFile, Markers};
use crate::storage::space::SpaceBudget;
use crate::transport::{Flush, Message, Transport};
use crate::witness::WitnessStatus;

/// The callers of proposals that are staged in the node.
struct Staged<T> {
    callers: VecDeque<Caller<T>>,
    bytes: usize,
    /// Their request IDs, if they will be forwarded.
    ids: Vec<u64>,
    /// Set if they may be resent.
    original: Option<Original>,
}

pub(crate) struct RaftCore<S: ReplicatedState> {
    id: u64,
    limits: Limits,
    space: SpaceBudget,
    quorum_space: QuorumSpace,
    lag: LagTracker,
    idle: IdleTimer,
    /// `None` if followers are served only from memory.
    catch_up: Option<CatchUp>,
    transfers: TransferTimers,
    node: Node,
    pub(crate) storage: Storage,
    markers: Markers,
    pub(crate) state: State<S>,
    apply: ApplyQueue<S::Ticket>,
    pub(crate) concurrent: ConcurrentJobs,
    transport: Box<dyn Transport<S::View>>,
    pub(crate) flusher: Option<Arc<dyn Flush>>,
    /// The transport has queued messages. The thread that holds raft's lock flushes them when it has unlocked.
    pub(crate) needs_flush: bool,
    pub(crate) queue: Arc<Queue<S::Ticket>>,
    pub(crate) local_reads: Arc<LocalReads>,
    pub(crate) received_snapshot: Arc<SnapshotSlot<S::Received>>,
    pub(crate) status: Status,
    /// A received snapshot that waits until the log and the apply stage are idle.
    snapshot_to_install: Option<ReceivedSnapshot<S::Received>>,
    /// Received messages that wait for a job; see `messages.rs`.
    held_messages: VecDeque<(Message, Hints)>,
    /// Ticks for which one of them has been `TimeoutNow`.
    timeout_now_ticks: u64,
    /// Messages that wait until the output with this number is durable.
    after_write: VecDeque<(u64, Message)>,
    deferred: DeferredMessages,
    distances: Distances,
    /// Sent together at the end of the step.
    outgoing: Vec<Message>,
    pending: PendingProposals<S::Ticket>,
    /// Proposals that wait for a leader or for earlier ones, with their arrival tick.
    waiting: VecDeque<(u64, ProposalBatch<S::Ticket>)>,
    /// Proposals that wait for space until the next tick.
    without_room: Vec<ProposalBatch<S::Ticket>>,
    /// Membership changes that wait for the previous one, with their arrival tick.
    changes: VecDeque<(u64, MembershipChange, S::Ticket)>,
    /// Callers that have left since the last tick.
    canceled: BTreeSet<u128>,
    is_removed: bool,
    reads: PendingReads,
    relay: Relay,
    /// Receiver and term of the snapshots to send after the state is published.
    snapshots: Vec<(u64, u64)>,
    /// The membership changed, and the transport does not know yet.
    members_changed: bool,
    /// As of the last status update.
    had_followers: bool,
    witness_status: WitnessStatus,
    /// Senders logged at warning level in the last minute, with the tick.
    warned: BTreeMap<u64, u64>,
    /// Empty between steps.
    staged: Vec<Staged<S::Ticket>>,
    spare_callers: Vec<VecDeque<Caller<S::Ticket>>>,
    leadership: Leadership,
    /// The last entry that is published.
    applied: Position,
    /// The commit index when the last membership change was applied.
    commit_at_change: u64,
    now: Duration,
    /// When proposals were last appended or forwarded.
    last_proposed: Duration,
    /// Proposals were forwarded, and no entries have come from the leader since.
    awaits_append: bool,
    /// In this step, an admission to the log has to wait for the log's next job.
    awaits_log: bool,
    /// The tick since which committed entries from the leader have waited for memory.
    awaits_memory_since: Option<u64>,
    tick: u64,
    /// Ticks until a proposal without a leader, or a forwarded one, is rejected.
    request_timeout: u64,
    election_ticks: u64,
    minute_ticks: u64,
    /// The last tick at which a leader was known.
    last_leader_tick: u64,
    /// Until this tick, requests wait for the election that has just begun.
    election_ends: u64,
    pub(crate) cores: Cores,
    /// No further input comes, and no maintenance runs.
    pub(crate) is_stopping: bool,
    /// The member has begun to stop, and still serves its last requests.
    will_stop: bool,
    is_finished: bool,
    needs_trim: bool,
    /// No entries are accepted until the log has restarted.
    log_corrupt: bool,
    /// Proposals rejected by the core.
    failed: u64,
}

/// etcd's request timeout is this plus two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl<S: ReplicatedState> RaftCore<S> {
    pub(crate) fn new(
        config: &Config,
        log: Log,
        state: S,
        mut transport: Box<dyn Transport<S::View>>,
    ) -> Result<RaftCore<S>, Error> {
        let limits = config.limits.clone();
        let identity = log.identity;
        let election_ticks = config.election_ticks as u64;
        config.check()?;
        let node_config = NodeConfig {
            id: identity.member_id,
            election_ticks: config.election_ticks,
            seed: config.seed,
            // Large enough that raft never rejects what the queue has accepted.
            uncommitted_bytes: 2 * (limits.pending_bytes as u64) + (64 << 20),
            committed_bytes: limits.committed_bytes_per_turn,
        };
        let applied = state.last_applied();
        let replayed = log.replayed();
        let (restored, storage, markers) = log.restore(config, &state)?;
        markers.check_diverged(config)?;
        let mut node = Node::new(&node_config, restored)?;
        if markers.has(MarkerFile::Recovering) {
            node.recover();
        } else if config.advance_election {
            node.advance_election();
        }
        let (queue, status) = (Arc::new(Queue::new(limits.clone())), Status::default());
        let state = State::new(state, Arc::clone(&queue), status.clone());
        let concurrent = ConcurrentJobs::new(state.concurrent_work().filter(|_| state.is_detached()));
        let mut core = RaftCore {
            id: identity.member_id,
            space: SpaceBudget::new(config.wal.segment_bytes, election_ticks),
            quorum_space: QuorumSpace::default(),
            lag: LagTracker::default(),
            idle: IdleTimer::new(config.tick),
            catch_up: transport.disk_catch_up().map(|limits| CatchUp::new(limits, config)),
            transfers: TransferTimers::default(),
            node,
            storage,
            markers,
            state,
            apply: ApplyQueue::new(applied),
            concurrent,
            flusher: transport.flusher(),
            needs_flush: false,
            transport,
            queue,
            local_reads: Arc::default(),
            received_snapshot: Arc::new(SnapshotSlot(Mutex::new(None))),
            status,
            snapshot_to_install: None,
            held_messages: VecDeque::new(),
            timeout_now_ticks: 0,
            after_write: VecDeque::new(),
            deferred: DeferredMessages::default(),
            distances: Distances::default(),
            outgoing: Vec::new(),
            pending: PendingProposals::default(),
            waiting: VecDeque::new(),
            without_room: Vec::new(),
            changes: VecDeque::new(),
            canceled: BTreeSet::new(),
            is_removed: false,
            reads: PendingReads::default(),
            staged: Vec::new(),
            spare_callers: Vec::new(),
            leadership: Leadership::default(),
            applied,
            commit_at_change: 0,
            now: Duration::ZERO,
            last_proposed: Duration::ZERO,
            awaits_append: false,
            awaits_log: false,
            awaits_memory_since: None,
            relay: Relay::default(),
            snapshots: Vec::new(),
            members_changed: false,
            had_followers: false,
            witness_status: WitnessStatus::default(),
            warned: BTreeMap::new(),
            tick: 0,
            request_timeout: config.ticks_in(REQUEST_TIMEOUT) + 2 * election_ticks,
            election_ticks,
            minute_ticks: config.ticks_in(Duration::from_secs(60)),
            last_leader_tick: 0,
            election_ends: 0,
            cores: Cores::Spare,
            is_stopping: false,
            will_stop: false,
            is_finished: false,
            needs_trim: false,
            log_corrupt: false,
            failed: 0,
            limits,
        };
        core.release_log(None, false)?;
        core.node.trim(&core.limits);
        core.report_members();
        let cells = core.status.cells();
        cells.member_id.store(identity.member_id, Ordering::Relaxed);
        cells.cluster_id.store(identity.cluster_id, Ordering::Relaxed);
        let is_learner = core.node.membership().learners.contains(&identity.member_id);
        cells.is_learner.store(is_learner, Ordering::Release);
        cells.last_index_at_start.store(core.node.last_index(), Ordering::Relaxed);
        cells.proposals_applied.store(replayed, Ordering::Relaxed);
        core.publish_position();
        core.update_status();
        core.publish_log_stats();
        Ok(core)
    }

    /// Handles all inputs and the results of completed jobs. `now` is the time since the start.
    pub(crate) fn step(
        &mut self,
        inputs: &mut Inputs<S::Ticket>,
        now: Duration,
        ticked: bool,
    ) -> Result<(), Error> {
        #[cfg(test)]
        self.status.cells().steps.fetch_add(1, Ordering::Relaxed);
        self.now = now;
        if ticked {
            self.on_tick()?;
        }
        if ticked || !inputs.is_empty() {
            self.storage.retry();
        }
        self.awaits_log = false;
        self.receive(&mut inputs.inbox)?;
        self.accept_requests(inputs);
        self.node.campaign_if_sole_voter();
        if self.storage.is_blocked() {
            self.node.commit_earlier_terms();
        }
        self.propose(inputs);
        // Reads wait for announced entries, and those may never commit while disks are full.
        if !self.quorum_space.has_full_followers() {
            self.node.announce(|member| self.distances.is_distant(member));
        }
        self.handle_ready();
        self.repeat_reads();
        if self.read_index_due() == Due::Now {
            self.node.read_index(self.reads.start_request(now));
            self.handle_ready();
        }
        self.flush_messages();
        self.ask_witness();
        self.update_status();
        self.report_applied();
        self.send_snapshots();
        self.storage.forget_reservations();
        if self.applied.index <= self.node.durable_index() && self.node.recovered_at(self.applied) {
            self.markers.clear(|marker| marker == MarkerFile::Recovering)?;
            self.status.cells().is_recovering.store(false, Ordering::Release);
            tracing::info!(index = self.applied.index, "recovered all acknowledged entries; voting again");
        }
        self.status.cells().reads_pending.store(self.reads.len() as u64, Ordering::Relaxed);
        if self.idle_ticks() > 0 {
            self.publish_log_stats();
        }
        self.assert_invariants(inputs);
        Ok(())
    }

    fn accept_requests(&mut self, inputs: &mut Inputs<S::Ticket>) {
        if let Some(to) = inputs.transfer_to.take() {
            self.transfer_leader(to);
        }
        self.reads.add(inputs.reads.drain(..), self.tick, self.limits.pending);
        inputs.add_spare_callers(&mut self.spare_callers);
        let tick = self.tick;
        self.changes.extend(inputs.changes.drain(..).map(|(change, ticket)| (tick, change, ticket)));
        self.is_removed |= mem::take(&mut inputs.is_removed);
        self.will_stop |= mem::take(&mut inputs.will_stop);
        self.apply.needs_maintenance |= mem::take(&mut inputs.wants_maintenance);
        self.concurrent.wants_finishing |= mem::take(&mut inputs.wants_finishing);
        if let Some(why) = self.unavailable() {
            self.waiting.extend(inputs.proposals.drain(..).map(|batch| (tick, batch)));
            self.reject_callers(why);
        }
    }

    fn on_tick(&mut self) -> Result<(), Error> {
        self.tick += 1;
        self.node.tick();
        self.storage.tick();
        self.space.tick();
        self.deferred.tick();
        self.distances.tick(|member| self.node.membership().voters.contains(&member));
        self.maintain_unless_idle()?;
        self.needs_trim = true;
        self.update_space_state();
        self.measure_lag();
        self.publish_log_stats();
        self.retry_without_room();
        self.purge_canceled();
        self.expire();
        self.expire_timeout_now();
        self.warned.retain(|_, since| self.tick - *since < self.minute_ticks);
        self.transfer_if_stalled();
        self.transfer_if_unwritable();
        self.step_down_if_commit_is_blocked();
        Ok(())
    }

    fn publish_log_stats(&self) {
        if let Some(stats) = self.storage.stats() {
            *self.status.wal_cell() = Some(stats);
        }
    }

    /// For the start. Later, the apply stage does this.
    fn publish_position(&self) {
        self.status.cells().applied_term.store(self.applied.term, Ordering::Release);
        self.status.cells().applied.store(self.applied.index, Ordering::Release);
    }

    pub(crate) fn take_merged_appends(&mut self) -> u64 {
        mem::take(&mut self.deferred.merged_appends)
    }

    pub(crate) fn is_only_member(&self) -> bool {
        self.node.is_only_member()
    }

    /// Whether a caller that writes and applies one entry of this size would wait only for its own write.
    pub(crate) fn can_complete_inline(&self, bytes: usize) -> bool {
        self.node.is_only_member()
            && self.waiting.is_empty()
            && self.changes.is_empty()
            && self.relay.bytes() == 0
            && self.storage.is_idle()
            && !self.state.is_borrowed()
            && self.apply.len() == 0
            && self.space.has_space(&self.storage, bytes)
    }

    /// Whether only an input, a deadline or maintenance can bring more work.
    pub(crate) fn is_idle(&self) -> bool {
        let is_log_idle = !self.storage.has_job() && !self.storage.has_jobs_in_flight();
        let is_log_idle = is_log_idle && !self.has_read() && !self.storage.is_reading();
        let is_apply_idle =
            !self.state.is_borrowed() && !self.has_apply_work() && self.concurrent.is_finished();
        is_log_idle && is_apply_idle && !self.can_install() && self.request().due != Due::Now
    }

    /// Runs when an idle member stops: rejects all pending requests and seals the log.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        self.is_finished = true;
        self.local_reads.permit(false);
        self.reject_callers(RejectReason::Stopped);
        self.deferred.reset(&mut self.outgoing);
        self.flush_messages();
        self.flush_now();
        if self.is_ahead_of_commit() {
            self.storage.flush()?;
            self.report_durable();
            self.handle_ready();
        }
        self.apply_now()?;
        let durable = self.durable_commit();
        self.state.machine().log_durable(durable);
        self.update_status();
        self.status.cells().reads_pending.store(0, Ordering::Relaxed);
        if self.storage.is_idle() {
            self.storage.seal();
            self.storage.flush()?;
        }
        self.publish_log_stats();
        Ok(())
    }

    /// Runs the next batch of the apply stage on this thread.
    pub(crate) fn apply_now(&mut self) -> Result<(), Error> {
        let Some(mut stage) = self.take_apply(None)? else { return Ok(()) };
        stage.run(&mut ());
        self.complete_apply(stage)
    }

    fn update_status(&mut self) {
        let cells = self.status.cells();
        // Update once more after the last follower is gone.
        let has_followers = self.node.is_leader() && !self.node.is_only_member();
        if mem::replace(&mut self.had_followers, has_followers) || has_followers {
            self.status.peers_cell().splice(.., self.node.peers());
            cells.successor.store(self.node.successor().unwrap_or(0), Ordering::Release);
        }
        cells.last_index.store(self.node.last_index(), Ordering::Release);
        set_flag(&cells.is_recovering, self.node.is_recovering());
        set_number(&cells.term, self.node.term());
        set_flag(&cells.expects_leader, self.expects_leader());
        set_number(&cells.leader, self.leadership.leader);
        cells.commit.store(self.node.commit(), Ordering::Release);
        let is_backlog = self.apply.bytes > self.limits.committed_bytes_per_turn;
        set_number(&cells.apply_backlog, if is_backlog { self.apply.len() as u64 } else { 0 });
        cells.proposals_pending.store(self.queue.pending() as u64, Ordering::Relaxed);
        cells.proposals_failed.store(self.failed + self.queue.rejected_count(), Ordering::Relaxed);
        self.queue.set_forwards(!self.node.is_leader());
        self.publish_witness_status();
    }
}
