//! The requests to the witness: at most one counts at a time, and failures are retried. Times are in ticks.

use base::mutants::fault;
use entries::{Leadership, Position};

use crate::extension::Extension;
use crate::node::Node;
use crate::node::raft_rs::StateRole;
use crate::transport::{Message, MessageKind};
use crate::witness::{Decision, Operation, Request};

/// Election timeouts between two reads of the record. This is also the longest backoff.
const READ_ELECTIONS: u64 = 5;
/// A request without a response has failed after this time. The store's own timeouts normally end it earlier.
const RESPONSE_SECONDS: u64 = 15;
/// A write may wait for an earlier request, fail its condition, read the record, and be repeated.
const WRITE_ROUND_TRIPS: u64 = 4;
/// With the default heartbeat interval.
const DEFAULT_TICKS_PER_SECOND: u64 = 10;

#[derive(Default)]
pub(super) struct Requests {
    election_ticks: u64,
    pub(super) ticks_per_second: u64,
    /// How long the last successful request has taken.
    latency: u64,
    last_id: u64,
    /// Lower IDs went to an earlier witness.
    first_id: u64,
    /// The operation of the last request and its time, until it ends.
    pending: Option<(Operation, u64)>,
    /// Requests that have failed in a row.
    failures: u32,
    /// After a failure, `GoAlone` is not repeated before this time.
    next_go_alone: u64,
    next_read: u64,
}

impl Requests {
    pub(super) fn new(election_ticks: u64) -> Requests {
        Requests {
            election_ticks,
            ticks_per_second: DEFAULT_TICKS_PER_SECOND,
            first_id: 1,
            ..Requests::default()
        }
    }

    pub(super) fn on_new_witness(&mut self) {
        let Requests { election_ticks, ticks_per_second, last_id, .. } = *self;
        *self =
            Requests { ticks_per_second, last_id, first_id: last_id + 1, ..Requests::new(election_ticks) };
    }

    /// No response to an earlier request counts any more, except to the pre-vote that this member would request again.
    pub(super) fn on_leadership_change(&mut self, new: Leadership) {
        self.pending = self.pending.filter(|(operation, _)| {
            new.leader == 0 && matches!(operation, Operation::PreVote { term, .. } if *term == new.term + 1)
        });
        self.next_go_alone = 0;
    }

    pub(super) fn read_at(&mut self, time: u64) {
        self.next_read = time;
    }

    pub(super) fn pending(&self) -> Option<Operation> {
        self.pending.map(|(operation, _)| operation)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Whether the pending write takes longer than it would in a working store, even one of one write a second.
    pub(super) fn is_overdue(&self, now: u64) -> bool {
        let expected = self.ticks_per_second * 3 / 2 + WRITE_ROUND_TRIPS * self.latency;
        self.pending.is_some_and(|(_, since)| now - since >= expected)
    }

    pub(super) fn may_go_alone(&self, now: u64) -> bool {
        now >= self.next_go_alone && !matches!(self.pending(), Some(Operation::GoAlone { .. }))
    }

    /// After a failure, it takes the place of the next read.
    pub(super) fn may_return(&self, now: u64) -> bool {
        self.pending.is_none() && (!self.has_failed() || now >= self.next_read)
    }

    pub(super) fn is_read_due(&self, now: u64) -> bool {
        self.pending.is_none() && now >= self.next_read
    }

    pub(super) fn is_for_current_witness(&self, id: u64) -> bool {
        (self.first_id..=self.last_id).contains(&id)
    }

    pub(super) fn start(&mut self, now: u64, witness: u64, operation: Operation) -> Request {
        self.last_id += 1;
        self.pending = Some((operation, now));
        self.next_read = now + READ_ELECTIONS * self.election_ticks;
        Request { id: self.last_id, witness, operation }
    }

    /// Rule latest-request-only: returns the operation if `id` is that of the pending request.
    pub(super) fn finish(&mut self, now: u64, id: u64, has_failed: bool) -> Option<Operation> {
        let (operation, since) = self.pending.take_if(|_| id == self.last_id)?;
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
        if has_failed {
            let backoff = 2u64.saturating_pow(self.failures - 1);
            self.next_read = now + backoff.min(READ_ELECTIONS * self.election_ticks);
            if matches!(operation, Operation::GoAlone { .. }) {
                self.next_go_alone = now + backoff.min(self.election_ticks / 2);
            }
        } else {
            self.latency = now - since;
        }
        Some(operation)
    }

    pub(super) fn tick(&mut self, now: u64) {
        let timeout = RESPONSE_SECONDS * self.ticks_per_second;
        let has_failed = self.pending.is_some_and(|(_, since)| now - since >= timeout);
        if has_failed {
            self.finish(now, self.last_id, has_failed);
        }
    }
}

/// A candidate's requests for the witness's vote and pre-vote, and the wait for a store that is slower than raft's timer.
impl Node {
    /// The store's delays do not depend on the election timeout.
    pub(crate) fn set_ticks_per_second(&mut self, ticks: u64) {
        self.witness.requests.ticks_per_second = ticks;
    }

