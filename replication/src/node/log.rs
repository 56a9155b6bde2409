//! The in-memory log that raft reads. It is rebuilt from the write-ahead log at startup.
//!
//! raft-rs copies every entry that passes through it, up to six times. So most entries do not: the node appends them
//! here itself, and where raft reads entries only to pass them on, it gets one *placeholder* with the position of the
//! last. `outbound.rs` replaces that by the entries.
//!
//! Entries share their bytes with the batches they came from. Only applied entries are released, so raft always finds
//! the entries that it still has to return.
//!
//! Entries that stay for long are packed: copied into anonymous mappings of about a mebibyte. A shared buffer can be
//! several times larger than its entries, which the limits would not count, and the allocator keeps most of a heap
//! that has once grown. A mapping goes back to the kernel with its last entry.

use std::collections::VecDeque;
use std::ops::Range;

use base::mutants::fault;
use bytes::Bytes;
use entries::{ConfChange, ENTRY_OVERHEAD, Entry, EntryKind, HardState, Position};
use memmap2::MmapMut;
use prost::Message as _;
use raft::eraftpb::{ConfState, Entry as RaftEntry, EntryType, HardState as RaftHardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::stored::StoredLog;

/// Memory charged per entry besides its data.
const ENTRY_MEMORY_BYTES: u64 = 128;

/// The newest entries are not packed. Their number exceeds the default catch-up window, so that no entry is copied
/// while all followers keep up.
const MAX_UNPACKED_ENTRIES: u64 = 8192;

/// The minimum charge for the entries of one mapping.
const BLOCK_BYTES: u64 = 1 << 20;

/// A full list of entries grows by a quarter, plus this many.
const MIN_GROWTH_ENTRIES: usize = 64;
/// A list with at most this capacity is not shrunk.
const MAX_IDLE_CAPACITY: usize = 1024;

/// No real entry has this type.
const PLACEHOLDER: EntryType = EntryType::EntryConfChangeV2;

/// The number of some entries, and the bytes of their data.
#[derive(Clone, Copy, Default)]
pub(crate) struct EntryTotals {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

pub(crate) struct MemoryLog {
    entries: VecDeque<Entry>,
    /// The entries from this index on are in no output yet.
    first_unwritten: u64,
    /// The position before the first entry kept.
    before: Position,
    /// Cumulative bytes at `before` and at each entry.
    totals: VecDeque<u64>,
    /// The last entry that was packed.
    packed: u64,
    /// A snapshot taken now includes at least this index.
    pub(crate) applied: u64,
    pub(crate) snapshots_paused: Vec<u64>,
    pub(super) stored: StoredLog,
    /// The state at startup. Raft reads it once.
    initial: RaftState,
}

impl MemoryLog {
    pub(crate) fn new(before: Position, hard_state: HardState, conf_state: ConfState) -> MemoryLog {
        let HardState { term, vote, commit } = hard_state;
        let hard_state = RaftHardState { term, vote, commit, ..RaftHardState::default() };
        let initial = RaftState { hard_state, conf_state };
        MemoryLog {
            entries: VecDeque::new(),
            first_unwritten: before.index + 1,
            before,
            totals: [0].into(),
            packed: 0,
            applied: 0,
            snapshots_paused: Vec::new(),
            stored: StoredLog::new(before),
            initial,
        }
    }

    /// Drops all entries, because a snapshot replaces them.
    pub(crate) fn reset_to(&mut self, before: Position) {
        self.entries = VecDeque::new();
        self.totals = [0].into();
        self.before = before;
        self.stored = StoredLog::new(before);
        self.first_unwritten = before.index + 1;
    }

    pub(crate) fn first_kept(&self) -> u64 {
        self.before.index + 1
    }

    /// The first entry that is in memory, or may be read from disk.
    pub(crate) fn first_available(&self) -> u64 {
        self.first_kept().min(self.stored.first())
    }

    /// The first entry that may be sent. It is never entry 1, so a peer with an empty log gets a snapshot; see `lib.rs`.
    pub(crate) fn first_for_peers(&self) -> u64 {
        self.first_available().max(2)
    }

    pub(crate) fn last(&self) -> u64 {
        self.before.index + self.entries.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_after(0)
    }

    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let skipped = index.min(self.last()).saturating_sub(self.before.index);
        self.totals[self.entries.len()] - self.totals[skipped as usize]
    }

    /// The entries with these indexes, as far as they are in memory.
    pub(crate) fn measure(&self, indexes: Range<u64>) -> EntryTotals {
        let first = indexes.start.max(self.first_kept());
        let end = indexes.end.min(self.last() + 1);
        if first >= end {
            return EntryTotals::default();
        }
        let count = end - first;
        let memory = self.bytes_after(first - 1) - self.bytes_after(end - 1);
        let bytes = memory - count * ENTRY_MEMORY_BYTES;
        EntryTotals { count: count as usize, bytes: bytes as usize }
    }

    /// The entries that no output has included.
    pub(crate) fn unwritten(&self) -> Range<u64> {
        self.first_unwritten..self.last() + 1
    }

    /// Returns those entries, for an output.
    pub(crate) fn take_unwritten(&mut self) -> Range<u64> {
        let indexes = self.unwritten();
        self.first_unwritten = indexes.end;
        indexes
    }

    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.before.index {
            return Some(self.before.term);
        }
        let offset = index.checked_sub(self.first_kept())?;
        self.entries.get(usize::try_from(offset).ok()?).map(|entry| entry.term)
    }

    /// Appends consecutive entries, first truncating any conflicting tail.
    pub(crate) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut entries = entries.into_iter().peekable();
        let Some(first) = entries.peek().map(|entry| entry.index) else { return };
        assert!(
            first > self.before.index && first <= self.last() + 1,
            "entry {first} does not fit a log of {}..={}",
            self.first_kept(),
            self.last()
        );
        let kept = (first - self.first_kept()) as usize;
        self.entries.truncate(kept);
        self.totals.truncate(kept + 1);
        self.first_unwritten = self.first_unwritten.min(first);

        let mut total = self.totals[kept];
        for (index, entry) in (first..).zip(entries) {
            assert_eq!(entry.index, index, "entries are consecutive");
            if self.entries.len() == self.entries.capacity() {
                // Doubling could take more memory than small entries are charged.
                self.entries.reserve_exact(self.entries.len() / 4 + MIN_GROWTH_ENTRIES);
            }
            total += size_of_entry(&entry);
            self.totals.push_back(total);
            self.entries.push_back(entry);
        }
    }

    pub(crate) fn range(&self, first: u64, count: usize) -> impl ExactSizeIterator<Item = &Entry> {
        let from = (first - self.first_kept()) as usize;
        self.entries.range(from..from + count)
    }

    /// Copies of the entries with these indexes, which share their data.
    pub(crate) fn read(&self, indexes: Range<u64>) -> Vec<Entry> {
        if indexes.is_empty() {
            return Vec::new();
        }
        self.range(indexes.start, (indexes.end - indexes.start) as usize).cloned().collect()
    }

    /// The entries of a message from raft that follow the index `previous`. `None` if they have left the log since.
    pub(crate) fn resolve(&self, previous: u64, entries: Vec<RaftEntry>) -> Option<Vec<Entry>> {
        let has_placeholder = entries.first().is_some_and(|first| first.entry_type == PLACEHOLDER);
        if !has_placeholder {
            return Some(entries.into_iter().map(from_raft).collect());
        }
        // Raft may have added entries of its own after the placeholder.
        let last = entries.last()?;
        // Two logs with one entry at the same position have the same entries before it.
        let is_present = previous >= self.before.index && self.term_at(last.index) == Some(last.term);
        fault!(DriverFault::ResolvesReplacedEntries, let is_present = previous >= self.before.index);
        fault!(
            DriverFault::ResolvesTooFewEntries,
            return is_present.then(|| self.read(previous + 1..last.index))
        );
        is_present.then(|| self.read(previous + 1..last.index + 1))
    }

    /// Releases entries up to and including `index`. They must be applied.
    pub(crate) fn release_to(&mut self, index: u64) {
        let count = index.min(self.last()).saturating_sub(self.before.index) as usize;
        self.totals.drain(..count);
        for entry in self.entries.drain(..count) {
            if entry.term != self.before.term {
                self.stored.on_released(entry.position());
            }
            self.before = entry.position();
        }
    }

    /// Releases applied entries until at most `entries` of them, and at most `bytes` in total, remain.
    pub(crate) fn keep_applied(&mut self, applied: u64, entries: u64, bytes: u64) {
        let applied = applied.min(self.last());
        self.release_to(applied.saturating_sub(entries));
        if self.bytes() > bytes {
            let excess_end = self.totals[self.entries.len()] - bytes;
            let count = self.totals.partition_point(|total| *total < excess_end);
            self.release_to(applied.min(self.before.index + count as u64));
        }

        if self.entries.capacity() > MAX_IDLE_CAPACITY && self.entries.len() < self.entries.capacity() / 8 {
            self.entries.shrink_to(self.entries.len() * 2);
            self.totals.shrink_to(self.entries.capacity());
        }
    }

    /// Packs applied entries, except the newest `unpacked_bytes`. Less than a block waits for a later call.
    pub(crate) fn pack(&mut self, applied: u64, unpacked_bytes: u64) {
        // These count entries from the first one kept, and so are positions in `totals`.
        let position = |index: u64| index.min(self.last()).saturating_sub(self.before.index) as usize;
        let mut start = position(self.packed);
        let applied = position(applied);
        // An entry is old enough by the number of the applied entries after it, or by their bytes.
        let by_count = applied.saturating_sub(MAX_UNPACKED_ENTRIES as usize);
        let older_bytes = self.totals[applied].saturating_sub(unpacked_bytes);
        if self.totals[by_count].max(older_bytes) < self.totals[start] + BLOCK_BYTES {
            return;
        }

        let end = self.totals.partition_point(|total| *total < older_bytes).max(by_count);
        while start < end {
            let full =
                self.totals.partition_point(|total| *total < self.totals[start] + BLOCK_BYTES).min(end);
            // A remainder of less than a block joins the last block.
            let block_end = if self.totals[end] - self.totals[full] < BLOCK_BYTES { end } else { full };
            self.pack_block(start..block_end);
            start = block_end;
        }
        self.packed = self.before.index + end as u64;
    }

    /// If the kernel rejects the mapping, the entries stay where they are.
    fn pack_block(&mut self, positions: Range<usize>) {
        let bytes = self.entries.range(positions.clone()).map(|entry| entry.data.len()).sum();
        let Ok(mut block) = MmapMut::map_anon(bytes) else { return };
        let mut at = 0;
        for entry in self.entries.range(positions.clone()) {
            block[at..at + entry.data.len()].copy_from_slice(&entry.data);
            at += entry.data.len();
        }
        let mut block = Bytes::from_owner(block);
        for entry in self.entries.range_mut(positions) {
            entry.data = block.split_to(entry.data.len());
        }
    }
}

