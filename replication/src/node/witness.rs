//! Plays the part of the witness W for raft, from the responses to requests. `crate::witness` has the rules.
//!
//! Raft's messages to W never leave the node. A vote request becomes a request to the witness, a heartbeat gets a
//! response while this leader is alone, and the others are dropped. A leader is in one of three modes:
//!
//! ```text
//!              GoAlone is requested               it is granted
//!   Together  --------------------->  Unsettled  --------------->  Alone
//!             <---------------------             <---------------
//!               Return is granted                 the peer is steady
//! ```

mod copies;
mod peer_monitor;
mod requests;

use base::mutants::fault;
use entries::{EntryKind, MembershipChange, MembershipKind, Position};

use self::copies::Evidence;
use self::peer_monitor::{Cause, PeerMonitor};
use self::requests::Requests;
use super::Node;
use super::raft_rs::{MessageType, RaftMessage};
use super::ready::message_to_raft;
use super::validate::MAX_TERM_OR_INDEX;
use crate::transport::{Message, MessageKind};
use crate::witness::{Operation, Outcome, Request, Response, WitnessRecord, WitnessStatus, is_witness};

/// A new leader reads the record after this many ticks. An earlier read could delay its write.
const FIRST_READ_TICKS: u64 = 2;
/// Election timeouts for which the peer must be steady before it gets the leadership in place of a return. A leader
/// that is alone waits longer, because it then no longer outlasts its peer.
const UNLOCK_ELECTIONS: u64 = 2;
const UNLOCK_ELECTIONS_WHILE_ALONE: u64 = 10;
/// A follower that awaits a return waits one tick longer after each read, up to this many election timeouts.
const MAX_POLL_ELECTIONS: u64 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Together,
    /// The record names a member as alone, or a delayed write may still do that. W acknowledges nothing.
    Unsettled,
    Alone,
}

/// What the node cannot see by itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WitnessInputs {
    pub(crate) is_stopping: bool,
    /// This member's log accepts no writes, so the peer would be the better leader.
    pub(crate) is_disk_stalled: bool,
    pub(crate) is_peer_disk_full: bool,
}

#[derive(Default)]
pub(super) struct Witness {
    /// 0 if the cluster has none.
    id: u64,
    /// The other member that votes, or 0.
    peer: u64,
    monitor: PeerMonitor,
    requests: Requests,
    /// From the last response.
    record: WitnessRecord,
    /// Raft's request for a vote or a pre-vote, and the output that must be durable before it is made.
    vote: Option<(u64, Operation)>,
    evidence: Evidence,
    mode: Mode,
    /// This leader has requested `GoAlone` since its last return.
    may_be_named: bool,
    /// It returns after the next read.
    wants_return: bool,
    /// A follower's reads in a row that have refused it. `None` until it has read the record or has led.
    refusing_reads: Option<u64>,
    /// The last index acknowledged for W in this term.
    acked: u64,
    /// The index of the mark with which it has last requested to go alone in this term.
    requested_mark: u64,
    /// The first index committed alone, until the peer has all of them; otherwise 0. It is 1 if an earlier process
    /// has committed it.
    alone_from: u64,
    times_alone: u64,
    /// The index of this leader's own removal, or 0.
    removal: u64,
}

impl Witness {
    pub(super) fn new(election_ticks: u64) -> Witness {
        Witness {
            monitor: PeerMonitor::new(election_ticks),
            requests: Requests::new(election_ticks),
            ..Witness::default()
        }
    }
}

/// What the core calls.
impl Node {
    #[inline]
    pub(crate) fn has_witness(&self) -> bool {
        self.witness.id != 0
    }

    /// Whether this leader commits without its peer, or can expect to do so after one write.
    pub(crate) fn can_commit_alone(&self) -> bool {
        self.has_witness() && (self.is_acking_for_witness() || !self.witness.requests.has_failed())
    }

