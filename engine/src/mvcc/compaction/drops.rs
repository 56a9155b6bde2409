//! Dropping records from one extent: a read that finds what changes, and the change itself.
//!
//! The read may run on a background thread, in a view: see `prepared.rs`.

use base::mutants::fault;

use super::DEAD_PERCENT;
use super::summaries::{RecordSize, RunId, Summaries, Summary};
use crate::btree::Weight;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::compression::Usage;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::layout::extent::{AS_APPENDED, Dropped, EXTENT_HEADER_BYTES, Extent};
use crate::mvcc::read::records;
use crate::mvcc::{Contents, Revision, Store};
use crate::schema;

/// What dropping some of its records changes about an extent.
#[derive(Clone, Debug)]
pub(super) struct ExtentDrop {
    pub(super) first: Revision,
    run: Option<RunId>,
    /// The length of the extent.
    pub(super) extent_bytes: usize,
    records: usize,
    /// The bytes of these records as they are stored, and the bytes that compression saves in them.
    bytes: u32,
    saved_bytes: u64,
    /// The bytes that were dropped earlier.
    bytes_before: u32,
    outcome: Outcome,
}

#[derive(Clone, Debug)]
enum Outcome {
    /// The records were dropped already.
    Unchanged,
    /// With the new entry in the bucket `dropped`.
    Kept { entry: Vec<u8>, is_sparse: bool },
    /// No record remains, so the references to dictionaries change.
    Removed(Usage),
}

impl ExtentDrop {
    pub(super) fn removes_extent(&self) -> bool {
        matches!(self.outcome, Outcome::Removed(_))
    }

    /// Marks the record at `index` in `dropped`, and counts it unless it was dropped already.
    fn mark(&mut self, dropped: &mut Dropped, index: usize, size: RecordSize) {
        if dropped.add(index, size.stored) {
            self.records += 1;
            self.saved_bytes += size.saved as u64;
        }
    }

    /// Marks the records of the sorted `revisions`, without reading their extent.
    fn mark_by_summary(&mut self, dropped: &mut Dropped, summary: &Summary, revisions: &[Revision]) {
        // Both lists are sorted, so one pass over them finds all matches.
        let mut rest = revisions;
        for (index, (revision, size)) in summary.records().enumerate() {
            while let [wanted, later @ ..] = rest
                && *wanted <= revision
            {
                if *wanted == revision {
                    self.mark(dropped, index, size);
                }
                rest = later;
            }
            if rest.is_empty() {
                break;
            }
        }
    }

    /// Marks the records of `revisions` that `extent` has.
    fn mark_by_extent(
        &mut self,
        dropped: &mut Dropped,
        extent: &Extent<'_>,
        revisions: &[Revision],
        has_compressed: bool,
    ) -> Result<(), Error> {
        for revision in revisions {
            let Some(index) = extent.find(*revision) else { continue };
            let saved = if has_compressed {
                records::record_in(extent, index)?.as_stored().saved_bytes()?
            } else {
                0
            };
            self.mark(dropped, index, RecordSize { stored: extent.record_bytes(index), saved });
        }
        Ok(())
    }
}

/// The first of the sorted `revisions`, and the following ones up to `last`.
fn up_to(revisions: &[Revision], last: Revision) -> &[Revision] {
    let count = revisions.iter().take_while(|revision| **revision <= last).count();
    &revisions[..count.max(1)]
}

