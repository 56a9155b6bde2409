//! How a member votes, acknowledges and responds to heartbeats for the witness.
//!
//! A request takes effect at once, later, or never, even after its member has crashed or its term has ended. Its
//! response can be lost. A request without effect also stands for a record that is unreachable, missing, malformed,
//! foreign or retired.

use super::log::Kind;
use super::raft::{follow, require};
use super::record::{Decision, Operation, Position, Record, Request, Site};
use super::{Member, Members, Replication, Role, State, has};
use crate::rules::Rule;

/// A witness, and the one that replaces it, as voters.
pub(crate) const WITNESSES: [Members; 2] = [1 << 6, 1 << 7];

/// What a member keeps in memory about the witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    mode: Mode,
    /// The last index that this leader has acknowledged for the witness.
    pub(super) acknowledged: u8,
    /// The index of the last mark with which it has requested to go alone.
    requested_mark: u8,
    /// Only without rule latest-request-only: the response that has granted a `GoAlone` can still arrive.
    has_late_response: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Mode {
    #[default]
    Together,
    /// The leader does not act for the witness, but the record may name it as alone, now or later.
    Changing,
    Alone,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WitnessStep {
    Request(Operation, Delivery),
    ExecuteDelayed { witness: usize, has_response: bool },
    ReceiveLateResponse,
    StopAcknowledging,
    ReadRecord,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Delivery {
    Immediate,
    Delayed,
    Lost,
}

impl Replication {
    pub(super) fn witness_steps(&self, state: &State, id: usize, add: &mut impl FnMut(WitnessStep)) {
        let member = &state.members[id];
        let mut add_if = |condition: bool, step| {
            if condition {
                add(step);
            }
        };
        for (witness, store) in state.stores.iter().enumerate() {
            let Some(request) = store.delayed[id] else { continue };
            add_if(true, WitnessStep::ExecuteDelayed { witness, has_response: false });
            // A slow response to another operation has the effect of a later request.
            let is_awaited = request.operation == Operation::GoAlone;
            add_if(is_awaited, WitnessStep::ExecuteDelayed { witness, has_response: true });
        }
        if self.witness_of(member).is_none() {
            return;
        }
        for delivery in [Delivery::Immediate, Delivery::Delayed, Delivery::Lost] {
            let request = |operation| WitnessStep::Request(operation, delivery);
            add_if(matches!(member.role, Role::Candidate(_)), request(Operation::Vote));
            add_if(member.role == Role::Leader, request(Operation::GoAlone));
            add_if(member.role == Role::Leader, request(Operation::Return));
        }
        add_if(member.client.has_late_response, WitnessStep::ReceiveLateResponse);
        add_if(member.client.mode == Mode::Alone, WitnessStep::StopAcknowledging);
        add_if(true, WitnessStep::ReadRecord);
    }

    pub(super) fn step_witness(&self, state: &mut State, id: usize, step: WitnessStep) -> Option<()> {
        let witness = self.witness_of(&state.members[id]);
        match step {
            WitnessStep::Request(operation, delivery) => {
                let (witness, request) = (witness?, self.request(state, id, operation)?);
                match delivery {
                    Delivery::Immediate => self.execute(state, id, witness, request, true)?,
                    Delivery::Delayed => state.stores[witness].delayed[id] = Some(request),
                    Delivery::Lost => {
                        // With the rule, this is like a delayed request that is never executed.
                        require(!self.follows(Rule::UnknownIsFailure))?;
                        self.on_granted(&mut state.members[id], witness, request);
                    }
                }
            }
            WitnessStep::ExecuteDelayed { witness, has_response } => {
                let request = state.stores[witness].delayed[id].take()?;
                self.execute(state, id, witness, request, has_response)?;
            }
            WitnessStep::ReceiveLateResponse => {
                let client = &mut state.members[id].client;
                client.has_late_response = false;
                client.mode = Mode::Alone;
            }
            WitnessStep::StopAcknowledging => state.members[id].client.mode = self.changing_mode(id),
            WitnessStep::ReadRecord => {
                let record = self.trusted_record(state, id, witness?)?;
                state.backups.on_seen(witness?, id);
                if record.term > state.members[id].term {
                    follow(&mut state.members[id], record.term);
                }
            }
        }
        Some(())
    }

    fn request(&self, state: &mut State, id: usize, operation: Operation) -> Option<Request> {
        let member = state.members[id];
        let position = match operation {
            Operation::Vote => {
                state.members[id].has_unsynced_term = !self.follows(Rule::VoteAfterDurableTerm);
                member.log.rank()
            }
            Operation::GoAlone => {
                let mark = member.log.prefix(member.durable()).rank();
                let changes = member.log.indexes_of(Kind::MembershipChange).count();
                require(mark.0 == member.term || !self.follows(Rule::MarkInOwnTerm))?;
                require(has(self.voters_after(changes), id) || !self.follows(Rule::NoAloneWhenRemoved))?;
                state.members[id].client.requested_mark = mark.1;
                // A leader that is alone stays so while it moves the mark.
                let waits = member.client.mode != Mode::Alone && self.follows(Rule::AloneAfterWrite);
                state.members[id].client.mode = if waits { self.changing_mode(id) } else { Mode::Alone };
                mark
            }
            Operation::Return => self.return_mark(state, id)?,
        };
        Some(Request { operation, term: member.term, position, site: Site::Original })
    }

    /// Only a member that may remove itself needs to tell `Changing` from `Together`.
    fn changing_mode(&self, id: usize) -> Mode {
        if self.changes.iter().all(|voters| has(*voters, id)) { Mode::Together } else { Mode::Changing }
    }

    /// `None` if the leader may not return. It may even if it has not been alone, to repair the record.
    fn return_mark(&self, state: &State, id: usize) -> Option<Position> {
        let (leader, term) = (&state.members[id], &state.terms[state.led_by(id)?]);
        let first_of_term = (1..=leader.log.len()).find(|index| leader.log.term(*index) == leader.term)?;
        let index = leader.client.acknowledged.max(leader.client.requested_mark).max(first_of_term);
        let peer = (0..self.members).find(|peer| *peer != id && has(self.voters_of(leader), *peer))?;
        require(leader.client.mode != Mode::Alone || !self.follows(Rule::ReturnStopsAcksFirst))?;
        require(term.acknowledged[peer] >= index || !self.follows(Rule::ReturnWaitsForPeer))?;
        Some((leader.term, index))
    }

    fn execute(
        &self,
        state: &mut State,
        id: usize,
        witness: usize,
        request: Request,
        has_response: bool,
    ) -> Option<()> {
        let old = self.trusted_record(state, id, witness)?;
        match self.decide(old, id, request) {
            // `ReadRecord` has the effect of a refusal.
            Decision::Refuse => return None,
            Decision::Grant => {}
            Decision::Write(record) => {
                state.has_lowered_mark |= record.mark < old.mark;
                state.backups.on_write(witness, old);
                state.stores[witness].record = record;
                state.stores[witness].delayed[id] = None;
            }
        }
        if has_response {
            state.backups.on_seen(witness, id);
            self.on_granted(&mut state.members[id], witness, request);
        }
        Some(())
    }

    fn on_granted(&self, member: &mut Member, witness: usize, request: Request) {
        if member.term != request.term || self.witness_of(member) != Some(witness) {
            return;
        }
        match (request.operation, member.role) {
            (Operation::Vote, Role::Candidate(votes)) => {
                member.role = Role::Candidate(votes | WITNESSES[witness])
            }
            (Operation::GoAlone, Role::Leader) => {
                member.client.mode = Mode::Alone;
                member.client.has_late_response = !self.follows(Rule::LatestRequestOnly);
            }
            (Operation::Return, Role::Leader) => member.client.mode = Mode::Together,
            _ => {}
        }
    }

    /// The witness in the membership that the member has applied, as an index into `WITNESSES`.
    pub(super) fn witness_of(&self, member: &Member) -> Option<usize> {
        witness_in(self.voters_of(member))
    }

    /// The witness as a set of voters, if `condition` holds and there is one.
    pub(super) fn witness_if(&self, member: &Member, condition: bool) -> Members {
        self.witness_of(member).filter(|_| condition).map_or(0, |witness| WITNESSES[witness])
    }

    /// Whether the member acknowledges entries and responds to heartbeats for the witness.
    pub(super) fn is_alone(&self, member: &Member) -> bool {
        member.role == Role::Leader
            && (member.client.mode == Mode::Alone || !self.follows(Rule::WitnessAcksNothing))
    }

    /// Rule remove-self-after-return.
    pub(super) fn may_remove_itself(&self, leader: &Member) -> bool {
        leader.client.mode == Mode::Together || !self.follows(Rule::RemoveSelfAfterReturn)
    }

    /// Makes the acknowledgments for the witness that the new state allows.
    pub(super) fn complete_witness_step(&self, state: &mut State) {
        state.members[..self.members].iter_mut().for_each(|member| self.acknowledge_for_witness(member));
        state.stores.iter_mut().for_each(|store| self.forget_refused_requests(store));
    }

    fn acknowledge_for_witness(&self, member: &mut Member) {
        if member.role != Role::Leader {
            self.end_alone(member);
        } else if self.is_alone(member) {
            let is_durable_only = self.follows(Rule::AloneAcksDurable);
            member.client.acknowledged = if is_durable_only { member.durable() } else { member.log.len() };
        }
    }

    /// The member's leadership has ended, or its witness has changed.
    pub(super) fn end_alone(&self, member: &mut Member) {
        let mode = if self.follows(Rule::AloneEndsWithTerm) { Mode::Together } else { member.client.mode };
        member.client = Client { mode, ..Client::default() };
    }

    /// The record and the other voters after all applied entries, while no disk and no record has lost anything.
    fn intact_witness(&self, state: &State) -> Option<(Record, impl Iterator<Item = usize>)> {
        require(state.budget.lost_logs == self.budget.lost_logs && !state.backups.has_restored())?;
        require(!self.has_clones)?;
        let voters = self.voters_after(state.applied.indexes_of(Kind::MembershipChange).count());
        Some((state.stores[witness_in(voters)?].record, (0..self.members).filter(move |id| has(voters, *id))))
    }

    pub(super) fn has_two_copies_unless_alone(&self, state: &State) -> bool {
        self.intact_witness(state).is_none_or(|(record, mut voters)| {
            record.alone != 0 || voters.all(|id| state.members[id].disk.starts_with(state.applied))
        })
    }

    /// So a leader without a mark, even an earlier one, proves that a disk was copied or restored.
    pub(super) fn later_leaders_have_mark(&self, state: &State) -> bool {
        self.intact_witness(state).is_none_or(|(Record { mark: (term, index), .. }, _)| {
            !state.has_lowered_mark
                && state.terms().all(|later| later.number <= term || later.log.term(index) == term)
        })
    }

    pub(super) fn witness_accepts_a_voter(&self, state: &State) -> bool {
        self.intact_witness(state).is_none_or(|(record, mut voters)| {
            voters.any(|id| self.accepts_log(record, id, state.members[id].disk.rank()))
        })
    }
}

pub(super) fn witness_in(voters: Members) -> Option<usize> {
    WITNESSES.iter().position(|witness| voters & witness != 0)
}