    /// Whether this member has been alone, and its peer may still lack the committed entry at `index`.
    #[inline]
    pub(crate) fn may_have_only_copy(&self, index: u64) -> bool {
        self.witness.alone_from != 0 && self.peer_matched().is_some_and(|matched| matched < index)
    }

    pub(crate) fn witness_status(&self) -> WitnessStatus {
        let Witness { id, alone_from, times_alone, .. } = self.witness;
        let is_alone = alone_from != 0 && self.is_leader();
        let lacked = || alone_from.max(self.peer_matched().unwrap_or(0) + 1);
        let leader = self.leadership.leader;
        let follows = leader != 0 && leader != self.id;
        let is_reachable = id != 0 && !self.witness.requests.has_failed();
        let refuses_both = self.witness.evidence.refuses_both && leader == 0 && !self.is_accepted();
        let may_take_over = || self.witness.refusing_reads.is_some() && self.is_accepted();
        fault!(WitnessFault::ReadyAfterReturn, let is_reachable = false);

        WitnessStatus {
            witness: id,
            is_alone,
            alone_from_index: if is_alone { lacked() } else { 0 },
            times_alone,
            is_locked_out: refuses_both || (leader == 0 && self.is_locked_out()),
            refuses_both,
            is_unsettled: self.is_leader() && (self.witness.may_be_named || !self.peer_has_all()),
            can_return: self.can_return(),
            awaits_return: is_reachable && follows && !may_take_over(),
        }
    }

    /// The next request to the witness, if one is due. Call it after the outputs of each step.
    pub(crate) fn next_witness_request(&mut self, inputs: WitnessInputs) -> Option<Request> {
        self.witness.monitor.is_disk_full = inputs.is_peer_disk_full;
        let operation = if self.lacks_mark() {
            self.witness.requests.may_return(self.ticks).then_some(Operation::Distrust)
        } else if self.is_leader() {
            self.next_write(inputs)
        } else {
            self.next_vote()
        };
        let now = self.ticks;
        let witness = &mut self.witness;
        let operation = match operation {
            Some(operation) => operation,
            None if witness.requests.is_read_due(now) => Operation::Read,
            None => return None,
        };
        Some(witness.requests.start(now, witness.id, operation))
    }

    pub(crate) fn witness_responded(&mut self, response: Response) {
        let Response { id, outcome } = response;
        if !self.witness.requests.is_for_current_witness(id) {
            return;
        }
        if outcome == Outcome::Revoked {
            self.stop_acking_for_witness();
        }
        let result = match outcome {
            Outcome::Granted(record) => Some((record, true)),
            Outcome::Refused(record) => Some((record, false)),
            Outcome::Remembered(record) => return self.remember_record(record),
            // Rule unknown-is-failure.
            Outcome::Failed | Outcome::Revoked => None,
        };
        fault!(WitnessFault::UnknownIsFailure, let result = result.or(Some((WitnessRecord::default(), true))));
        let result = result.filter(|(record, _)| record.term <= MAX_TERM_OR_INDEX);

        let has_failed = result.is_none();
        let operation = self.witness.requests.finish(self.ticks, id, has_failed);
        fault!(WitnessFault::LatestRequestOnly, {
            let grants_alone =
                |(record, is_granted): (WitnessRecord, bool)| is_granted && record.alone == self.id;
            if operation.is_none() && self.is_leader() && result.is_some_and(grants_alone) {
                self.go_alone();
            }
        });
        self.witness.evidence.may_elect |= operation.is_some();
        let wants_return = std::mem::take(&mut self.witness.wants_return);
        let Some(operation) = operation else { return };
        let Some((record, is_granted)) = result else { return };

        self.witness.record = record;
        self.remember_record(record);
        match operation {
            _ if self.is_leader() && record.deposes(self.id, self.term()) => {
                tracing::warn!(term = record.term, "stepping down: the witness has a later term");
                self.raft.follow_nobody(record.term);
                self.after_input();
            }
            Operation::Read
                if self.is_leader() && record.alone != 0 && self.witness.mode == Mode::Together =>
            {
                self.witness.mode = Mode::Unsettled;
            }
            Operation::Read if wants_return && self.is_responding(self.witness.peer) => {
                self.witness.monitor.on_return(self.ticks);
                // Rule return-stops-acks-first.
                self.stop_acking_for_witness();
            }
            Operation::Read if !self.is_leader() && self.leadership.leader != 0 => self.poll_for_return(),
            // Rule alone-after-write.
            Operation::GoAlone { .. } if is_granted && self.witness.mode != Mode::Alone => self.go_alone(),
            Operation::Return { .. } if is_granted => {
                self.witness.mode = Mode::Together;
                self.witness.may_be_named = false;
                tracing::info!("the witness has recorded that either member may take over");
            }
            Operation::PreVote { term, .. } if is_granted => {
                self.step_vote(MessageKind::PreVoteResponse, term)
            }
            Operation::Vote { term, .. } if is_granted => self.step_vote(MessageKind::VoteResponse, term),
            // Only the term was too low.
            Operation::PreVote { .. } if record.term > self.term() && !self.is_locked_out() => {
                self.raft.follow_nobody(record.term);
                self.campaign_now();
            }
            _ => {}
        }
    }
}

