//! One step of the sweep: it joins a partition's young entries with some of its runs, and writes the new runs. It changes
//! nothing that a reader or a checkpoint sees, so it runs on any thread.
//!
//! Deltas keep the cost low. If a rotation wrote all data again, and the data were 50 times the writes of a rotation, each
//! byte would be written 50 times. With six deltas that are folded at half the base run, it is written 3.7 times.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use base::threads::{Stage, lock};
use base::thresholds::crossed;

use super::entry::{Entry, Older};
use super::invariants::is_sorted_within;
use super::partition::{NewPartition, Partition, RunInfo};
use super::run::{KeyHash, NewIndex, decode_part, malformed_run};
use super::run_table::{RunTable, TableMemory};
use super::sweep::{BaseShape, SweepPurpose};
use super::young::Young;
use crate::btree::{IoBuffer, NewValue, VALUE_OFFSET, ValueWriter, page_checksums, pages_of};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::compression::Usage;
use crate::mvcc::inconsistencies::{display_key, inconsistent};
use crate::mvcc::layout::long_keys::common_bytes;
use crate::mvcc::{Contents, Revision, View};
use crate::schema;
use crate::thresholds::{CACHED_ROW_BYTES, FOLD_DIVISOR, MAX_DELTAS, MIN_DELTA_BASE_BYTES};

/// Memory that serves one step after another.
#[derive(Default)]
pub(super) struct StepBuffers {
    pub(super) young: Young,
    old_runs: IoBuffer,
    new_run: RunBuffers,
}

/// The buffers that no step is using.
#[derive(Clone, Default)]
pub(super) struct SpareBuffers(Arc<Mutex<Vec<StepBuffers>>>);

impl SpareBuffers {
    pub(super) fn take(&self) -> StepBuffers {
        lock(&self.0).pop().unwrap_or_default()
    }

    pub(super) fn keep(&self, buffers: StepBuffers) {
        lock(&self.0).push(buffers);
    }
}

/// What a step has to do.
pub(super) struct Plan {
    /// The encoded partitions. Several neighbors are joined.
    pub(super) partitions: Vec<Vec<u8>>,
    /// The step moves the records below this revision.
    pub(super) swept: Revision,
    pub(super) purpose: SweepPurpose,
    /// See `Sweep::round`.
    pub(super) round: u64,
    pub(super) must_fold: bool,
    /// The disk has no room for a fold.
    pub(super) defers_fold: bool,
    /// It was planned for a full disk.
    pub(super) is_fitted: bool,
    pub(super) shape: BaseShape,
    pub(super) writer: ValueWriter,
    /// Set if the new runs get hash tables.
    pub(super) table_memory: Option<Arc<TableMemory>>,
}

/// A step for a background thread.
#[must_use]
pub struct SweepStep {
    pub(super) plan: Plan,
    pub(super) view: View,
    pub(super) spare_buffers: SpareBuffers,
}

/// The result of a [`SweepStep`], for [`Store::end_sweep`](crate::Store::end_sweep).
#[must_use]
pub struct Swept {
    pub(super) plan: Plan,
    pub(super) result: Result<Output, Error>,
}

/// What the writer has to store.
#[derive(Default)]
pub(super) struct Output {
    /// The step has covered the young layer only up to before this key.
    pub(super) cut: Option<Vec<u8>>,
    /// They replace those of the plan. Each has at most one new run, which is its newest.
    pub(super) partitions: Vec<(NewPartition, Option<NewRun>)>,
    pub(super) replaced_runs: Vec<RunInfo>,
    /// The keys that the base has gained or lost.
    pub(super) changed_keys: ChangedKeys,
    /// The records that the replaced runs refer to, and the new ones.
    pub(super) kept_before: Vec<Revision>,
    pub(super) kept_after: Vec<Revision>,
    pub(super) dictionaries: Usage,
    /// The size of the records that were moved.
    pub(super) moved_bytes: u64,
    /// The entries from the young layer.
    pub(super) young_entries: usize,
    /// The entries that newer ones have replaced, and the tombstones with nothing below them.
    pub(super) omitted_entries: usize,
}

