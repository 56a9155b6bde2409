//! One member's raft state, without clock, socket, file or thread.
//!
//! Inputs are [`Node::tick`], [`Node::propose`], [`Node::propose_membership`], [`Node::step`] and [`Node::read_index`];
//! [`Node::persisted`] and [`Node::applied`] report completed work. [`Node::ready`] returns the output as plain values.
//!
//! The node is deterministic. raft-rs draws election timeouts from the thread's RNG, so the node replaces them after
//! every input with one drawn from its seed. All access to raft-rs goes through `raft_rs.rs`.

mod announce;
mod append;
mod election;
mod inbound;
mod leader;
mod log;
pub(crate) mod logger;
mod outbound;
mod outbox;
mod raft_rs;
pub(crate) mod ready;
mod recovery;
pub(crate) mod stored;
pub(crate) mod validate;
pub(crate) mod witness;

use std::collections::{BTreeMap, VecDeque};

use base::mutants::fault;
use entries::{
    Entry, EntryKind, Error, HardState, Leadership, LogRange, Membership, MembershipChange, Position,
};

use self::election::{FALLBACK_TICKS, Jitter, LeaderLoss};
use self::leader::{Follower, Retention};
use self::raft_rs::{ProgressState, Raft, StateRole, to_conf_state, to_raft_change};
use self::witness::Witness;
use crate::node::log::{EntryTotals, MemoryLog};
use crate::node::outbox::Outbox;
use crate::node::recovery::Recovery;
use crate::read_index::tracker::ReadIndexTracker;
use crate::transport::Message;

/// Append messages in flight to one follower, as in etcd.
const MAX_INFLIGHT_MESSAGES: usize = 512;

/// The configuration of a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Member ID; never 0.
    pub id: u64,
    /// The election timeout `e` in ticks, at least 2. A follower asks for pre-votes after `e` ticks of silence.
    /// Without a leader, the timeout is drawn from [e, 5e/3).
    pub election_ticks: usize,
    /// Must differ for every start of every member.
    pub seed: u64,
    /// Maximum bytes of uncommitted proposals. Further proposals are rejected.
    pub uncommitted_bytes: u64,
    /// Maximum bytes of committed entries per output. An output has at least one.
    pub committed_bytes: u64,
}

/// The state recovered from storage at startup.
#[derive(Clone, Debug, Default)]
pub struct InitialState {
    /// The position before the first entry.
    pub before: Position,
    /// The entries after `before`.
    pub entries: Vec<Entry>,
    /// The last durable hard state.
    pub hard_state: HardState,
    /// The last entry that the state machine has applied.
    pub applied: Position,
    /// The membership at `applied`.
    pub membership: Membership,
}

impl InitialState {
    /// Rejects a log that has gaps or does not continue the state.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let InitialState { before, ref entries, hard_state, applied, .. } = *self;
        let mut last = before.index;
        for entry in entries {
            last += 1;
            if entry.index != last {
                let why = format!("index {} where {last} was expected", entry.index);
                return Err(Error::Malformed { what: "recovered log", why });
            }
        }

        let term_in_log = |index: u64| match index.checked_sub(before.index + 1) {
            None => before.term,
            Some(offset) => entries[offset as usize].term,
        };
        LogRange { before, last, commit: hard_state.commit }.check_state(applied, term_in_log)
    }
}

/// Where proposals went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Appended to this leader's log from this position on. A proposal is applied if that exact entry is committed.
    Here(Position),
    /// Forwarded to the leader. It may not arrive.
    Forwarded,
}