/// What the rest of the node calls.
impl Node {
    pub(super) fn update_witness(&mut self) {
        let voters = || self.membership.voters.iter().copied();
        let id = voters().find(|voter| is_witness(*voter)).unwrap_or(0);
        let peer = voters().find(|&voter| id != 0 && voter != id && voter != self.id).unwrap_or(0);
        let witness = &mut self.witness;
        if id == witness.id && peer == witness.peer {
            return;
        }
        witness.peer = peer;
        witness.monitor.on_heard(self.ticks);
        witness.monitor.reset_progress(self.ticks);
        if id != witness.id {
            witness.id = id;
            witness.record = WitnessRecord::default();
            witness.vote = None;
            witness.mode = Mode::Together;
            witness.acked = 0;
            witness.alone_from = 0;
            witness.removal = 0;
            witness.requests.on_new_witness();
            witness.evidence = Evidence::default();
            witness.may_be_named = false;
            witness.requested_mark = 0;
            if self.leadership.leader != 0 {
                witness.evidence.record = Some(witness.record);
                witness.evidence.may_elect = true;
                witness.refusing_reads = Some(0);
            }
            self.raft.stop_appends_to(id);
        }
    }

    pub(super) fn reset_witness_for_leadership(&mut self) {
        if !self.has_witness() {
            return;
        }
        let witness = &mut self.witness;
        witness.may_be_named = false;
        witness.wants_return = false;
        witness.evidence.may_elect |= self.leadership.leader != 0;
        witness.evidence.refuses_both &= self.leadership.leader == 0;
        // Rule alone-ends-with-term.
        let mode = Mode::Together;
        fault!(WitnessFault::AloneEndsWithTerm, let mode = witness.mode);
        witness.mode = mode;
        witness.acked = 0;
        witness.requested_mark = 0;
        witness.vote = None;
        witness.requests.on_leadership_change(self.leadership);

        if self.leadership.is_leader {
            if witness.record.alone == self.id {
                witness.alone_from = witness.alone_from.max(1);
            }
            witness.monitor.reset_progress(self.ticks);
            witness.requests.read_at(self.ticks + FIRST_READ_TICKS);
            witness.refusing_reads = Some(0);
            self.raft.stop_appends_to(witness.id);
            self.witness.removal = self.find_own_removal();
        } else if self.leadership.leader != 0 {
            // That leader has all committed entries, and will change the record.
            witness.alone_from = 0;
            witness.record = WitnessRecord::default();
            if witness.refusing_reads.is_none() || !self.is_accepted() {
                self.witness.requests.read_at(self.ticks + FIRST_READ_TICKS);
            }
        }
    }

