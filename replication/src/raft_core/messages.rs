//! Steps peer messages into the node, within the limits of log space and memory.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use entries::{Entry, EntryKind, Error, MarkerFile, ReplicatedState, SpaceEffect, Status};

use super::RaftCore;
use super::leader_transfer::STALL_ELECTIONS;
use crate::clock::Clock;
use crate::extension::Extension;
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::{EndedSnapshot, Inbox, MAX_INBOX_BYTES, ReceivedSnapshot, SnapshotCell};
use crate::storage::space::{self, Priority, UNLIMITED};
use crate::transport::{Message, MessageKind};

/// What becomes of a message from a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Step,
    /// The message has to wait for a job.
    Hold,
}

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn receive(&mut self, inbox: &mut Inbox) -> Result<(), Error> {
        // The removed peers have another history, which must neither stop nor lead a forced member.
        let is_being_forced = self.apply.started.index < self.node.forced_at();
        if let Some(report) = inbox.divergence.take().filter(|_| !is_being_forced) {
            let from = report.from;
            if let Some(why) = self.history().on_snapshot_diverged(report)? {
                self.incoming.record_dropped(from, why);
            }
        }
        if mem::take(&mut inbox.has_snapshot) {
            self.incoming.accept_snapshot();
        }

        inbox.bytes = 0;
        // The held messages are older than the received ones, so they go first.
        let mut held_bytes = 0;
        let received = inbox.messages.drain(..).map(Message::decode_extension);
        for (mut message, extension) in
            mem::take(&mut self.incoming.held_messages).into_iter().chain(received)
        {
            if is_being_forced || self.is_log_hung() {
                self.incoming.record_dropped(message.from, DropReason::OutOfPlace);
            } else if self.admit_message(&mut message) == Verdict::Step {
                self.step_message(message, &extension)?;
            } else {
                self.incoming.hold(message, extension, &mut held_bytes);
            }
        }

        for member in inbox.unreachable.drain(..) {
            self.node.unreachable(member);
        }
        // A member that cannot write its vote must not make the others wait for it.
        for member in inbox.gone.drain(..).filter(|_| !self.storage.is_blocked()) {
            self.node.gone(member);
        }
        for response in inbox.witness_responses.drain(..) {
            self.node.witness_responded(response);
        }
        for EndedSnapshot { to, term, delivery } in inbox.deliveries.drain(..) {
            self.node.snapshot_ended(to, term, delivery);
        }
        Ok(())
    }

    /// Such a member stops responding, so that no quorum counts on it and raft's record of its outputs stops growing.
    fn is_log_hung(&self) -> bool {
        self.storage.stalled_ticks() > STALL_ELECTIONS * self.clock.election_ticks
            && !self.node.is_sole_voter()
    }

    /// Appends and `TimeoutNow` stay in order; other messages overtake them.
    fn admit_message(&mut self, message: &mut Message) -> Verdict {
        let last_index = message.index.saturating_add(message.entries.len() as u64);
        if message.kind == MessageKind::Append && last_index > self.node.last_index() {
            // The leader has given up the transfer.
            self.incoming
                .held_messages
                .pop_front_if(|(held, _)| held.kind == MessageKind::TimeoutNow && held.term <= message.term);
        }

        // No message may truncate entries that were applied early.
        if self.is_ahead_of_commit() {
            return Verdict::Hold;
        }
        let is_behind_others =
            !self.incoming.held_messages.is_empty() || self.incoming.snapshot_to_install.is_some();
        match message.kind {
            MessageKind::Append | MessageKind::TimeoutNow if is_behind_others => Verdict::Hold,
            MessageKind::Append if !message.entries.is_empty() => self.truncate_to_fit(message),
            MessageKind::TimeoutNow if self.must_wait_to_campaign() => Verdict::Hold,
            _ => Verdict::Step,
        }
    }

    /// A candidate's log must be durable and its membership applied.
    fn must_wait_to_campaign(&self) -> bool {
        let is_writing = self.node.durable_index() < self.node.last_index();
        !self.storage.is_blocked() && (is_writing || self.node.has_unapplied_change())
    }

    pub(super) fn can_release_held_message(&self) -> bool {
        let Some((message, _)) = self.incoming.held_messages.front() else { return false };
        if self.is_ahead_of_commit() || self.incoming.snapshot_to_install.is_some() {
            return false;
        }
        match message.kind {
            MessageKind::TimeoutNow => !self.must_wait_to_campaign(),
            _ => !self.awaits_log,
        }
    }

    fn step_message(&mut self, message: Message, extension: &Extension) -> Result<(), Error> {
        self.history().compare_message(&message, extension)?;
        let from = message.from;
        if let Err(why) = self.dispatch_message(message, extension) {
            self.incoming.record_dropped(from, why);
            if why == DropReason::CommitBeyondLog {
                self.on_log_loss()?;
            }
        }
        Ok(())
    }

    fn dispatch_message(&mut self, message: Message, extension: &Extension) -> Result<(), DropReason> {
        // No acknowledgment or vote could be sent.
        if self.storage.is_blocked() && !self.node.is_leader() {
            return Err(DropReason::NoSpace);
        }
        if message.kind == MessageKind::Propose {
            return self.accept_proposals(message, extension);
        }
        if let Extension::Rejection { ids } = extension {
            self.node.validate(&message, extension)?;
            self.proposals.reject_forwarded(ids, message.term);
            return Ok(());
        }
        self.step_node(message, extension)
    }

    fn step_node(&mut self, message: Message, extension: &Extension) -> Result<(), DropReason> {
        // The node consumes the message, but what the message says counts only if the node accepts it.
        let from = message.from;
        let term = message.term;
        let commit = extension.leader_commit(&message);
        let confirms_read = message.kind == MessageKind::HeartbeatResponse && !message.context.is_empty();
        let has_entries = message.kind == MessageKind::Append && !message.entries.is_empty();
        let is_awaited = self.node.awaits_heartbeats();
        self.outgoing.distances.on_received(&message, self.clock.now);
        self.node.step_decoded(message, extension)?;
        if term != self.node.term() {
            return Ok(());
        }

        if has_entries {
            self.proposals.awaits_append = false;
        }
        if confirms_read && is_awaited && self.node.membership().voters.contains(&from) {
            self.outgoing.deferred.on_response(from, self.node.quorum());
        }
        if let Extension::Response { room, .. } = *extension {
            self.record_room(from, room.unwrap_or(UNLIMITED));
        }
        if from == self.node.leadership().leader {
            self.lag.leader_commit = commit.unwrap_or(self.lag.leader_commit);
            if let Extension::Heartbeat { is_out_of_space, .. } = *extension {
                self.set_exhausted(is_out_of_space);
            }
        }
        Ok(())
    }

    /// Truncates an append to the entries that fit now, possibly none. The message still carries the leader and the
    /// commit index, and the leader resends the rest.
    fn truncate_to_fit(&mut self, message: &mut Message) -> Verdict {
        let bytes = truncate_to_one_write(message, self.storage.append_bytes());
        if self.must_wait_for_stages(message) && !self.storage.is_blocked() {
            self.awaits_log = true;
            return Verdict::Hold;
        }

        let why = if self.log_corrupt {
            DropReason::LogDamaged
        } else if self.state.is_memory_full {
            DropReason::NoMemory
        } else {
            match self.fits_in_log(bytes, Priority::Replicated) {
                None => return Verdict::Hold,
                Some(true) => return Verdict::Step,
                Some(false) => DropReason::NoSpace,
            }
        };

        // Entries that need no space, or free some, may still fit.
        let accepts_none = self.log_corrupt || self.state.is_memory_exhausted;
        let fitting = if accepts_none { Some(0) } else { self.count_fitting(&message.entries) };
        let Some(count) = fitting else { return Verdict::Hold };
        if count < message.entries.len() {
            self.drop_entries_from(count, message, why);
        }
        Verdict::Step
    }

    /// Whether an append waits because the log or the apply stage is behind, or until a checkpoint frees memory.
    fn must_wait_for_stages(&mut self, append: &Message) -> bool {
        let unwritten = self.storage.unwritten_bytes() + space::unwritten_cost(&self.node);
        let is_backlogged = unwritten.max(self.apply.bytes) > self.max_backlog_bytes();
        let is_memory_full = self.state.is_memory_full;
        if !is_memory_full {
            self.incoming.awaits_memory_since = None;
        }
        let will_store = is_memory_full && self.state.memory_left_on_full_disk.is_none() && !self.log_corrupt;
        is_backlogged || (will_store && self.incoming.waits_for_memory(append, &self.clock))
    }

    /// Keeps the first `count` entries. A member that has no room for a committed entry of its leader lags at once.
    fn drop_entries_from(&mut self, count: usize, append: &mut Message, why: DropReason) {
        let first_dropped = append.entries[count].index;
        append.entries.truncate(count);
        self.incoming.record_dropped(append.from, why);

        let leadership = self.node.leadership();
        let is_from_leader = append.from == leadership.leader && append.term == leadership.term;
        let lacks_committed = first_dropped > self.node.last_index() && first_dropped <= append.commit;
        if is_from_leader && lacks_committed && self.own_room() != UNLIMITED {
            self.lag.on_committed_entry_dropped(append.commit, &self.clock);
            self.lag.publish(&self.status, self.apply.published.index, self.own_room());
        }
    }

    /// The number of leading entries that fit, each with the part of the reserve that it may use. `None`: ask again after
    /// the log's next job.
    fn count_fitting(&mut self, entries: &[Entry]) -> Option<usize> {
        let mut bytes = 0;
        for (count, entry) in entries.iter().enumerate() {
            let priority = match entry.kind {
                EntryKind::Proposal if entry.data.is_empty() => Priority::NewTerm,
                EntryKind::Proposal
                    if self.state.inspect().space_effect(&entry.data) == SpaceEffect::Needs =>
                {
                    Priority::Replicated
                }
                _ => Priority::Freeing,
            };
            bytes += entry.size();
            let lacks_memory = self.state.is_memory_full && priority == Priority::Replicated;
            if lacks_memory || !self.fits_in_log(bytes, priority)? {
                return Some(count);
            }
        }
        Some(entries.len())
    }

    /// The leader has this member's acknowledgment for entries that are missing here.
    fn on_log_loss(&mut self) -> Result<(), Error> {
        if self.node.is_recovering() {
            return Ok(());
        }
        if self.node.is_blank() || (self.is_replica && self.status.is_learner()) {
            // The next leader would not know about the old acknowledgments.
            self.markers.set(MarkerFile::Wiped)?;
            return Err(Error::Wiped { member: self.id });
        }
        tracing::error!(
            index = self.node.last_index(),
            "the log ends before entries that this member has acknowledged: its disk lost writes, or was restored from \
             a copy; it does not vote until it has them again"
        );
        self.markers.set(MarkerFile::Recovering)?;
        self.node.recover();
        Ok(())
    }
}

