//! One member at work, without clock and thread: everything gathered goes in (`messages`, `intake`), everything it leads to is done
//! (`execute`).

mod execute;
mod intake;
mod messages;
mod refusals;
mod snapshots;

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mutants::{Mutant, mutated};

use crate::Error;
use crate::boot::Log;
use crate::config::{Config, Limits};
use crate::ledger::Ledger;
use crate::marks::{Mark, Marks};
use crate::membership::MembershipChange;
use crate::node::{Node, NodeConfig};
use crate::packed::{Caller, Packed};
use crate::queue::{Gathered, Queue, Worker};
use crate::reads::LocalReads;
use crate::ready::Output;
use crate::relay::Relay;
use crate::space::{self, Space};
use crate::state_machine::{Leadership, Position, Progress, Refused, StateMachine};
use crate::status::Status;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::waiting_reads::WaitingReads;

/// What the driver should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Wait for something to come in.
    Wait,
    /// There is more to do right now.
    Continue,
}

/// Proposals that the node is about to propose.
struct Staged<T> {
    callers: VecDeque<Caller<T>>,
    bytes: usize,
    /// Of all of them, if another member leads.
    ids: Vec<u64>,
}

pub(crate) struct Turns<S: StateMachine> {
    id: u64,
    limits: Limits,
    space: Space,
    node: Node,
    storage: Storage,
    marks: Marks,
    pub(crate) state: S,
    transport: Box<dyn Transport<S::View>>,
    pub(crate) queue: Arc<Queue<S::Ticket>>,
    pub(crate) local_reads: Arc<LocalReads>,
    pub(crate) status: Status,
    ledger: Ledger<S::Ticket>,
    /// Proposals that came while there was no leader, with the tick of their coming.
    leaderless: VecDeque<(u64, Packed<S::Ticket>)>,
    /// Membership changes wait for the one before.
    changes: VecDeque<(u64, MembershipChange, S::Ticket)>,
    reads: WaitingReads,
    relay: Relay,
    /// Receiver and term of those to be sent once the state is published.
    snapshots: Vec<(u64, u64)>,
    /// The transport has not been told yet.
    members_changed: bool,
    /// As the status was last told.
    had_followers: bool,
    /// Senders whose messages were warned about within the last minute, and the tick.
    warned: BTreeMap<u64, u64>,
    /// Empty between turns.
    staged: Vec<Staged<S::Ticket>>,
    spare_callers: Vec<VecDeque<Caller<S::Ticket>>>,
    leadership: Leadership,
    applied: Position,
    tick: u64,
    /// Ticks after which a caller is told that there is no leader, or that its proposal may have got lost.
    patience: u64,
    /// Ticks of an election timeout, and of a minute.
    election: u64,
    minute: u64,
    /// The last tick at which a leader was known.
    led_until: u64,
    /// The first tick at which a leader without space may hand over again.
    next_handover: u64,
    /// Something was told to the state machine that `end_batch` has to follow.
    dirty: bool,
    /// `end_batch` was called in this turn.
    published: bool,
    /// What the disk turned out to have no room for. It is tried again in every turn, and nothing else is asked of the node before.
    unstored: Option<Output>,
    upkeep_waits: bool,
    /// Nothing is taken until the log has begun anew.
    log_damaged: bool,
    proposals_applied: u64,
    /// Proposals refused here.
    failed: u64,
}

/// etcd's bound on a request: five seconds and two elections.
const PATIENCE: Duration = Duration::from_secs(5);

