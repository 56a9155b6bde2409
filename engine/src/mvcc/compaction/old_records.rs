//! The list of obsolete records, with which a compaction drops them in the order of their revisions.
//!
//! A compaction's scan drops the previous record of each record that it visits. Those lie anywhere in the history, and
//! each costs a descent and the verification of its whole extent, or even a read from the device. So with read-ahead
//! the scan proceeds in ranges, and each range takes two steps:
//!
//! 1. The read-ahead lists the previous records of all records in the range, and sorts them.
//! 2. Slices drop them, one extent after the other (`prepared.rs`). Within the range the scan advances with them.
//!
//! A previous record is older than its successor. So once all listed records before a revision are dropped, the scan
//! may skip the records before it, except for tombstones. No record is dropped before the scan passes it. The list is
//! only in memory. After a crash a new range starts at the scan, and dropping a record twice has no effect.
//!
//! A range ends before the compact revision, so a later compaction neither changes it nor scans it again.

use std::ops::Range;
use std::sync::Arc;

use super::revision_list::RevisionList;
use super::summaries::Summaries;
use crate::error::Error;
use crate::limits::EXTENT_MIN_BYTES;
use crate::mvcc::{Revision, View};
use crate::schema;

/// A list has one record for this many bytes of the memory. It then takes about a 128th of that.
const MEMORY_BYTES_PER_RECORD: u64 = 512;
/// Limits a list to about 32 MiB, and its sorting to about a second.
const MAX_RECORDS: u64 = 1 << 23;

/// The records that the records in a range have replaced.
#[derive(Clone, Debug, Default)]
pub(in crate::mvcc) struct OldRecords {
    range: Range<Revision>,
    /// The previous records of those before this revision are dropped already, and are not listed.
    scanned_to: Revision,
    stage: Stage,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Unused,
    /// The range still grows, and its records have `range_bytes`. Each read-ahead adds one part.
    Listing { parts: Vec<Arc<RevisionList>>, range_bytes: u64 },
    /// The list is complete, and its first `dropped` records are dropped. `next` is the one after them.
    Dropping { sorted: Arc<RevisionList>, dropped: usize, next: Option<Revision> },
}

impl OldRecords {
    /// An empty list for a range that starts at the scan's position.
    pub(super) fn starting_at(scan: Revision, scanned_to: Revision) -> OldRecords {
        OldRecords {
            range: scan..scan,
            scanned_to,
            stage: Stage::Listing { parts: Vec::new(), range_bytes: 0 },
        }
    }

    pub(super) fn range(&self) -> &Range<Revision> {
        &self.range
    }

    pub(super) fn is_listing(&self) -> bool {
        matches!(self.stage, Stage::Listing { .. })
    }

    fn is_dropping(&self) -> bool {
        matches!(self.stage, Stage::Dropping { .. })
    }

    /// `None` while the list is incomplete.
    fn sorted(&self) -> Option<&RevisionList> {
        match &self.stage {
            Stage::Dropping { sorted, .. } => Some(sorted),
            Stage::Unused | Stage::Listing { .. } => None,
        }
    }

    /// The listed records from this position on, in order. There are none while the list is incomplete.
    pub(super) fn listed_from(&self, position: usize) -> impl Iterator<Item = Revision> {
        self.sorted().into_iter().flat_map(move |sorted| sorted.iter_from(position))
    }

    /// The number of listed records before `revision`.
    pub(super) fn count_before(&self, revision: Revision) -> usize {
        self.sorted().map_or(0, |sorted| sorted.count_below(revision))
    }

    /// The number of listed records that are dropped.
    pub(super) fn position(&self) -> usize {
        if let Stage::Dropping { dropped, .. } = self.stage { dropped } else { 0 }
    }

    pub(super) fn remaining(&self) -> impl Iterator<Item = Revision> {
        self.listed_from(self.position())
    }

    fn first_remaining(&self) -> Option<Revision> {
        if let Stage::Dropping { next, .. } = self.stage { next } else { None }
    }

    /// The first `count` of the remaining records are dropped.
    pub(super) fn advance(&mut self, count: usize) {
        if let Stage::Dropping { sorted, dropped, next } = &mut self.stage {
            *dropped += count;
            *next = sorted.iter_from(*dropped).next();
        }
    }

    /// The next revision to drop or to scan. `None` if the list is incomplete, or its range is finished.
    pub(super) fn next(&self, scan: Revision) -> Option<Revision> {
        if !self.is_dropping() {
            return None;
        }
        let next = self.first_remaining().map_or(scan, |first| scan.min(first));
        (next < self.range.end).then_some(next)
    }

    /// Whether `previous`, which the record of `revision` has replaced, is already dropped.
    pub(super) fn has_dropped(&self, revision: Revision, previous: Revision) -> bool {
        self.is_dropping()
            && self.range.contains(&revision)
            && self.first_remaining().is_none_or(|first| previous < first)
    }

    /// Extends the range by about `max_bytes` of records before the revision `compact`, and summarizes their extents.
    /// This blocks on I/O.
    pub(super) fn list(
        &mut self,
        view: &View,
        compact: i64,
        max_bytes: usize,
        summaries: &mut Summaries,
    ) -> Result<(), Error> {
        let Stage::Listing { parts, range_bytes } = &mut self.stage else { return Ok(()) };
        // The scan relies on the list, so the range must not cover records that this view lacks.
        let end = Revision::new(compact.min(view.revision() + 1), 0);
        let max_records = max_records(view);
        let mut listed: u64 = parts.iter().map(|part| part.len() as u64).sum();

        let contents = view.contents().verifying();
        let mut records = contents.records(self.range.end);
        let mut extent_end: Option<Revision> = None;
        let mut part = Vec::new();
        let mut bytes = 0;
        while bytes < max_bytes.max(1) && listed < max_records {
            let Some(record) = records.try_next()?.filter(|record| record.revision < end) else {
                self.range.end = self.range.end.max(end);
                break;
            };
            let starts_extent = extent_end.is_none_or(|last| record.revision > last);
            if starts_extent {
                extent_end = contents.extent_of(record.revision)?.and_then(|extent| extent.last());
                if let Some(found) = contents.bucket(schema::REVISIONS).floor(record.revision.to_number())? {
                    summaries.add(&contents, found)?;
                }
            }
            if record.revision >= self.scanned_to
                && let Some(previous) = super::previous_of(&record)?
            {
                part.push(previous);
                listed += 1;
            }
            base::threads::pace_item(0);
            bytes += record.event().len();
            self.range.end = record.revision.successor();
        }
        parts.push(Arc::new(RevisionList::of_unsorted(part)));
        *range_bytes += bytes as u64;

        // Extents without a summary are read twice. If the range mostly creates keys, that is cheapest while they
        // are still cached.
        let mostly_creates = listed * (EXTENT_MIN_BYTES as u64) < *range_bytes;
        if mostly_creates || listed >= max_records || self.range.end >= end {
            let sorted = RevisionList::merged(parts.iter().map(Arc::as_ref));
            let next = sorted.iter_from(0).next();
            self.stage = Stage::Dropping { sorted: Arc::new(sorted), dropped: 0, next };
        }
        Ok(())
    }
}

fn max_records(view: &View) -> u64 {
    (view.txn().view.pager.process_memory() / MEMORY_BYTES_PER_RECORD).clamp(1, MAX_RECORDS)
}
