//! The deterministic core of a member, without a clock or a thread.
//!
//! [`RaftCore`] consists of parts that own their state. Its own methods are the decisions that need several parts. One
//! step takes peer messages (`messages`), proposes (`propose`, `forward`), starts a ReadIndex request,
//! handles the node's outputs (`persist`), and checks the `invariants`. It leaves jobs for the log (`persist`,
//! `catch_up`) and the state machine (`apply`, `snapshots`), whose results come back before a later step.
//!
//! The core assumes that one thread at a time calls it. A step waits for no disk, except to write or remove a marker
//! file. A crash at any point is harmless, because what must be durable first waits for its job: votes and
//! acknowledgments in `outgoing`, and responses to callers in `apply`. The crate's front page lists these invariants.

mod apply;
mod catch_up;
mod deferred;
mod divergence;
mod forward;
mod idle;
mod invariants;
mod lag;
mod leader_transfer;
mod messages;
mod outgoing;
mod persist;
mod proposals;
mod propose;
mod quorum_space;
mod reject;
mod resend;
mod snapshots;
mod state;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use entries::{
    Config, Entry, Error, Identity, Limits, Log, MarkerFile, Markers, Position, RejectReason,
    ReplicatedState, Status, set_flag, set_number,
};

use self::apply::ApplyQueue;
use self::catch_up::CatchUp;
use self::divergence::OwnHistory;
use self::forward::Relay;
use self::idle::IdleTimer;
use self::invariants::LogRules;
use self::lag::LagTracker;
use self::leader_transfer::TransferTimers;
use self::messages::Incoming;
use self::outgoing::Outgoing;
use self::proposals::Proposals;
use self::quorum_space::QuorumSpace;
use self::resend::KnownLeader;
use self::state::State;
use crate::clock::{Clock, Due};
use crate::node::{Node, NodeConfig};
use crate::policy::WritePolicy;
use crate::preparation::ConcurrentJobs;
use crate::queue::{Inputs, Queue};
use crate::read_index::LocalReads;
use crate::read_index::pending::PendingReads;
use crate::startup;
use crate::storage::Storage;
use crate::storage::space::SpaceBudget;
use crate::transport::Transport;
use crate::witness::WitnessStatus;

/// Raft rejects proposals beyond twice `Limits::pending_bytes` plus this. That is so much that it never rejects what the
/// queue has accepted.
const UNCOMMITTED_MARGIN_BYTES: u64 = 64 << 20;

/// Election timeouts without a leader, after which the proposals in flight are rejected.
const LEADERLESS_ELECTIONS: u64 = 2;
/// Election timeouts for which a proposal that a peer has forwarded may wait here.
const RELAY_ELECTIONS: u64 = 2;

/// Why raft steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepCause {
    /// A heartbeat interval has passed.
    Tick,
    /// An input has come, a job has ended, or a deadline has passed.
    Event,
}

pub(crate) struct RaftCore<S: ReplicatedState> {
    id: u64,
    is_replica: bool,
    pub(crate) policy: WritePolicy,
    limits: Limits,
    clock: Clock,
    pub(crate) shutdown: Shutdown,
    idle: IdleTimer,

    // Requests.
    pub(crate) queue: Arc<Queue<S::Ticket>>,
    proposals: Proposals<S>,
    relay: Relay,
    reads: PendingReads,
    pub(crate) local_reads: Arc<LocalReads>,

    // Raft and the peers.
    node: Node,
    leader: KnownLeader,
    pub(crate) incoming: Incoming<S::Received>,
    pub(crate) outgoing: Outgoing<S::View>,
    transfers: TransferTimers,
    lag: LagTracker,
    /// `None` if followers are served only from memory.
    catch_up: Option<CatchUp>,

    // The log.
    pub(crate) storage: Storage,
    log_rules: LogRules,
    markers: Markers,
    space: SpaceBudget,
    quorum_space: QuorumSpace,
    /// In this step, an admission to the log has to wait for the log's next job.
    awaits_log: bool,
    /// No entries are accepted until the log has restarted.
    log_corrupt: bool,

    // The state machine.
    pub(crate) state: State<S>,
    apply: ApplyQueue,
    pub(crate) concurrent: ConcurrentJobs,

    // The status, and what its last update has seen.
    pub(crate) status: Status,
    had_followers: bool,
    witness_status: WitnessStatus,
}

#[derive(Default)]
pub(crate) struct Shutdown {
    /// The member was removed from its cluster.
    is_removed: bool,
    /// It has begun to stop, and still serves its last requests.
    will_stop: bool,
    /// No further input comes, and no maintenance runs.
    pub(crate) is_stopping: bool,
    is_finished: bool,
}

