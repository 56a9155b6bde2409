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
    /// Whether there is room for tables with about this many entries.
    #[inline]
    pub(super) fn has_room(&self, entries: usize) -> bool {
        self.used_bytes.load(Relaxed) + slots_for(entries) * size_of::<Slot>() <= self.max_bytes.load(Relaxed)
    }

    /// The same for a table of ranges. The last third of the memory is left to gets, which gain more by it.
    #[inline]
    pub(super) fn has_room_for_ranges(&self, entries: usize) -> bool {
        self.used_bytes.load(Relaxed) + slots_for(entries) * size_of::<Slot>()
            <= self.max_bytes.load(Relaxed) / 3 * 2
    }

    /// `None` if there is no room.
    pub(super) fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let with_table = |used: usize| Some(used + bytes).filter(|sum| *sum <= self.max_bytes.load(Relaxed));
        self.used_bytes.try_update(Relaxed, Relaxed, with_table).ok()?;
        Some(Reservation { bytes, memory: Arc::clone(self) })
    }
}

/// The share of one table in the [`TableMemory`].
pub(super) struct Reservation {
    bytes: usize,
    memory: Arc<TableMemory>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.used_bytes.fetch_sub(self.bytes, Relaxed);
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
    pub(super) const EMPTY: Slot = Slot(0);

    /// The slot of an encoded entry. `None` if its run is too long for a table.
    #[inline]
    pub(super) fn new(entry: &[u8], position: usize, tag: u8) -> Option<Slot> {
        if position >= MAX_TABLE_RUN_BYTES.get() {
            return None;
        }
        let checksum = hash_of(entry) >> CHECKSUM_SHIFT << CHECKSUM_SHIFT;
        Some(Slot(checksum | u64::from(tag) << TAG_SHIFT | position as u64))
    }

    #[inline]
    pub(super) fn tag(self) -> u8 {
        (self.0 >> TAG_SHIFT) as u8
    }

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
    _reservation: Reservation,
}

impl RunTable {
    /// A table for exactly this many entries. `None` if the memory has no room for it.
    pub(super) fn new(entries: usize, memory: &Arc<TableMemory>) -> Option<RunTable> {
        let _reservation = memory.reserve(slots_for(entries) * size_of::<Slot>())?;
        Some(RunTable { slots: vec![Slot::EMPTY; slots_for(entries)].into(), _reservation })
    }

    /// Adds the encoded entry of `key`. Returns false if the run is too long for a table.
    #[inline]
    #[must_use]
    pub(super) fn add(&mut self, key: &[u8], entry: &[u8], position: usize) -> bool {
        let hash = TableHash::of(key);
        let Some(slot) = Slot::new(entry, position, hash.tag()) else {
            crossed!(MAX_TABLE_RUN_BYTES, return true);
            return false;
        };
        let mut index = hash.index_below(self.slots.len());
        while self.slots[index].0 != 0 {
            index = self.after(index);
        }
        self.slots[index] = slot;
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
        std::iter::from_fn(next).filter(move |slot| slot.tag() == hash.tag())
    }
}

impl<'v> Contents<'v> {
    /// Reads a whole run for its table. `None` if it cannot have one.
    pub(super) fn read_table(
        &self,
        info: &RunInfo,
        memory: &Arc<TableMemory>,
    ) -> Result<Option<RunTable>, Error> {
        let Some(mut table) = RunTable::new(info.entries as usize, memory) else { return Ok(None) };
        if !self
            .visit_unverified_entries(info, |entry, bytes, position| table.add(entry.key, bytes, position))?
        {
            return Ok(None);
        }
        // The slots vouch for these bytes from now on, so they are verified after they were hashed.
        self.verify_run(info.id)?;
        Ok(Some(table))
    }

    /// Passes each entry of a run, its bytes and its position to `visit`. Returns false if that does. The caller must
    /// call [`Contents::verify_run`] afterward.
    pub(super) fn visit_unverified_entries(
        &self,
        info: &RunInfo,
        mut visit: impl FnMut(Entry<'v>, &'v [u8], usize) -> bool,
    ) -> Result<bool, Error> {
        let mut run = self.run(info.id)?;
        let mut missing = info.entries;
        for part in run.parts(&self.bucket(schema::RUNS))? {
            let start = part.positions().start;
            let bytes = run.whole_part(&self.trusting().bucket(schema::RUNS), part)?;
            for range in entry_ranges(info.id, bytes) {
                crate::work::on_entry();
                let range = range?;
                let entry = Entry::decode(&bytes[range.clone()]).ok_or_else(|| malformed_run(info.id))?;
                missing = missing.checked_sub(1).ok_or_else(|| malformed_run(info.id))?;
                if !visit(entry, &bytes[range.clone()], start + range.start) {
                    return Ok(false);
                }
            }
        }
        if missing > 0 { Err(malformed_run(info.id)) } else { Ok(true) }
    }

    /// Verifies all pages of a run anew.
    pub(super) fn verify_run(&self, id: u64) -> Result<(), Error> {
        let contents = self.verifying();
        let (mut run, bucket) = (contents.run(id)?, contents.bucket(schema::RUNS));
        run.parts(&bucket)?.into_iter().try_for_each(|part| run.whole_part(&bucket, part).map(drop))
    }
}