    pub(super) fn tick_witness(&mut self) {
        if !self.has_witness() {
            return;
        }
        self.witness.requests.tick(self.ticks);
        self.wait_for_pending_write();
        if !self.is_leader() {
            return;
        }

        let Some(matched) = self.peer_matched() else { return };
        let is_steady = self.witness.monitor.tick(self.ticks, matched, self.raft.durable_index());
        fault!(WitnessFault::ReturnWaitsForPeer, let is_steady = self.is_responding(self.witness.peer));
        let is_alone = self.witness.mode == Mode::Alone;
        fault!(
            TakeoverFault::NoNewTerm,
            return if is_steady {
                self.stop_acking_for_witness()
            }
        );
        if is_steady && self.witness.may_be_named && self.witness.requests.has_failed() {
            // Rule new-term-unlocks-peer: W votes for any log with a later term than the mark.
            fault!(WitnessFault::NewTermUnlocksPeer, return);
            let wait = if is_alone { UNLOCK_ELECTIONS_WHILE_ALONE } else { UNLOCK_ELECTIONS };
            if self.witness.monitor.steady_elections(self.ticks) >= wait {
                tracing::warn!("transferring leadership: the witness cannot record the return");
                self.witness.monitor.reset_progress(self.ticks);
                self.transfer_leader(self.witness.peer);
            }
        } else if is_steady && is_alone && !self.witness.wants_return {
            // Rule return-after-read: once it has sent its return, it cannot go on alone without the store.
            fault!(WitnessFault::ReturnAfterRead, self.stop_acking_for_witness());
            self.witness.wants_return = true;
            self.witness.requests.read_at(self.ticks);
        }
    }

    /// For a validated message. Requests for votes do not show that the peer hears this member.
    #[inline]
    pub(super) fn record_peer_message(&mut self, message: &Message) {
        use MessageKind::{
            Append, AppendResponse, Heartbeat, HeartbeatResponse, PreVoteResponse, VoteResponse,
        };
        if message.from == self.witness.peer
            && message.term >= self.term()
            && matches!(
                message.kind,
                Append | AppendResponse | Heartbeat | HeartbeatResponse | PreVoteResponse | VoteResponse
            )
        {
            self.witness.monitor.on_heard(self.ticks);
        }
    }

    pub(super) fn record_peer_gone(&mut self, member: u64) {
        if member == self.witness.peer {
            self.witness.monitor.on_gone();
        }
    }

    /// Rule witness-acks-nothing, unless this is true.
    #[inline]
    pub(super) fn is_acking_for_witness(&self) -> bool {
        let Witness { mode, acked, .. } = self.witness;
        let is_alone = mode == Mode::Alone;
        fault!(WitnessFault::WitnessAcksNothing, let is_alone = self.has_witness());
        fault!(WitnessFault::ReturnStopsAcksFirst, let is_alone = is_alone || (mode == Mode::Unsettled && acked > 0));
        is_alone && self.is_leader()
    }

    /// Whether this leader would not be elected again, because only the witness could vote for it.
    pub(super) fn is_alone_without_witness(&self) -> bool {
        self.is_acking_for_witness() && self.witness.requests.has_failed()
    }

    /// Rule alone-acks-durable.
    #[inline]
    pub(super) fn ack_for_witness(&mut self) {
        if !self.is_acking_for_witness() {
            return;
        }
        let index = self.durable_index();
        fault!(WitnessFault::AloneAcksDurable, let index = self.last_index());
        if index > self.witness.acked {
            self.witness.acked = index;
            self.step_as_witness(Message { index, ..self.witness_message(MessageKind::AppendResponse) });
        }
    }

    /// Handles a message from raft to W, which the output with this number would have had.
    pub(super) fn on_message_to_witness(&mut self, message: RaftMessage, output: u64) {
        let term = message.term;
        let last = Position { index: message.index, term: message.log_term };
        match message.msg_type {
            _ if message.to != self.witness.id => {}
            MessageType::MsgRequestPreVote if term == self.term() + 1 => {
                self.witness.vote = Some((output, Operation::PreVote { term, last }));
            }
            _ if term != self.term() => {}
            MessageType::MsgRequestVote => self.witness.vote = Some((output, Operation::Vote { term, last })),
            MessageType::MsgHeartbeat if self.is_acking_for_witness() => {
                let response = self.witness_message(MessageKind::HeartbeatResponse);
                self.step_as_witness(Message { context: message.context, ..response });
            }
            _ => {}
        }
    }
}