/// Drops entries from the end until the log can take the rest with one write, or one is left. Returns their bytes.
fn truncate_to_one_write(append: &mut Message, max_bytes: u64) -> usize {
    let mut bytes = append.entry_bytes();
    while space::cost(bytes) > max_bytes
        && append.entries.len() > 1
        && let Some(dropped) = append.entries.pop()
    {
        bytes -= dropped.size();
    }
    bytes
}

/// Maximum number of senders logged at warning level per minute.
const MAX_WARNED_SENDERS: usize = 32;
/// Maximum number of messages that wait for a job. Raft repeats the others.
const MAX_HELD_MESSAGES: usize = 1024;
/// Election timeouts for which committed entries wait for memory before they are dropped.
const MEMORY_WAIT_ELECTIONS: u64 = 3;

/// The messages and the snapshot from peers that wait for a job, and the record of those that were dropped.
///
/// `R` is the state of a snapshot.
pub(crate) struct Incoming<R> {
    pub(crate) received_snapshot: Arc<SnapshotCell<R>>,
    /// It waits until the log and the apply stage are idle.
    pub(super) snapshot_to_install: Option<ReceivedSnapshot<R>>,
    pub(super) held_messages: VecDeque<(Message, Extension)>,
    /// Ticks for which one of them has been `TimeoutNow`.
    timeout_now_ticks: u64,
    /// The tick since which committed entries from the leader have waited for memory.
    pub(super) awaits_memory_since: Option<u64>,
    /// Senders logged at warning level in the last minute, with the ticks since then.
    warned: BTreeMap<u64, u64>,
    status: Status,
}

