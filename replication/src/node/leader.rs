//! The leader's tracking of followers beyond raft's own: liveness, retained entries, snapshot backoff, flow control,
//! and the choice of a transferee.

use entries::{Limits, PeerProgress};

use super::raft_rs::{Progress, ProgressState, RaftError, RaftMessage, SnapshotStatus};
use super::{MAX_INFLIGHT_MESSAGES, Node};
use crate::node::outbox::MAX_MESSAGE_BYTES;
use crate::transport::{Message, MessageKind, SnapshotDelivery};
use crate::witness::is_witness;

/// Election timeouts without a new entry, after which the log counts as idle.
const IDLE_ELECTION_TIMEOUTS: u64 = 10;
/// Election timeouts after which entries are no longer retained for a silent or a stuck follower.
const SILENT_ELECTION_TIMEOUTS: u64 = 3;
const STUCK_ELECTION_TIMEOUTS: u64 = 10;
/// Election timeouts for which the disk keeps the entries of a follower whose catch-up after a snapshot, or from the
/// disk, makes no progress. One append may take that long on a slow link, and a release would make it start over.
const CATCH_UP_ELECTION_TIMEOUTS: u64 = 300;
/// A live follower responds to a heartbeat within this many ticks.
const RESPONSE_TICKS: u64 = 2;
/// The snapshot backoff doubles at most this many times.
const MAX_BACKOFF_EXPONENT: u32 = 6;

/// A follower that has responded in this term. Times are in ticks.
#[derive(Default)]
pub(super) struct Follower {
    last_response: u64,
    unreachable: bool,
    matched: u64,
    /// When it last accepted entries, was up to date, or was receiving a snapshot.
    last_progress: u64,
    /// When its catch-up after a snapshot, or from the disk, last made progress. `None` once it has caught up.
    last_catch_up: Option<u64>,
    /// Index of the last snapshot delivered to it.
    pub(super) snapshot: u64,
    /// Snapshots sent since it last accepted entries.
    attempts: u32,
    next_snapshot: u64,
    /// When a heartbeat response last caused an append although appends were paused.
    last_probe: Option<u64>,
    large_probe: Option<LargeProbe>,
    /// The last index announced to it. `None` unless it reads notices.
    pub(super) announced: Option<u64>,
}

/// What [`Node::trim`] remembers between calls.
pub(super) struct Retention {
    last_index: u64,
    /// The tick at which that index was first seen.
    since: u64,
    pub(super) inflight_bytes: u64,
    /// The log on disk keeps the entries from this index on.
    kept_on_disk: u64,
}

/// The entries that a follower lacks.
pub(crate) struct NeededEntries {
    pub(crate) first: u64,
    /// It receives a snapshot, has made progress recently, or is in a long catch-up.
    pub(crate) is_live: bool,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention {
            last_index: 0,
            since: 0,
            inflight_bytes: Limits::default().inflight_bytes(),
            kept_on_disk: u64::MAX,
        }
    }
}

impl Node {
    /// Requests a leader transfer to member `to`.
    pub fn transfer_leader(&mut self, to: u64) {
        if to != 0 && !is_witness(to) {
            self.raft.transfer_leader(to);
            self.after_input();
        }
    }

    /// Reports that messages to `member` were lost.
    pub fn unreachable(&mut self, member: u64) {
        self.leader_unreachable |= member == self.leadership.leader && member != self.id;
        if let Some(follower) = self.followers.get_mut(&member) {
            follower.unreachable = true;
        }
        // Raft would send the whole window again, although the stream of entries may be intact.
        if !self.raft.progress(member).is_some_and(|progress| self.has_large_backlog(&progress)) {
            self.raft.report_unreachable(member);
        }
        self.on_voter_unreachable(member);
    }

