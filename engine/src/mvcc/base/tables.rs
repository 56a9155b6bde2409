//! The partitions of one state, with the hash tables of their runs (`run_table.rs`) and their tables for ranges
//! (`range_table.rs`). They are only in memory.
//!
//! Each view has the [`Tables`] of its own partitions. A step of the sweep replaces those that it changes, so nothing is
//! ever invalidated. A store whose base exceeds the memory has none.
//!
//! A partition also has a Bloom filter of the keys with a head, so most gets skip the young layer. Only a step removes
//! heads. Until then the writer adds each new one, so the filter serves all views that have the partition.
//!
//! # Building
//!
//! A partition is *ready* when it has all its tables and its filter. Until then lookups use the indexes of the runs. The
//! lookup that has saved up for it builds what is missing, on whichever thread it runs. If a step replaces a ready
//! partition, it builds the tables of its runs itself. So a partition that nobody asks takes neither time nor memory.
//!
//! Ranges save up for their table in the same way, and do so again after each step.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use base::thresholds::crossed;

use super::key_hints::KeyHints;
use super::partition::{Partition, RunInfo};
use super::range_table::{MAX_RUNS, RangeTable};
use super::run_table::{RunTable, TableHash, TableMemory};
use crate::btree::Direction;
use crate::error::Error;
use crate::mmap::prefetch_line;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::{Contents, Working};
use crate::thresholds::{BUILT_ENTRIES_PER_LOOKUP, LISTED_ENTRIES_PER_RANGE};
use crate::{schema, work};

/// The filter has this many bits for each entry. With a head for every fourth key, it errs once in fifty times.
const FILTER_BITS_PER_ENTRY: usize = 4;
/// Building the filter counts like a table with this fraction of the entries.
const FILTER_COST_DIVISOR: usize = 8;
/// Reading this many bytes of a run for its table takes as long as adding an entry.
const BYTES_PER_BUILT_ENTRY: usize = 256;
/// The tables may take this fraction of the memory, unless the store's owner says otherwise.
const DEFAULT_MEMORY_DIVISOR: u64 = 32;

/// A run, and its table. All partitions that have the run share that.
#[derive(Clone)]
pub(super) struct TableOfRun {
    pub(super) id: u64,
    entries: usize,
    /// The average length of an entry.
    pub(super) entry_bytes: usize,
    table: Arc<OnceLock<RunTable>>,
}

pub(super) struct PartitionTables {
    is_ready: AtomicBool,
    /// The newest first.
    runs: Box<[TableOfRun]>,
    /// Allocated at its first use.
    heads: OnceLock<Box<[AtomicU64]>>,
    entries: usize,
    lookups: AtomicUsize,
    is_building: AtomicBool,
    start: Box<[u8]>,
    range_table: OnceLock<RangeTable>,
    /// The ranges that had to do without it.
    ranges: AtomicUsize,
}

impl PartitionTables {
    fn new(partition: &Partition<'_>, known: &[TableOfRun]) -> PartitionTables {
        let of_run = |info: RunInfo| match known.iter().find(|run| run.id == info.id) {
            Some(run) => run.clone(),
            None => TableOfRun::new(&info, None),
        };
        PartitionTables {
            is_ready: AtomicBool::new(false),
            heads: OnceLock::new(),
            entries: partition.runs().map(|info| info.entries as usize).sum(),
            lookups: AtomicUsize::new(0),
            is_building: AtomicBool::new(false),
            start: partition.start.into(),
            runs: partition.runs().rev().map(of_run).collect(),
            range_table: OnceLock::new(),
            ranges: AtomicUsize::new(0),
        }
    }

    #[inline]
    fn heads(&self) -> &[AtomicU64] {
        let words = self.entries * FILTER_BITS_PER_ENTRY / u64::BITS as usize + 1;
        self.heads.get_or_init(|| (0..words).map(|_| AtomicU64::new(0)).collect())
    }