/// One member's raft state machine, without I/O.
pub struct Node {
    raft: Raft,
    id: u64,
    membership: Membership,
    jitter: Jitter,
    leadership: Leadership,
    leadership_reported: bool,
    /// The term in which this member led at the last output, if it led.
    last_led_term: Option<u64>,
    /// The index of the first entry of the term in which this member last led.
    first_of_term: u64,
    /// The commit index that this member started with.
    initial_commit: u64,
    /// The index of the entry that ends the last forcing, if the log had it at the start.
    forced_at: u64,
    /// A leader sends nothing before this output is durable.
    barrier: u64,
    /// The last output that is durable.
    durable_output: u64,
    reads: ReadIndexTracker,
    outbox: Outbox,
    ticks: u64,
    /// The tick at which leader or term last changed.
    leadership_since: u64,
    /// Empty unless this member leads.
    followers: BTreeMap<u64, Follower>,
    retention: Retention,
    /// Messages to the leader were lost, and none has arrived from it since.
    leader_unreachable: bool,
    loss: Option<LeaderLoss>,
    /// The current leader has sent a notice.
    has_notice: bool,
    /// The highest durable index that the current leader, which may be this member, has announced.
    announced: u64,
    /// Messages that are not raft's, and need not wait for the disk.
    messages: Vec<Message>,
    recovery: Option<Recovery>,
    witness: Witness,
    staged: Vec<Entry>,
    staged_bytes: usize,
    max_uncommitted_bytes: u64,
    /// The outputs with entries that are not durable yet, each with its last entry.
    writes: VecDeque<(u64, Position)>,
    /// The first committed entry that no output has included.
    next_committed: u64,
}

impl Node {
    /// Creates a node from the recovered state.
    pub fn new(config: &NodeConfig, restored: InitialState) -> Result<Node, Error> {
        restored.check()?;
        let InitialState { before, entries, hard_state, applied, membership } = restored;
        // Applied entries were committed, even if the stored commit index lags.
        let hard_state = HardState { commit: hard_state.commit.max(applied.index), ..hard_state };
        let is_forced =
            |entry: &&Entry| entry.is_membership_change() && MembershipChange::is_forced_removal(&entry.data);
        let forced_at = entries.iter().rfind(is_forced).map_or(0, |entry| entry.index.min(hard_state.commit));
        let mut log = MemoryLog::new(before, hard_state, to_conf_state(&membership));
        log.append(entries);
        // These entries come from the disk, so no output must write them again.
        log.take_unwritten();
        log.applied = applied.index;

        let raft = Raft::new(config, log)?;
        let jitter = Jitter::new(config.seed, config.election_ticks);
        let reads = ReadIndexTracker::new(config.id, config.seed);
        let initial_commit = raft.commit();
        let mut node = Node {
            raft,
            id: config.id,
            membership,
            jitter,
            leadership: Leadership::default(),
            leadership_reported: false,
            last_led_term: None,
            first_of_term: 0,
            initial_commit,
            forced_at,
            barrier: 0,
            durable_output: 0,
            reads,
            outbox: Outbox::default(),
            ticks: 0,
            leadership_since: 0,
            followers: BTreeMap::new(),
            retention: Retention::default(),
            leader_unreachable: false,
            loss: None,
            has_notice: false,
            announced: 0,
            messages: Vec::new(),
            recovery: None,
            witness: Witness::new(config.election_ticks as u64),
            staged: Vec::new(),
            staged_bytes: 0,
            max_uncommitted_bytes: config.uncommitted_bytes,
            writes: VecDeque::new(),
            next_committed: applied.index + 1,
        };
        node.update_witness();
        node.after_input();
        Ok(node)
    }

    /// Advances time by one heartbeat interval.
    pub fn tick(&mut self) {
        self.ticks += 1;
        // The only voter wins an election at once, and a leader's log must be durable when it wins.
        let is_durable = self.durable_index() == self.last_index();
        if let Some(recovery) = &mut self.recovery {
            recovery.tick();
        } else if is_durable || self.is_leader() || !self.is_sole_voter() {
            self.raft.tick();
        }
        self.after_input();
        self.tick_election();
        self.reads.tick();
        self.outbox.tick();
        self.tick_followers();
        self.tick_witness();
    }

    /// Advances the election timer by all but two ticks.
    pub(crate) fn advance_election(&mut self) {
        self.raft.advance_election_timer();
    }

    /// Whether a leader can take a proposal now. If not, the caller should keep it waiting.
    pub(crate) fn accepts_proposals(&self) -> bool {
        self.leadership.leader != 0 && !self.leader_unreachable && !self.raft.is_transferring_leadership()
    }