impl<R> Incoming<R> {
    pub(super) fn new(status: Status) -> Incoming<R> {
        Incoming {
            received_snapshot: Arc::new(SnapshotCell(Mutex::new(None))),
            snapshot_to_install: None,
            held_messages: VecDeque::new(),
            timeout_now_ticks: 0,
            awaits_memory_since: None,
            warned: BTreeMap::new(),
            status,
        }
    }

    pub(super) fn accept_snapshot(&mut self) {
        if let Some(received) = self.received_snapshot.replace(None) {
            self.snapshot_to_install = Some(received);
        }
    }

    /// `held_bytes` is the memory of the held messages.
    pub(super) fn hold(&mut self, message: Message, extension: Extension, held_bytes: &mut usize) {
        if self.held_messages.len() >= MAX_HELD_MESSAGES || *held_bytes >= MAX_INBOX_BYTES {
            return self.record_dropped(message.from, DropReason::NoMemory);
        }
        *held_bytes += message.memory_bytes();
        self.held_messages.push_back((message, extension));
    }

    pub(super) fn tick(&mut self, clock: &Clock) {
        for ticks in self.warned.values_mut() {
            *ticks += 1;
        }
        self.warned.retain(|_, ticks| *ticks < clock.minute_ticks);

        // A leader gives up a transfer after an election timeout.
        let is_timeout_now = |(message, _): &(Message, Extension)| message.kind == MessageKind::TimeoutNow;
        self.timeout_now_ticks =
            if self.held_messages.iter().any(is_timeout_now) { self.timeout_now_ticks + 1 } else { 0 };
        if self.timeout_now_ticks >= clock.election_ticks {
            self.held_messages.retain(|held| !is_timeout_now(held));
        }
    }

    /// A member that catches up applies entries faster than it stores them, so its memory fills again and again. If it
    /// dropped an append each time, the leader would have to read and send its whole window again.
    pub(super) fn waits_for_memory(&mut self, append: &Message, clock: &Clock) -> bool {
        let is_committed = append.entries.last().is_some_and(|entry| entry.index <= append.commit);
        if !is_committed || !append.is_large() {
            return false;
        }
        let since = *self.awaits_memory_since.get_or_insert(clock.tick);
        clock.tick - since < MEMORY_WAIT_ELECTIONS * clock.election_ticks
    }

    pub(super) fn record_dropped(&mut self, sender: u64, why: DropReason) {
        self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
        let may_warn = self.warned.len() < MAX_WARNED_SENDERS && !self.warned.contains_key(&sender);
        if may_warn && !why.is_expected() {
            self.warned.insert(sender, 0);
            tracing::warn!(
                name: "starting",
                from = format_args!("{sender:x}"),
                %why,
                "dropped a message from a peer"
            );
        } else {
            tracing::debug!(from = format_args!("{sender:x}"), %why, "dropped a message from a peer");
        }
    }
}
