//! Replaces a lost leader without waiting for raft's randomized timer.
//!
//! | rule | what it says |
//! |---|---|
//! | lost-leader | A follower has lost its leader when it has a notice from it and the transport reports it gone, or after an election timeout of silence. The leader's next message ends that. |
//! | early-pre-vote | A voter that has lost the leader asks for pre-votes at once, and again every tick. |
//! | vote-only-if-lost | A voter that still has the leader ignores the request. |
//! | best-log-first | A voter with a better log, or an equal log and a lower ID, responds with its own request. A voter that grants a request waits for that candidate. |
//! | all-or-wait | A candidate campaigns when all reachable voters have granted, or a quorum has and `WAIT_TICKS` have passed. |
//!
//! The member stays a follower of its leader until it campaigns, so a bad link changes neither its term nor its status.
//! Only the survivor with the best log can get all grants, so the votes are not split. The election itself is raft's,
//! and raft's timer remains as a fallback, so none of these rules is needed for safety.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::mutants::fault;
use entries::Position;

use super::Node;
use super::raft_rs::{RaftError, RaftMessage, StateRole};
use crate::extension::Extension;
use crate::transport::{Message, MessageKind};
use crate::witness::is_witness;

/// How long a candidate waits for a better one, and how long a grant counts. Followers tick at different moments, so
/// they notice a silent leader up to one tick apart.
const WAIT_TICKS: u64 = 2;

/// A follower's timer in raft fires this much later than it otherwise would, after the early election.
pub(super) const FALLBACK_TICKS: usize = WAIT_TICKS as usize + 1;

/// The state of a follower that has lost its leader. Times are in ticks.
#[derive(Default)]
pub(super) struct LeaderLoss {
    since: u64,
    last_request: Option<u64>,
    /// When each voter last granted a pre-vote.
    grants: BTreeMap<u64, u64>,
    unreachable: BTreeSet<u64>,
    /// Until then it waits for a candidate to which it has granted a pre-vote.
    waits_until: u64,
}

impl Node {
    /// Reports that the process of `member` has ended, as far as the transport can tell.
    pub(crate) fn gone(&mut self, member: u64) {
        // A leader without notices may be etcd, which renews leases without a quorum for up to two election timeouts
        // if only its links have failed. The timeout and the new leader's extension of the leases cover that together.
        if member == self.leadership.leader && self.has_notice {
            self.lose_leader();
        }
        self.record_peer_gone(member);
        self.unreachable(member);
    }

    /// Rule lost-leader.
    fn lose_leader(&mut self) {
        let follows = self.raft.role() == StateRole::Follower && self.leadership.leader != 0;
        if follows && self.loss.is_none() && !self.is_recovering() {
            self.loss = Some(LeaderLoss { since: self.ticks, ..LeaderLoss::default() });
            self.leader_unreachable = true;
        }
    }

    pub(super) fn tick_election(&mut self) {
        if self.raft.is_leader_silent() {
            self.lose_leader();
            self.forget_leader_as_learner();
        }
        self.advance_early_election();
    }

    /// A voter forgets its leader when it campaigns, which a learner never does. The delay lets the learner's requests
    /// in flight outlast an early election.
    fn forget_leader_as_learner(&mut self) {
        fault!(ReplicaFault::KeepsSilentLeader, return);
        let is_due = self.loss.as_ref().is_some_and(|loss| self.ticks > loss.since + FALLBACK_TICKS as u64);
        if is_due && self.membership.learners.contains(&self.id) {
            self.raft.step_down(None);
            self.after_input();
        }
    }

    pub(super) fn on_voter_unreachable(&mut self, member: u64) {
        if let Some(loss) = &mut self.loss {
            loss.unreachable.insert(member);
        }
        self.advance_early_election();
    }

    /// Raft has the same conditions for a campaign.
    fn may_campaign(&self) -> bool {
        self.raft.is_voter() && self.durable_index() == self.last_index() && !self.has_unapplied_change()
    }

    /// Asks for pre-votes or campaigns, if it is time for that.
    pub(super) fn advance_early_election(&mut self) {
        let now = self.ticks;
        let Some(loss) = &self.loss else { return };
        if now < loss.waits_until || !self.may_campaign() {
            return;
        }

        let others = || self.membership.voters.iter().copied().filter(|voter| *voter != self.id);
        let has_granted = |voter: &u64| loss.grants.get(voter).is_some_and(|tick| now <= tick + WAIT_TICKS);
        let is_absent = |voter: &u64| *voter == self.leadership.leader || loss.unreachable.contains(voter);
        // Rule all-or-wait.
        let is_unopposed =
            now >= loss.since + WAIT_TICKS || others().all(|voter| has_granted(&voter) || is_absent(&voter));
        fault!(FailoverFault::CampaignsWithoutWaiting, let is_unopposed = true);
        // This member grants its own request.
        let grants = 1 + others().filter(has_granted).count();
        if is_unopposed && grants >= self.quorum() {
            self.raft.campaign_without_pre_vote();
            self.after_input();
        } else if loss.last_request != Some(now) {
            self.request_early_pre_votes();
        }
    }