    /// Reports the result of a snapshot that an output of `term` requested.
    pub fn snapshot_ended(&mut self, to: u64, term: u64, delivery: SnapshotDelivery) {
        let waits = |progress: &Progress| progress.state == ProgressState::Snapshot && term == self.term();
        let Some(progress) = self.raft.progress(to).filter(waits) else { return };
        let follower = self.followers.entry(to).or_default();
        follower.attempts += 1;
        let backoff_ticks = 1 << follower.attempts.min(MAX_BACKOFF_EXPONENT);
        follower.next_snapshot = self.ticks + backoff_ticks;
        let status = match delivery {
            SnapshotDelivery::Failed => SnapshotStatus::Failure,
            SnapshotDelivery::Arrived => {
                // Until the snapshot is installed, the follower appears to need another.
                follower.next_snapshot += self.raft.election_ticks();
                follower.snapshot = progress.pending_snapshot;
                follower.last_catch_up = (progress.matched < progress.pending_snapshot).then_some(self.ticks);
                SnapshotStatus::Finish
            }
        };
        self.raft.mut_store().snapshots_paused.push(to);
        self.raft.report_snapshot(to, status);
    }

    pub(super) fn on_follower_response(&mut self, member: u64) {
        let now = self.ticks;
        let follower =
            self.followers.entry(member).or_insert(Follower { last_progress: now, ..Follower::default() });
        if follower.unreachable || now - follower.last_response > RESPONSE_TICKS {
            follower.last_progress = now;
        }
        follower.last_response = now;
        follower.unreachable = false;
    }

    pub(super) fn tick_followers(&mut self) {
        let now = self.ticks;
        let last = self.last_index();
        let first_kept = self.raft.store().first_kept();
        self.followers.retain(|id, follower| {
            let Some(progress) = self.raft.progress(*id) else { return false };
            if progress.matched > follower.matched || progress.matched == last {
                follower.matched = progress.matched;
                follower.last_progress = now;
                follower.attempts = 0;
                let catches_up = follower.last_catch_up.is_some() || progress.matched + 1 < first_kept;
                follower.last_catch_up = (catches_up && progress.matched < last).then_some(now);
            } else if progress.state == ProgressState::Snapshot {
                follower.last_progress = now;
            }
            true
        });

        let pauses = |id: &u64| self.followers.get(id).is_some_and(|follower| follower.next_snapshot > now);
        self.raft.mut_store().snapshots_paused.retain(pauses);
    }

    /// Bounds the bytes in flight. Raft counts only messages.
    pub(super) fn limit_inflight(&mut self) {
        // The limit for a follower that lags so far that every append message is full.
        let full_messages = (self.retention.inflight_bytes as usize / MAX_MESSAGE_BYTES).max(1);
        for &member in self.followers.keys() {
            let Some(progress) = self.raft.progress(member) else { continue };
            let lag = self.raft.store().bytes_after(progress.matched);
            let is_on_disk =
                (self.first_available()..self.raft.store().first_kept()).contains(&(progress.matched + 1));
            let are_full = is_on_disk || lag > (full_messages * MAX_MESSAGE_BYTES) as u64;
            let messages = if are_full { full_messages } else { MAX_INFLIGHT_MESSAGES };
            self.raft.set_max_inflight(member, messages);
        }
    }

    /// Releases applied entries from memory, but retains extra entries for followers that are catching up. At a high
    /// write rate the normal window covers only milliseconds, and a follower could never catch up after a snapshot.
    pub(crate) fn trim(&mut self, limits: &Limits) {
        let applied = self.raft.applied_index();
        self.retention.inflight_bytes = limits.inflight_bytes();
        let is_idle = self.check_idle();

        // The normal window counts back from the slowest follower.
        let bytes =
            if is_idle && !self.has_entries_for_peer() { limits.idle_bytes() } else { limits.catch_up_bytes };
        let entries = if self.is_only_member() { 0 } else { limits.catch_up_entries };
        let indexes = self.followers.iter().filter_map(|(id, follower)| self.retention_index(*id, follower));
        let slowest = indexes.fold(applied, u64::min);
        if !self.awaits_first_responses() {
            let entries = entries.saturating_sub(applied - slowest);
            self.raft.mut_store().keep_applied(slowest, entries, bytes);
        }

        // No follower makes the log exceed this limit.
        self.raft.mut_store().keep_applied(applied, u64::MAX, limits.lag_bytes);
        self.raft.mut_store().pack(applied, if is_idle { 0 } else { limits.catch_up_bytes });
        self.trim_windows();
    }