    /// A new election would discard the response, and its own write would take just as long. The wait confirms no read
    /// and no entry.
    pub(super) fn wait_for_pending_write(&mut self) {
        let requests = &self.witness.requests;
        let waits = match requests.pending() {
            Some(Operation::Vote { .. }) => {
                fault!(TakeoverFault::CandidateDoesNotWait, return);
                true
            }
            // A new leader has just reached the store. An older one may be cut off, and its clients should move on.
            Some(Operation::GoAlone { .. }) => {
                !self.raft.has_committed_in_term() || !requests.is_overdue(self.ticks)
            }
            _ => false,
        };
        if waits && !requests.has_failed() {
            self.raft.postpone_timeout();
        }
    }

    /// For the early election.
    pub(in crate::node) fn request_witness_pre_vote(&mut self) {
        let pre_vote = Operation::PreVote { term: self.term() + 1, last: self.last_position() };
        // Output 0 is always durable, so the request does not wait.
        self.witness.vote = self.has_witness().then_some((0, pre_vote));
    }

    /// Asks for pre-votes without waiting for the timer.
    pub(in crate::node) fn campaign_now(&mut self) {
        if self.raft.is_voter() {
            let campaigned = self.raft.campaign();
            assert!(campaigned.is_ok(), "raft accepts every local message");
        }
        self.after_input();
    }

    /// Rule vote-after-durable-term.
    pub(super) fn next_vote(&mut self) -> Option<Operation> {
        let durable = self.durable_output;
        fault!(WitnessFault::VoteAfterDurableTerm, let durable = u64::MAX);
        let (_, operation) = self.witness.vote.take_if(|(output, _)| *output <= durable)?;
        (self.witness.requests.pending() != Some(operation)).then_some(operation)
    }

    /// Steps W's grant of a vote or a pre-vote. Raft assumes that a candidate's log is durable.
    pub(super) fn step_vote(&mut self, kind: MessageKind, term: u64) {
        let grant = Message { term, ..self.witness_message(kind) };
        if self.durable_index() == self.last_index()
            && self.admit_to_election(&grant, &Extension::None)
            && self.raft.role() != StateRole::Follower
        {
            self.step_as_witness(grant);
            self.after_input();
        }
    }

    /// Whether the last record that this member has seen refuses it in every term.
    pub(super) fn is_locked_out(&self) -> bool {
        let pre_vote = Operation::PreVote { term: u64::MAX, last: self.last_position() };
        self.witness.record.decide(self.id, pre_vote) == Decision::Refuse
    }

    fn last_position(&self) -> Position {
        Position { index: self.last_index(), term: self.raft.last_term() }
    }
}