impl Shutdown {
    fn has_begun(&self) -> bool {
        self.is_removed || self.will_stop || self.is_stopping
    }
}

impl<S: ReplicatedState> RaftCore<S> {
    pub(crate) fn new(
        config: &Config,
        log: Log,
        state: S,
        transport: Box<dyn Transport<S::View>>,
    ) -> Result<RaftCore<S>, Error> {
        let limits = config.limits.clone();
        let replayed = log.replayed;
        let identity = log.identity;
        let is_replica = log.is_replica;
        config.check()?;

        let node_config = NodeConfig {
            id: identity.member_id,
            election_ticks: config.election_ticks,
            seed: config.seed,
            uncommitted_bytes: 2 * (limits.pending_bytes as u64) + UNCOMMITTED_MARGIN_BYTES,
            committed_bytes: limits.committed_bytes_per_turn,
        };
        let applied = state.last_applied();
        let (restored, storage, markers, known_commit) = startup::restore(log, config, &state)?;
        markers.check_diverged(config)?;
        let last = restored.entries.last().map_or(restored.before, Entry::position);
        let log_rules = LogRules::new(restored.hard_state, last);
        let mut node = Node::new(&node_config, restored)?;
        node.set_ticks_per_second(config.ticks_in(Duration::from_secs(1)));
        if markers.has(MarkerFile::Recovering) {
            node.recover();
        } else if config.advance_election {
            node.advance_election();
        }

        let queue = Arc::new(Queue::new(limits.clone()));
        let status = Status::default();
        let state = State::new(state, known_commit, Arc::clone(&queue), status.clone());
        let concurrent_work = if state.is_detached() { state.concurrent_work() } else { None };
        let concurrent = ConcurrentJobs::new(concurrent_work);
        let mut core = RaftCore {
            id: identity.member_id,
            is_replica,
            space: SpaceBudget::new(config.wal.segment_bytes, config.election_ticks as u64),
            quorum_space: QuorumSpace::default(),
            lag: LagTracker::default(),
            idle: IdleTimer::new(config.tick),
            catch_up: transport.disk_catch_up().map(|limits| CatchUp::new(limits, config)),
            transfers: TransferTimers::default(),
            node,
            storage,
            log_rules,
            markers,
            state,
            apply: ApplyQueue::new(applied),
            concurrent,
            incoming: Incoming::new(status.clone()),
            outgoing: Outgoing::new(transport),
            queue,
            local_reads: Arc::default(),
            status,
            proposals: Proposals::new(),
            reads: PendingReads::default(),
            relay: Relay::default(),
            leader: KnownLeader::default(),
            awaits_log: false,
            log_corrupt: false,
            had_followers: false,
            witness_status: WitnessStatus::default(),
            clock: Clock::new(config),
            shutdown: Shutdown::default(),
            policy: WritePolicy::ManyCores,
            limits,
        };

        core.release_unneeded_log()?;
        core.node.trim(&core.limits);
        core.outgoing.report_members(&core.node);
        core.publish_initial_status(identity, applied, replayed);
        Ok(core)
    }

    fn publish_initial_status(&mut self, identity: Identity, applied: Position, replayed: u64) {
        let cells = self.status.cells();
        cells.member_id.store(identity.member_id, Ordering::Relaxed);
        cells.cluster_id.store(identity.cluster_id, Ordering::Relaxed);
        let is_learner = self.node.membership().learners.contains(&identity.member_id);
        cells.is_learner.store(is_learner, Ordering::Release);
        cells.last_index_at_start.store(self.node.last_index(), Ordering::Relaxed);
        cells.proposals_applied.store(replayed, Ordering::Relaxed);
        cells.applied_term.store(applied.term, Ordering::Release);
        cells.applied.store(applied.index, Ordering::Release);
        self.update_status();
        self.publish_log_stats();
    }

