//! A candidate's requests for the witness's vote and pre-vote, and the wait for a store that is slower than raft's timer.

use base::mutants::fault;
use entries::Position;

use crate::extension::Extension;
use crate::node::Node;
use crate::node::raft_rs::StateRole;
use crate::transport::{Message, MessageKind};
use crate::witness::{Decision, Operation};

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