    /// Whether this member should campaign without waiting: it is the only voter and has applied all committed entries.
    pub(crate) fn can_campaign_as_sole_voter(&self) -> bool {
        let caught_up =
            self.raft.applied_index() == self.commit() && self.durable_index() == self.last_index();
        caught_up && !self.is_leader() && self.is_sole_voter() && !self.is_recovering()
    }

    /// Campaigns if `can_campaign_as_sole_voter`.
    pub(crate) fn campaign_if_sole_voter(&mut self) {
        if self.can_campaign_as_sole_voter() {
            let campaigned = self.raft.campaign();
            assert!(campaigned.is_ok(), "raft accepts every local message");
            self.after_input();
        }
    }

    /// Starts a ReadIndex request, which `round` identifies. A later output has its result. There is at most one
    /// result, and none if the leadership is never confirmed or lost.
    pub fn read_index(&mut self, round: u64) {
        self.reads.begin(round, self.commit());
    }

    /// Applies a committed change and returns the new membership. A change that leaves no voter is ignored.
    pub(crate) fn apply_membership(&mut self, change: &MembershipChange) -> &Membership {
        if let Some(raft_change) = to_raft_change(change) {
            match self.raft.apply_conf_change(&raft_change) {
                Ok(membership) => self.membership = membership,
                Err(error) => {
                    tracing::error!(member_id = change.member_id, %error, "membership change has no effect")
                }
            }
            self.update_witness();
            if self.is_leader() && !self.membership.voters.contains(&self.id) {
                // raft-rs would keep leading, and panic at the next commit.
                self.raft.step_down(self.successor());
            }
            self.after_input();
        }
        &self.membership
    }

    /// Current membership.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether this member is the only voter.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.membership.voters == [self.id]
    }

    /// Whether this is a single-member cluster, without learners.
    pub(crate) fn is_only_member(&self) -> bool {
        self.is_sole_voter() && self.membership.learners.is_empty()
    }

    /// Whether this member leads.
    pub fn is_leader(&self) -> bool {
        self.raft.role() == StateRole::Leader
    }

    /// Rule append-in-bound-term: whether this member may take a proposal that is bound to `term`, or to none with 0.
    pub(crate) fn accepts_bound_to(&self, term: u64) -> bool {
        fault!(FailoverFault::IgnoresBoundTerm, return true);
        term == 0 || (self.is_leader() && self.term() == term)
    }

    /// The leader and term known to this member.
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// The current term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        self.raft.hard_state()
    }

    /// Current term.
    pub fn term(&self) -> u64 {
        self.raft.leadership().term
    }

    /// Commit index.
    pub fn commit(&self) -> u64 {
        self.raft.commit()
    }

    /// The commit index at the start. It is durable up to the last held change (`raft_core/apply.rs`).
    pub(crate) fn initial_commit(&self) -> u64 {
        self.initial_commit
    }

    /// Until this entry is applied, the membership has peers that forcing has removed.
    pub(crate) fn forced_at(&self) -> u64 {
        self.forced_at
    }

    /// Index of the last entry, durable or not.
    pub fn last_index(&self) -> u64 {
        self.raft.last_index()
    }

    /// Index up to which the entries in memory are durable.
    pub(crate) fn durable_index(&self) -> u64 {
        self.raft.durable_index()
    }

    /// Whether `applied` has yet to report a committed membership change. Raft does not campaign until then.
    pub(crate) fn has_unapplied_change(&self) -> bool {
        let store = self.raft.store();
        if self.commit() > store.last() {
            // The store does not have all committed entries yet, so any of them may be a change.
            return true;
        }
        let applied = self.raft.applied_index();
        let count = self.commit().saturating_sub(applied);
        store.range(applied + 1, count as usize).any(Entry::is_membership_change)
    }

    /// Whether this leader waits for responses to the heartbeats of a ReadIndex request.
    pub(crate) fn awaits_heartbeats(&self) -> bool {
        self.reads.awaits_heartbeats()
    }

    /// The entries that no output has yet included.
    pub(crate) fn unwritten(&self) -> EntryTotals {
        let in_raft = self.raft.unwritten();
        EntryTotals { count: in_raft.count + self.staged.len(), bytes: in_raft.bytes + self.staged_bytes }
    }

    /// Index of the first entry kept in memory, and the bytes kept.
    pub(crate) fn log_in_memory(&self) -> (u64, u64) {
        let log = self.raft.store();
        (log.first_kept(), log.bytes())
    }

    /// Whether this leader has applied the first entry of its term, and so everything committed earlier.
    pub(crate) fn applied_in_term(&self) -> bool {
        self.is_leader() && self.raft.has_applied_in_term()
    }

    /// Sets the seeded election timeout, and records a change of leader or term.
    fn after_input(&mut self) {
        let leadership = self.raft.leadership();
        let timeout = self.jitter.timeout(leadership.term, self.raft.role() as u8, leadership.leader);
        let delay = if leadership.leader == 0 { 0 } else { FALLBACK_TICKS };
        self.raft.set_election_timeout(timeout + delay);
        if leadership != self.leadership {
            self.on_leadership_change(leadership);
        }
    }

    /// Forgets all that was true only of the previous leader or term.
    fn on_leadership_change(&mut self, leadership: Leadership) {
        logger::leader_changed(self.id, self.leadership.leader, leadership);
        if leadership.is_leader {
            // Raft has just appended the empty entry of the new term.
            self.first_of_term = self.last_index();
        }
        self.leadership = leadership;
        self.leadership_since = self.ticks;
        self.leadership_reported = false;
        self.leader_unreachable = false;
        self.loss = None;
        self.has_notice = false;
        self.announced = 0;
        self.followers.clear();
        self.reads.leadership_changed(leadership);
        self.reset_witness_for_leadership();
    }
}