    /// Handles all inputs and the results of completed jobs. `now` is the time since the start.
    pub(crate) fn step(
        &mut self,
        inputs: &mut Inputs<S::Ticket>,
        now: Duration,
        cause: StepCause,
    ) -> Result<(), Error> {
        #[cfg(test)]
        self.status.cells().steps.fetch_add(1, Ordering::Relaxed);

        // 1. Time. A write that has found no space is retried only after a tick or an input. The end of that write causes
        // a step too, so a retry in every step would never pause.
        self.clock.now = now;
        if cause == StepCause::Tick {
            self.on_tick()?;
        }
        if cause == StepCause::Tick || !inputs.is_empty() {
            self.storage.retry();
        }
        self.awaits_log = false;

        // 2. Inputs. The messages of peers come first, because they may change the leader to which the requests go.
        self.receive(&mut inputs.inbox)?;
        self.accept_requests(inputs);

        // 3. New entries. The only voter wins its election at once, so it can append the proposals in the same step.
        self.node.campaign_if_sole_voter();
        if self.storage.is_blocked() {
            self.node.commit_earlier_terms();
        }
        self.propose();
        // Reads wait for announced entries, and those may never commit while disks are full.
        if !self.quorum_space.has_full_followers() {
            self.node.announce(|member| self.outgoing.distances.is_distant(member));
        }

        // 4. Outputs. They are taken only now, so that all of the above shares its writes and its messages.
        self.handle_ready();

        // 5. Reads. The outputs have reported any new leader and ended earlier requests, so interrupted reads join the
        // next request. That request has outputs of its own.
        self.leader.repeat_reads(&mut self.reads, self.node.commit(), &self.clock);
        if self.read_index_due() == Due::Now {
            self.node.read_index(self.reads.start_request(now));
            self.handle_ready();
        }

        // 6. Messages. The transport gets all those of the step in one call.
        self.flush_messages();
        self.ask_witness();

        // 7. Progress. The status comes first, so that the readers that `report_applied` wakes see the new one.
        self.update_status();
        self.report_applied();
        self.send_snapshots();
        self.storage.forget_reservations();
        self.end_recovery_if_complete()?;
        self.status.cells().reads_pending.store(self.reads.len() as u64, Ordering::Relaxed);
        // Ticks publish the log's counters, but an idle member is about to skip them.
        if self.idle_ticks() > 0 {
            self.publish_log_stats();
        }

        self.assert_invariants(inputs);
        self.check_safety()
    }

    /// The marker is removed only when the recovered entries are durable in this member's own log. Otherwise the member
    /// could lose them in a crash, and vote without them.
    fn end_recovery_if_complete(&mut self) -> Result<(), Error> {
        let published = self.apply.published;
        if published.index <= self.node.durable_index() && self.node.recovered_at(published) {
            self.markers.clear(|marker| marker == MarkerFile::Recovering)?;
            self.status.cells().is_recovering.store(false, Ordering::Release);
            tracing::info!(index = published.index, "recovered all acknowledged entries; voting again");
        }
        Ok(())
    }

    fn accept_requests(&mut self, inputs: &mut Inputs<S::Ticket>) {
        if let Some(to) = inputs.transfer_to.take() {
            self.transfer_leader(to);
        }
        self.reads.add(inputs.reads.drain(..), self.clock.tick, self.limits.pending);
        self.proposals.accept(inputs, self.clock.tick);
        self.shutdown.is_removed |= mem::take(&mut inputs.is_removed);
        self.shutdown.will_stop |= mem::take(&mut inputs.will_stop);
        self.apply.needs_maintenance |= mem::take(&mut inputs.wants_maintenance);
        if let Some(why) = self.unavailable() {
            self.reject_callers(why);
        }
        if !inputs.canceled.is_empty() {
            self.proposals.cancel(inputs.canceled.drain(..), &self.state);
        }
    }

    /// Why no proposal or read can complete on this member, if that is so.
    fn unavailable(&self) -> Option<RejectReason> {
        if self.shutdown.is_removed {
            Some(RejectReason::Stopped)
        } else if self.lag.is_lagging {
            Some(RejectReason::NoLeader)
        } else {
            None
        }
    }

    fn reject_callers(&mut self, why: RejectReason) {
        self.proposals.reject_callers(why);
        self.reads.reject_all(why);
    }

    fn on_tick(&mut self) -> Result<(), Error> {
        self.clock.tick += 1;
        self.node.tick();
        self.storage.tick();
        self.space.tick();
        self.outgoing.deferred.tick();
        self.outgoing.distances.tick(|member| self.node.membership().voters.contains(&member));

        self.maintain_unless_idle()?;
        self.apply.needs_trim = true;
        self.update_space_state();
        self.lag.measure(&self.node, &self.storage, &self.apply, &self.clock);
        self.lag.publish(&self.status, self.apply.published.index, self.own_room());
        self.publish_log_stats();

        self.expire_requests();
        self.incoming.tick(&self.clock);

        self.transfer_if_stalled();
        self.transfer_if_unwritable();
        self.step_down_if_commit_is_blocked();
        Ok(())
    }

    /// Rejects requests that have waited too long, or for a leader that is gone.
    fn expire_requests(&mut self) {
        let clock = &self.clock;
        self.proposals.retry_without_room(clock.tick);
        self.proposals.purge_canceled(&self.state);
        self.reads.expire(clock.tick.saturating_sub(clock.request_timeout));
        self.relay.expire(clock.tick.saturating_sub(RELAY_ELECTIONS * clock.election_ticks));
        let leaderless_ticks = self.leader.tick(clock);
        if leaderless_ticks > LEADERLESS_ELECTIONS * clock.election_ticks {
            self.proposals.reject_in_flight(RejectReason::LeaderChanged);
        }
        self.proposals.expire(clock, self.apply.published.term, self.accepts_proposals());
    }

