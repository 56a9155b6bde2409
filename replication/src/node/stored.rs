//! The entries that have left memory but are still in the log on disk, from which a leader serves followers.
//!
//! Raft counts them as part of its log, and knows their terms. If it asks for one that is not in a follower's window, it
//! is told to wait. [`Node::next_read`] then names the entries to read, and [`Node::on_entries_read`] sends them. They are
//! all applied, so a read cannot become outdated.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use entries::{Entry, Position};

use super::Node;
use super::log::size_of_entry;
use super::raft_rs::ProgressState;
use crate::transport::{Message, MessageKind};

/// The term of each index: the first position of each run of equal terms, oldest first.
#[derive(Clone)]
pub(crate) struct Terms(Vec<Position>);

impl Terms {
    pub(crate) fn at(&self, index: u64) -> u64 {
        self.0[self.run_of(index)].term
    }

    fn run_of(&self, index: u64) -> usize {
        self.0.partition_point(|run| run.index <= index).saturating_sub(1)
    }
}

pub(super) struct StoredLog {
    /// The first entry that may be read from disk.
    first: u64,
    terms: Terms,
    /// For each follower that is served from disk, the entries around its next index.
    windows: BTreeMap<u64, Window>,
}

#[derive(Default)]
struct Window {
    /// Consecutive entries, each with the bytes of all that the window has had before it.
    entries: VecDeque<(u64, Entry)>,
    total_bytes: u64,
}

impl Window {
    fn indexes(&self) -> Range<u64> {
        let first = self.entries.front().map_or(0, |(_, entry)| entry.index);
        first..first + self.entries.len() as u64
    }

    fn bytes_from(&self, index: u64) -> u64 {
        let at = index.saturating_sub(self.indexes().start) as usize;
        self.entries.get(at).map_or(0, |(before, _)| self.total_bytes - before)
    }
}

impl StoredLog {
    /// Nothing is read from disk until [`Node::set_first_stored`] allows it.
    pub(super) fn new(before: Position) -> StoredLog {
        StoredLog { first: u64::MAX, terms: Terms(vec![before]), windows: BTreeMap::new() }
    }

    pub(super) fn first(&self) -> u64 {
        self.first.max(self.terms.0[0].index + 1)
    }

    /// Records that the entry at this position has left memory.
    pub(super) fn on_released(&mut self, at: Position) {
        if self.terms.0.last().is_some_and(|run| run.term != at.term) {
            self.terms.0.drain(..self.terms.run_of(self.first - 1));
            self.terms.0.push(at);
        }
    }

    /// The term of an entry that has left memory, or of the position before the first one.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        (index >= self.first() - 1).then(|| self.terms.at(index))
    }

    /// The entries from `index` on, as far as they have been read.
    pub(super) fn read_from(&self, index: u64) -> Option<impl Iterator<Item = &Entry>> {
        let window = self.windows.values().find(|window| window.indexes().contains(&index))?;
        Some(window.entries.range((index - window.indexes().start) as usize..).map(|(_, entry)| entry))
    }
}

impl Node {
    /// Lets raft send the entries from `first` on, although they are not in memory. The index never decreases.
    pub(crate) fn set_first_stored(&mut self, first: u64) {
        let stored = &mut self.raft.mut_store().stored;
        stored.first = if stored.first == u64::MAX { first } else { first.max(stored.first) };
    }

    /// The first entry that can be sent, from disk or from memory.
    pub(crate) fn first_available(&self) -> u64 {
        self.raft.store().first_available()
    }

    pub(crate) fn stored_terms(&self) -> Terms {
        self.raft.store().stored.terms.clone()
    }

    /// Whether a follower receives a snapshot or entries from disk. It would have to start over with another leader.
    pub(crate) fn serves_long_catch_up(&self) -> bool {
        self.followers.keys().any(|&member| {
            let gets_snapshot =
                self.raft.progress(member).is_some_and(|progress| progress.state == ProgressState::Snapshot);
            (gets_snapshot && self.is_responding(member)) || self.next_on_disk(member).is_some()
        })
    }

    /// The next index of a responding follower, if that entry is only on disk.
    fn next_on_disk(&self, member: u64) -> Option<u64> {
        let next = self.raft.progress(member)?.next;
        (self.is_served_from_disk(member, next) && self.has_same_history(member)).then_some(next)
    }