pub(super) fn size_of_entry(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_MEMORY_BYTES
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        // Raft allows async reads only for entries that it sends.
        let for_peer = context.can_async();
        let first = if for_peer { self.first_for_peers() } else { self.first_kept() };
        if low < first {
            return Err(StorageError::Compacted.into());
        }
        assert!(low <= high && high <= self.last() + 1, "raft reads {low}..{high} of ..={}", self.last());

        let count = (high - low) as usize;
        let limit = max_size.into();
        // A step's new entries fit into one message.
        let overhead =
            if for_peer && low >= self.first_unwritten { ENTRY_OVERHEAD as u64 } else { ENTRY_MEMORY_BYTES };
        let mut size = 0;
        let mut has_format_v1 = false;
        let is_within = |entry: &&Entry| {
            let is_first = size == 0;
            size += entry.data.len() as u64 + overhead;
            let is_within = is_first || size <= limit.unwrap_or(u64::MAX);
            has_format_v1 |= is_within && entry.kind.is_format_v1();
            is_within
        };

        let read: Vec<RaftEntry> = if low < self.first_kept() {
            let stored = self.stored.read_from(low).ok_or(StorageError::LogTemporarilyUnavailable)?;
            stored.take(count).take_while(is_within).cloned().map(to_raft).collect()
        } else if limit.is_some() {
            // Raft only passes these entries on.
            let last = self.range(low, count).take_while(is_within).last();
            last.map(placeholder_up_to).into_iter().collect()
        } else {
            // Raft looks for membership changes.
            self.range(low, count).take_while(is_within).cloned().map(to_raft).collect()
        };
        // Entries of format 1 are never sent.
        if for_peer && has_format_v1 {
            return Err(StorageError::Compacted.into());
        }
        Ok(read)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_at(index) {
            Some(term) => Ok(term),
            None if index < self.before.index => {
                Ok(self.stored.term_at(index).ok_or(StorageError::Compacted)?)
            }
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first_available())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Only the index matters: the state never passes through raft.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        if self.applied == 0 || self.snapshots_paused.contains(&to) {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = self.applied;
        Ok(snapshot)
    }
}

