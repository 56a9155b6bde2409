//! The deterministic core of a member, without a clock or a thread.
//!
//! One iteration steps peer messages (`messages`, `snapshots`), proposes (`propose`, `forward`), starts a ReadIndex
//! request, handles the node's outputs (`persist`, `apply`), and runs maintenance. `reject` fails requests that cannot
//! complete, `lag` all requests of a member that cannot keep up, and `cancel` those whose callers have left.

mod apply;
mod cancel;
mod forward;
mod lag;
mod leader_transfer;
mod messages;
mod persist;
mod propose;
mod quorum_space;
mod reject;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use mutants::fault;

use self::lag::LagTracker;
use self::leader_transfer::TransferTimers;
use self::quorum_space::QuorumSpace;
use crate::config::{Config, Limits};
use crate::entry::Position;
use crate::error::Error;
use crate::membership::MembershipChange;
use crate::node::ready::Output;
use crate::node::{Node, NodeConfig};
use crate::proposals::batch::{Caller, ProposalBatch};
use crate::proposals::pending::PendingProposals;
use crate::proposals::relay::Relay;
use crate::queue::peer_inbox::SnapshotSlot;
use crate::queue::{Inputs, Next, Queue, Worker};
use crate::read_index::gate::LocalReads;
use crate::read_index::pending::PendingReads;
use crate::startup::Log;
use crate::state_machine::{Leadership, Progress, RejectReason, ReplicatedState};
use crate::status::Status;
use crate::storage::Storage;
use crate::storage::markers::{Marker, Markers};
use crate::storage::space::{self, SpaceBudget};
use crate::transport::Transport;

/// The callers of proposals that are staged in the node.
struct Staged<T> {
    callers: VecDeque<Caller<T>>,
    bytes: usize,
    /// Their request IDs, if they will be forwarded.
    ids: Vec<u64>,
}

