//! The hash table of one run, in memory. A run never changes, so its table needs no lock and is never outdated.
//!
//! ```text
//! slot   the entry's position in the run, 24 bits; a *tag* from its key's hash, 8 bits; its checksum, 32 bits
//! ```
//!
//! The checksum covers all bytes of the entry. So a lookup verifies what it returns, each time, and no page. A third of the
//! slots is empty, which makes 12 bytes for each entry.

use std::hash::{BuildHasher as _, Hasher as _};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use base::thresholds::crossed;

use super::partition::RunInfo;
use super::run::{entry_ranges, malformed_run};
use crate::error::Error;
use crate::mmap::prefetch_line;
use crate::mvcc::Contents;
use crate::mvcc::base::entry::Entry;
use crate::schema;
use crate::thresholds::MAX_TABLE_RUN_BYTES;

const TAG_SHIFT: u32 = 24;
const CHECKSUM_SHIFT: u32 = 32;
const _: () = assert!(MAX_TABLE_RUN_BYTES.real() <= 1 << TAG_SHIFT);

/// No hash is stored, so each process has its own seed. Clients then cannot choose keys that collide.
static SEED: LazyLock<foldhash::quality::RandomState> = LazyLock::new(Default::default);

#[inline]
fn hash_of(bytes: &[u8]) -> u64 {
    let mut hasher = SEED.build_hasher();
    hasher.write(bytes);
    hasher.finish()
}

/// The hash of a key for the tables.
#[derive(Clone, Copy)]
pub(super) struct TableHash(pub(super) u64);

impl TableHash {
    #[inline]
    pub(super) fn of(key: &[u8]) -> TableHash {
        TableHash(hash_of(key))
    }

    /// It depends only on the high half.
    #[inline]
    pub(super) fn index_below(self, len: usize) -> usize {
        (((self.0 >> 32) * len as u64) >> 32) as usize
    }

    #[inline]
    fn tag(self) -> u8 {
        self.0 as u8
    }
}

/// The memory of all tables of a store, also of those that only old views have.
pub(super) struct TableMemory {
    pub(super) used_bytes: AtomicUsize,
    pub(super) max_bytes: AtomicUsize,
}

impl TableMemory {
    /// Whether there is room for tables with this many entries.
    #[inline]
    pub(super) fn has_room(&self, entries: usize) -> bool {
        self.used_bytes.load(Relaxed) + slots_for(entries) * size_of::<Slot>() <= self.max_bytes.load(Relaxed)
    }
}

/// At least one stays empty, which ends each search.
fn slots_for(entries: usize) -> usize {
    entries + entries / 2 + 1
}

/// It is 0 if it is empty, because no entry has that position.
#[derive(Clone, Copy)]
pub(super) struct Slot(u64);

impl Slot {
    #[inline]
    pub(super) fn position(self) -> usize {
        self.0 as usize % (1 << TAG_SHIFT)
    }

    /// Whether `entry` has the bytes for which the slot was made.
    #[inline]
    pub(super) fn is_of(self, entry: &[u8]) -> bool {
        (self.0 ^ hash_of(entry)) >> CHECKSUM_SHIFT == 0
    }
}

pub(super) struct RunTable {
    slots: Box<[Slot]>,
    memory: Arc<TableMemory>,
}

impl RunTable {
    /// A table for exactly this many entries. `None` if the memory has no room for it.
    pub(super) fn new(entries: usize, memory: &Arc<TableMemory>) -> Option<RunTable> {
        let bytes = slots_for(entries) * size_of::<Slot>();
        let with_table =
            |used: usize| Some(used + bytes).filter(|sum| *sum <= memory.max_bytes.load(Relaxed));
        memory.used_bytes.try_update(Relaxed, Relaxed, with_table).ok()?;
        Some(RunTable { slots: vec![Slot(0); slots_for(entries)].into(), memory: Arc::clone(memory) })
    }

    /// Adds the encoded entry of `key`. Returns false if the run is too long for a table.
    #[inline]
    #[must_use]
    pub(super) fn add(&mut self, key: &[u8], entry: &[u8], position: usize) -> bool {
        if position >= MAX_TABLE_RUN_BYTES.get() {
            crossed!(MAX_TABLE_RUN_BYTES, return true);
            return false;
        }
        let hash = TableHash::of(key);
        let mut index = hash.index_below(self.slots.len());
        while self.slots[index].0 != 0 {
            index = self.after(index);
        }
        let checksum = hash_of(entry) >> CHECKSUM_SHIFT << CHECKSUM_SHIFT;
        self.slots[index] = Slot(checksum | u64::from(hash.tag()) << TAG_SHIFT | position as u64);
        true
    }

    #[inline]
    fn after(&self, index: usize) -> usize {
        if index + 1 == self.slots.len() { 0 } else { index + 1 }
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: TableHash) {
        prefetch_line(self.slots.as_ptr().wrapping_add(hash.index_below(self.slots.len())).cast());
    }

    /// The slots that may be of a key with this hash. One search in fifty finds that of another key.
    #[inline]
    pub(super) fn candidates(&self, hash: TableHash) -> impl Iterator<Item = Slot> {
        let mut index = hash.index_below(self.slots.len());
        let next = move || {
            let slot = self.slots[index];
            index = self.after(index);
            (slot.0 != 0).then_some(slot)
        };
        std::iter::from_fn(next).filter(move |slot| (slot.0 >> TAG_SHIFT) as u8 == hash.tag())
    }
}

impl Drop for RunTable {
    fn drop(&mut self) {
        self.memory.used_bytes.fetch_sub(size_of_val(&*self.slots), Relaxed);
    }
}

impl Contents<'_> {
    /// Reads a whole run for its table. `None` if it cannot have one.
    pub(super) fn read_table(
        &self,
        info: &RunInfo,
        memory: &Arc<TableMemory>,
    ) -> Result<Option<RunTable>, Error> {
        let Some(mut table) = RunTable::new(info.entries as usize, memory) else { return Ok(None) };
        let mut run = self.run(info.id)?;
        let mut missing = info.entries;
        for part in run.parts(&self.bucket(schema::RUNS))? {
            let start = part.positions().start;
            let bytes = run.whole_part(&self.trusting().bucket(schema::RUNS), part)?;
            for range in entry_ranges(info.id, bytes) {
                let range = range?;
                let entry = Entry::decode(&bytes[range.clone()]).ok_or_else(|| malformed_run(info.id))?;
                missing = missing.checked_sub(1).ok_or_else(|| malformed_run(info.id))?;
                if !table.add(entry.key, &bytes[range.clone()], start + range.start) {
                    return Ok(None);
                }
            }
            // The slots vouch for these bytes from now on, so they are verified after they were hashed.
            run.whole_part(&self.verifying().bucket(schema::RUNS), part)?;
        }
        if missing > 0 { Err(malformed_run(info.id)) } else { Ok(Some(table)) }
    }
}
