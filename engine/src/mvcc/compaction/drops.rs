//! Dropping records from one extent: a read that finds what changes, and the change itself.
//!
//! The read may run on a background thread, in a view: see `prepared.rs`.

use mutants::fault;

use super::DEAD_PERCENT;
use super::summaries::{RecordSize, RunId, Summaries};
use crate::btree::Weight;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::compression::Usage;
use crate::mvcc::layout::extent::{AS_APPENDED, HEAD_BYTES};
use crate::mvcc::read::contents::inconsistent;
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
}

impl Contents<'_> {
    /// Prepares to drop those of the sorted `obsolete` revisions that share an extent with the first of them, which is
    /// not in the open extent. Also returns their number. `None` if no extent can have them.
    pub(super) fn prepare_drop(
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
            let bytes = u32::try_from(extent_bytes - HEAD_BYTES).expect("values are below 4 GiB");
            let removal =
                ExtentDrop { records: 1, bytes, outcome: Outcome::Removed(Usage::default()), ..change };
            return Ok(((first == obsolete[0]).then_some(removal), 1));
        }
        let summary = match summaries {
            Some(summaries) => summaries.add(self, found).map(|()| summaries.get(found))?,
            None => None,
        };
        let mut dropped = self.dropped(first)?.unwrap_or_default();
        change.bytes_before = dropped.bytes;
        let mut drop_record = |index: usize, size: RecordSize| {
            if dropped.add(index, size.stored) {
                change.records += 1;
                change.saved_bytes += size.saved as u64;
            }
        };
        let up_to =
            |last: Revision| &obsolete[..obsolete.iter().take_while(|old| **old <= last).count().max(1)];
        let (count, extent_records) = if let Some(summary) = summary {
            let listed = up_to(summary.last);
            let mut rest = listed;
            for (index, (revision, size)) in summary.records().enumerate() {
                while let [old, later @ ..] = rest
                    && *old <= revision
                {
                    if *old == revision {
                        drop_record(index, size);
                    }
                    rest = later;
                }
                if rest.is_empty() {
                    break;
                }
            }
            (listed.len(), summary.count)
        } else {
            let extent = records::extent(bucket, found)?;
            let listed =
                up_to(extent.last().ok_or_else(|| inconsistent(format_args!("{first:?} is malformed")))?);
            for index in listed.iter().filter_map(|old| extent.find(*old)) {
                let saved = match has_compressed {
                    true => records::record_in(&extent, index)?.as_stored().saved_bytes()?,
                    false => 0,
                };
                drop_record(index, RecordSize { stored: extent.record_bytes(index), saved });
            }
            (listed.len(), extent.len())
        };
        change.bytes = dropped.bytes - change.bytes_before;
        if change.records > 0 && dropped.records as usize == extent_records {
            let mut usage = Usage::default();
            if has_compressed {
                usage.count_extent(&records::extent(bucket, found)?, -1)?;
            }
            change.outcome = Outcome::Removed(usage);
        } else if change.records > 0 {
            let bytes = (extent_bytes - HEAD_BYTES) as u64;
            let is_sparse = u64::from(dropped.bytes) * 100 > bytes * u64::from(DEAD_PERCENT);
            change.outcome = Outcome::Kept { entry: dropped.encode(), is_sparse };
        }
        Ok((Some(change), count))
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
        Ok(run.is_some()
            && contents.run_of(first)? == run
            && self.tail.is_none_or(|tail| tail.first > first)
            && contents.dropped(first)?.map_or(0, |dropped| dropped.bytes) == dropped_bytes)
    }

    /// Drops the records of the sorted revisions, unless that was done. Returns the number of records dropped.
    pub(super) fn drop_sorted(&mut self, mut obsolete: &[Revision]) -> Result<usize, Error> {
        if let (Some(last), Some(tail)) = (obsolete.last(), self.tail)
            && *last >= tail.first
        {
            self.close_tail()?;
        }
        let mut removed = 0;
        while !obsolete.is_empty() {
            let (change, count) = self.contents().prepare_drop(obsolete, None)?;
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
            self.state.history_bytes =
                self.state.history_bytes.saturating_sub(u64::from(bytes) + saved_bytes);
        }
        match outcome {
            Outcome::Unchanged => {}
            Outcome::Kept { entry, is_sparse } => {
                fault!(EngineFault::BitmapLost, return Ok(records));
                if is_sparse {
                    self.read_ahead.sparse.insert(first);
                }
                self.state.update_dropped_bytes(first, bytes_before, bytes_before + bytes)?;
                self.tree.put(schema::DROPPED, &first.to_key(), &entry, Weight::Live)?;
            }
            Outcome::Removed(usage) => {
                self.read_ahead.sparse.remove(first);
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