/// Sorted keys, each with whether the base now has it.
#[derive(Default)]
pub(super) struct ChangedKeys {
    keys: Vec<u8>,
    list: Vec<(u32, u32, bool)>,
}

impl ChangedKeys {
    fn push(&mut self, key: &[u8], is_live: bool) {
        let start = self.keys.len() as u32;
        self.keys.extend_from_slice(key);
        self.list.push((start, self.keys.len() as u32, is_live));
    }

    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<bool> {
        let key_at = |&(start, end, _): &(u32, u32, bool)| &self.keys[start as usize..end as usize];
        self.list.binary_search_by_key(&key, key_at).ok().map(|index| self.list[index].2)
    }
}

impl SweepStep {
    /// Reads and writes, and so waits for the device.
    pub fn run(self) -> Swept {
        let SweepStep { mut plan, view, spare_buffers } = self;
        let _stage = Stage::Sweep.enter();
        let mut buffers = spare_buffers.take();
        plan.writer.evict_unwanted();
        let result = plan.sweep(&view.contents().verifying(), &mut buffers);
        spare_buffers.keep(buffers);
        Stage::Sweep.count();
        Swept { plan, result }
    }
}

impl Plan {
    /// The writer has decoded these bytes before.
    pub(super) fn decode(bytes: &[u8]) -> Partition<'_> {
        Partition::decode(bytes).expect("the partition of a plan is valid")
    }

    /// The lowest key of the partitions, and the end of the last one.
    pub(super) fn bounds(&self) -> (&[u8], Option<&[u8]>) {
        (
            Plan::decode(&self.partitions[0]).start,
            Plan::decode(&self.partitions[self.partitions.len() - 1]).end,
        )
    }

    /// How far all partitions were swept before.
    pub(super) fn swept_before(&self) -> Revision {
        self.partitions.iter().map(|bytes| Plan::decode(bytes).swept).min().expect("a plan has a partition")
    }

    pub(super) fn sweep(
        &mut self,
        contents: &Contents<'_>,
        buffers: &mut StepBuffers,
    ) -> Result<Output, Error> {
        buffers.young.clear();
        let mut cut = None;
        if matches!(self.purpose, SweepPurpose::Erase | SweepPurpose::Reclaim) {
            self.blank_hidden_entries(contents, &mut buffers.young)?;
        } else if self.swept_before() < self.swept {
            cut = buffers.young.collect(
                contents,
                self.bounds(),
                &(self.swept_before()..self.swept),
                &self.shape,
            )?;
        }
        self.merge_young(contents, buffers, cut)
    }

    /// Joins `buffers.young` with the runs. With a `cut`, the partition is split before that key.
    pub(super) fn merge_young(
        &mut self,
        contents: &Contents<'_>,
        buffers: &mut StepBuffers,
        cut: Option<Vec<u8>>,
    ) -> Result<Output, Error> {
        let mut young: Vec<_> = Entry::decode_all(&buffers.young.entries).collect();
        self.check_young(&young, cut.as_deref())?;
        let moved_bytes = buffers.young.record_bytes;
        let mut output = Output { cut, moved_bytes, young_entries: young.len(), ..Output::default() };
        for entry in young.iter().filter(|entry| entry.weight() != 0) {
            output.changed_keys.push(entry.key, !entry.is_tombstone());
        }

        let (start, end) = self.bounds();
        let (start, end) = (start.to_vec(), end.map(<[u8]>::to_vec));
        let unswept = self.swept_before();
        let Plan { partitions, swept, purpose, must_fold, defers_fold, shape, writer, table_memory, .. } =
            self;
        let has_dictionaries = contents.has_compressed_values() || *purpose == SweepPurpose::Recode;
        let partitions: Vec<_> = partitions.iter().map(|bytes| Plan::decode(bytes)).collect();
        let mut whole = NewPartition { swept: *swept, start, end, ..NewPartition::default() };
        let mut step = Step {
            contents,
            shape,
            writer,
            table_memory: table_memory.as_ref(),
            has_dictionaries,
            is_forced: *must_fold,
            buffers: &mut buffers.new_run,
            output,
        };

        if let [partition] = partitions[..]
            && step.output.cut.is_none()
        {
            whole.runs = partition.runs().collect();
            whole.arrived = partition.arrived
                + arriving_bytes(&partition, &young)
                + contents.freed_kept_bytes(&partition, &young)?;
            let fold_at =
                whole.runs.first().map_or(0, |base| u64::from(base.stored_bytes) / FOLD_DIVISOR.get());
            let is_fold_wanted = *must_fold && partition.has_deltas();
            if young.is_empty() && !is_fold_wanted {
                step.output.partitions.push((whole, None));
                return Ok(step.output);
            }
            let is_fold_due = whole.arrived >= fold_at && (!*defers_fold || fold_at == 0);
            if !*must_fold && !is_fold_due && fold_at >= shape.min_delta_base_bytes / FOLD_DIVISOR.get() {
                crossed!(MIN_DELTA_BASE_BYTES, young.retain(|entry| !entry.is_tombstone()));
                step.add_delta(whole, young, &mut buffers.old_runs)?;
                return Ok(step.output);
            }
            if is_fold_due && partition.has_deltas() {
                crossed!(FOLD_DIVISOR, young.clear());
            }
        }
        step.fold(whole, &partitions, unswept, young, &mut buffers.old_runs)?;
        Ok(step.output)
    }

    /// The order of long keys is that of their labels on the disk.
    fn check_young(&self, young: &[Entry<'_>], cut: Option<&[u8]>) -> Result<(), Error> {
        let (start, end) = self.bounds();
        let is_inside = |cut: &[u8]| start < cut && end.is_none_or(|end| cut < end);
        if cut.is_none_or(is_inside) && is_sorted_within(young, (start, cut.or(end))) {
            return Ok(());
        }
        Err(inconsistent(format_args!("the heads from \"{}\" on are not in order", display_key(start))))
    }
}