impl<S: StateMachine> Turns<S> {
    pub(crate) fn new(
        config: &Config,
        log: Log,
        state: S,
        transport: Box<dyn Transport<S::View>>,
    ) -> Result<Turns<S>, Error> {
        let limits = config.limits.clone();
        let identity = log.identity;
        let election = config.election_ticks as u64;
        config.check()?;
        let node_config = NodeConfig {
            id: identity.member_id,
            election_ticks: config.election_ticks,
            seed: config.seed,
            // What the queue lets in is never refused by raft for its size.
            uncommitted_bytes: 2 * (limits.pending_bytes as u64) + (64 << 20),
            committed_bytes: limits.committed_bytes_per_turn,
        };
        let applied = state.applied();
        let replayed = log.replayed();
        let (restored, storage, marks) = log.restore(config, &state)?;
        let mut node = Node::new(&node_config, restored)?;
        if marks.has(Mark::Recovering) {
            node.recover();
        } else if config.advance_election {
            node.advance_election();
        }
        let mut turns = Turns {
            id: identity.member_id,
            space: Space::of_segment(config.wal.segment_bytes),
            node,
            storage,
            marks,
            state,
            transport,
            queue: Arc::new(Queue::new(limits.clone())),
            local_reads: Arc::default(),
            status: Status::default(),
            ledger: Ledger::new(),
            leaderless: VecDeque::new(),
            changes: VecDeque::new(),
            reads: WaitingReads::default(),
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
            patience: config.ticks_in(PATIENCE) + 2 * election,
            election,
            minute: config.ticks_in(Duration::from_secs(60)),
            led_until: 0,
            next_handover: 0,
            published: false,
            dirty: false,
            unstored: None,
            upkeep_waits: false,
            log_damaged: false,
            proposals_applied: replayed,
            failed: 0,
            limits,
        };
        turns.node.trim(&turns.limits);
        turns.transport.members(&turns.node.membership().members());
        let cells = turns.status.cells();
        cells.member_id.store(identity.member_id, Ordering::Relaxed);
        cells.cluster_id.store(identity.cluster_id, Ordering::Relaxed);
        let is_learner = turns.node.membership().learners.contains(&identity.member_id);
        cells.is_learner.store(is_learner, Ordering::Release);
        turns.tell_status();
        *turns.status.wal_cell() = Some(turns.storage.stats());
        Ok(turns)
    }

    fn carry(&mut self, gathered: &mut Gathered<S::Ticket>) -> Result<(), Error> {
        self.receive(&mut gathered.inbox)?;
        // It may have lost the lead while its disk hung, and raft would pass the wish on to its successor.
        if let Some(to) = gathered.transfer_to.take().filter(|_| self.node.is_leader()) {
            self.node.transfer_leader(to);
        }
        self.reads.add(gathered.reads.drain(..), self.tick, self.limits.pending);
        gathered.spare_callers.append(&mut self.spare_callers);
        let tick = self.tick;
        self.changes.extend(gathered.changes.drain(..).map(|(change, ticket)| (tick, change, ticket)));
        self.node.campaign_if_alone();
        self.propose(gathered.proposals.drain(..))?;
        self.reads.begin(&mut self.node);
        self.work()?;
        if !self.is_ahead_of_log() {
            self.publish();
            self.send_snapshots();
        }
        if self.node.recovered_at(self.applied) {
            self.marks.clear(|mark| mark == Mark::Recovering)?;
            tracing::info!(
                index = self.applied.index,
                "this member has all that it had acknowledged, and takes part again"
            );
        }
        Ok(())
    }

    fn conclude(&mut self) -> Next {
        self.tell_status();
        self.published = false;
        let more = (self.upkeep_waits && !self.is_ahead_of_log()) || !self.is_settled();
        if more { Next::Continue } else { Next::Wait }
    }

    /// Whether something was applied while it was written, and then there was no room for it: nobody may see it yet.
    fn is_ahead_of_log(&self) -> bool {
        self.unstored.is_some() && self.applied.index > self.storage.last_index()
    }

    /// Whether something that could not be begun in this turn can be begun now.
    fn can_go_on(&self) -> bool {
        (!self.leaderless.is_empty() && self.node.takes_proposals())
            || (self.reads.want_round() && self.leadership.leader != 0)
            || self.can_relay()
            || self.can_change()
            || self.node.could_campaign_alone()
    }

    fn on_tick(&mut self) -> Result<(), Error> {
        self.tick += 1;
        self.node.tick();
        self.storage.tick()?;
        self.note_space();
        *self.status.wal_cell() = Some(self.storage.stats());
        self.expire();
        self.warned.retain(|_, since| self.tick - *since < self.minute);
        self.hand_over_without_space();
        Ok(())
    }

    /// A leader whose log takes nothing holds up the whole cluster, a follower only itself.
    fn hand_over_without_space(&mut self) {
        if self.queue.is_tight()
            && self.tick >= self.next_handover
            && let Some(successor) = self.node.successor()
        {
            tracing::warn!(
                to = format_args!("{successor:x}"),
                "handing over leadership: the log has no space"
            );
            self.next_handover = self.tick + self.minute;
            self.node.transfer_leader(successor);
        }
    }