    fn history(&self) -> OwnHistory<'_> {
        OwnHistory { node: &self.node, state: self.state.inspect(), markers: &self.markers }
    }

    pub(crate) fn is_only_member(&self) -> bool {
        self.node.is_only_member()
    }

    /// Whether a caller that writes and applies one entry of this size would wait only for its own write.
    pub(crate) fn can_complete_inline(&self, bytes: usize) -> bool {
        self.node.is_only_member()
            && self.proposals.waiting.is_empty()
            && self.proposals.changes.is_empty()
            && self.relay.bytes() == 0
            && self.storage.is_idle()
            && !self.state.is_borrowed()
            && self.apply.len() == 0
            && self.space.has_space(&self.storage, bytes)
    }

    /// Whether only an input, a deadline or maintenance can bring more work.
    pub(crate) fn is_idle(&self) -> bool {
        let is_writing = self.storage.has_job() || self.storage.has_jobs_in_flight();
        let is_reading = self.has_read() || self.storage.is_reading();
        let is_applying = self.state.is_borrowed() || self.has_apply_work();
        !is_writing && !is_reading && !is_applying && !self.can_install() && self.request().due != Due::Now
    }

    /// Runs when an idle member stops: rejects all pending requests and seals the log.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        self.shutdown.is_finished = true;
        self.local_reads.forbid();
        self.reject_callers(RejectReason::Stopped);
        self.outgoing.release_deferred();
        self.flush_messages();
        self.outgoing.flush_now();

        // Entries that were applied early can be published only when they are durable.
        if self.is_ahead_of_commit() {
            self.storage.flush()?;
            self.report_durable();
            self.handle_ready();
        }
        // This batch also delivers the rejections.
        self.apply_now(None)?;
        let durable = self.durable_commit();
        self.state.machine().log_durable(durable);
        self.update_status();
        self.status.cells().reads_pending.store(0, Ordering::Relaxed);

        if self.storage.is_idle() {
            self.storage.seal();
            self.storage.flush()?;
        }
        if self.storage.is_sealed() {
            self.state.known_commit().remove();
        }
        self.publish_log_stats();
        Ok(())
    }

    /// Like `take_apply`, and runs the batch on this thread.
    fn apply_now(&mut self, only_up_to: Option<u64>) -> Result<(), Error> {
        let Some(mut stage) = self.take_apply(only_up_to)? else { return Ok(()) };
        stage.run(&mut ());
        self.complete_apply(stage)
    }

    fn publish_log_stats(&self) {
        if let Some(stats) = self.storage.stats() {
            *self.status.wal_cell() = Some(stats);
        }
    }

    fn update_status(&mut self) {
        self.update_peers_status();

        let cells = self.status.cells();
        cells.last_index.store(self.node.last_index(), Ordering::Release);
        set_flag(&cells.is_recovering, self.node.is_recovering());
        set_number(&cells.term, self.node.term());
        set_flag(&cells.expects_leader, self.leader.is_expected(&self.clock));
        set_number(&cells.leader, self.leader.current.leader);
        cells.commit.store(self.node.commit(), Ordering::Release);

        let is_backlog = self.apply.bytes > self.limits.committed_bytes_per_turn;
        set_number(&cells.apply_backlog, if is_backlog { self.apply.len() as u64 } else { 0 });
        cells.proposals_pending.store(self.queue.pending() as u64, Ordering::Relaxed);
        cells.proposals_failed.store(self.proposals.failed + self.queue.rejected_count(), Ordering::Relaxed);
        set_number(&cells.proposals_resent, self.proposals.resent);
        self.queue.set_forwards(!self.node.is_leader());

        self.update_witness_status();
    }

    fn update_peers_status(&mut self) {
        let has_followers = self.node.is_leader() && !self.node.is_only_member();
        // One more update after the last follower is gone empties the list.
        if has_followers || self.had_followers {
            self.status.peers_cell().splice(.., self.node.peers());
            self.status.cells().successor.store(self.node.successor().unwrap_or(0), Ordering::Release);
        }
        self.had_followers = has_followers;
    }

    fn update_witness_status(&mut self) {
        let had_witness = self.witness_status.witness != 0;
        if !self.node.has_witness() && !had_witness {
            return;
        }
        let status = self.node.witness_status();
        if status != self.witness_status {
            self.witness_status = status;
            *self.status.witness_cell() = status;
        }
    }
}
