//! The only owner of raft-rs's `RawNode`. Other code can do to raft only what has a method here.
//!
//! The three `impl` blocks are `RawNode`'s ordinary interface, reads of its internal state, and changes to that state.
//! The last two depend on how raft-rs 0.7.0 works inside, so the root manifest pins that version. Before an upgrade,
//! check each sentence that starts with "Assumes" against the new source.

use std::mem;

use entries::{Entry, Error, HardState, Leadership, Membership, MembershipChange, MembershipKind, Position};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
pub(super) use raft::eraftpb::{Entry as RaftEntry, Message as RaftMessage, MessageType};
use raft::util::entry_approximate_size;
use raft::{CAMPAIGN_ELECTION, RawNode, ReadOnlyOption};
pub(super) use raft::{Error as RaftError, ProgressState, Ready, SnapshotStatus, StateRole};

use super::log::{EntryTotals, MemoryLog};
use super::outbox::MAX_MESSAGE_BYTES;
use super::ready::hard_state;
use super::{MAX_INFLIGHT_MESSAGES, NodeConfig, logger};

pub(super) struct Raft {
    raw: RawNode<MemoryLog>,
}

/// A copy of what raft knows about a member's log.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) state: ProgressState,
    pub(super) matched: u64,
    /// The next entry to send.
    pub(super) next: u64,
    /// In the state `Snapshot`, the index of that snapshot.
    pub(super) pending_snapshot: u64,
    /// A probe was sent, and has no response yet.
    pub(super) awaits_probe: bool,
    /// As many appends are in flight as flow control allows.
    pub(super) is_window_full: bool,
}

/// The ordinary interface, with the names of `RawNode`.
impl Raft {
    /// Assumes that raft ignores the fields that hold extensions (`extension.rs`), except the term of a proposal.
    /// Assumes that it passes a size limit to `Storage::entries` exactly if it reads entries for a message or a `Ready`,
    /// and that it then uses only the position of the last one (`log.rs`).
    pub(super) fn new(config: &NodeConfig, log: MemoryLog) -> Result<Raft, Error> {
        let config = raft::Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: 1,
            applied: log.applied,
            max_size_per_msg: MAX_MESSAGE_BYTES as u64,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            skip_bcast_commit: false,
            // See `outbound.rs`.
            batch_append: false,
            // Raft does not see the entries; see `append.rs`.
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: config.committed_bytes,
            ..raft::Config::default()
        };
        assert!(config.check_quorum && config.pre_vote, "the library's defaults are unsafe");
        assert!(config.read_only_option == ReadOnlyOption::Safe, "reads never rely on clocks");
        let raw = RawNode::new(&config, log, &logger::logger())
            .map_err(|error| Error::Config(error.to_string()))?;
        Ok(Raft { raw })
    }

    pub(super) fn store(&self) -> &MemoryLog {
        self.raw.store()
    }

    pub(super) fn mut_store(&mut self) -> &mut MemoryLog {
        self.raw.mut_store()
    }

    pub(super) fn tick(&mut self) {
        self.raw.tick();
    }

    pub(super) fn step(&mut self, message: RaftMessage) -> Result<(), RaftError> {
        self.raw.step(message)
    }

    pub(super) fn campaign(&mut self) -> Result<(), RaftError> {
        self.raw.campaign()
    }

    pub(super) fn ping(&mut self) {
        self.raw.ping();
    }

    pub(super) fn read_index(&mut self, context: Vec<u8>) {
        self.raw.read_index(context);
    }

    pub(super) fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<Membership, RaftError> {
        let conf_state = self.raw.apply_conf_change(change)?;
        Ok(from_conf_state(&conf_state))
    }

    pub(super) fn transfer_leader(&mut self, to: u64) {
        self.raw.transfer_leader(to);
    }

    pub(super) fn report_unreachable(&mut self, member: u64) {
        self.raw.report_unreachable(member);
    }

    pub(super) fn report_snapshot(&mut self, member: u64, status: SnapshotStatus) {
        self.raw.report_snapshot(member, status);
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.raw.snap().is_some()
    }

    pub(super) fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    pub(super) fn ready(&mut self) -> Ready {
        self.raw.ready()
    }

    pub(super) fn advance_append_async(&mut self, ready: Ready) {
        self.raw.advance_append_async(ready);
    }

    pub(super) fn on_persist_ready(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    pub(super) fn advance_apply_to(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
    }
}