    /// The word of a key in the filter, and its two bits there.
    #[inline]
    fn bits_of(&self, hash: TableHash) -> (&AtomicU64, u64) {
        let heads = self.heads();
        (&heads[hash.index_below(heads.len())], 1 << ((hash.0 >> 8) % 64) | 1 << ((hash.0 >> 14) % 64))
    }

    #[inline]
    fn add_head(&self, hash: TableHash) {
        let (word, bits) = self.bits_of(hash);
        // The publication of the head makes the bits visible too.
        word.fetch_or(bits, Relaxed);
    }
}

impl TableOfRun {
    pub(super) fn new(info: &RunInfo, table: Option<RunTable>) -> TableOfRun {
        let table = Arc::new(table.map(OnceLock::from).unwrap_or_default());
        let entries = info.entries as usize;
        TableOfRun { id: info.id, entries, entry_bytes: info.stored_bytes as usize / entries.max(1), table }
    }
}

/// A ready partition, and the hash of a key in it.
#[derive(Clone, Copy)]
pub(in crate::mvcc) struct Probe<'v> {
    partition: &'v PartitionTables,
    pub(super) hash: TableHash,
}

impl<'v> Probe<'v> {
    /// The runs with their tables, the newest first.
    #[inline]
    pub(super) fn runs(self) -> impl ExactSizeIterator<Item = (&'v TableOfRun, &'v RunTable)> {
        self.partition.runs.iter().map(|run| (run, run.table.get().expect("the partition is ready")))
    }

    /// The filter has no long keys, because the young layer has those under other names.
    #[inline]
    pub(in crate::mvcc) fn may_have_head(self, key: &[u8]) -> bool {
        let (word, bits) = self.partition.bits_of(self.hash);
        word.load(Relaxed) & bits == bits || is_long(key)
    }

    /// Lets the cache misses of the filter and of all tables overlap.
    #[inline]
    pub(in crate::mvcc) fn prefetch(self) {
        prefetch_line(self.partition.bits_of(self.hash).0.as_ptr().cast());
        self.runs().for_each(|(_, table)| table.prefetch(self.hash));
    }
}

/// The partitions in key order.
#[derive(Clone)]
pub(crate) struct Tables {
    partitions: Vec<Arc<PartitionTables>>,
    /// For the starts of all partitions but the first.
    hints: KeyHints,
    memory: Arc<TableMemory>,
}

/// A partition with a table for ranges.
pub(super) struct ListedPartition<'v> {
    pub(super) start: &'v [u8],
    pub(super) end: Option<&'v [u8]>,
    pub(super) table: &'v RangeTable,
    pub(super) runs: &'v [TableOfRun],
}

impl Tables {
    #[inline]
    fn index_of(&self, key: &[u8]) -> usize {
        self.hints.upper_bound(key, |index| &self.partitions[index + 1].start)
    }

    #[inline]
    fn partition_of(&self, key: &[u8]) -> &PartitionTables {
        &self.partitions[self.index_of(key)]
    }

    fn update_hints(&mut self) {
        self.hints = KeyHints::new(self.partitions.len() - 1, |index| &self.partitions[index + 1].start);
    }
}

/// The tables of the working state.
pub(crate) struct WorkingTables {
    pub(in crate::mvcc) current: Option<Arc<Tables>>,
    memory: Arc<TableMemory>,
}

impl WorkingTables {
    pub(in crate::mvcc) fn new(process_memory: u64) -> WorkingTables {
        let max_bytes = usize::try_from(process_memory / DEFAULT_MEMORY_DIVISOR).unwrap_or(usize::MAX);
        let memory = TableMemory { used_bytes: AtomicUsize::new(0), max_bytes: max_bytes.into() };
        WorkingTables { current: None, memory: Arc::new(memory) }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.memory.used_bytes.load(Relaxed)
    }

    pub(super) fn set_max_bytes(&mut self, bytes: usize) {
        let before = self.memory.max_bytes.load(Relaxed);
        if bytes != before {
            self.memory.max_bytes.store(bytes, Relaxed);
            if bytes < before && self.used_bytes() > bytes {
                self.current = None;
            }
        }
    }