/// What young entries count toward a fold: the space that they take, or that a fold would free.
fn arriving_bytes(partition: &Partition<'_>, young: &[Entry<'_>]) -> u64 {
    let base = partition.runs().next().unwrap_or_default();
    let average_bytes = u64::from(base.stored_bytes) / u64::from(base.entries.max(1));
    let bytes_of = |entry: &Entry<'_>| {
        if entry.is_tombstone() { 2 * average_bytes } else { (entry.bytes() as u64).max(average_bytes) }
    };
    young.iter().map(bytes_of).sum()
}

impl Contents<'_> {
    /// The values in extents that `young` replaces or deletes. It reads only indexes, and may count too much.
    fn freed_kept_bytes(&self, partition: &Partition<'_>, young: &[Entry<'_>]) -> Result<u64, Error> {
        let mut kept = HashMap::new();
        for info in partition.runs().filter(|info| info.kept > 0 && !young.is_empty()) {
            for (hash, bytes) in self.run(info.id)?.kept_values() {
                let largest = kept.entry(hash).or_insert(bytes);
                *largest = bytes.max(*largest);
            }
        }
        if kept.is_empty() {
            return Ok(0);
        }
        let hiding = young.iter().filter(|entry| entry.older() != Older::Absent);
        Ok(hiding
            .filter_map(|entry| kept.get(&(KeyHash::of(entry.key).0 as u32)))
            .copied()
            .map(u64::from)
            .sum())
    }
}

struct Step<'s, 'v> {
    contents: &'s Contents<'v>,
    shape: &'s BaseShape,
    writer: &'s mut ValueWriter,
    table_memory: Option<&'s Arc<TableMemory>>,
    has_dictionaries: bool,
    /// A fold need not be due.
    is_forced: bool,
    buffers: &'s mut RunBuffers,
    output: Output,
}