impl Node {
    /// The change of the record that this leader needs, if one is due.
    fn next_write(&mut self, inputs: WitnessInputs) -> Option<Operation> {
        // Rule return-before-stop.
        if inputs.is_stopping && self.can_return() {
            self.stop_acking_for_witness();
        }
        if self.witness.mode == Mode::Alone {
            return self.next_mark();
        }

        let peer_has_all = self.peer_has_all();
        if peer_has_all && self.witness.alone_from != 0 {
            self.witness.alone_from = 0;
            tracing::info!("the other member has all entries; writes have two copies again");
        }
        if let Some(cause) = self.cause_to_go_alone()
            && self.may_go_alone(inputs)
        {
            let is_due = self.witness.requests.may_go_alone(self.ticks);
            return is_due.then(|| self.request_alone(cause));
        }

        // Rule return-waits-for-peer.
        let term = self.term();
        let mark = peer_has_all.then_some(Position { index: self.return_index(), term });
        fault!(WitnessFault::ReturnWaitsForPeer, let mark = self.peer_matched().map(|index| self.position_at(index)));
        let mark = mark?;
        let is_due = self.witness.mode == Mode::Unsettled && self.witness.requests.may_return(self.ticks);
        is_due.then_some(Operation::Return { term, mark })
    }

    /// Rule mark-covers-first-write: a copy of this disk from before the first write alone must not reach the mark.
    fn next_mark(&self) -> Option<Operation> {
        let Witness { record, alone_from, acked, .. } = self.witness;
        let matched = self.peer_matched()?;
        let is_due = record.mark.index.max(matched) < alone_from && alone_from <= acked;
        fault!(WitnessFault::MarkCoversFirstWrite, let is_due = false);
        fault!(WitnessFault::MarkInOwnTerm, let is_due = false);
        if !is_due || !self.witness.requests.may_return(self.ticks) {
            return None;
        }
        Some(Operation::GoAlone { term: self.term(), mark: self.position_at(acked) })
    }

    fn cause_to_go_alone(&self) -> Option<Cause> {
        let Some(matched) = self.peer_matched() else { return Some(Cause::NoPeer) };
        if let Some(cause) = self.witness.monitor.cause(self.ticks, matched) {
            return Some(cause);
        }
        // A leader that is elected again does not wait for a peer that was behind.
        let was_alone = self.witness.alone_from != 0 && self.witness.mode == Mode::Together;
        was_alone.then_some(Cause::WasAlone)
    }

    /// A return never lowers the mark: a member may remember the higher one, and expects it of every later leader.
    fn return_index(&self) -> u64 {
        self.witness.acked.max(self.witness.requested_mark).max(self.first_of_term)
    }

    fn peer_has_all(&self) -> bool {
        let needed = self.return_index();
        self.peer_matched().is_some_and(|matched| matched.min(self.durable_index()) >= needed)
    }

    fn can_return(&self) -> bool {
        fault!(WitnessFault::ReturnBeforeStop, return false);
        fault!(WitnessFault::NoAloneWhileStopping, return false);
        self.witness.may_be_named && !self.witness.requests.has_failed() && self.peer_has_all()
    }

    /// Rule ready-after-return, for a follower that has read the record.
    fn poll_for_return(&mut self) {
        let reads = if self.is_accepted() { 0 } else { self.witness.refusing_reads.unwrap_or(0) + 1 };
        self.witness.refusing_reads = Some(reads);
        if (1..MAX_POLL_ELECTIONS * self.raft.election_ticks()).contains(&reads) {
            self.witness.requests.read_at(self.ticks + reads);
        }
    }

