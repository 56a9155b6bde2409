//! Work of a compaction that a background thread has done in a view, so that a slice only installs the result.
//!
//! A result is a hint. It is valid if none of its extents has changed since that view. Otherwise the slice discards
//! it, and does the same work on the working state. A view for this work verifies every page that it reads.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use mutants::fault;

use super::drops::ExtentDrop;
use super::old_records::OldRecords;
use super::read_ahead::BATCH;
use super::repack::Group;
use super::summaries::{RunId, Summaries, Summary};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::layout::extent::Length;
use crate::mvcc::layout::record::Record;
use crate::mvcc::read::data_bytes::Recent;
use crate::mvcc::read::records::revision_of;
use crate::mvcc::{Contents, Revision, Store, View};
use crate::schema;

/// A few hundred extents change while a result is on its way.
const SLOT_BITS: u32 = 14;

/// By the hash of an extent's key: the last epoch in which it has changed. After a collision, a result is checked against
/// the index.
#[derive(Debug)]
pub(in crate::mvcc) struct ExtentChanges(Vec<u64>);

impl Default for ExtentChanges {
    fn default() -> ExtentChanges {
        ExtentChanges(vec![0; 1 << SLOT_BITS])
    }
}

impl ExtentChanges {
    pub(super) fn record(&mut self, first: Revision, epoch: u64) {
        self.0[slot(first)] = epoch;
    }

    /// Whether the view of `epoch` has the extent in its current state.
    fn is_current(&self, first: Revision, epoch: u64) -> bool {
        self.0[slot(first)] <= epoch
    }
}