impl Step<'_, '_> {
    /// If the partition has the most deltas, the new one absorbs the newest, which have been merged equally often.
    fn add_delta<'a>(
        &mut self,
        mut partition: NewPartition,
        young: Vec<Entry<'a>>,
        buffer: &'a mut IoBuffer,
    ) -> Result<(), Error> {
        let deltas = &partition.runs[1..];
        let merges = deltas.last().filter(|_| deltas.len() >= self.shape.max_deltas).map(|run| run.merges);
        let absorbed = deltas.iter().rev().take_while(|run| Some(run.merges) == merges).count();
        let mut absorbed = partition.runs.split_off(partition.runs.len() - absorbed);
        if merges.is_some() {
            crossed!(MAX_DELTAS, absorbed.pop());
        }

        let mut entries = self.merge_with(young, &absorbed, partition.bounds(), buffer)?;
        let hides_nothing = |entry: &mut Entry<'_>| entry.is_tombstone() && entry.older() == Older::Absent;
        self.output.omitted_entries += entries.extract_if(.., hides_nothing).count();
        let mut run = self.write(&entries, partition.bounds(), true)?;
        if let (Some(run), Some(merges)) = (&mut run, merges) {
            run.info.merges = merges.saturating_add(1);
        }
        self.output.partitions.push((partition, run));
        Ok(())
    }

    /// Replaces the partitions with some that have only a base run. Beyond the cut they stay `unswept`.
    fn fold<'a>(
        &mut self,
        whole: NewPartition,
        partitions: &[Partition<'_>],
        unswept: Revision,
        young: Vec<Entry<'a>>,
        buffer: &'a mut IoBuffer,
    ) -> Result<(), Error> {
        // Runs of different partitions share no key, so their order does not matter.
        let runs: Vec<_> = partitions.iter().flat_map(Partition::runs).collect();
        let merged = self.merge_with(young, &runs, whole.bounds(), buffer)?;
        self.output.omitted_entries += merged.iter().filter(|entry| entry.is_tombstone()).count();
        let entries: Vec<_> = merged.into_iter().filter_map(Entry::at_bottom).collect();

        let NewPartition { swept, start, end, .. } = whole;
        let Some(cut) = self.output.cut.clone() else {
            return self.write_partitions(&entries, swept, start, end);
        };
        let (before, after) = entries.split_at(entries.partition_point(|entry| entry.key < &cut[..]));
        self.write_partitions(before, swept, start, Some(cut.clone()))?;
        self.write_partitions(after, unswept, cut, end)
    }

    /// Writes the base runs of at least one partition, each with one to two times the usual size.
    fn write_partitions(
        &mut self,
        mut entries: &[Entry<'_>],
        swept: Revision,
        mut start: Vec<u8>,
        end: Option<Vec<u8>>,
    ) -> Result<(), Error> {
        let size_of =
            |entry: &Entry<'_>| entry.bytes().max(self.shape.partition_bytes / self.shape.partition_entries);
        let total: usize = entries.iter().map(size_of).sum();
        let share = total / (total / self.shape.partition_bytes).max(1);

        let mut lengths = Vec::new();
        let (mut size, mut first) = (0, 0);
        for (index, entry) in entries[..entries.len().saturating_sub(1)].iter().enumerate() {
            size += size_of(entry);
            if size >= share {
                lengths.push(index + 1 - first);
                (size, first) = (0, index + 1);
            }
        }
        lengths.push(entries.len() - first);

        for len in lengths {
            let piece = entries.split_off(..len).expect("the lengths add up");
            let next_start = entries.first().map(|next| separator(piece[len - 1].key, next.key).to_vec());
            let end = next_start.clone().or_else(|| end.clone());
            let run = self.write(piece, (&start, end.as_deref()), false)?;
            // Partitions that fill at the same rate must not all be folded in the same rotation, also after readers or an
            // erasure have folded them together.
            let fold_at = run.as_ref().map_or(0, |run| u64::from(run.info.stored_bytes) / FOLD_DIVISOR.get());
            let needs_phase = self.is_forced
                || !self.output.partitions.is_empty()
                || next_start.is_some()
                || self.output.replaced_runs.is_empty();
            let arrived = if needs_phase { KeyHash::of(&start).0 % fold_at.max(1) } else { 0 };
            let start = std::mem::replace(&mut start, next_start.unwrap_or_default());
            self.output.partitions.push((NewPartition { swept, arrived, start, end, runs: Vec::new() }, run));
        }
        Ok(())
    }

    /// Reads and replaces `runs`, of which the newest is last. Returns their entries under those of `young`.
    fn merge_with<'a>(
        &mut self,
        young: Vec<Entry<'a>>,
        runs: &[RunInfo],
        bounds: (&[u8], Option<&[u8]>),
        buffer: &'a mut IoBuffer,
    ) -> Result<Vec<Entry<'a>>, Error> {
        let bucket = self.contents.bucket(schema::RUNS);
        let mut parts = Vec::new();
        for info in runs.iter().rev() {
            parts.push((info, self.contents.run(info.id)?.parts(&bucket)?));
        }
        let pages = parts.iter().flat_map(|(_, parts)| parts).map(|part| pages_of(part.value.len())).sum();
        let mut free = if pages == 0 { &mut [] } else { buffer.pages(pages)? };

        let mut merged = young;
        let mut older = Vec::new();
        for (info, parts) in parts {
            older.clear();
            for part in parts {
                let pages = free.split_off_mut(..pages_of(part.value.len()) * PAGE_BYTES);
                let bytes = self.writer.read(part.value, pages.expect("the buffer has all parts"))?;
                decode_part(info.id, bytes, &mut older)?;
            }
            if older.len() != info.entries as usize || !is_sorted_within(&older, bounds) {
                return Err(malformed_run(info.id));
            }
            self.count_references(&older, -1)?;
            merged = merge(&merged, &older, &mut self.output.omitted_entries)?;
        }
        self.output.replaced_runs.extend_from_slice(runs);
        Ok(merged)
    }

    fn write(
        &mut self,
        entries: &[Entry<'_>],
        bounds: (&[u8], Option<&[u8]>),
        has_filter: bool,
    ) -> Result<Option<NewRun>, Error> {
        if entries.is_empty() {
            return Ok(None);
        }
        self.count_references(entries, 1)?;
        let table = self.table_memory.and_then(|memory| RunTable::new(entries.len(), memory));
        write_run(entries, bounds, has_filter, table, self.writer, self.buffers).map(Some)
    }

    /// Notes the records and dictionaries that the entries of a replaced (-1) or a new run (1) refer to.
    fn count_references(&mut self, entries: &[Entry<'_>], change: i64) -> Result<(), Error> {
        let Output { kept_before, kept_after, dictionaries, .. } = &mut self.output;
        let kept = if change < 0 { kept_before } else { kept_after };
        for entry in entries.iter().filter(|entry| entry.kept_bytes().is_some()) {
            kept.push(entry.head()?.revision());
        }
        if self.has_dictionaries {
            entries.iter().try_for_each(|entry| dictionaries.count(entry.as_record(), change))?;
        }
        Ok(())
    }
}

/// Joins two sorted lists, and counts the older entries that are `replaced`.
fn merge<'a>(
    mut newer: &[Entry<'a>],
    mut older: &[Entry<'a>],
    replaced: &mut usize,
) -> Result<Vec<Entry<'a>>, Error> {
    let mut merged = Vec::with_capacity(newer.len() + older.len());
    while let ([new, later_new @ ..], [old, later_old @ ..]) = (newer, older) {
        base::threads::pace_item(0);
        let order = new.key.cmp(old.key);
        merged.push(match order {
            std::cmp::Ordering::Less => *new,
            std::cmp::Ordering::Equal => new.over(old)?,
            std::cmp::Ordering::Greater => *old,
        });
        *replaced += usize::from(order.is_eq());
        if order.is_le() {
            newer = later_new;
        }
        if order.is_ge() {
            older = later_old;
        }
    }
    merged.extend_from_slice(newer);
    merged.extend_from_slice(older);
    Ok(merged)
}

/// An entry moves to the next page if no more than this is left of its own. So its length is always in its first page.
const MAX_PADDING_BYTES: usize = 256;

/// A run that the tree does not have yet. Its id is not set.
pub(super) struct NewRun {
    pub(super) info: RunInfo,
    pub(super) index: Vec<u8>,
    /// Each with its first page in the run.
    pub(super) parts: Vec<(usize, NewValue)>,
    pub(super) table: Option<RunTable>,
}

/// Memory that serves one run after another.
#[derive(Default)]
pub(super) struct RunBuffers {
    part: Vec<u8>,
    io: IoBuffer,
}

/// The shortest key above `before` that is not above `key`.
pub(super) fn separator<'k>(before: &[u8], key: &'k [u8]) -> &'k [u8] {
    &key[..key.len().min(common_bytes(before, key) + 1)]
}