    /// Call it for each key that gets a head, and had none.
    #[inline]
    pub(in crate::mvcc) fn add_head(&self, key: &[u8]) {
        if let Some(tables) = &self.current {
            tables.partition_of(key).add_head(TableHash::of(key));
        }
    }

    /// The memory for the tables of a step that replaces the partition of `key`, if it should build them.
    pub(super) fn memory_for_step(&self, key: &[u8]) -> Option<Arc<TableMemory>> {
        let is_ready = self.current.as_ref()?.partition_of(key).is_ready.load(Relaxed);
        is_ready.then(|| Arc::clone(&self.memory))
    }
}

impl Working {
    /// Lists the partitions if the store should have tables, and drops those if it should not.
    pub(in crate::mvcc) fn update_tables(&mut self) {
        if self.state.base.data_bytes == 0 || self.base_exceeds_memory() {
            self.tables.current = None;
        } else if self.tables.current.is_none() {
            // The lookups without tables report an error.
            self.tables.current = self.list_partitions().ok().map(Arc::new);
        }
    }

    fn list_partitions(&self) -> Result<Tables, Error> {
        let mut partitions = Vec::new();
        self.contents().visit_partitions(b"", None, |partition| {
            partitions.push(Arc::new(PartitionTables::new(&partition, &[])));
            Ok(())
        })?;
        let memory = Arc::clone(&self.tables.memory);
        let mut tables = Tables { partitions, hints: KeyHints::default(), memory };
        tables.update_hints();
        Ok(tables)
    }

    /// Follows a step that has replaced `count` partitions with those from `start` to before `end`. `tables` are those from
    /// before it, and `runs` are its new runs.
    pub(super) fn replace_tables(
        &mut self,
        tables: Option<Arc<Tables>>,
        (start, end): (&[u8], Option<&[u8]>),
        count: usize,
        mut runs: Vec<TableOfRun>,
    ) -> Result<(), Error> {
        // A direct load makes many steps without a publication.
        let Some(mut tables) = tables.filter(|_| !self.base_exceeds_memory()) else { return Ok(()) };
        let changed = Arc::make_mut(&mut tables);
        let first = changed.index_of(start);
        runs.extend(changed.partitions[first..][..count].iter().flat_map(|old| old.runs.iter().cloned()));
        let mut partitions = Vec::new();
        self.contents().visit_partitions(start, end, |partition| {
            partitions.push(Arc::new(PartitionTables::new(&partition, &runs)));
            Ok(())
        })?;
        changed.partitions.splice(first..first + count, partitions);
        changed.update_hints();
        self.tables.current = Some(tables);
        Ok(())
    }
}

