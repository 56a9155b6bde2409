//! Work of a compaction that a background thread has done in a view, so that a slice only installs the result.
//!
//! A result is valid only if none of its extents has changed since that view. Otherwise the slice discards it, and does
//! the same work on the working state. A view for this work verifies every page that it reads.
//!
//! Without this, steady updates take 13 % more CPU time on the committing thread.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use base::mutants::fault;

use super::background_reads::BATCH;
use super::drops::ExtentDrop;
use super::old_records::OldRecords;
use super::repack::Group;
use super::summaries::{RunId, Summaries, Summary};
use crate::error::Error;
use crate::limits::{EXTENT_MAX_RECORDS, PAGE_BYTES};
use crate::mvcc::layout::extent::Length;
use crate::mvcc::layout::record::Record;
use crate::mvcc::read::records::revision_of;
use crate::mvcc::{Contents, Revision, Store, View};
use crate::schema;

/// The size of [`ExtentChanges`]. A few hundred extents change while a result is on its way.
const TABLE_BITS: u32 = 14;
/// A read-ahead decodes this many of the listed records at a time.
const DECODED_RECORDS: usize = 4 * EXTENT_MAX_RECORDS;

/// By the hash of an extent's key: the last epoch in which it has changed. After a collision, a result is checked against
/// the index. The table is empty until the first change.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct ExtentChanges(Vec<u64>);

impl ExtentChanges {
    pub(super) fn record(&mut self, first: Revision, epoch: u64) {
        self.0.resize(1 << TABLE_BITS, 0);
        self.0[table_index(first)] = epoch;
    }

    /// Whether the view of `epoch` has the extent in its current state.
    fn is_current(&self, first: Revision, epoch: u64) -> bool {
        self.0.get(table_index(first)).is_none_or(|changed| *changed <= epoch)
    }
}

fn table_index(first: Revision) -> usize {
    let number = first.main as u64 ^ (first.sub as u64).rotate_left(32);
    // Fibonacci hashing: the factor is 2^64 divided by the golden ratio, and the high bits are the best mixed.
    let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash >> (u64::BITS - TABLE_BITS)) as usize
}

/// The part of a list of old records that lies in one extent.
#[derive(Clone, Debug)]
pub(super) struct PreparedExtent {
    epoch: u64,
    /// Positions in the sorted list.
    pub(super) listed: Range<usize>,
    /// `None` if the slice must find the change itself.
    change: Option<ExtentDrop>,
    /// Set if the scan has yet to pass the extent.
    pub(super) scanned: Option<ScannedRecords>,
}

/// Records without a tombstone. Their previous records are listed, so the scan has nothing to learn from them.
#[derive(Clone, Debug)]
pub(super) struct ScannedRecords {
    pub(super) range: Range<Revision>,
    /// Before compression.
    bytes: u64,
}

/// Extents that were repacked in the view of `epoch`.
#[derive(Clone)]
pub(super) struct PreparedGroup {
    pub(super) first: Revision,
    pub(super) epoch: u64,
    /// One for each old extent of the group.
    pub(super) runs: Vec<Option<RunId>>,
    pub(super) group: Arc<Group>,
}

impl fmt::Debug for PreparedGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreparedGroup").field("first", &self.first).finish_non_exhaustive()
    }
}

/// The results that no slice has reached yet, in the order of their revisions.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct PreparedWork {
    pub(super) extents: VecDeque<PreparedExtent>,
    /// By their first extent. A sweep and a defragmentation both use them.
    groups: BTreeMap<Revision, PreparedGroup>,
}

impl PreparedWork {
    pub(super) fn add_groups(&mut self, groups: Vec<PreparedGroup>) {
        self.groups.extend(groups.into_iter().map(|group| (group.first, group)));
    }

    pub(super) fn clear_groups(&mut self) {
        self.groups.clear();
    }
}