/// Reads of the internal state. Assumes that every input takes effect at once, not at the next `Ready`.
impl Raft {
    pub(super) fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    pub(super) fn leadership(&self) -> Leadership {
        let raft = &self.raw.raft;
        Leadership { leader: raft.leader_id, term: raft.term, is_leader: raft.state == StateRole::Leader }
    }

    pub(super) fn hard_state(&self) -> HardState {
        hard_state(&self.raw.raft.hard_state())
    }

    pub(super) fn is_transferring_leadership(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    pub(super) fn is_voter(&self) -> bool {
        self.raw.raft.promotable()
    }

    /// Whether a leader's log may have a membership change that is not applied. Assumes that a new leader counts all
    /// entries of earlier terms as such.
    pub(super) fn has_pending_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// The configured election timeout.
    pub(super) fn election_ticks(&self) -> u64 {
        self.raw.raft.election_timeout() as u64
    }

    /// Assumes that a follower's timer counts the ticks since the leader's last append, heartbeat or snapshot, or
    /// since its own last vote.
    pub(super) fn is_leader_silent(&self) -> bool {
        self.raw.raft.election_elapsed >= self.raw.raft.election_timeout()
    }

    /// Assumes that in every role raft has a progress for each voter and learner, and for no one else.
    pub(super) fn progress(&self, member: u64) -> Option<Progress> {
        self.raw.raft.prs().get(member).map(|progress| Progress {
            state: progress.state,
            matched: progress.matched,
            next: progress.next_idx,
            pending_snapshot: progress.pending_snapshot,
            awaits_probe: progress.state == ProgressState::Probe && progress.paused,
            is_window_full: progress.state == ProgressState::Replicate && progress.ins.full(),
        })
    }

    pub(super) fn first_index(&self) -> u64 {
        self.raw.raft.raft_log.first_index()
    }

    pub(super) fn applied_index(&self) -> u64 {
        self.raw.raft.raft_log.applied
    }

    pub(super) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Assumes that only `on_persist_ready` raises it, and that it never includes entries that were replaced.
    pub(super) fn durable_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    pub(super) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub(super) fn last_term(&self) -> u64 {
        self.raw.raft.raft_log.last_term()
    }

    /// Assumes that an index outside the log has term 0.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok()
    }

    pub(super) fn commit_position(&self) -> Position {
        let (index, term) = self.raw.raft.raft_log.commit_info();
        Position { index, term }
    }

    pub(super) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    pub(super) fn has_applied_in_term(&self) -> bool {
        self.raw.raft.apply_to_current_term()
    }

    /// Whether a log that ends at `last` is good enough for this member's vote.
    pub(super) fn is_up_to_date(&self, last: Position) -> bool {
        self.raw.raft.raft_log.is_up_to_date(last.index, last.term)
    }

    /// The index from which raft will send after a follower has rejected the probe at `index`, and named its own entry at
    /// `hint`. Assumes the calculation of `handle_append_response` and `Progress::maybe_decr_to`.
    pub(super) fn next_after_rejection(&self, index: u64, hint: Position) -> u64 {
        let shared = match hint.term {
            0 => hint.index,
            term => self.raw.raft.raft_log.find_conflict_by_term(hint.index, term).0,
        };
        index.min(shared.saturating_add(1))
    }

    /// The entries that no `Ready` has included. Assumes that raft keeps a running total, in which each entry counts as
    /// its data plus a constant.
    pub(super) fn unwritten(&self) -> EntryTotals {
        let unstable = &self.raw.raft.raft_log.unstable;
        let overhead = unstable.entries.len() * entry_approximate_size(&RaftEntry::default());
        let in_store = self.store().measure(self.store().unwritten().start..unstable.offset);
        EntryTotals {
            count: in_store.count + unstable.entries.len(),
            bytes: in_store.bytes + unstable.entries_size - overhead,
        }
    }

    /// Whether raft's log is the store, without newer entries or a snapshot.
    pub(super) fn can_append_to_store(&self) -> bool {
        self.raw.raft.raft_log.unstable.maybe_last_index().is_none()
    }
}

/// Changes to the internal state.
impl Raft {
    /// Appends entries after the last one, if `can_append_to_store`. Assumes that raft reads the end of its log from the
    /// store, and remembers only the index after it.
    pub(super) fn append_to_store(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let log = &mut self.raw.raft.raft_log;
        assert_eq!(log.unstable.offset, log.store.last() + 1, "the store is the whole log");
        log.store.append(entries);
        log.unstable.offset = log.store.last() + 1;
    }