    fn check_idle(&mut self) -> bool {
        let last_index = self.last_index();
        if last_index != self.retention.last_index {
            self.retention.last_index = last_index;
            self.retention.since = self.ticks;
        }
        self.ticks - self.retention.since >= IDLE_ELECTION_TIMEOUTS * self.raft.election_ticks()
    }

    /// Whether the entries in memory would spare a follower, which may be down, a snapshot.
    fn has_entries_for_peer(&self) -> bool {
        let log = self.raft.store();
        self.peers().any(|peer| (log.first_kept()..=log.last()).contains(&(peer.matched + 1)))
    }

    /// A new leader commits with its fastest followers before it knows what the others need.
    fn awaits_first_responses(&self) -> bool {
        self.ticks - self.leadership_since <= RESPONSE_TICKS
            && self.peers().any(|peer| !self.followers.contains_key(&peer.id))
    }

    /// The index after which entries are retained in memory for this follower, if any are. The entries that follow a
    /// snapshot wait for long, so the disk keeps them if it can.
    fn retention_index(&self, id: u64, follower: &Follower) -> Option<u64> {
        let index = self.live_index(id, follower)?;
        let progress = self.raft.progress(id)?;
        let awaits_snapshot =
            progress.state == ProgressState::Snapshot || follower.snapshot > progress.matched;
        let is_on_disk = awaits_snapshot && index + 1 >= self.retention.kept_on_disk;
        (!is_on_disk && index + 1 >= self.raft.store().first_kept()).then_some(index)
    }

    pub(crate) fn set_kept_on_disk(&mut self, first: u64) {
        self.retention.kept_on_disk = first;
    }

    /// What the followers lack, for those that the log can spare a snapshot, or a second one.
    pub(crate) fn needed_entries(&self) -> impl Iterator<Item = NeededEntries> {
        self.peers().filter_map(|peer| self.needed_by(&peer))
    }

    fn needed_by(&self, peer: &PeerProgress) -> Option<NeededEntries> {
        let follower = self.followers.get(&peer.id);
        let live = follower.and_then(|follower| self.live_index(peer.id, follower));
        let last_known = peer.matched.max(follower.map_or(0, |follower| follower.snapshot));
        let first = live.unwrap_or(last_known) + 1;
        if first < self.raft.store().first_for_peers() {
            return None;
        }
        let is_recent = |tick| self.ticks - tick <= CATCH_UP_ELECTION_TIMEOUTS * self.raft.election_ticks();
        let catches_up = follower.and_then(|follower| follower.last_catch_up).is_some_and(is_recent);
        Some(NeededEntries { first, is_live: live.is_some() || catches_up })
    }

    /// Whether a follower that responds lacks entries that have left memory.
    pub(crate) fn is_far_behind(&self, member: u64) -> bool {
        let Some(progress) = self.raft.progress(member) else { return false };
        self.is_responding(member) && progress.matched + 1 < self.raft.store().first_kept()
    }

    /// Whether a follower has responded within an election timeout, and has not been reported unreachable since.
    pub(super) fn is_responding(&self, member: u64) -> bool {
        self.followers.get(&member).is_some_and(|follower| {
            !follower.unreachable && self.ticks - follower.last_response < self.raft.election_ticks()
        })
    }

