//! One write, which its member forwards to the leader and sends again once it can never commit.

use std::ops::RangeInclusive;

use super::log::Kind;
use super::{Replication, Role, State};
use crate::rules::Rule;

const MAX_SENDS: usize = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Write {
    caller: Caller,
    /// The proposals in the network, each with the term in which it was sent.
    proposals: [Option<(Route, u8)>; MAX_SENDS],
    /// The term of a leader that has rejected a proposal for lack of space.
    rejected_in: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Route {
    Bound,
    /// The leader has not said that it accepts bound proposals.
    Unbound,
    /// The member was the leader, and has appended the write at this index.
    Appended(u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Caller {
    #[default]
    NotBegun,
    Waiting {
        member: u8,
        term: u8,
        route: Route,
    },
    Resending {
        member: u8,
    },
    /// It has got a response, or an error that leaves the outcome open.
    Ended,
    Rejected,
}

impl Write {
    pub(super) fn was_rejected(&self) -> bool {
        self.caller == Caller::Rejected
    }

    fn waits_at(&self, id: usize) -> bool {
        match self.caller {
            Caller::Waiting { member, .. } | Caller::Resending { member } => usize::from(member) == id,
            _ => false,
        }
    }

    pub(super) fn abandon_at(&mut self, id: usize) {
        if self.waits_at(id) {
            self.caller = Caller::Ended;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WriteStep {
    Send { is_bound: bool },
    Append { proposal: usize },
    Reject { proposal: usize },
    ReceiveRejection,
}

impl Replication {
    pub(super) fn write_steps(&self, state: &State, id: usize, add: &mut impl FnMut(WriteStep)) {
        let (write, role) = (&state.write, state.members[id].role);
        let may_send =
            write.caller == Caller::NotBegun || write.caller == Caller::Resending { member: id as u8 };
        if may_send && state.budget.sends > 0 && matches!(role, Role::Leader | Role::Follower) {
            add(WriteStep::Send { is_bound: true });
            add(WriteStep::Send { is_bound: false });
        }
        for proposal in
            (0..MAX_SENDS).filter(|number| role == Role::Leader && write.proposals[*number].is_some())
        {
            add(WriteStep::Append { proposal });
            if state.budget.rejections > 0 {
                add(WriteStep::Reject { proposal });
            }
        }
        if write.rejected_in.is_some() && write.waits_at(id) {
            add(WriteStep::ReceiveRejection);
        }
    }

    pub(super) fn step_write(&self, state: &mut State, id: usize, step: WriteStep) -> Option<()> {
        let term = state.members[id].term;
        match step {
            WriteStep::Send { is_bound } => {
                state.slot_of(id)?;
                state.budget.sends -= 1;
                let member = &mut state.members[id];
                let route = if member.role == Role::Leader {
                    member.log.push(term, Kind::Write);
                    Route::Appended(member.log.len())
                } else {
                    let route = if is_bound { Route::Bound } else { Route::Unbound };
                    let sent = if self.follows(Rule::BindToTerm) { route } else { Route::Unbound };
                    *state.write.proposals.iter_mut().find(|slot| slot.is_none())? = Some((sent, term));
                    route
                };
                state.write.caller = Caller::Waiting { member: id as u8, term, route };
            }
            WriteStep::Append { proposal } => {
                self.take_proposal(state, term, proposal)?;
                state.members[id].log.push(term, Kind::Write);
            }
            WriteStep::Reject { proposal } => {
                self.take_proposal(state, term, proposal)?;
                state.budget.rejections -= 1;
                state.write.rejected_in = Some(term);
            }
            WriteStep::ReceiveRejection => {
                let Caller::Waiting { term: sent_in, .. } = state.write.caller else { return None };
                if state.write.rejected_in? < sent_in && self.follows(Rule::CurrentRejection) {
                    return None;
                }
                state.write.caller = Caller::Rejected;
            }
        }
        Some(())
    }

    /// Takes a proposal from the network, if the leader of `term` may handle it.
    fn take_proposal(&self, state: &mut State, term: u8, proposal: usize) -> Option<()> {
        let (route, sent_in) = state.write.proposals[proposal].take()?;
        (route == Route::Unbound || sent_in == term || !self.follows(Rule::AppendInBoundTerm)).then_some(())
    }

    /// Takes the member's newly committed entries in order.
    pub(super) fn on_committed(&self, state: &mut State, id: usize, indexes: RangeInclusive<u8>) {
        let member = state.members[id];
        for index in indexes {
            let Caller::Waiting { term, route, .. } = state.write.caller else { return };
            // Without the rule, a change of the member's own term is enough.
            let seen_term =
                if self.follows(Rule::ResendAfterLaterTerm) { member.log.term(index) } else { member.term };
            let can_never_commit =
                route != Route::Unbound && seen_term > term || route == Route::Appended(index);
            if member.log.is(index, Kind::Write) {
                state.write.abandon_at(id);
            } else if can_never_commit && state.write.waits_at(id) {
                state.write.caller = Caller::Resending { member: id as u8 };
            }
        }
    }
}