impl Store {
    /// Removes the result for the position of the list and of the scan, if there is one, and all earlier ones.
    pub(super) fn take_prepared_extent(&mut self) -> Option<PreparedExtent> {
        let position = self.compactor.old_records.position();
        let scan = self.state.scan;
        let recent_from = self.contents().recent().map(|recent| recent.from);
        let queue = &mut self.compactor.prepared.extents;
        while let Some(next) = queue.front() {
            let range = next.scanned.as_ref().map(|scanned| &scanned.range);
            let is_passed = next.listed.start < position || range.is_some_and(|range| range.start < scan);
            // A result has only the sum of its records, which cannot be split into recent and older ones.
            let is_partly_recent = match (range, recent_from) {
                (Some(range), Some(from)) => range.start < from && from < range.end,
                _ => false,
            };
            if is_passed || is_partly_recent {
                queue.pop_front();
                continue;
            }
            let is_reached = next.listed.start == position && range.is_none_or(|range| range.start == scan);
            return if is_reached { queue.pop_front() } else { None };
        }
        None
    }

    /// Drops the listed records of an extent, and moves the scan past it. Returns the number of records dropped.
    pub(super) fn install_extent(&mut self, prepared: PreparedExtent) -> Result<usize, Error> {
        let PreparedExtent { epoch, listed, change, scanned } = prepared;
        let removed = match change {
            Some(change) if self.is_drop_current(&change, epoch)? => self.apply_drop(change)?,
            _ => {
                let obsolete = Vec::from_iter(self.compactor.old_records.remaining().take(listed.len()));
                self.drop_sorted(&obsolete)?
            }
        };
        self.compactor.old_records.advance(listed.len());
        if let Some(ScannedRecords { range, bytes }) = scanned {
            let recent_bytes = if self.state.recent.from < range.end { bytes } else { 0 };
            self.advance_scan(range.end, recent_bytes);
        }
        Ok(removed)
    }

    /// Whether a change that was prepared in the view of `epoch` is still valid.
    fn is_drop_current(&self, change: &ExtentDrop, epoch: u64) -> Result<bool, Error> {
        fault!(CompactionFault::StaleDropAdopted, return Ok(true));
        if self.compactor.changes.is_current(change.first, epoch) {
            return Ok(true);
        }
        // The read-ahead may not have read the extent, so a collision must not make this thread read it.
        self.can_apply(change)
    }

    /// Removes the group that starts with the extent `first`, and all earlier ones. Returns it if it is valid.
    pub(super) fn take_prepared_group(&mut self, first: Revision) -> Result<Option<Arc<Group>>, Error> {
        let groups = &mut self.compactor.prepared.groups;
        *groups = groups.split_off(&first);
        let Some(prepared) = groups.remove(&first) else { return Ok(None) };
        // Groups are prepared with extents of the usual length.
        if self.extent_length() == Length::Short {
            return Ok(None);
        }

        fault!(CompactionFault::StaleRepackAdopted, return Ok(Some(prepared.group)));
        for ((first, dropped_bytes), run) in prepared.group.old_extents().zip(&prepared.runs) {
            // A group has many extents, so a third of all groups meet a collision.
            if !self.compactor.changes.is_current(first, prepared.epoch)
                && !self.is_unchanged(first, *run, dropped_bytes)?
            {
                return Ok(None);
            }
        }
        Ok(Some(prepared.group))
    }
}

/// Whether a read-ahead reads the heads that the slices look up for tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heads {
    Read,
    /// Only while pages are missing from the page cache.
    ReadIfCold,
}

/// Prepares the extents of one read-ahead.
pub(super) struct Preparation<'v> {
    contents: Contents<'v>,
    epoch: u64,
    old: &'v OldRecords,
    summaries: &'v mut Summaries,
    heads: Heads,
    /// The next position in the list.
    position: usize,
    bytes_left: usize,
    extents: Vec<PreparedExtent>,
}

impl<'v> Preparation<'v> {
    /// Reads about `max_bytes` from `from` on. Returns the results, and the start of the next read-ahead.
    pub(super) fn run(
        view: &'v View,
        old: &'v OldRecords,
        summaries: &'v mut Summaries,
        heads: Heads,
        from: Revision,
        max_bytes: usize,
    ) -> Result<(Vec<PreparedExtent>, Revision), Error> {
        let mut preparation = Preparation {
            contents: view.contents().verifying(),
            epoch: view.txn().view.epoch,
            old,
            summaries,
            heads,
            position: old.count_before(from),
            bytes_left: max_bytes.max(1),
            extents: Vec::new(),
        };
        let next = match preparation.before_range()? {
            Some(next) => next,
            None => preparation.in_range(from.max(old.range().start))?,
        };
        Ok((preparation.extents, next))
    }