fn placeholder_up_to(last: &Entry) -> RaftEntry {
    RaftEntry { entry_type: PLACEHOLDER, index: last.index, term: last.term, ..RaftEntry::default() }
}

/// raft-rs decodes proposed membership changes, and numbers their types differently from etcd. So it gets an empty
/// change with the real one as its context. `sync_log`, which raft-rs carries but ignores, marks entries of format 1.
pub(crate) fn to_raft(entry: Entry) -> RaftEntry {
    let (entry_type, data) = match entry.kind {
        EntryKind::Proposal | EntryKind::FormerProposals => (EntryType::EntryNormal, entry.data),
        EntryKind::Membership | EntryKind::FormerMembership => {
            let wrapped = ConfChange::with_context(entry.data);
            (EntryType::EntryConfChange, wrapped.encode_to_vec().into())
        }
    };
    let sync_log = entry.kind.is_format_v1();
    RaftEntry { entry_type, term: entry.term, index: entry.index, data, sync_log, ..RaftEntry::default() }
}

pub(crate) fn from_raft(entry: RaftEntry) -> Entry {
    assert!(entry.entry_type != PLACEHOLDER, "a placeholder is replaced by its entries");
    let data = entry.data;
    let (kind, data) = match (entry.entry_type, entry.sync_log) {
        (EntryType::EntryNormal, false) => (EntryKind::Proposal, data),
        (EntryType::EntryNormal, true) => (EntryKind::FormerProposals, data),
        (_, is_v1) => {
            let wrapped = ConfChange::decode(data).expect("`to_raft` encoded it");
            let kind = if is_v1 { EntryKind::FormerMembership } else { EntryKind::Membership };
            (kind, wrapped.into_context())
        }
    };
    Entry { index: entry.index, term: entry.term, kind, data }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, kind: EntryKind::Proposal, data: vec![0; 100].into() }
    }

    fn log() -> MemoryLog {
        let before = Position { index: 10, term: 2 };
        let mut log = MemoryLog::new(before, HardState::default(), ConfState::default());
        log.append((11..=20).map(|index| entry(index, 3)));
        log
    }

    #[test]
    fn replaces_a_conflicting_tail() {
        let mut log = log();
        log.append([entry(15, 4), entry(16, 4)]);
        assert_eq!((log.first_kept(), log.last()), (11, 16));
        assert_eq!((log.term_at(14), log.term_at(15), log.term_at(17)), (Some(3), Some(4), None));
        assert_eq!(log.bytes(), 6 * (100 + ENTRY_MEMORY_BYTES));
    }

    #[test]
    fn releases_only_applied_entries() {
        let mut log = log();
        log.keep_applied(18, 5, u64::MAX);
        assert_eq!((log.first_kept(), log.term_at(13)), (14, Some(3)));
        log.keep_applied(18, 5, 0);
        assert_eq!((log.first_kept(), log.last()), (19, 20));
        assert!(matches!(log.term(12), Err(raft::Error::Store(StorageError::Compacted))));
        assert!(matches!(log.term(21), Err(raft::Error::Store(StorageError::Unavailable))));
    }

    /// Entries of `bytes` each, from index 11 on, that are slices of the returned buffers of twice that size.
    fn log_of_slices(count: u64, bytes: usize) -> (MemoryLog, Vec<Bytes>) {
        let buffers: Vec<Bytes> = (0..count).map(|number| vec![number as u8; 2 * bytes].into()).collect();
        let slice = |(index, buffer): (u64, &Bytes)| Entry { data: buffer.slice(..bytes), ..entry(index, 3) };
        let mut log = log();
        log.append((11..).zip(&buffers).map(slice));
        (log, buffers)
    }

    fn freed(buffers: &[Bytes]) -> usize {
        buffers.iter().take_while(|buffer| buffer.is_unique()).count()
    }

    #[test]
    fn old_entries_do_not_keep_the_buffers_they_came_from() {
        let (mut log, buffers) = log_of_slices(20_000, 128);
        log.pack(10 + MAX_UNPACKED_ENTRIES + 100, u64::MAX);
        assert_eq!(freed(&buffers), 0, "less than a block is old");
        log.pack(log.last(), u64::MAX);
        assert_eq!(freed(&buffers), 20_000 - MAX_UNPACKED_ENTRIES as usize);
        log.release_to(5000);
        log.pack(log.last() - 7, 0);
        assert_eq!(freed(&buffers), 20_000 - 7, "entries that are not applied may still be replaced");
        assert!(log.range(5001, 15_010).all(|entry| entry.data == [(entry.index - 11) as u8; 128][..]));
    }

    #[test]
    fn large_entries_are_packed_by_their_bytes_and_only_once() {
        let (mut log, buffers) = log_of_slices(10, 1 << 20);
        log.pack(20, 3 * ((1 << 20) + ENTRY_MEMORY_BYTES));
        assert_eq!(freed(&buffers), 7);
        let address = |log: &MemoryLog| log.entries[0].data.as_ptr();
        let first = address(&log);
        log.pack(20, 0);
        assert_eq!((freed(&buffers), address(&log)), (10, first));
    }

    #[test]
    fn empty_entries_can_be_packed() {
        let (mut log, _) = log_of_slices(20_000, 0);
        log.pack(log.last(), 0);
        assert!(log.range(11, 20_000).all(|entry| entry.data.is_empty()));
    }

    #[test]
    fn returns_at_least_one_entry_and_respects_the_limit() {
        let log = log();
        let read = |limit: u64| {
            log.resolve(11, log.entries(12, 21, limit, GetEntriesContext::empty(false)).unwrap()).unwrap()
        };
        assert_eq!(read(0).len(), 1);
        assert_eq!(read(3 * (100 + ENTRY_MEMORY_BYTES)).len(), 3);
        assert_eq!(read(u64::MAX).last().unwrap().index, 20);
    }

    #[test]
    fn a_placeholder_stands_only_for_entries_that_are_still_in_the_log() {
        let mut log = log();
        let placeholder = log.entries(12, 19, u64::MAX, GetEntriesContext::empty(true)).unwrap();
        assert!(placeholder.len() == 1 && placeholder[0].data.is_empty());
        let resolve = |log: &MemoryLog| log.resolve(11, placeholder.clone());
        log.append([entry(19, 4)]);
        assert_eq!(resolve(&log), Some((12..=18).map(|index| entry(index, 3)).collect()));
        log.append([entry(18, 4)]);
        assert_eq!(resolve(&log), None);
        base::mutants::plant_fault(Some(base::mutants::DriverFault::ResolvesReplacedEntries.into()));
        assert_ne!(resolve(&log), None, "the planted fault is not found");
        base::mutants::plant_fault(None);
        let mut log = self::log();
        log.release_to(12);
        assert_eq!(resolve(&log), None);
    }

    #[test]
    fn entries_of_format_1_are_not_read_for_peers() {
        let mut log = log();
        let is_v1 = |index, term| Entry { kind: EntryKind::FormerProposals, ..entry(index, term) };
        log.append((15..=18).map(|index| is_v1(index, 4)));
        log.append([entry(19, 5)]);
        let read = |log: &MemoryLog, low, for_peer| {
            log.entries(low, log.last() + 1, None, GetEntriesContext::empty(for_peer)).map(|read| read.len())
        };
        for low in 11..=18 {
            assert_eq!(read(&log, low, true), Err(StorageError::Compacted.into()), "{low}");
        }
        assert_eq!((read(&log, 11, false).unwrap(), read(&log, 19, true).unwrap()), (9, 1));
        // Entries that replace them can be sent.
        log.append([entry(17, 6)]);
        assert!(read(&log, 16, true).is_err());
        assert_eq!(read(&log, 17, true).unwrap(), 1);
    }

    #[test]
    fn entries_round_trip_through_raft() {
        for kind in EntryKind::ALL {
            let entry = Entry { index: 7, term: 3, kind, data: vec![0xff; 300].into() };
            assert_eq!(from_raft(to_raft(entry.clone())), entry);
        }
    }
}