    /// Whether the follower has acknowledged an entry of this leader, or received its snapshot.
    fn has_same_history(&self, member: u64) -> bool {
        self.raft.progress(member).is_some_and(|progress| progress.matched > 0)
            || self.followers.get(&member).is_some_and(|follower| follower.snapshot > 0)
    }

    /// A follower acknowledges all up to its commit index, and can compare only the entries in its memory. So one that
    /// may have another history (`raft_core/divergence.rs`) gets a snapshot, whose keys it compares.
    /// Call it before raft steps the response.
    pub(super) fn require_snapshot_if_unknown(&mut self, response: &Message) {
        let member = response.from;
        let is_unknown = !response.is_ack() && !self.has_same_history(member);
        let next = if is_unknown { self.next_after(response) } else { None };
        let lacked = next.filter(|next| self.is_served_from_disk(member, *next));
        self.raft.require_snapshot(member, lacked);
    }

    /// The index from which raft will send after this response. Raft sends at once, and may use entries that were
    /// read for another follower.
    fn next_after(&self, response: &Message) -> Option<u64> {
        let next = self.raft.progress(response.from)?.next;
        if response.kind != MessageKind::AppendResponse || next.checked_sub(1) != Some(response.index) {
            return Some(next);
        }
        let hint = Position { index: response.reject_hint, term: response.log_term };
        Some(self.raft.next_after_rejection(response.index, hint))
    }

    fn is_served_from_disk(&self, member: u64, next: u64) -> bool {
        let log = self.raft.store();
        (log.first_for_peers()..log.first_kept()).contains(&next)
            && self.raft.progress(member).is_some_and(|progress| progress.state != ProgressState::Snapshot)
            && self.is_responding(member)
    }

    /// A follower for which too few entries have been read, and the indexes that it lacks.
    pub(crate) fn next_read(&self) -> Option<(u64, Range<u64>)> {
        self.followers.keys().find_map(|&member| Some((member, self.indexes_to_read(member)?)))
    }

    fn indexes_to_read(&self, member: u64) -> Option<Range<u64>> {
        let log = self.raft.store();
        let next = self.next_on_disk(member)?;
        let from = match log.stored.windows.get(&member) {
            Some(window) if (window.indexes().start..=window.indexes().end).contains(&next) => {
                if window.bytes_from(next) >= self.read_bytes() {
                    return None;
                }
                window.indexes().end
            }
            // A probe has the fingerprint of the previous entry: see `raft_core/divergence.rs`.
            _ => self.first_available().max(next - 1),
        };
        (from < log.first_kept()).then(|| from..log.first_kept())
    }

    /// The size of one read.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.retention.inflight_bytes / 4 + 1
    }

    /// Takes the result of a read for `member`, and sends it as far as flow control allows.
    pub(crate) fn on_entries_read(&mut self, member: u64, entries: Vec<Entry>) {
        if self.next_on_disk(member).is_none() {
            return;
        }
        let window = self.raft.mut_store().stored.windows.entry(member).or_default();
        if entries.first().is_some_and(|first| first.index != window.indexes().end) {
            window.entries.clear();
        }
        for entry in entries {
            let before = window.total_bytes;
            window.total_bytes += size_of_entry(&entry);
            window.entries.push_back((before, entry));
        }

        // Raft sends one append a call, so the calls go on while the follower's next index moves.
        self.limit_inflight();
        let mut previous = None;
        while let Some(next) = self.next_on_disk(member)
            && previous != Some(next)
        {
            previous = Some(next);
            self.raft.send_append(member);
        }
        self.trim_windows();
    }

    /// Drops the entries that followers have acknowledged. Those in flight stay, because they may have to be sent again.
    pub(super) fn trim_windows(&mut self) {
        let mut windows = std::mem::take(&mut self.raft.mut_store().stored.windows);
        let max_bytes = 2 * self.retention.inflight_bytes;
        windows.retain(|&member, window| {
            let Some(next) = self.next_on_disk(member) else { return false };
            let matched = self.raft.progress(member).map_or(0, |progress| progress.matched);
            let total_bytes = window.total_bytes;
            let is_dropped = |(before, entry): &mut (u64, Entry)| {
                // The entry before the next one stays, for the fingerprint in a probe.
                let is_passed = entry.index + 1 < next;
                is_passed && (entry.index < matched || total_bytes - *before > max_bytes)
            };
            while window.entries.pop_front_if(is_dropped).is_some() {}
            true
        });
        self.raft.mut_store().stored.windows = windows;
    }
}
