//! The messages and the snapshot from peers that wait for a job, and the record of those that were dropped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use entries::Status;

use super::clock::Clock;
use crate::extension::Extension;
use crate::node::validate::DropReason;
use crate::queue::peer_inbox::{MAX_INBOX_BYTES, ReceivedSnapshot, SnapshotCell};
use crate::transport::{Message, MessageKind};

/// Maximum number of senders logged at warning level per minute.
const MAX_WARNED_SENDERS: usize = 32;
/// Maximum number of messages that wait for a job. Raft repeats the others.
const MAX_HELD_MESSAGES: usize = 1024;
/// Election timeouts for which committed entries wait for memory before they are dropped.
const MEMORY_WAIT_ELECTIONS: u64 = 3;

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