    fn maintain(&mut self) -> Result<(), Error> {
        let maintenance = self.state.maintain();
        self.upkeep_waits = maintenance.again_soon;
        self.log_damaged = maintenance.log_damaged;
        if maintenance.short_of_space {
            self.storage.rest();
        }
        if mutated(Mutant::LogReleasedEarly) {
            self.storage.release_before(self.applied.index + 1)?;
        }
        if let Some(index) = maintenance.release_before {
            self.storage.release_before(index.min(self.applied.index + 1))?;
            if self.log_damaged && index > self.applied.index {
                self.renew_log()?;
            }
        }
        self.node.trim(&self.limits);
        Ok(())
    }

    /// All that is applied is in the stored state; the rest is written again from memory. Without space for a segment, or with
    /// more of a rest than one holds, the next turn tries again.
    fn renew_log(&mut self) -> Result<(), Error> {
        let rest = self.storage.last_index() - self.applied.index;
        let renewed = if rest == 0 {
            self.storage.release_all()?
        } else if self.unstored.is_some() || self.node.has_ready() {
            false
        } else {
            let entries = self.node.entries_again(self.applied.index + 1, rest as usize);
            match self.storage.begin_anew(self.applied, entries, self.node.hard_state()) {
                Err(Error::Wal(wal::Error::NoSegment { .. } | wal::Error::TooLarge { .. })) => false,
                written => written.map(|()| true)?,
            }
        };
        if renewed {
            self.log_damaged = false;
            self.state.log_renewed();
        }
        Ok(())
    }

    fn tell_status(&mut self) {
        let cells = self.status.cells();
        // Once more after the last of them has left.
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
        cells.proposals_failed.store(self.failed + self.queue.turned_away(), Ordering::Relaxed);
        cells.reads_pending.store(self.reads.len() as u64, Ordering::Relaxed);
    }
}

impl<S: StateMachine> Worker<S::Ticket> for Turns<S> {
    fn turn(&mut self, gathered: &mut Gathered<S::Ticket>, ticked: bool) -> Result<Next, Error> {
        if ticked {
            self.on_tick()?;
        }
        self.carry(gathered)?;
        // Which makes visible what was applied, and stores it.
        if (ticked || self.published || self.upkeep_waits) && !self.is_ahead_of_log() {
            self.maintain()?;
        }
        Ok(self.conclude())
    }

    fn turn_alone(&mut self, gathered: &mut Gathered<S::Ticket>) -> Result<Next, Error> {
        self.carry(gathered)?;
        self.status.cells().turns_by_callers.fetch_add(1, Ordering::Relaxed);
        Ok(self.conclude())
    }

    fn may_turn_alone(&self, bytes: usize) -> bool {
        // What peers are sent leaves on the driver's thread. What waits for a leader or for its turn would go to the log
        // as well.
        self.node.is_alone()
            && self.leaderless.is_empty()
            && self.changes.is_empty()
            && self.relay.bytes() == 0
            && self.unstored.is_none()
            && self.space.has_room(&self.storage, space::held(&self.node), bytes)
    }

    fn is_settled(&self) -> bool {
        self.unstored.is_some() || (!self.node.has_ready() && !self.can_go_on())
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.local_reads.permit(false);
        self.give_up_all(Refused::Stopped);
        for (_, packed) in mem::take(&mut self.leaderless) {
            self.refuse_packed(packed, Refused::Stopped);
        }
        for (_, change, ticket) in mem::take(&mut self.changes) {
            self.refuse_one(ticket, change.context.len(), Refused::Stopped);
        }
        if self.is_ahead_of_log()
            && let Some(output) = self.unstored.take()
        {
            self.storage.persist(output.persist)?;
        }
        if self.dirty {
            let progress =
                Progress { commit: self.node.commit(), applied: self.applied.index, term: self.node.term() };
            self.state.end_batch(progress);
            self.dirty = false;
        }
        self.reads.refuse_all(Refused::Stopped);
        self.tell_status();
        self.storage.seal()?;
        *self.status.wal_cell() = Some(self.storage.stats());
        Ok(())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }

    fn fail(&mut self, error: &Error) {
        self.local_reads.permit(false);
        tracing::error!(%error, "storage failed; this member stops");
        self.state.failed(error);
    }
}