    /// The index after which a follower needs entries, unless it is silent or stuck.
    fn live_index(&self, id: u64, follower: &Follower) -> Option<u64> {
        let progress = self.raft.progress(id)?;
        let election = self.raft.election_ticks();
        let timeout = if follower.unreachable { RESPONSE_TICKS } else { SILENT_ELECTION_TIMEOUTS * election };
        let is_alive = self.ticks - follower.last_response <= timeout || follower.snapshot > progress.matched;
        let is_stuck = self.ticks - follower.last_progress > STUCK_ELECTION_TIMEOUTS * election;
        match progress.state {
            ProgressState::Snapshot => Some(progress.pending_snapshot),
            _ if !is_alive || is_stuck => None,
            ProgressState::Replicate => Some(progress.matched),
            ProgressState::Probe => Some(progress.next.saturating_sub(1).max(follower.snapshot)),
        }
    }

    /// The progress of all other members, without a witness. Empty unless this member leads.
    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerProgress> {
        let ids = self.membership.voters.iter().chain(&self.membership.learners);
        ids.filter(|id| self.is_leader() && **id != self.id && !is_witness(**id)).filter_map(move |id| {
            let progress = self.raft.progress(*id)?;
            Some(PeerProgress {
                id: *id,
                matched: progress.matched,
                is_learner: self.membership.learners.contains(id),
                is_active: self.is_responding(*id),
                gets_snapshot: progress.state == ProgressState::Snapshot,
            })
        })
    }

    /// The best transferee: the active voter with the most entries.
    pub(crate) fn successor(&self) -> Option<u64> {
        let eligible = self.peers().filter(|peer| peer.is_active && !peer.is_learner && !peer.gets_snapshot);
        eligible.max_by_key(|peer| (peer.matched, self.followers[&peer.id].last_response)).map(|peer| peer.id)
    }

    /// For the only member, while it cannot write the first entry of its term, which would commit the earlier ones. It
    /// may have acknowledged them, and no other leader can replace them unless a membership change precedes them.
    pub(crate) fn commit_earlier_terms(&mut self) {
        if !self.is_leader() || !self.is_only_member() || self.has_unapplied_change() {
            return;
        }
        let commit = self.commit();
        let term = self.term();
        let durable =
            self.raft.store().range(commit + 1, self.durable_index().saturating_sub(commit) as usize);
        let count = durable.take_while(|entry| entry.term < term && !entry.is_membership_change()).count();
        self.raft.commit_to(commit + count as u64);
    }

    pub(crate) fn quorum(&self) -> usize {
        self.membership.voters.len() / 2 + 1
    }

    /// The other voters that respond, and need no snapshot.
    pub(crate) fn replicating_voters(&self) -> impl Iterator<Item = PeerProgress> {
        let needs_snapshot = |peer: &PeerProgress| {
            let next = self.raft.progress(peer.id).map_or(0, |progress| progress.next);
            peer.gets_snapshot || next < self.raft.store().first_kept()
        };
        self.peers().filter(move |peer| peer.is_active && !peer.is_learner && !needs_snapshot(peer))
    }

    /// Whether this member has just been elected, and some followers have not acknowledged anything yet.
    pub(crate) fn awaits_first_acks(&self) -> bool {
        self.ticks - self.leadership_since <= RESPONSE_TICKS && self.peers().any(|peer| peer.matched == 0)
    }

    /// The memory of the written entries after `index`, which is more than their size in the log.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let log = self.raft.store();
        log.bytes_after(index).saturating_sub(log.bytes_after(log.unwritten().start - 1))
    }

    /// Steps down, and makes `successor` campaign even though it lacks entries.
    pub(crate) fn step_down_for(&mut self, successor: u64) {
        self.raft.step_down(Some(successor));
        self.after_input();
    }
}

/// A probe for which [`Message::is_large`] holds, until it has a response. It shows whether large appends were lost,
/// without sending them again.
///
/// Raft assumes a loss whenever a follower responds to a heartbeat while appends to it are paused. It then repeats the
/// probe, or sends one more append than the window allows. On a slow link that queues ten megabytes a second behind the
/// append that is still on its way. So if the appends are large, an empty one is sent instead. Appends stay in order,
/// so the response shows what has become of the earlier ones:
///
/// | the empty append follows | the earlier ones have arrived | they were lost |
/// |---|---|---|
/// | a probe | the probe's response comes first, and ends the probing | it is acknowledged, and the probe is repeated |
/// | a full window | it is acknowledged | it is rejected, and raft begins to probe |
#[derive(Clone, Copy, PartialEq, Eq)]
struct LargeProbe {
    /// The index before its entries.
    index: u64,
    /// An empty append has been sent after it.
    is_followed: bool,
}