    /// Prepares the listed records that are older than the list's range. Returns the revision at which it has stopped,
    /// or `None` after the last of them.
    fn before_range(&mut self) -> Result<Option<Revision>, Error> {
        let end = self.old.count_before(self.old.range().start);
        let mut decoded = Vec::new();
        let mut decoded_from = self.position;
        let mut fetched = 0;
        while self.position < end {
            // The decoded part of the list always has all records of the next extent.
            if decoded_from + decoded.len() < end.min(self.position + EXTENT_MAX_RECORDS) {
                let count = (end - self.position).min(DECODED_RECORDS);
                decoded = self.old.listed_from(self.position).take(count).collect();
                decoded_from = self.position;
            }
            let rest = &decoded[self.position - decoded_from..];
            let next = &rest[0];
            if self.bytes_left == 0 {
                return Ok(Some(*next));
            }
            if self.position >= fetched
                && self.contents.is_cold()
                && self.summary_at(self.contents, *next)?.is_none()
            {
                fetched = self.position + BATCH;
                self.fetch_extents(&rest[..rest.len().min(BATCH)]);
            }
            let (change, count) = self.prepare_drop(rest)?;
            let bytes = change.as_ref().map_or(0, |change| change.extent_bytes);
            self.bytes_left = self.bytes_left.saturating_sub(bytes.max(PAGE_BYTES));
            self.push(count, change, None);
        }
        Ok(None)
    }

    /// Reads the extents of `revisions` from the device together, except for those that have a summary.
    fn fetch_extents(&self, revisions: &[Revision]) {
        self.contents.fetch_each(revisions.to_vec(), |contents, revision| {
            if self.summary_at(contents, *revision)?.is_none() {
                contents.read_to_drop(*revision)?;
            }
            Ok(())
        });
    }

    /// Prepares the extents within the list's range, which the scan passes too. Returns the revision at which it has
    /// stopped, or [`Revision::END`] after the range.
    fn in_range(&mut self, mut from: Revision) -> Result<Revision, Error> {
        loop {
            let next = match self.scan_summary(from)? {
                Some(scanned) => Some((scanned, Vec::new())),
                None => self.scan_extent(from)?,
            };
            let Some((scanned, tombstones)) = next else { return Ok(Revision::END) };
            if self.bytes_left == 0 {
                return Ok(from);
            }
            self.bytes_left = self.bytes_left.saturating_sub(scanned.bytes as usize);
            from = scanned.range.end;

            let listed =
                Vec::from_iter(self.old.listed_from(self.position).take_while(|listed| *listed < from));
            let listed_count = listed.len();
            fault!(CompactionFault::SkipsTombstones, let tombstones = Vec::new());
            if tombstones.is_empty() {
                let (change, count) = self.prepare_drop(&listed)?;
                // The slice finds the change itself unless this one covers all listed records.
                let change = if count == listed_count { change } else { None };
                self.push(listed_count, change, Some(scanned));
            } else {
                // The slices scan this extent themselves.
                self.read_heads(&tombstones)?;
                self.position += listed_count;
            }
        }
    }

    /// Reads the records of the range from `from` to the end of an extent. Also returns the tombstones among them.
    fn scan_extent(&self, from: Revision) -> Result<Option<(ScannedRecords, Vec<Record<'v>>)>, Error> {
        let mut records = self.contents.records(from);
        let end = self.old.range().end;
        let mut next = records.try_next()?;
        let Some(first) = next.map(|record| record.revision).filter(|first| *first < end) else {
            return Ok(None);
        };
        let extent = self.contents.extent_of(first)?;
        let last = extent.and_then(|extent| extent.last()).map_or(first, |last| last.max(first));

        let mut scanned = ScannedRecords { range: from..from, bytes: 0 };
        let mut tombstones = Vec::new();
        while let Some(record) = next
            && record.revision <= last
            && record.revision < end
        {
            scanned.range.end = record.revision.successor();
            scanned.bytes += record.data_bytes()?;
            if record.is_tombstone() {
                tombstones.push(record);
            }
            next = if record.revision < last { records.try_next()? } else { None };
        }
        Ok(Some((scanned, tombstones)))
    }

