//! One member's raft state, without clock, socket, file or thread.
//!
//! Inputs: [`Node::tick`], [`Node::propose`], [`Node::propose_membership`], [`Node::step`], [`Node::read_index`] and, for
//! work done, [`Node::persisted`] and [`Node::applied`]. Output: [`Node::ready`], as plain values. The same inputs in
//! the same order give the same outputs: raft draws election timeouts from the thread's random numbers, so after
//! every input they are replaced by one drawn from the configured seed.

mod inbound;
mod jitter;
mod leader;
mod log;
mod logger;
mod outbound;
mod outbox;
pub(crate) mod ready;
mod recovery;
pub(crate) mod validate;

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use raft::eraftpb::{Entry as RaftEntry, Message as RaftMessage, MessageType};
use raft::util::entry_approximate_size;
use raft::{Progress, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};

use self::leader::Follower;
use crate::consistency::LogRange;
use crate::entry::{Entry, EntryKind, Position};
use crate::error::Error;
use crate::membership::{Membership, MembershipChange, to_raft_change};
use crate::node::jitter::Jitter;
use crate::node::log::{MemoryLog, to_raft};
use crate::node::outbox::{MAX_MESSAGE_BYTES, Outbox};
use crate::node::ready::{HardState, hard_state};
use crate::node::recovery::Recovery;
use crate::read_index::tracker::ReadIndexTracker;
use crate::state_machine::{Leadership, RejectReason};

/// Append messages on their way to one follower, as in etcd.
const MAX_INFLIGHT_MESSAGES: usize = 512;

/// What a node is made with.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member; never 0.
    pub id: u64,
    /// Ticks without a leader until it campaigns, at least 2; the real number is drawn from [e, 5e/3).
    pub election_ticks: usize,
    /// Different at every start of every member.
    pub seed: u64,
    /// Bytes of proposals that may be uncommitted at a time; more are refused.
    pub uncommitted_bytes: u64,
    /// Committed entries handed out at a time, in bytes; at least one entry.
    pub committed_bytes: u64,
}

/// What storage says at start.
#[derive(Clone, Debug, Default)]
pub struct InitialState {
    /// The place before the first entry.
    pub before: Position,
    /// All entries after it.
    pub entries: Vec<Entry>,
    /// As last made durable.
    pub hard_state: HardState,
    /// The last entry whose effect the state machine has.
    pub applied: Position,
    /// The membership at that place.
    pub membership: Membership,
}

impl InitialState {
    /// Refuses a log with gaps, and one that does not continue the state.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let InitialState { before, ref entries, hard_state, applied, .. } = *self;
        let last = entries.last().map_or(before.index, |entry| entry.index);
        let range = LogRange { before, last, commit: hard_state.commit };
        let term_in_log = |index: u64| match index.checked_sub(before.index + 1) {
            None => before.term,
            Some(offset) => entries[offset as usize].term,
        };
        let mut index = before.index;
        for entry in entries {
            index += 1;
            if entry.index != index {
                let why = format!("index {} where {index} was expected", entry.index);
                return Err(Error::Malformed { what: "recovered log", why });
            }
        }
        range.check_state(applied, term_in_log)
    }
}

/// Where proposals went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Into the log of this leader, from this place on. Each is applied if this very entry is committed.
    Here(Position),
    /// To the leader. Whether it arrives is not known.
    Forwarded,
}

/// See the module.
pub struct Node {
    raw: RawNode<MemoryLog>,
    id: u64,
    membership: Membership,
    jitter: Jitter,
    leadership: Leadership,
    leadership_reported: bool,
    /// Whether, and in which term, this member led when the last output was made.
    last_led_term: Option<u64>,
    reads: ReadIndexTracker,
    outbox: Outbox,
    ticks: u64,
    /// The tick at which leader or term last changed.
    leadership_since: u64,
    /// Of this leader.
    followers: BTreeMap<u64, Follower>,
    /// Messages to the leader got lost, and nothing was heard from it since.
    leader_unreachable: bool,
    recovery: Option<Recovery>,
    /// To be proposed together.
    staged: Vec<RaftEntry>,
    /// Of their data.
    staged_bytes: usize,
}