    /// Assumes that a leader does nothing else after it has appended proposals.
    pub(super) fn broadcast_append(&mut self) {
        self.raw.raft.bcast_append();
    }

    /// Reports a durable entry that no `Ready` has included. Assumes that `on_persist_ready` does the same for the last
    /// entry of the others, and that raft ignores an entry that it knows to be durable, or has replaced.
    pub(super) fn on_persist_entries(&mut self, last: Position) {
        self.raw.raft.on_persist_entries(last.index, last.term);
    }

    /// Replaces the random election timeout. Assumes that raft draws a new one only while it handles an input, and
    /// accepts one from the configured timeout to below twice that.
    pub(super) fn set_election_timeout(&mut self, ticks: usize) {
        let raft = &mut self.raw.raft;
        raft.set_randomized_election_timeout(ticks.min(2 * raft.election_timeout() - 1));
    }

    /// Sets the timer to two ticks before the configured timeout. Assumes that each tick adds one to it.
    pub(super) fn advance_election_timer(&mut self) {
        self.raw.raft.election_elapsed = self.raw.raft.election_timeout() - 2;
    }

    /// Keeps the next tick from ending a candidacy, or a leadership that no other member has confirmed. Assumes that a
    /// leader checks `recent_active` after the configured timeout, and that a candidate waits for the random one.
    pub(super) fn postpone_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let is_confirmed = raft.prs().iter().any(|(id, progress)| *id != raft.id && progress.recent_active);
        let timeout = match raft.state {
            StateRole::Leader if is_confirmed => return,
            StateRole::Leader => raft.election_timeout(),
            _ => raft.randomized_election_timeout(),
        };
        raft.election_elapsed = raft.election_elapsed.min(timeout - 2);
    }

    /// Steps a `PreVote` or a `Vote` as if the leader were silent. Assumes that raft ignores these only while its timer
    /// is below the configured timeout, and that a new term resets the timer.
    pub(super) fn step_as_if_leader_silent(&mut self, request: RaftMessage) -> Result<(), RaftError> {
        let term = self.raw.raft.term;
        let elapsed = self.raw.raft.election_elapsed;
        self.raw.raft.election_elapsed = self.raw.raft.election_timeout();
        let stepped = self.raw.step(request);
        if self.raw.raft.term == term {
            self.raw.raft.election_elapsed = elapsed;
        }
        stepped
    }

    /// Assumes that raft checks nothing here: this member must be a voter with a durable log and no unapplied change.
    pub(super) fn campaign_without_pre_vote(&mut self) {
        self.raw.raft.campaign(CAMPAIGN_ELECTION);
    }

    /// Becomes a follower without a leader, and makes the `successor` campaign whatever its log. Assumes that raft keeps
    /// its vote and its unsent messages if the term stays the same.
    pub(super) fn step_down(&mut self, successor: Option<u64>) {
        let raft = &mut self.raw.raft;
        if let Some(successor) = successor {
            raft.send_timeout_now(successor);
        }
        raft.become_follower(raft.term, 0);
    }

    /// Becomes a follower without a leader, in `term` if that is later. Assumes the same as `step_down`.
    pub(super) fn follow_nobody(&mut self, term: u64) {
        let raft = &mut self.raw.raft;
        raft.become_follower(raft.term.max(term), 0);
    }

    /// Makes raft build no appends for a voter until the term or the role changes. Assumes that in the state `Snapshot`
    /// raft still counts acknowledgments, and leaves that state only when they reach the snapshot.
    pub(super) fn stop_appends_to(&mut self, member: u64) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(member) {
            progress.become_snapshot(u64::MAX);
        }
    }

    /// Steps a heartbeat response without sending an append. Assumes that in the state `Snapshot` raft neither sends
    /// nor frees a place in the window, and still counts the response for reads and as activity.
    pub(super) fn step_without_append(&mut self, response: RaftMessage) -> Result<(), RaftError> {
        let from = response.from;
        let Some(progress) = self.raw.raft.mut_prs().get_mut(from) else { return self.raw.step(response) };
        let state = mem::replace(&mut progress.state, ProgressState::Snapshot);
        let paused = progress.paused;

        let stepped = self.raw.step(response);

        if let Some(progress) = self.raw.raft.mut_prs().get_mut(from) {
            progress.state = state;
            progress.paused = paused;
        }
        stepped
    }

    /// For a follower that `awaits_probe`. Assumes the same as `send_append`.
    pub(super) fn repeat_probe(&mut self, member: u64) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(member) {
            progress.resume();
        }
        self.raw.raft.send_append(member);
    }

    /// Makes raft send a snapshot in place of the entries from `lacked` on, or ends that with `None`. Assumes that raft
    /// treats this like a follower's own request for a snapshot.
    pub(super) fn require_snapshot(&mut self, member: u64, lacked: Option<u64>) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(member) {
            progress.pending_request_snapshot = lacked.unwrap_or(0);
        }
    }

    /// Assumes that a lower limit drops none of the appends that are already in flight.
    pub(super) fn set_max_inflight(&mut self, member: u64, messages: usize) {
        self.raw.raft.adjust_max_inflight_msgs(member, messages);
    }

    /// Assumes that raft sends at most one append, and none if flow control forbids it or the entries are not read yet.
    pub(super) fn send_append(&mut self, member: u64) {
        self.raw.raft.send_append(member);
    }

    /// Commits up to `at`, if the log has that entry. Assumes the same as `commit_to`.
    pub(super) fn commit_if_present(&mut self, at: Position) {
        self.raw.raft.raft_log.maybe_commit(at.index, at.term);
    }

    /// Commits without counting a quorum. Assumes that raft never lowers the commit index, and that the next `Ready` has
    /// the entries and the hard state, whatever has raised it.
    pub(super) fn commit_to(&mut self, index: u64) {
        self.raw.raft.raft_log.commit_to(index);
    }
}