pub(crate) struct RaftCore<S: ReplicatedState> {
    id: u64,
    limits: Limits,
    space: SpaceBudget,
    quorum_space: QuorumSpace,
    lag: LagTracker,
    transfers: TransferTimers,
    node: Node,
    storage: Storage,
    markers: Markers,
    pub(crate) state: S,
    transport: Box<dyn Transport<S::View>>,
    pub(crate) queue: Arc<Queue<S::Ticket>>,
    pub(crate) local_reads: Arc<LocalReads>,
    pub(crate) received_snapshot: Arc<SnapshotSlot<S::Received>>,
    pub(crate) status: Status,
    /// Returns the state machine to the driver, which holds this core only as a `dyn Worker`.
    pub(crate) state_sender: Option<mpsc::Sender<S>>,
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
    /// Senders logged at warning level in the last minute, with the tick.
    warned: BTreeMap<u64, u64>,
    /// Empty between iterations.
    staged: Vec<Staged<S::Ticket>>,
    spare_callers: Vec<VecDeque<Caller<S::Ticket>>>,
    leadership: Leadership,
    applied: Position,
    tick: u64,
    /// Ticks until a proposal without a leader, or a forwarded one, is rejected.
    request_timeout: u64,
    election_ticks: u64,
    minute_ticks: u64,
    /// The last tick at which a leader was known.
    last_leader_tick: u64,
    /// The state machine has changes or rejections that need `publish_batch`.
    dirty: bool,
    /// `publish_batch` was called in this iteration.
    published: bool,
    /// An output whose write found no space. Every iteration retries it before it takes another output.
    blocked_output: Option<Output>,
    maintenance_pending: bool,
    /// No entries are accepted until the log has restarted.
    log_corrupt: bool,
    proposals_applied: u64,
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
        transport: Box<dyn Transport<S::View>>,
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
        let mut node = Node::new(&node_config, restored)?;
        if markers.has(Marker::Recovering) {
            node.recover();
        } else if config.advance_election {
            node.advance_election();
        }
        let mut core = RaftCore {
            id: identity.member_id,
            space: SpaceBudget::new(config.wal.segment_bytes, election_ticks),
            quorum_space: QuorumSpace::default(),
            lag: LagTracker::default(),
            transfers: TransferTimers::default(),
            node,
            storage,
            markers,
            state,
            transport,
            queue: Arc::new(Queue::new(limits.clone())),
            local_reads: Arc::default(),
            received_snapshot: Arc::new(SnapshotSlot(Mutex::new(None))),
            status: Status::default(),
            state_sender: None,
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
            relay: Relay::default(),
            snapshots: Vec::new(),
            members_changed: false,
            had_followers: false,
            warned: BTreeMap::new(),
            tick: 0,
            request_timeout: config.ticks_in(REQUEST_TIMEOUT) + 2 * election_ticks,
            election_ticks,
            minute_ticks: config.ticks_in(Duration::from_secs(60)),
            last_leader_tick: 0,
            published: false,
            dirty: false,
            blocked_output: None,
            maintenance_pending: false,
            log_corrupt: false,
            proposals_applied: replayed,
            failed: 0,
            limits,
        };
        core.node.trim(&core.limits);
        core.transport.members(&core.node.membership().members());
        let cells = core.status.cells();
        cells.member_id.store(identity.member_id, Ordering::Relaxed);
        cells.cluster_id.store(identity.cluster_id, Ordering::Relaxed);
        let is_learner = core.node.membership().learners.contains(&identity.member_id);
        cells.is_learner.store(is_learner, Ordering::Release);
        core.update_status();
        *core.status.wal_cell() = Some(core.storage.stats());
        Ok(core)
    }

    fn handle_inputs(&mut self, inputs: &mut Inputs<S::Ticket>) -> Result<(), Error> {
        self.receive(&mut inputs.inbox)?;
        if let Some(to) = inputs.transfer_to.take() {
            self.transfer_leader(to);
        }
        self.reads.add(inputs.reads.drain(..), self.tick, self.limits.pending);
        inputs.spare_callers.append(&mut self.spare_callers);
        let tick = self.tick;
        self.changes.extend(inputs.changes.drain(..).map(|(change, ticket)| (tick, change, ticket)));
        self.node.campaign_if_alone();
        self.is_removed |= mem::take(&mut inputs.is_removed);
        if let Some(why) = self.unavailable() {
            self.waiting.extend(inputs.proposals.drain(..).map(|batch| (tick, batch)));
            self.reject_callers(why);
        }
        self.propose(inputs)?;
        if self.reads.needs_request() && self.node.leadership().leader != 0 {
            self.node.read_index(self.reads.start_request());
        }
        self.handle_ready()?;
        if !self.is_ahead_of_log() {
            self.publish();
            self.send_snapshots();
        }
        if self.node.recovered_at(self.applied) {
            self.markers.clear(|marker| marker == Marker::Recovering)?;
            tracing::info!(index = self.applied.index, "recovered all acknowledged entries; voting again");
        }
        Ok(())
    }

    fn end_iteration(&mut self) -> Next {
        self.update_status();
        self.published = false;
        let more = (self.maintenance_pending && !self.is_ahead_of_log()) || !self.is_idle();
        if more { Next::Continue } else { Next::Wait }
    }

    /// Whether entries were applied early and their write then found no space. They must not be visible yet.
    fn is_ahead_of_log(&self) -> bool {
        self.blocked_output.is_some() && self.applied.index > self.storage.last_index()
    }

    /// Whether work that was blocked in this iteration can start now.
    fn can_make_progress(&self) -> bool {
        (!self.waiting.is_empty() && self.accepts_proposals())
            || (self.reads.needs_request() && self.leadership.leader != 0)
            || self.can_relay()
            || self.can_propose_conf_change()
            || self.node.could_campaign_alone()
    }

    fn on_tick(&mut self) -> Result<(), Error> {
        self.tick += 1;
        self.node.tick();
        self.storage.tick()?;
        self.space.tick();
        self.update_space_state();
        self.measure_lag();
        *self.status.wal_cell() = Some(self.storage.stats());
        self.retry_without_room();
        self.purge_canceled();
        self.expire();
        self.warned.retain(|_, since| self.tick - *since < self.minute_ticks);
        self.transfer_if_unwritable();
        self.step_down_if_commit_is_blocked();
        Ok(())
    }

    fn maintain(&mut self) -> Result<(), Error> {
        let maintenance = self.state.run_maintenance();
        self.maintenance_pending = maintenance.again_soon;
        self.log_corrupt = maintenance.log_damaged;
        if maintenance.short_of_space {
            self.storage.release_spares();
        }
        fault!(Mutant::LogReleasedEarly, self.storage.release_before(self.applied.index + 1)?);
        if let Some(index) = maintenance.release_before {
            self.storage.release_before(index.min(self.applied.index + 1))?;
            if self.log_corrupt && index > self.applied.index {
                self.restart_log()?;
            }
        }
        self.node.trim(&self.limits);
        Ok(())
    }

    /// Restarts a corrupt log. Applied entries are in the stored state, and the others are rewritten from memory. If
    /// there is no space, the next iteration retries.
    fn restart_log(&mut self) -> Result<(), Error> {
        let rest = self.storage.last_index() - self.applied.index;
        let restarted = if rest == 0 {
            self.storage.release_all()?
        } else if self.blocked_output.is_some() || self.node.has_ready() {
            false
        } else {
            let entries = self.node.read_entries(self.applied.index + 1, rest as usize);
            match self.storage.begin_anew(self.applied, entries, self.node.hard_state()) {
                Err(Error::Wal(wal::Error::NoSegment { .. } | wal::Error::TooLarge { .. })) => false,
                written => written.map(|()| true)?,
            }
        };
        if restarted {
            self.log_corrupt = false;
            self.state.log_restarted();
        }
        Ok(())
    }

    fn update_status(&mut self) {
        let cells = self.status.cells();
        // Update once more after the last follower is gone.
        let has_followers = self.node.is_leader() && !self.node.is_alone();
        if mem::replace(&mut self.had_followers, has_followers) || has_followers {
            self.status.peers_cell().splice(.., self.node.peers());
            cells.successor.store(self.node.successor().unwrap_or(0), Ordering::Release);
        }
        cells.last_index.store(self.node.last_index(), Ordering::Release);
        cells.is_recovering.store(self.node.is_recovering(), Ordering::Release);
        cells.term.store(self.node.term(), Ordering::Release);
        cells.leader.store(self.leadership.leader, Ordering::Release);
        cells.commit.store(self.node.commit(), Ordering::Release);
        if !self.is_ahead_of_log() {
            cells.applied.store(self.applied.index, Ordering::Release);
            cells.applied_term.store(self.applied.term, Ordering::Release);
        }
        cells.proposals_applied.store(self.proposals_applied, Ordering::Relaxed);
        cells.proposals_pending.store(self.queue.pending() as u64, Ordering::Relaxed);
        cells.proposals_failed.store(self.failed + self.queue.rejected_count(), Ordering::Relaxed);
        cells.reads_pending.store(self.reads.len() as u64, Ordering::Relaxed);
    }
}