fn slot(first: Revision) -> usize {
    let number = first.main as u64 ^ (first.sub as u64).rotate_left(32);
    (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as usize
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
    pub(super) groups: VecDeque<PreparedGroup>,
}

impl Store {
    /// Removes the result for the position of the list and of the scan, if there is one, and all earlier ones.
    pub(super) fn take_prepared_extent(&mut self) -> Option<PreparedExtent> {
        let position = self.read_ahead.old_records.position();
        let scan = self.state.scan;
        let recent_from = self.contents().recent().map(|recent| recent.from);
        let queue = &mut self.read_ahead.prepared.extents;
        while let Some(next) = queue.front() {
            let range = next.scanned.as_ref().map(|scanned| &scanned.range);
            let is_partly_recent =
                range.zip(recent_from).is_some_and(|(range, from)| range.start < from && from < range.end);
            if next.listed.start < position
                || range.is_some_and(|range| range.start < scan)
                || is_partly_recent
            {
                queue.pop_front();
            } else if next.listed.start == position && range.is_none_or(|range| range.start == scan) {
                return queue.pop_front();
            } else {
                break;
            }
        }
        None
    }

    /// Drops the listed records of an extent, and moves the scan past it. Returns the number of records dropped.
    pub(super) fn install_extent(&mut self, prepared: PreparedExtent) -> Result<usize, Error> {
        let PreparedExtent { epoch, listed, change, scanned } = prepared;
        // The read-ahead may not have read the extent, so a collision must not make this thread read it.
        let is_current = |change: &ExtentDrop| -> Result<bool, Error> {
            fault!(CompactionFault::StaleDropAdopted, return Ok(true));
            Ok(self.read_ahead.changes.is_current(change.first, epoch) || self.can_apply(change)?)
        };
        let removed = match change {
            Some(change) if is_current(&change)? => self.apply_drop(change)?,
            _ => {
                let obsolete = self.read_ahead.old_records.remaining()[..listed.len()].to_vec();
                self.drop_sorted(&obsolete)?
            }
        };
        self.read_ahead.old_records.advance(listed.len());
        if let Some(ScannedRecords { range, bytes }) = scanned {
            let recent_bytes = if self.state.recent.from < range.end { bytes } else { 0 };
            self.advance_scan(range.end, recent_bytes);
        }
        Ok(removed)
    }

    /// Removes the group that starts with the extent `first`, and all earlier ones. Returns it if it is valid.
    pub(super) fn take_prepared_group(&mut self, first: Revision) -> Result<Option<Arc<Group>>, Error> {
        let queue = &mut self.read_ahead.prepared.groups;
        let count = queue.partition_point(|prepared| prepared.first <= first);
        let prepared = queue.drain(..count).find(|prepared| prepared.first == first);
        let Some(prepared) = prepared.filter(|_| self.extent_length() == Length::Normal) else {
            return Ok(None);
        };
        fault!(CompactionFault::StaleRepackAdopted, return Ok(Some(prepared.group)));
        for ((first, dropped_bytes), run) in prepared.group.old_extents().zip(&prepared.runs) {
            // A group has many extents, so that a third of all groups meet a collision.
            if !self.read_ahead.changes.is_current(first, prepared.epoch)
                && !self.is_unchanged(first, *run, dropped_bytes)?
            {
                return Ok(None);
            }
        }
        Ok(Some(prepared.group))
    }
}

/// Prepares the extents of one read-ahead.
pub(super) struct Preparation<'v> {
    contents: Contents<'v>,
    epoch: u64,
    old: &'v OldRecords,
    summaries: &'v mut Summaries,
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
        from: Revision,
        max_bytes: usize,
    ) -> Result<(Vec<PreparedExtent>, Revision), Error> {
        let mut preparation = Preparation {
            contents: view.contents().verifying(),
            epoch: view.txn().view.epoch,
            old,
            summaries,
            position: old.sorted().partition_point(|listed| *listed < from),
            bytes_left: max_bytes.max(1),
            extents: Vec::new(),
        };
        let next = match preparation.before_range()? {
            Some(next) => next,
            None => preparation.in_range(from.max(old.range().start))?,
        };
        Ok((preparation.extents, next))
    }

    /// Returns the revision at which it has stopped, or `None` at the range.
    fn before_range(&mut self) -> Result<Option<Revision>, Error> {
        let sorted = self.old.sorted();
        let start = self.old.range().start;
        let older = &sorted[..sorted.partition_point(|listed| *listed < start)];
        let mut fetched = 0;
        while let Some(rest @ [next, ..]) = older.get(self.position..) {
            if self.bytes_left == 0 {
                return Ok(Some(*next));
            }
            if self.position >= fetched
                && self.contents.is_cold()
                && self.summary_at(self.contents, *next)?.is_none()
            {
                fetched = self.position + BATCH;
                let batch = rest.iter().copied().take(BATCH).collect();
                self.contents.fetch_each(batch, |contents, old| match self.summary_at(contents, *old)? {
                    Some(_) => Ok(()),
                    None => contents.read_to_drop(*old, &mut None).map(drop),
                });
            }
            let (change, count) = self.prepare_drop(rest)?;
            let bytes = change.as_ref().map_or(0, |change| change.extent_bytes);
            self.bytes_left = self.bytes_left.saturating_sub(bytes.max(PAGE_BYTES));
            self.push(count, change, None);
        }
        Ok(None)
    }

    /// Returns the revision at which it has stopped, or [`Revision::END`] after the range.
    fn in_range(&mut self, mut from: Revision) -> Result<Revision, Error> {
        let sorted = self.old.sorted();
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
            let rest = &sorted[self.position..];
            let listed = &rest[..rest.iter().take_while(|listed| **listed < from).count()];
            fault!(CompactionFault::SkipsTombstones, let tombstones = Vec::new());
            if tombstones.is_empty() {
                let (change, count) = self.prepare_drop(listed)?;
                self.push(listed.len(), change.filter(|_| count == listed.len()), Some(scanned));
            } else {
                // The slices scan this extent themselves.
                self.read_heads(&tombstones)?;
                self.position += listed.len();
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
        let last =
            self.contents.extent_of(first)?.and_then(|extent| extent.last()).unwrap_or(first).max(first);
        let mut scanned = ScannedRecords { range: from..from, bytes: 0 };
        let mut tombstones = Vec::new();
        while let Some(record) = next.filter(|record| record.revision <= last && record.revision < end) {
            scanned.range.end = Revision::new(record.revision.main, record.revision.sub + 1);
            scanned.bytes += Recent::NONE.bytes_of(&record)?;
            tombstones.extend(record.is_tombstone().then_some(record));
            next = if record.revision < last { records.try_next()? } else { None };
        }
        Ok(Some((scanned, tombstones)))
    }

    /// Like [`Preparation::scan_extent`], for a whole extent without tombstones or dropped records that has a summary.
    fn scan_summary(&self, from: Revision) -> Result<Option<ScannedRecords>, Error> {
        let mut summary = self.summary_at(self.contents, from)?;
        if summary.is_some_and(|previous| previous.last < from) {
            let mut cursor = self.contents.cursor(schema::REVISIONS);
            summary = match cursor.seek(&from.to_key())? {
                true => self.summary_at(self.contents, revision_of(cursor.key())?)?,
                false => None,
            };
        }
        let end = self.old.range().end.min(self.open_extent_start());
        let Some(summary) =
            summary.filter(|next| from <= next.first && next.last < end && !next.has_tombstones)
        else {
            return Ok(None);
        };
        let range = from..Revision::new(summary.last.main, summary.last.sub + 1);
        Ok(self
            .contents
            .dropped(summary.first)?
            .is_none()
            .then_some(ScannedRecords { range, bytes: summary.plain_bytes }))
    }

    /// The summary of the last extent in the tree that starts at or before `revision`.
    fn summary_at(&self, contents: Contents<'v>, revision: Revision) -> Result<Option<&Summary>, Error> {
        Ok(contents
            .bucket(schema::REVISIONS)
            .floor(revision.to_number())?
            .and_then(|found| self.summaries.get(found)))
    }

    fn open_extent_start(&self) -> Revision {
        self.contents.open_extent().map_or(Revision::END, |open| open.first)
    }

    /// Like [`Contents::prepare_drop`], for any list. It also reads what the slice reads to apply the change.
    fn prepare_drop(&mut self, obsolete: &[Revision]) -> Result<(Option<ExtentDrop>, usize), Error> {
        if obsolete.first().is_none_or(|first| *first >= self.open_extent_start()) {
            return Ok((None, obsolete.len()));
        }
        let (change, count) = self.contents.prepare_drop(obsolete, Some(self.summaries))?;
        if change.as_ref().is_some_and(ExtentDrop::removes_extent) {
            // The slice only reads the header of the run, so an earlier verification is enough.
            self.contents.trusting().extent_of(obsolete[0])?;
        }
        Ok((change, count))
    }

    fn read_heads(&mut self, tombstones: &[Record<'_>]) -> Result<(), Error> {
        let contents = self.contents.trusting();
        let read = |contents: Contents<'v>, key: &&[u8]| contents.head(key).map(drop);
        for batch in tombstones.chunks(BATCH) {
            let keys: Vec<&[u8]> = batch.iter().filter_map(|record| record.key()).collect();
            if contents.is_cold() {
                contents.fetch_each(keys.clone(), read);
            }
            keys.iter().try_for_each(|key| read(contents, key))?;
        }
        self.bytes_left = self.bytes_left.saturating_sub(tombstones.len() * PAGE_BYTES);
        Ok(())
    }

    fn push(&mut self, count: usize, change: Option<ExtentDrop>, scanned: Option<ScannedRecords>) {
        threads::pace(PAGE_BYTES);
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
            store.read_ahead.changes.0.fill(u64::MAX);
            store.expire_verifications();
            read += count_pages(|| _ = store.compact_slice(1024).unwrap()).values;
        }
        // The sparse extents have 280 pages.
        assert!(read < 50 && store.extent_bytes() < bytes_before * 2 / 3, "{read} pages");
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    }
}