/// Writes at least one entry, for the partition of `bounds`. Only a delta gets a filter. It fills the empty `table`.
pub(super) fn write_run(
    entries: &[Entry<'_>],
    bounds: (&[u8], Option<&[u8]>),
    has_filter: bool,
    mut table: Option<RunTable>,
    writer: &mut ValueWriter,
    buffers: &mut RunBuffers,
) -> Result<NewRun, Error> {
    assert!(is_sorted_within(entries, bounds), "the keys of a run ascend within its partition");
    let first_key = entries[0].key;
    // The key of a single entry may be long, and no fence would get shorter.
    let prefix = &first_key[..entries[1..].last().map_or(0, |last| common_bytes(first_key, last.key))];
    let mut index = NewIndex::new(prefix, if has_filter { entries.len() } else { 0 });
    let mut info =
        RunInfo { generation: writer.generation(), entries: entries.len() as u32, ..RunInfo::default() };
    let mut parts = Vec::new();
    let RunBuffers { part, io } = buffers;
    part.clear();

    let mut end_part = |part: &mut Vec<u8>, index: &mut NewIndex, writer: &mut ValueWriter| {
        if !part.is_empty() {
            parts.push((index.checksums.len(), writer.write(part, io)?));
            index.checksums.extend(page_checksums(part));
            part.clear();
        }
        Ok::<(), Error>(())
    };

    let mut capacity = 0;
    let row_bytes = if writer.bypasses_cache { PAGE_BYTES } else { CACHED_ROW_BYTES.get() };
    let mut end_of_row: usize = 0;
    let mut previous_key: &[u8] = &[];
    for entry in entries {
        let encoded = entry.encode()?;
        let left_in_page = PAGE_BYTES - (part.len() + VALUE_OFFSET) % PAGE_BYTES;
        let is_padded = encoded.len() > left_in_page && left_in_page <= MAX_PADDING_BYTES;
        let padded_len = part.len() + if is_padded { left_in_page } else { 0 };
        if padded_len + encoded.len() > capacity {
            end_part(part, &mut index, writer)?;
            capacity = writer.next_capacity(encoded.len());
        } else {
            part.resize(padded_len, 0);
        }

        let position = index.checksums.len() * PAGE_BYTES + VALUE_OFFSET + part.len();
        if position >= end_of_row {
            let mut fence = if end_of_row > 0 { separator(previous_key, entry.key) } else { &[] };
            if !end_of_row.is_multiple_of(PAGE_BYTES) {
                crossed!(CACHED_ROW_BYTES, fence = previous_key);
            }
            let limit = u32::MAX.into();
            let too_long = |_| Error::Limit { what: "bytes of a sorted run", found: position as u64, limit };
            index.add_row(u32::try_from(position).map_err(too_long)?, &info, fence);
            end_of_row = (position + row_bytes).min((position + 1).next_multiple_of(PAGE_BYTES));
        }
        base::threads::pace_item(encoded.len());
        encoded.append_to(part);
        table.take_if(|table| !table.add(entry.key, &part[part.len() - encoded.len()..], position));
        index.add_entry(entry);
        info.add(entry, encoded.len())?;
        previous_key = entry.key;
    }
    end_part(part, &mut index, writer)?;
    Ok(NewRun { info, index: index.encode(), parts, table })
}

impl RunInfo {
    /// Counts an entry that takes `len` bytes.
    #[inline]
    pub(super) fn add(&mut self, entry: &Entry<'_>, len: usize) -> Result<(), Error> {
        self.stored_bytes += len as u32;
        let (event, live_bytes) = entry.measure()?;
        let saved_bytes = if event.is_compressed { entry.as_record().saved_bytes()? } else { 0 };
        self.data_bytes += (len + saved_bytes) as u64;
        self.live_bytes += live_bytes;
        self.weight += entry.weight();
        self.unknown += u32::from(entry.older() == Older::Unknown);
        self.leased += u32::from(event.lease != 0);
        self.kept += u32::from(entry.kept_bytes().is_some());
        Ok(())
    }
}