impl<'v> Contents<'v> {
    /// `None` if the key must be looked up without tables.
    #[inline]
    pub(in crate::mvcc) fn probe(&self, key: &[u8]) -> Option<Probe<'v>> {
        let tables = self.tables()?;
        let partition = tables.partition_of(key);
        let is_ready = partition.is_ready.load(Acquire) || self.count_lookup(partition, &tables.memory);
        is_ready.then(|| Probe { partition, hash: TableHash::of(key) })
    }

    /// Like [`Contents::probe`], but it does not count as a lookup.
    #[inline]
    pub(super) fn probe_if_ready(&self, key: &[u8]) -> Option<Probe<'v>> {
        let partition = self.tables()?.partition_of(key);
        partition.is_ready.load(Acquire).then(|| Probe { partition, hash: TableHash::of(key) })
    }

    /// Returns whether it has made the partition ready.
    #[inline(never)]
    fn count_lookup(&self, partition: &PartitionTables, memory: &Arc<TableMemory>) -> bool {
        let missing = || partition.runs.iter().filter(|run| run.table.get().is_none());
        let entries = missing().map(|run| run.entries).sum();
        // Building would read a whole partition from the device for one key.
        if !memory.has_room(entries) || self.is_cold() {
            return false;
        }
        let bytes: usize = missing().map(|run| run.entries * run.entry_bytes).sum();
        let work = entries + bytes / BYTES_PER_BUILT_ENTRY + partition.entries / FILTER_COST_DIVISOR;
        let is_due = partition.lookups.fetch_add(1, Relaxed) >= work / BUILT_ENTRIES_PER_LOOKUP.get();
        if !is_due || partition.is_building.swap(true, Relaxed) {
            return false;
        }
        // An error concerns bytes that this lookup may not need. The next attempt follows after as many lookups.
        let is_ready = work::for_later_reads(|| self.make_ready(partition, memory)).unwrap_or(false);
        partition.lookups.store(0, Relaxed);
        partition.is_building.store(is_ready, Relaxed);
        is_ready
    }

    #[cold]
    fn make_ready(&self, tables: &PartitionTables, memory: &Arc<TableMemory>) -> Result<bool, Error> {
        let contents = self.verifying();
        let partition = contents.partition_of(&tables.start)?;
        for (run, info) in tables.runs.iter().zip(partition.runs().rev()) {
            if run.table.get().is_none() {
                let Some(table) = contents.read_table(&info, memory)? else { return Ok(false) };
                run.table.get_or_init(|| table);
            }
        }

        let range = contents.heads_between(partition.start, partition.end)?;
        let mut heads = contents.cursor(schema::KEYS);
        let mut found = heads.seek(&range.start)?;
        crossed!(BUILT_ENTRIES_PER_LOOKUP, found = false);
        let mut room = tables.entries;
        while found && range.ends_after(heads.key()) {
            if room == 0 {
                // Most keys have a head, so the filter would save little.
                tables.heads().iter().for_each(|word| word.store(u64::MAX, Relaxed));
                break;
            }
            work::on_entry();
            room -= 1;
            tables.add_head(TableHash::of(heads.key()));
            found = heads.next()?;
        }
        tables.is_ready.store(true, Release);
        Ok(true)
    }
}

/// Ranges.
impl<'v> Contents<'v> {
    /// The partition with the first keys from `bound` on, or the last ones below it. `None` if its runs must be merged.
    #[inline]
    pub(super) fn listed_partition(
        &self,
        bound: Option<&[u8]>,
        direction: Direction,
    ) -> Option<ListedPartition<'v>> {
        let tables = self.tables().filter(|_| self.may_touch_any_page())?;
        let mut index = bound.map_or(tables.partitions.len() - 1, |bound| tables.index_of(bound));
        if direction == Direction::Back && bound == Some(&tables.partitions[index].start) {
            index = index.checked_sub(1)?;
        }
        let partition = &*tables.partitions[index];
        let table = partition.range_table.get().or_else(|| self.count_range(partition, &tables.memory))?;
        let end = tables.partitions.get(index + 1).map(|next| &*next.start);
        Some(ListedPartition { start: &partition.start, end, table, runs: &partition.runs })
    }

    #[inline]
    fn may_touch_any_page(&self) -> bool {
        let bucket = self.bucket(schema::RUNS);
        bucket.pager.may_touch_any_page(bucket.context)
    }

    /// Returns the table if it has built it.
    #[inline(never)]
    fn count_range(
        &self,
        partition: &'v PartitionTables,
        memory: &Arc<TableMemory>,
    ) -> Option<&'v RangeTable> {
        // Neither the writer nor a server's network thread has the time for it.
        let may_build = self.is_trusting_view() && self.mode.may_wait() && partition.runs.len() <= MAX_RUNS;
        if !may_build || !memory.has_room_for_ranges(partition.entries) || self.is_cold() {
            return None;
        }
        let bytes: usize = partition.runs.iter().map(|run| run.entries * run.entry_bytes).sum();
        let work = partition.entries + bytes / BYTES_PER_BUILT_ENTRY;
        // Only one thread gets this number.
        if partition.ranges.fetch_add(1, Relaxed) != work / LISTED_ENTRIES_PER_RANGE.get() + 1 {
            return None;
        }
        let contents = self.verifying();
        let build = || contents.read_range_table(&contents.partition_of(&partition.start)?, memory);
        // An error concerns bytes that this range may not need. The partition then has no table until its next step.
        let table = work::for_later_reads(build).ok()??;
        Some(partition.range_table.get_or_init(|| table))
    }
}