fn from_conf_state(conf_state: &ConfState) -> Membership {
    assert!(
        conf_state.voters_outgoing.is_empty() && conf_state.learners_next.is_empty(),
        "only single changes are ever proposed"
    );
    let mut membership =
        Membership { voters: conf_state.voters.clone(), learners: conf_state.learners.clone() };
    membership.voters.sort_unstable();
    membership.learners.sort_unstable();
    membership
}

pub(super) fn to_conf_state(membership: &Membership) -> ConfState {
    ConfState {
        voters: membership.voters.clone(),
        learners: membership.learners.clone(),
        ..ConfState::default()
    }
}

/// Converts a change for raft. An update does not concern raft, and no member has the ID 0.
pub(super) fn to_raft_change(change: &MembershipChange) -> Option<ConfChangeV2> {
    if change.member_id == 0 {
        return None;
    }
    let change_type = match change.kind {
        MembershipKind::AddVoter => ConfChangeType::AddNode,
        MembershipKind::AddLearner => ConfChangeType::AddLearnerNode,
        MembershipKind::Remove => ConfChangeType::RemoveNode,
        MembershipKind::Update => return None,
    };
    let single = ConfChangeSingle { change_type, node_id: change.member_id, ..ConfChangeSingle::default() };
    Some(ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() })
}

#[cfg(test)]
mod tests {
    use entries::after_change;

    use super::*;
    use crate::node::{InitialState, Node, NodeConfig};

    #[test]
    fn changes_have_the_same_effect_as_in_raft() {
        use MembershipKind::{AddLearner, AddVoter, Remove, Update};
        let config = NodeConfig {
            id: 1,
            election_ticks: 10,
            seed: 1,
            uncommitted_bytes: 1 << 20,
            committed_bytes: 1 << 20,
        };
        let memberships = [(vec![], vec![]), (vec![1], vec![]), (vec![2], vec![1]), (vec![1, 3], vec![2])];
        for (voters, learners) in memberships {
            let membership = Membership { voters, learners };
            for (kind, member_id) in [AddVoter, AddLearner, Remove, Update]
                .into_iter()
                .flat_map(|kind| (0..5).map(move |id| (kind, id)))
            {
                let change = MembershipChange { id: 0, kind, member_id, context: Default::default() };
                let state = InitialState { membership: membership.clone(), ..InitialState::default() };
                let expected = Node::new(&config, state).unwrap().apply_membership(&change).clone();
                assert_eq!(after_change(membership.clone(), &change), expected, "{membership:?} {change:?}");
            }
        }
    }

    /// `member remove 0` and `member update 0`. A missing ID is 0 too.
    #[test]
    fn a_change_of_member_0_is_read_and_does_not_reach_raft() {
        for data in [&b"\x08\x07\x10\x01\x18\x00"[..], b"\x08\x07\x10\x02\x18\x00\x22\x02{}", b"\x10\x01"] {
            let change = MembershipChange::decode(data).unwrap();
            assert_eq!((change.member_id, to_raft_change(&change)), (0, None));
        }
    }
}