impl Contents<'_> {
    /// Finds the change that drops those of the sorted `obsolete` revisions that share an extent with the first of them,
    /// which is not in the open extent. Also returns their number. `None` if no extent can have them.
    pub(super) fn plan_drop(
        &self,
        obsolete: &[Revision],
        summaries: Option<&mut Summaries>,
    ) -> Result<(Option<ExtentDrop>, usize), Error> {
        let bucket = self.bucket(schema::REVISIONS);
        let Some(found) = bucket.floor(obsolete[0].to_number())? else { return Ok((None, 1)) };
        let first = records::first_of(found)?;
        let extent_bytes = found.value().len();
        let mut change = ExtentDrop {
            first,
            run: RunId::of(found),
            extent_bytes,
            records: 0,
            bytes: 0,
            saved_bytes: 0,
            bytes_before: 0,
            outcome: Outcome::Unchanged,
        };
        let has_compressed = self.has_compressed_values() && found.weight() != AS_APPENDED;

        if extent_bytes > EXTENT_MAX_BYTES && !has_compressed {
            // The extent is one plain record, so it need not be read and verified.
            if first != obsolete[0] {
                return Ok((None, 1));
            }
            change.records = 1;
            change.bytes = u32::try_from(extent_bytes - EXTENT_HEADER_BYTES).expect("values are below 4 GiB");
            change.outcome = Outcome::Removed(Usage::default());
            return Ok((Some(change), 1));
        }

        let mut summary = None;
        if let Some(summaries) = summaries {
            summaries.add(self, found)?;
            summary = summaries.get(found);
        }
        let mut dropped = self.dropped(first)?.unwrap_or_default();
        change.bytes_before = dropped.bytes;

        let listed;
        let extent_records;
        if let Some(summary) = summary {
            listed = up_to(obsolete, summary.last);
            extent_records = summary.count;
            change.mark_by_summary(&mut dropped, summary, listed);
        } else {
            let extent = records::extent(bucket, found)?;
            let last = extent.last().ok_or_else(|| inconsistent(format_args!("{first:?} is malformed")))?;
            listed = up_to(obsolete, last);
            extent_records = extent.len();
            change.mark_by_extent(&mut dropped, &extent, listed, has_compressed)?;
        }
        change.bytes = dropped.bytes - change.bytes_before;

        change.outcome = if change.records == 0 {
            Outcome::Unchanged
        } else if dropped.records as usize == extent_records {
            let mut usage = Usage::default();
            if has_compressed {
                usage.count_extent(&records::extent(bucket, found)?, -1)?;
            }
            Outcome::Removed(usage)
        } else {
            let is_sparse = dropped.exceeds_percent(DEAD_PERCENT, extent_bytes - EXTENT_HEADER_BYTES);
            Outcome::Kept { entry: dropped.encode(), is_sparse }
        };
        Ok((Some(change), listed.len()))
    }
}

impl Store {
    pub(super) fn can_apply(&self, change: &ExtentDrop) -> Result<bool, Error> {
        self.is_unchanged(change.first, change.run, change.bytes_before)
    }

    /// Whether an extent is still this run in the file, with the same dropped records. It reads only the index.
    pub(super) fn is_unchanged(
        &self,
        first: Revision,
        run: Option<RunId>,
        dropped_bytes: u32,
    ) -> Result<bool, Error> {
        let contents = self.contents();
        if run.is_none() || contents.run_of(first)? != run {
            return Ok(false);
        }
        // The open extent may continue this one, which then stays in the tree as an older version.
        if self.appender.open_extent().is_some_and(|open| open <= first) {
            return Ok(false);
        }
        let dropped_now = contents.dropped(first)?.map_or(0, |dropped| dropped.bytes);
        Ok(dropped_now == dropped_bytes)
    }

    /// Drops the records of the sorted revisions, unless that was done. Returns the number of records dropped.
    pub(super) fn drop_sorted(&mut self, mut obsolete: &[Revision]) -> Result<usize, Error> {
        // Only an extent in the tree can have dropped records.
        if let Some(last) = obsolete.last()
            && let Some(open) = self.appender.open_extent()
            && *last >= open
        {
            self.close_tail()?;
        }

        let mut removed = 0;
        while !obsolete.is_empty() {
            let (change, count) = self.contents().plan_drop(obsolete, None)?;
            if let Some(change) = change {
                removed += self.apply_drop(change)?;
            }
            obsolete = &obsolete[count..];
        }
        Ok(removed)
    }

    /// The extent must be as it was when `change` was prepared. Returns the number of records dropped.
    pub(super) fn apply_drop(&mut self, change: ExtentDrop) -> Result<usize, Error> {
        let ExtentDrop { first, records, bytes, saved_bytes, bytes_before, outcome, .. } = change;
        if records > 0 {
            self.extent_changed(first);
            self.state.saved_bytes = self.state.saved_bytes.saturating_sub(saved_bytes);
            let plain_bytes = u64::from(bytes) + saved_bytes;
            self.state.history_bytes = self.state.history_bytes.saturating_sub(plain_bytes);
        }

        match outcome {
            Outcome::Unchanged => {}
            Outcome::Kept { entry, is_sparse } => {
                fault!(EngineFault::BitmapLost, return Ok(records));
                if is_sparse {
                    self.compactor.sparse.insert(first);
                }
                self.state.update_dropped_bytes(first, bytes_before, bytes_before + bytes)?;
                self.tree.put(schema::DROPPED, &first.to_key(), &entry, Weight::Live)?;
            }
            Outcome::Removed(usage) => {
                self.compactor.sparse.remove(first);
                self.update_references(&usage)?;
                self.state.update_dropped_bytes(first, bytes_before, 0)?;
                self.tree.delete(schema::REVISIONS, &first.to_key())?;
                if bytes_before > 0 {
                    self.tree.delete(schema::DROPPED, &first.to_key())?;
                }
            }
        }
        Ok(records)
    }
}