impl Node {
    /// Takes up where storage left off.
    pub fn new(config: &NodeConfig, restored: InitialState) -> Result<Node, Error> {
        restored.check()?;
        let InitialState { before, entries, hard_state, applied, membership } = restored;
        // What is in the state was committed, even if the log was not told in time.
        let hard_state = raft::eraftpb::HardState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state.commit.max(applied.index),
            ..Default::default()
        };
        let mut log = MemoryLog::new(before, hard_state, membership.to_raft());
        log.append(entries.into_iter().map(to_raft));
        log.applied = applied.index;

        let raft_config = raft::Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: 1,
            applied: applied.index,
            max_size_per_msg: MAX_MESSAGE_BYTES as u64,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            skip_bcast_commit: false,
            // See `outbox.rs`.
            batch_append: false,
            max_uncommitted_size: config.uncommitted_bytes,
            max_committed_size_per_ready: config.committed_bytes,
            ..raft::Config::default()
        };
        assert!(raft_config.check_quorum && raft_config.pre_vote, "the library's defaults are unsafe");
        assert!(raft_config.read_only_option == ReadOnlyOption::Safe, "reads never rely on clocks");
        let raw = RawNode::new(&raft_config, log, &logger::logger())
            .map_err(|error| Error::Config(error.to_string()))?;
        let jitter = Jitter::new(config.seed, config.election_ticks);
        let reads = ReadIndexTracker::new(config.id, config.seed);
        let mut node = Node {
            raw,
            id: config.id,
            membership,
            jitter,
            leadership: Leadership::default(),
            leadership_reported: false,
            last_led_term: None,
            reads,
            outbox: Outbox::default(),
            ticks: 0,
            leadership_since: 0,
            followers: BTreeMap::new(),
            leader_unreachable: false,
            recovery: None,
            staged: Vec::new(),
            staged_bytes: 0,
        };
        node.after_input();
        Ok(node)
    }

    /// A heartbeat interval has passed.
    pub fn tick(&mut self) {
        self.ticks += 1;
        // Whoever wins an election has its log durable, and a sole voter wins at once.
        let is_durable = self.raw.raft.raft_log.persisted == self.last_index();
        if let Some(recovery) = &mut self.recovery {
            recovery.tick();
        } else if is_durable || self.is_leader() || !self.is_sole_voter() {
            self.raw.tick();
        }
        self.after_input();
        self.reads.tick();
        self.outbox.tick();
        self.tick_followers();
    }

    /// As if all but two ticks of an election timeout had passed.
    pub(crate) fn advance_election(&mut self) {
        self.raw.raft.election_elapsed = self.raw.raft.election_timeout() - 2;
    }

    /// Whether what is proposed now has a leader to go to. Else it had better wait.
    pub(crate) fn accepts_proposals(&self) -> bool {
        self.leadership.leader != 0 && !self.leader_unreachable && self.raw.raft.lead_transferee.is_none()
    }

    /// Whether campaigning at once can do no harm and no good is done by waiting: nobody else votes, and everything
    /// committed is applied.
    pub fn could_campaign_alone(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let caught_up = log.applied == log.committed && log.persisted == log.last_index();
        caught_up && !self.is_leader() && self.is_sole_voter() && !self.is_recovering()
    }

    /// Campaigns if `could_campaign_alone`.
    pub fn campaign_if_alone(&mut self) {
        if self.could_campaign_alone() {
            let campaigned = self.raw.campaign();
            debug_assert!(campaigned.is_ok(), "a local message is always taken");
            self.after_input();
        }
    }

    /// Lays a proposal beside those that `propose` hands on.
    pub fn stage(&mut self, proposal: Bytes) {
        let kind = EntryKind::Proposal;
        self.staged_bytes += proposal.len();
        self.staged.push(to_raft(Entry { index: 0, term: 0, kind, data: proposal }));
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Adds what was staged to the log, an entry each and one after the other, or passes it to the leader. All of it, or
    /// nothing.
    pub fn propose(&mut self) -> Result<Placement, RejectReason> {
        let entries = mem::take(&mut self.staged);
        self.staged_bytes = 0;
        assert!(!entries.is_empty(), "something was staged");
        self.append(entries)
    }

    /// Whether a membership change proposed now would not be dropped: one is carried out at a time.
    pub fn may_change_membership(&self) -> bool {
        !self.is_leader() || !self.raw.raft.has_pending_conf()
    }

    /// Adds a membership entry.
    pub fn propose_membership(&mut self, change: &MembershipChange) -> Result<Placement, RejectReason> {
        self.propose_encoded_change(change.encode())
    }

    pub(crate) fn propose_encoded_change(&mut self, data: Bytes) -> Result<Placement, RejectReason> {
        debug_assert!(self.may_change_membership());
        self.append(vec![to_raft(Entry { index: 0, term: 0, kind: EntryKind::Membership, data })])
    }

    fn append(&mut self, entries: Vec<RaftEntry>) -> Result<Placement, RejectReason> {
        let count = entries.len() as u64;
        let message = RaftMessage {
            msg_type: MessageType::MsgPropose,
            from: self.id,
            entries: entries.into(),
            ..RaftMessage::default()
        };
        if self.raw.step(message).is_err() {
            let raft = &self.raw.raft;
            return Err(match raft.state {
                StateRole::Leader if raft.lead_transferee.is_some() => RejectReason::NotLeader,
                StateRole::Leader if self.membership.voters.contains(&self.id) => RejectReason::TooMany,
                _ => RejectReason::NoLeader,
            });
        }
        if !self.is_leader() {
            return Ok(Placement::Forwarded);
        }
        self.limit_inflight();
        let index = self.raw.raft.raft_log.last_index() + 1 - count;
        Ok(Placement::Here(Position { index, term: self.raw.raft.term }))
    }

    /// Asks for the index from which on a linearizable read may be served. Answered in an output; a round has at most
    /// one answer, and none if leadership is never settled.
    pub fn read_index(&mut self, round: u64) {
        self.reads.begin(round);
    }

    /// A committed change takes effect; the result is the membership from here on. A change that would leave no voter
    /// has no effect, on every member alike.
    pub fn apply_membership(&mut self, change: &MembershipChange) -> &Membership {
        if let Some(raft_change) = to_raft_change(change) {
            match self.raw.apply_conf_change(&raft_change) {
                Ok(conf_state) => self.membership = Membership::from_raft(&conf_state),
                Err(error) => {
                    tracing::error!(member_id = change.member_id, %error, "membership change has no effect")
                }
            }
            if self.is_leader() && !self.membership.voters.contains(&self.id) {
                self.step_down();
            }
            self.after_input();
        }
        &self.membership
    }

    /// Current membership.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether this member alone decides.
    pub fn is_sole_voter(&self) -> bool {
        self.membership.voters == [self.id]
    }

    /// Whether there is no other member, not even a learner.
    pub fn is_alone(&self) -> bool {
        self.is_sole_voter() && self.membership.learners.is_empty()
    }

    /// Whether this member leads.
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Who leads, as known here.
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Term, vote and commit index as they are now.
    pub fn hard_state(&self) -> HardState {
        hard_state(&self.raw.raft.hard_state())
    }

    /// Current term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Commit index.
    pub fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Index of the last entry, durable or not.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// How many entries no output has wanted persisted yet, and the bytes of their data. Asked for every message and every batch, so
    /// nobody looks at the entries: raft adds them up itself, with something for the fields of each.
    pub(crate) fn unwritten(&self) -> (usize, usize) {
        let unstable = &self.raw.raft.raft_log.unstable;
        let fields = unstable.entries.len() * entry_approximate_size(&RaftEntry::default());
        let bytes = unstable.entries_size - fields;
        (unstable.entries.len() + self.staged.len(), bytes + self.staged_bytes)
    }

    /// Index of the first entry kept in memory, and the bytes kept.
    pub fn log_in_memory(&self) -> (u64, u64) {
        let log = self.raw.store();
        (log.first_kept(), log.bytes())
    }

    /// Whether this leader has applied the first entry of its term, and with it all that was committed before.
    pub fn applied_in_term(&self) -> bool {
        self.is_leader() && self.raw.raft.apply_to_current_term()
    }

    /// After every input: the election timeout becomes ours, a change of leader or term is noted.
    fn after_input(&mut self) {
        let raft = &mut self.raw.raft;
        let is_leader = raft.state == StateRole::Leader;
        raft.set_randomized_election_timeout(self.jitter.timeout(
            raft.term,
            raft.state as u8,
            raft.leader_id,
        ));
        let leadership = Leadership { leader: raft.leader_id, term: raft.term, is_leader };
        if leadership != self.leadership {
            self.leadership = leadership;
            self.leadership_since = self.ticks;
            self.leadership_reported = false;
            self.leader_unreachable = false;
            self.followers.clear();
            self.reads.leadership_changed(leadership);
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("id", &format_args!("{:x}", self.id))
            .field("leadership", &self.leadership)
            .field("commit", &self.commit())
            .field("last", &self.last_index())
            .finish_non_exhaustive()
    }
}