    /// Rule early-pre-vote.
    fn request_early_pre_votes(&mut self) {
        for &voter in &self.membership.voters {
            if voter != self.id && !is_witness(voter) {
                let request = self.early_pre_vote(voter);
                self.messages.push(request);
            }
        }
        self.request_witness_pre_vote();
        if let Some(loss) = &mut self.loss {
            loss.last_request = Some(self.ticks);
        }
    }

    fn early_pre_vote(&self, to: u64) -> Message {
        let index = self.last_index();
        let log_term = self.raft.last_term();
        let term = self.term() + 1;
        Message { from: self.id, to, term, index, log_term, ..Message::empty(MessageKind::PreVote) }
            .with_extension(Extension::EarlyPreVote)
    }

    /// Handles the part of a validated message that concerns the early election. Returns whether raft must see it too.
    pub(super) fn admit_to_election(&mut self, message: &Message, extension: &Extension) -> bool {
        if self.loss.is_none() {
            return true;
        }
        let now = self.ticks;
        let is_next_term = message.term == self.term() + 1;
        match message.kind {
            MessageKind::Append | MessageKind::Heartbeat if message.term == self.term() => self.loss = None,
            MessageKind::PreVoteResponse if is_next_term && !message.reject => {
                if let Some(loss) = self.loss.as_mut().filter(|loss| now >= loss.waits_until) {
                    loss.grants.insert(message.from, now);
                }
                self.advance_early_election();
                return false;
            }
            MessageKind::PreVote if is_next_term => return self.compare_with_candidate(message, extension),
            _ => {}
        }
        true
    }

    /// Rule best-log-first. The response also reaches a candidate that ignored this member's request because it had not
    /// lost the leader yet.
    fn compare_with_candidate(&mut self, request: &Message, extension: &Extension) -> bool {
        let own = self.early_pre_vote(request.from);
        let rank = |message: &Message| (message.log_term, message.index, Reverse(message.from));
        // etcd and raft's own timer give way to nobody.
        let goes_first =
            *extension == Extension::EarlyPreVote && rank(&own) > rank(request) && self.may_campaign();
        fault!(FailoverFault::IgnoresRank, let goes_first = false);
        if goes_first {
            self.messages.push(own);
        } else if let Some(loss) = &mut self.loss
            && self.raft.is_up_to_date(Position { index: request.index, term: request.log_term })
        {
            loss.grants.clear();
            loss.waits_until = self.ticks + WAIT_TICKS;
        }
        !goes_first
    }

    /// Steps a `PreVote` or a `Vote`. Rule vote-only-if-lost: raft ignores both until its timer has reached the
    /// election timeout.
    pub(super) fn step_vote_request(&mut self, request: RaftMessage) -> Result<(), RaftError> {
        let has_lost_leader = self.loss.is_some();
        fault!(FailoverFault::VotesAgainstLivingLeader, let has_lost_leader = !self.is_leader());
        if has_lost_leader { self.raft.step_as_if_leader_silent(request) } else { self.raft.step(request) }
    }
}

/// Election timeouts drawn from a seed. They stay well below twice the configured timeout, so that the election and the
/// first write after it also fit into that time.
///
/// Draws a new election timeout whenever the term, role or leader changes.
pub(crate) struct Jitter {
    seed: u64,
    election_ticks: usize,
    seen: Situation,
    draws: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Situation {
    term: u64,
    role: u8,
    leader: u64,
}

impl Jitter {
    pub(crate) fn new(seed: u64, election_ticks: usize) -> Jitter {
        Jitter { seed, election_ticks, seen: Situation::default(), draws: 0 }
    }

    pub(crate) fn timeout(&mut self, term: u64, role: u8, leader: u64) -> usize {
        let situation = Situation { term, role, leader };
        if self.seen != situation {
            self.seen = situation;
            self.draws += 1;
        }
        let spread = (self.election_ticks as u64 * 2 / 3).max(2);
        let drawn = mix(self.seed ^ mix(self.draws)) % spread;
        self.election_ticks + drawn as usize
    }
}

/// The finalizer of splitmix64: neighboring inputs give unrelated outputs.
fn mix(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
