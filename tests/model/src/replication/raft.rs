//! Elections, the log, commits, crashes and recovery.

use super::log::{Kind, Log};
use super::record::Operation;
use super::witness::{Client, Delivery, WitnessStep};
use super::{Member, Replication, Role, State, Step, Term, has};
use crate::rules::Rule;

/// Like the real margin, it exceeds the number of elections that can fail in a row.
const FENCE_MARGIN: u8 = 8;

pub(super) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Replication {
    /// Lists the steps that the member may be able to take. `step` checks their other conditions.
    pub(super) fn raft_steps(&self, state: &State, id: usize, add: &mut impl FnMut(Step)) {
        let (member, budget) = (&state.members[id], state.budget);
        let mut add_if = |condition: bool, step| {
            if condition {
                add(step);
            }
        };
        for after_fence in [false, true] {
            if budget.elections > 0 && (!after_fence || fence(state).is_some()) {
                add_if(self.has_slow_votes, Step::Campaign { after_fence });
                for votes in (0..1 << self.members).filter(|votes| !self.has_slow_votes && has(*votes, id)) {
                    add_if(self.is_quorum(member, votes), Step::Elect { after_fence, votes });
                    let with_witness = votes | self.witness_if(member, true);
                    let is_other_quorum = with_witness != votes && self.is_quorum(member, with_witness);
                    add_if(is_other_quorum, Step::Elect { after_fence, votes: with_witness });
                }
            }
        }
        for other in (0..self.members).filter(|other| *other != id) {
            let role = state.members[other].role;
            add_if(matches!(role, Role::Candidate(_)), Step::Vote { candidate: other });
            let needs_fence = member.role == Role::Recovering { fence: None };
            add_if(needs_fence && role == Role::Leader, Step::SetFence { leader: other });
        }
        for (slot, term) in state.terms().enumerate().filter(|(_, term)| self.accepts_leader(state, id, term))
        {
            (member.log.common_len(term.log)..=term.log.len())
                .for_each(|len| add_if(true, Step::Receive { slot, len }));
            let lacks_entries = !member.log.starts_with(term.log.prefix(term.commit));
            add_if(budget.snapshots > 0 && lacks_entries, Step::InstallSnapshot { slot });
        }
        (member.commit + 1..=member.log.len()).for_each(|index| add_if(true, Step::Commit(index)));
        let is_leader = member.role == Role::Leader;
        add_if(matches!(member.role, Role::Candidate(_)), Step::Win);
        add_if(is_leader && budget.entries > 0, Step::Append);
        add_if(
            is_leader
                && usize::from(member.applied_changes) < self.changes.len()
                && next_change(member).is_none(),
            Step::AppendChange,
        );
        add_if(is_leader && self.has_announcements, Step::Announce);
        add_if(member.disk != member.log, Step::Sync);
        add_if(has_unapplied_change(member), Step::ApplyChange);
        add_if(budget.crashes > 0, Step::Crash { has_checkpoint: false });
        add_if(budget.crashes > 0, Step::Crash { has_checkpoint: true });
        add_if(budget.lost_logs > 0, Step::LoseLog);
    }

    /// Returns `None` if the step is not possible.
    pub(super) fn step(&self, state: &mut State, id: usize, step: Step) -> Option<()> {
        let member = state.members[id];
        match step {
            Step::Campaign { after_fence } => self.campaign(state, id, after_fence)?,
            Step::Vote { candidate } => self.vote(state, id, candidate)?,
            Step::Win => self.win(state, id)?,
            Step::Elect { after_fence, votes } => {
                self.campaign(state, id, after_fence)?;
                let mut voters = (0..self.members).filter(|voter| *voter != id && has(votes, *voter));
                voters.try_for_each(|voter| self.vote(state, voter, id))?;
                if votes & self.witness_if(&member, true) != 0 {
                    self.step_witness(state, id, WitnessStep::Request(Operation::Vote, Delivery::Immediate))?;
                }
                self.win(state, id)?;
            }
            Step::Append => {
                state.budget.entries -= 1;
                state.members[id].log.push(member.term, Kind::Other);
            }
            Step::AppendChange => {
                require(member.log.term(member.commit) == member.term)?;
                let voters = self.changes[usize::from(member.applied_changes)];
                require(has(voters, id) || self.may_remove_itself(&member))?;
                state.members[id].log.push(member.term, Kind::MembershipChange);
            }
            Step::Receive { slot, len } => {
                let Term { number, log, .. } = state.terms[slot];
                let member = &mut state.members[id];
                follow(member, number);
                if !member.log.starts_with(log.prefix(len)) {
                    member.log = log.prefix(len);
                }
                let (commit, implied) = (member.commit, implied_commit(member.log));
                member.commit = commit.max(implied);
                self.on_committed(state, id, commit + 1..=implied);
            }
            Step::InstallSnapshot { slot } => {
                let Term { number, log, commit, .. } = state.terms[slot];
                state.budget.snapshots -= 1;
                let member = &mut state.members[id];
                follow(member, number);
                member.log = log.prefix(commit);
                member.disk = member.log;
                member.commit = commit;
                member.applied_changes = member.log.indexes_of(Kind::MembershipChange).count() as u8;
                if self.follows(Rule::NoResendAfterSnapshot) {
                    state.write.abandon_at(id);
                }
            }
            Step::Sync => {
                state.members[id].disk = member.log;
                state.members[id].has_unsynced_term = false;
            }
            Step::Commit(index) => {
                require(self.can_commit(state, id, index))?;
                state.members[id].commit = index;
                self.on_committed(state, id, member.commit + 1..=index);
            }
            Step::Announce => self.announce(state, id)?,
            Step::ApplyChange => {
                require(next_change(&member)? <= member.durable())?;
                let changed = &mut state.members[id];
                changed.applied_changes += 1;
                if member.role == Role::Leader && !has(self.voters_of(changed), id) {
                    changed.role = Role::Follower;
                }
                if self.witness_of(changed) != self.witness_of(&member) {
                    self.end_alone(changed);
                }
            }
            Step::Crash { has_checkpoint } => {
                state.budget.crashes -= 1;
                state.restart(id, self.restarted(member, has_checkpoint));
            }
            Step::LoseLog => {
                state.budget.lost_logs -= 1;
                state.restart(id, Member { role: Role::Recovering { fence: None }, ..Member::default() });
            }
            Step::SetFence { leader } => {
                let leader = state.members[leader];
                let responders =
                    self.members_that(|other| other != id && state.members[other].term <= leader.term);
                require(
                    self.is_quorum(&leader, responders | self.witness_if(&leader, self.is_alone(&leader))),
                )?;
                state.members[id].role = Role::Recovering { fence: Some(leader.term + FENCE_MARGIN) };
            }
            Step::Read(step) => self.step_read(state, id, step)?,
            Step::Write(step) => self.step_write(state, id, step)?,
            Step::Witness(step) => self.step_witness(state, id, step)?,
            Step::Restore(step) => self.step_restore(state, id, step)?,
            Step::Copy(step) => self.step_copy(state, id, step)?,
        }
        Some(())
    }

    /// Sends and applies what the member's new state allows.
    pub(super) fn complete_step(&self, state: &mut State, id: usize) {
        if !self.has_slow_disks {
            state.members[id].disk = state.members[id].log;
        }
        if self.has_witness() {
            self.complete_witness_step(state);
        }
        let member = state.members[id];
        if let Some(slot) = state.led_by(id) {
            // A leader sends its entries before they are durable.
            state.terms[slot].log = member.log;
            state.terms[slot].commit = member.commit;
        } else if let Some(slot) = state.slot_of(id)
            && member.log.term(member.durable()) == member.term
            && usize::from(state.terms[slot].leader) != id
        {
            let acknowledged = &mut state.terms[slot].acknowledged[id];
            *acknowledged = member.durable().max(*acknowledged);
        }
        let applied = member.log.prefix(member.commit);
        if applied != state.applied && applied.starts_with(state.applied) {
            state.applied = applied;
            state.applied_in = state.applied_in.max(member.term);
        }
        let proven_term = if self.follows(Rule::RecoverUntilApplied) {
            member.log.term(member.commit.min(member.durable()))
        } else {
            member.term
        };
        if matches!(member.role, Role::Recovering { fence: Some(fence) } if proven_term >= fence) {
            state.members[id].role = Role::Follower;
        }
        self.forget_useless_messages(state);
    }

    /// Merges states that differ only in messages without any effect.
    fn forget_useless_messages(&self, state: &mut State) {
        for term in state.terms.iter_mut().filter(|term| term.number != 0) {
            let leader = &state.members[usize::from(term.leader)];
            let has_leader = leader.role == Role::Leader && leader.term == term.number;
            // A leader that returns waits for the acknowledgment of committed entries.
            let needless = if self.has_witness() { 0 } else { term.commit };
            let useless = term.acknowledged.iter_mut().filter(|index| !has_leader || **index <= needless);
            useless.for_each(|index| *index = 0);
            term.announced.iter_mut().filter(|index| **index <= term.commit).for_each(|index| *index = 0);
        }
    }

    pub(super) fn accepts_leader(&self, state: &State, id: usize, term: &Term) -> bool {
        let member = &state.members[id];
        let trusts = match member.role {
            Role::Recovering { fence } if self.follows(Rule::FollowFromFence) => {
                fence.is_some_and(|fence| term.number >= fence)
            }
            _ => true,
        };
        trusts && term.number >= member.term && usize::from(term.leader) != id
    }

    /// Any voter may campaign at any time, so safety depends neither on pre-votes nor on timers.
    fn campaign(&self, state: &mut State, id: usize, after_fence: bool) -> Option<()> {
        let fence = if after_fence { fence(state)? } else { 0 };
        let member = &mut state.members[id];
        require(!matches!(member.role, Role::Recovering { .. }) && has(self.voters_of(member), id))?;
        require(!has_unapplied_change(member))?;
        state.budget.elections -= 1;
        member.term = member.term.max(fence) + 1;
        member.role = Role::Candidate(1 << id);
        member.disk = member.log;
        self.end_alone(member);
        Some(())
    }

    fn vote(&self, state: &mut State, id: usize, candidate: usize) -> Option<()> {
        let Member { term, log, role: Role::Candidate(votes), .. } = state.members[candidate] else {
            return None;
        };
        require(!state.is_forced(id) && self.may_elect_together(state, [id, candidate]))?;
        let voter = &mut state.members[id];
        require(
            !matches!(voter.role, Role::Recovering { .. }) || !self.follows(Rule::NoVoteWhileRecovering),
        )?;
        require(term > voter.term && log.rank() >= voter.log.rank())?;
        follow(voter, term);
        voter.disk = voter.log;
        state.members[candidate].role = Role::Candidate(votes | 1 << id);
        Some(())
    }

    fn win(&self, state: &mut State, id: usize) -> Option<()> {
        let member = state.members[id];
        require(matches!(member.role, Role::Candidate(votes) if self.is_quorum(&member, votes)))?;
        state.has_diverged |= state.slot_of(id).is_some();
        let slot = state.terms().count();
        state.terms[slot] = Term { number: member.term, leader: id as u8, ..Term::default() };
        state.members[id].role = Role::Leader;
        state.members[id].log.push(member.term, Kind::Other);
        Some(())
    }

    fn can_commit(&self, state: &State, id: usize, index: u8) -> bool {
        let member = &state.members[id];
        let Some(term) = state.slot_of(id).map(|slot| &state.terms[slot]) else { return false };
        let is_of_term = member.log.term(index) == member.term;
        let is_durable_or_without = |rule| index <= member.durable() || !self.follows(rule);
        if member.role == Role::Leader {
            let counts_itself = is_durable_or_without(Rule::LeaderCountsDurable);
            let holders = self.members_that(|other| {
                if other == id { counts_itself } else { term.acknowledged[other] >= index }
            });
            let witness = self.witness_if(member, member.client.acknowledged >= index);
            return is_of_term && self.is_quorum(member, holders | witness);
        }
        let is_committed_by_leader = index <= term.commit.min(member.log.common_len(term.log));
        let is_announced = member.role == Role::Follower
            && index <= term.announced[id]
            && is_durable_or_without(Rule::CommitOwnDurable)
            && (is_of_term || !self.follows(Rule::CommitInLeaderTerm));
        is_committed_by_leader || is_announced
    }

    fn announce(&self, state: &mut State, id: usize) -> Option<()> {
        let (leader, slot) = (state.members[id], state.led_by(id)?);
        let index = if self.follows(Rule::AnnounceDurable) { leader.durable() } else { leader.log.len() };
        let has_pending_change = next_change(&leader).is_some();
        for follower in (0..self.members).filter(|follower| *follower != id) {
            let is_quorum = self.is_quorum(&leader, 1 << id | 1 << follower) && !has_pending_change;
            if is_quorum || !self.follows(Rule::AnnounceToQuorum) {
                state.terms[slot].announced[follower] = index;
            }
        }
        Some(())
    }

    /// The member after a restart from its disk, and from its latest possible checkpoint or its earliest.
    pub(super) fn restarted(&self, mut member: Member, has_checkpoint: bool) -> Member {
        if !has_checkpoint {
            let applied = member.log.indexes_of(Kind::MembershipChange).take(member.applied_changes.into());
            member.commit = applied.last().unwrap_or(1).max(implied_commit(member.disk)).min(member.commit);
        }
        if self.follows(Rule::CheckpointAfterLog) {
            member.commit = member.commit.min(member.durable());
        }
        member.log = member.disk;
        member.role = match member.role {
            Role::Recovering { .. } => Role::Recovering { fence: None },
            _ => Role::Follower,
        };
        member.term -= u8::from(member.has_unsynced_term);
        Member { has_unsynced_term: false, client: Client::default(), ..member }
    }
}

/// Takes a message of a leader or a candidate. The member votes for nobody else in that term.
pub(super) fn follow(member: &mut Member, term: u8) {
    member.term = term;
    member.has_unsynced_term = false;
    if !matches!(member.role, Role::Recovering { .. }) {
        member.role = Role::Follower;
    }
}

/// The term of the `TimeoutNow` that a recovering member sends.
fn fence(state: &State) -> Option<u8> {
    state.members.iter().find_map(|member| match member.role {
        Role::Recovering { fence } => fence,
        _ => None,
    })
}

/// The index of the first membership change that the member has not applied.
fn next_change(member: &Member) -> Option<u8> {
    member.log.indexes_of(Kind::MembershipChange).nth(member.applied_changes.into())
}

/// A membership change arrives, and is written, with a commit index that covers the change before it.
fn implied_commit(log: Log) -> u8 {
    log.indexes_of(Kind::MembershipChange).rev().nth(1).unwrap_or(0)
}

fn has_unapplied_change(member: &Member) -> bool {
    next_change(member).is_some_and(|index| index <= member.commit)
}