impl Node {
    /// Call it with the messages of each output.
    pub(super) fn record_probes(&mut self, messages: &[Message]) {
        for message in messages.iter().filter(|message| message.kind == MessageKind::Append) {
            if self.is_probing(message.to)
                && let Some(follower) = self.followers.get_mut(&message.to)
            {
                follower.large_probe =
                    message.is_large().then_some(LargeProbe { index: message.index, is_followed: false });
            }
        }
    }

    /// A follower that was paused answers the heartbeats of hundreds of reads at once. So only the first response of
    /// each tick makes the leader send to a follower whose appends are paused.
    pub(super) fn step_heartbeat_response(&mut self, response: RaftMessage) -> Result<(), RaftError> {
        let from = response.from;
        let now = self.ticks;
        let is_paused = |progress: &Progress| {
            response.term == self.term()
                && (progress.awaits_probe || (progress.is_window_full && self.has_large_backlog(progress)))
        };
        let Some(progress) = self.raft.progress(from).filter(is_paused) else {
            return self.raft.step(response);
        };
        let empty = self.empty_append(from, progress.next - 1);
        let Some(follower) = self.followers.get_mut(&from) else { return self.raft.step(response) };
        if follower.last_probe == Some(now) {
            return self.raft.step_without_append(response);
        }
        follower.last_probe = Some(now);

        // Raft acts as usual if the follower needs a snapshot, or if the probe is small enough to be repeated.
        let Some(empty) = empty else { return self.raft.step(response) };
        if progress.awaits_probe {
            match &mut follower.large_probe {
                Some(probe) if probe.index == empty.index => probe.is_followed = true,
                _ => return self.raft.step(response),
            }
        }
        self.messages.push(empty);
        self.raft.step_without_append(response)
    }

    pub(super) fn step_append_response(&mut self, response: RaftMessage) -> Result<(), RaftError> {
        let from = response.from;
        let index = response.index;
        let is_ack = !response.reject;
        let is_current = response.term == self.term();
        self.raft.step(response)?;
        if !is_current || !is_ack {
            return Ok(());
        }

        let commit = self.commit();
        let Some(follower) = self.followers.get_mut(&from) else { return Ok(()) };
        if index >= commit {
            follower.last_catch_up = None;
        }
        // The follower has acknowledged the empty append, and so not the entries of the probe before it.
        let was_lost = |probe: &mut LargeProbe| *probe == LargeProbe { index, is_followed: true };
        if follower.large_probe.take_if(was_lost).is_some()
            && self.raft.progress(from).is_some_and(|progress| progress.awaits_probe)
        {
            self.raft.repeat_probe(from);
        }
        Ok(())
    }

    /// Whether a follower lacks more than one append can carry.
    fn has_large_backlog(&self, progress: &Progress) -> bool {
        let log = self.raft.store();
        progress.state == ProgressState::Replicate
            && (progress.matched + 1 < log.first_kept()
                || log.bytes_after(progress.matched) > MAX_MESSAGE_BYTES as u64)
    }

    /// `None` if the entries after `index` are gone, so that the follower needs a snapshot.
    fn empty_append(&self, to: u64, index: u64) -> Option<Message> {
        if index + 1 < self.first_available() {
            return None;
        }
        let log_term = self.raft.term_at(index)?;
        let from = self.id;
        let term = self.term();
        let commit = self.commit();
        Some(Message { from, to, term, index, log_term, commit, ..Message::empty(MessageKind::Append) })
    }
}

#[cfg(test)]
mod tests;
