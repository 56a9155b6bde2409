//! The pre-votes of `replication/src/node/election.rs`, up to the moment at which a member campaigns.
//!
//! Member 0 is the leader, and a lower number means a better log. Followers lose the leader and hear it again at any
//! time, except those that hear it throughout. Every message that was sent can arrive at any later time, and again.

use stateright::{Model, Property};

use crate::rules::Rule;

pub(crate) const NOT_DEPOSED: &str = "a leader that a quorum hears is not deposed";
pub(crate) const NO_SPLIT_VOTE: &str = "only one member campaigns before a wait has ended";

const MAX_VOTERS: usize = 5;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Election {
    pub(crate) voters: usize,
    /// This many followers, those with the worst logs, never lose the leader.
    pub(crate) hearing: usize,
    /// Whether waits can end and the leader can return. Otherwise it is gone, and messages are faster than the waits.
    pub(crate) is_slow: bool,
    pub(crate) without: Option<Rule>,
}

/// Sets of members are bit masks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    lost: u8,
    requested: u8,
    /// The members that wait for a candidate to which they have granted a pre-vote.
    waiting: u8,
    /// The grants sent to each member.
    grants: [u8; MAX_VOTERS],
    campaigned: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    LoseLeader(usize),
    HearLeader(usize),
    EndWait(usize),
    ReceiveRequest { voter: usize, candidate: usize },
    Campaign(usize),
}

fn has(set: u8, member: usize) -> bool {
    set & 1 << member != 0
}

impl Election {
    fn follows(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }
}

impl Model for Election {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for member in (1..self.voters).filter(|member| !has(state.campaigned, *member)) {
            if member < self.voters - self.hearing {
                actions.push(Action::LoseLeader(member));
            }
            if self.is_slow {
                actions.extend([Action::HearLeader(member), Action::EndWait(member)]);
            }
            let candidates =
                (1..self.voters).filter(|other| *other != member && has(state.requested, *other));
            actions.extend(candidates.map(|candidate| Action::ReceiveRequest { voter: member, candidate }));
            actions.push(Action::Campaign(member));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::LoseLeader(member) => {
                next.lost |= 1 << member;
                next.requested |= 1 << member;
            }
            Action::HearLeader(member) => {
                next.lost &= !(1 << member);
                next.waiting &= !(1 << member);
            }
            Action::EndWait(member) => next.waiting &= !(1 << member),
            Action::ReceiveRequest { voter, candidate } => {
                let has_lost_leader = has(state.lost, voter);
                let ignores = !has_lost_leader && self.follows(Rule::VoteOnlyIfLost);
                let goes_first = has_lost_leader && voter < candidate && self.follows(Rule::BestLogFirst);
                if ignores || goes_first {
                    return None;
                }
                next.grants[candidate] |= 1 << voter;
                if self.follows(Rule::BestLogFirst) {
                    next.waiting |= 1 << voter;
                }
            }
            Action::Campaign(member) => {
                let votes = 1 + state.grants[member].count_ones() as usize;
                let is_unopposed = votes == self.voters - 1 || self.is_slow || !self.follows(Rule::AllOrWait);
                if !has(state.lost, member)
                    || has(state.waiting, member)
                    || votes < self.quorum()
                    || !is_unopposed
                {
                    return None;
                }
                next.campaigned |= 1 << member;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Election>> {
        vec![
            Property::always(NOT_DEPOSED, |model: &Election, state: &State| {
                1 + model.hearing < model.quorum() || state.campaigned == 0
            }),
            Property::always(NO_SPLIT_VOTE, |model: &Election, state: &State| {
                model.is_slow || state.campaigned.count_ones() <= 1
            }),
        ]
    }
}