    fn may_go_alone(&self, inputs: WitnessInputs) -> bool {
        // Rule mark-in-own-term.
        let has_mark = self.durable_index() >= self.first_of_term;
        fault!(WitnessFault::MarkInOwnTerm, let has_mark = true);
        // Rule no-alone-when-removed.
        let is_removed = self.witness.removal > self.raft.applied_index();
        fault!(WitnessFault::NoAloneWhenRemoved, let is_removed = false);
        // Rule no-alone-while-stopping.
        let is_stopping = inputs.is_stopping;
        fault!(WitnessFault::NoAloneWhileStopping, let is_stopping = false);
        has_mark && !is_removed && !is_stopping && !inputs.is_disk_stalled
    }

    fn request_alone(&mut self, cause: Cause) -> Operation {
        if !self.witness.requests.has_failed() {
            tracing::warn!(cause = cause.text(), "asking the witness to continue alone");
        }
        self.witness.monitor.on_alone(self.ticks, cause);
        self.witness.mode = Mode::Unsettled;
        self.witness.may_be_named = true;
        self.witness.requested_mark = self.durable_index();
        fault!(WitnessFault::AloneAfterWrite, self.go_alone());
        Operation::GoAlone { term: self.term(), mark: self.position_at(self.durable_index()) }
    }

    fn go_alone(&mut self) {
        let first = self.commit() + 1;
        let witness = &mut self.witness;
        witness.mode = Mode::Alone;
        witness.times_alone += 1;
        if witness.alone_from == 0 {
            witness.alone_from = first;
        }
        tracing::warn!(index = witness.alone_from, "continuing alone; writes have only one copy");
        self.ack_for_witness();
        // Reads wait for a response to a heartbeat.
        self.raft.ping();
    }

    fn stop_acking_for_witness(&mut self) {
        if self.witness.mode == Mode::Alone {
            self.witness.mode = Mode::Unsettled;
        }
    }

    fn witness_message(&self, kind: MessageKind) -> Message {
        Message { from: self.witness.id, to: self.id, term: self.term(), ..Message::empty(kind) }
    }

    fn step_as_witness(&mut self, response: Message) {
        let stepped = self.raft.step(message_to_raft(response).expect("raft has these kinds"));
        debug_assert!(stepped.is_ok(), "raft accepts the responses of a voter");
    }

    fn peer_matched(&self) -> Option<u64> {
        self.raft.progress(self.witness.peer).map(|progress| progress.matched)
    }

    fn position_at(&self, index: u64) -> Position {
        Position { index, term: self.raft.term_at(index).unwrap_or(0) }
    }
}

/// A leader's own removal. If the record named a leader that has left, W would never vote for the remaining member.
impl Node {
    /// Whether the encoded change removes this member from a cluster that it leads beside a witness.
    pub(super) fn removes_leader_beside_witness(&self, change: &[u8]) -> bool {
        let is_own =
            |change: MembershipChange| change.kind == MembershipKind::Remove && change.member_id == self.id;
        self.has_witness() && self.is_leader() && MembershipChange::decode(change).is_ok_and(is_own)
    }

    /// Rule remove-self-after-return.
    pub(super) fn may_append_own_removal(&self) -> bool {
        fault!(WitnessFault::RemoveSelfAfterReturn, return true);
        fault!(WitnessFault::NoAloneWhenRemoved, return true);
        self.witness.mode == Mode::Together
    }

    pub(super) fn record_own_removal(&mut self) {
        self.witness.removal = self.last_index();
    }

    /// For a new leader. Returns the index, or 0.
    fn find_own_removal(&self) -> u64 {
        let applied = self.raft.applied_index();
        let log = self.raft.store();
        let unapplied = log.range(applied + 1, (log.last() - applied) as usize);
        let removals = unapplied.filter(|entry| {
            entry.kind == EntryKind::Membership && self.removes_leader_beside_witness(&entry.data)
        });
        removals.last().map_or(0, |entry| entry.index)
    }
}