/// What `raft_core/divergence.rs` needs to know about this member's log.
impl Node {
    /// Whether a log with an entry at this position cannot contain this member's committed entries. Terms never
    /// decrease, so this also works beyond the commit index, and for released entries.
    pub(crate) fn contradicts_committed(&self, at: Position) -> bool {
        if self.contradicts_own_mark(at) {
            return true;
        }
        // The committed entry with a known term that is nearest to the position.
        let nearest = at.index.max(self.raft.first_index() - 1).min(self.commit());
        let Some(own_term) = self.raft.term_at(nearest) else { return false };
        let is_too_high = at.index <= nearest && at.term > own_term;
        let is_too_low = at.index >= nearest && at.term < own_term;
        is_too_high || is_too_low
    }

    /// The proposal at exactly this position, if it is in memory or has been read for a follower.
    pub(crate) fn proposal_at(&self, at: Position) -> Option<&[u8]> {
        let log = self.raft.store();
        let is_kept = (log.first_kept()..=log.last()).contains(&at.index);
        let entry =
            if is_kept { log.range(at.index, 1).next()? } else { log.stored.read_from(at.index)?.next()? };
        (entry.term == at.term && entry.kind == EntryKind::Proposal).then_some(&entry.data[..])
    }

    /// The commit index that this member had before its request, if the `ReadResponse` has a lower read index.
    pub(crate) fn commit_beyond_read_index(&self, response: &Message) -> Option<u64> {
        let context = &response.entries.first()?.data;
        let commit = self.reads.commit_before(context)?.max(self.initial_commit);
        // An etcd that is the only voter responds before it has committed an entry of its term.
        (response.index < commit && self.membership.voters.len() > 1).then_some(commit)
    }

    /// The index of the first entry of `term`, if this member leads in it.
    pub(crate) fn first_of_term(&self, term: u64) -> Option<u64> {
        (self.is_leader() && self.term() == term).then_some(self.first_of_term)
    }

    /// Whether this leader is searching for the last entry that it shares with a member.
    pub(crate) fn is_probing(&self, member: u64) -> bool {
        self.raft.progress(member).is_some_and(|progress| progress.state == ProgressState::Probe)
    }
}