impl<S: ReplicatedState> Worker<S::Ticket> for RaftCore<S> {
    fn step(&mut self, inputs: &mut Inputs<S::Ticket>, ticked: bool) -> Result<Next, Error> {
        if ticked {
            self.on_tick()?;
        }
        self.handle_inputs(inputs)?;
        // Maintenance publishes and stores applied entries, so it must wait until they are durable.
        if (ticked || self.published || self.maintenance_pending) && !self.is_ahead_of_log() {
            self.maintain()?;
        }
        Ok(self.end_iteration())
    }

    fn step_inline(&mut self, inputs: &mut Inputs<S::Ticket>) -> Result<Next, Error> {
        self.handle_inputs(inputs)?;
        self.status.cells().inline_iterations.fetch_add(1, Ordering::Relaxed);
        Ok(self.end_iteration())
    }

    fn can_step_inline(&self, bytes: usize) -> bool {
        // Messages to peers are sent only from the driver's thread. Any waiting proposal would also be written.
        self.node.is_alone()
            && self.waiting.is_empty()
            && self.changes.is_empty()
            && self.relay.bytes() == 0
            && self.blocked_output.is_none()
            && self.space.has_space(&self.storage, space::unwritten_cost(&self.node), bytes)
    }

    fn is_idle(&self) -> bool {
        self.blocked_output.is_some() || (!self.node.has_ready() && !self.can_make_progress())
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.local_reads.permit(false);
        self.reject_callers(RejectReason::Stopped);
        if self.is_ahead_of_log()
            && let Some(output) = self.blocked_output.take()
        {
            self.storage.persist(output.persist)?;
        }
        if self.dirty {
            let progress =
                Progress { commit: self.node.commit(), applied: self.applied.index, term: self.node.term() };
            self.state.publish_batch(progress);
            self.dirty = false;
        }
        self.update_status();
        self.storage.seal()?;
        *self.status.wal_cell() = Some(self.storage.stats());
        Ok(())
    }

    fn return_state(self: Box<Self>) {
        if let Some(sender) = self.state_sender {
            sender.send(self.state).expect("the driver holds the receiver");
        }
    }

    fn fail(&mut self, error: &Error) {
        self.local_reads.permit(false);
        tracing::error!(%error, "storage failed; this member stops");
        self.state.storage_failed(error);
    }
}