    /// Like [`Preparation::scan_extent`], for a whole extent without tombstones or dropped records that has a summary.
    fn scan_summary(&self, from: Revision) -> Result<Option<ScannedRecords>, Error> {
        let mut summary = self.summary_at(self.contents, from)?;
        if summary.is_some_and(|previous| previous.last < from) {
            // `from` lies between two extents, so take the later one.
            let mut cursor = self.contents.cursor(schema::REVISIONS);
            if !cursor.seek(&from.to_key())? {
                return Ok(None);
            }
            summary = self.summary_at(self.contents, revision_of(cursor.key())?)?;
        }
        let Some(summary) = summary else { return Ok(None) };

        let end = self.old.range().end.min(self.open_extent_start());
        let is_whole = from <= summary.first && summary.last < end;
        if !is_whole || summary.has_tombstones || self.contents.dropped(summary.first)?.is_some() {
            return Ok(None);
        }
        Ok(Some(ScannedRecords { range: from..summary.last.successor(), bytes: summary.plain_bytes }))
    }

    /// The summary of the last extent in the tree that starts at or before `revision`.
    fn summary_at(&self, contents: Contents<'v>, revision: Revision) -> Result<Option<&Summary>, Error> {
        let found = contents.bucket(schema::REVISIONS).floor(revision.to_number())?;
        Ok(found.and_then(|found| self.summaries.get(found)))
    }

    fn open_extent_start(&self) -> Revision {
        self.contents.open_extent().map_or(Revision::END, |open| open.first)
    }

    /// Like [`Contents::plan_drop`], for any list. It also reads what the slice reads to apply the change.
    fn prepare_drop(&mut self, obsolete: &[Revision]) -> Result<(Option<ExtentDrop>, usize), Error> {
        if obsolete.first().is_none_or(|first| *first >= self.open_extent_start()) {
            return Ok((None, obsolete.len()));
        }
        let (change, count) = self.contents.plan_drop(obsolete, Some(self.summaries))?;
        if change.as_ref().is_some_and(ExtentDrop::removes_extent) {
            // The slice only reads the header of the run, so an earlier verification is enough.
            self.contents.trusting().extent_of(obsolete[0])?;
        }
        Ok((change, count))
    }

    /// Reads the heads that the slices look up for these tombstones.
    fn read_heads(&mut self, tombstones: &[Record<'_>]) -> Result<(), Error> {
        self.bytes_left = self.bytes_left.saturating_sub(tombstones.len() * PAGE_BYTES);
        let contents = self.contents.trusting();
        if self.heads == Heads::ReadIfCold && !contents.is_cold() {
            return Ok(());
        }

        let read = |contents: Contents<'v>, key: &&[u8]| contents.head(key).map(drop);
        for batch in tombstones.chunks(BATCH) {
            let keys: Vec<&[u8]> = batch.iter().filter_map(|record| record.key()).collect();
            if contents.is_cold() {
                contents.fetch_each(keys.clone(), read);
            }
            for key in &keys {
                read(contents, key)?;
            }
        }
        Ok(())
    }

    fn push(&mut self, count: usize, change: Option<ExtentDrop>, scanned: Option<ScannedRecords>) {
        base::threads::pace(PAGE_BYTES);
        let listed = self.position..self.position + count;
        self.position = listed.end;
        self.extents.push(PreparedExtent { epoch: self.epoch, listed, change, scanned });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::memory_file;
    use crate::{Options, count_pages};

    #[test]
    fn collisions_do_not_make_a_slice_repack() {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        store.require_read_ahead();
        for key in (0..4000_u32).chain((0..4000).filter(|key| key % 4 != 0)) {
            let mut write = store.begin();
            write.put(&key.to_be_bytes(), &[7; 256], 0).unwrap();
            write.finish().unwrap();
        }
        store.compact(store.revision()).unwrap();
        store.checkpoint_now().unwrap();
        let bytes_before = store.extent_bytes();
        let mut read = 0;
        while store.compaction_pending() {
            store.publish();
            if let Some(ahead) = store.compaction_read_ahead() {
                store.finish_read_ahead(ahead.read(&store.reader().view(), 1 << 20).unwrap());
            }
            store.compactor.changes.0.fill(u64::MAX);
            store.expire_verifications();
            read += count_pages(|| _ = store.compact_slice(1024).unwrap()).values;
        }
        // The sparse extents have 280 pages.
        assert!(read < 50 && store.extent_bytes() < bytes_before * 2 / 3, "{read} pages");
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    }
}
