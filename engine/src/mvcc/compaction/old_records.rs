//! Drops old records in the order of their revisions, in a file that exceeds the memory.
//!
//! A compaction's scan drops the previous record of each record that it visits. Those lie anywhere in the history, and
//! each costs a read of its whole extent. So the same extents would be read many times, in random order. Instead the
//! scan proceeds in ranges, and each range takes three steps:
//!
//! 1. The read-ahead lists the previous records that are older than the range, and sorts them.
//! 2. Slices drop them, which reads each extent once.
//! 3. The scan visits the range, and skips them.
//!
//! The scan has passed all listed records, so it has nothing left to learn from them. The list is only in memory. After
//! a crash the range starts again, and dropping a record twice has no effect.

use std::ops::Range;
use std::sync::Arc;

use crate::error::Error;
use crate::limits::EXTENT_MIN_BYTES;
use crate::mvcc::{Revision, View};

/// A list has one record for this many bytes of the page cache that scans may fill. It then takes a 128th of the memory.
const SCAN_BYTES_PER_RECORD: u64 = 256;
/// Limits a list to 32 MiB.
const MAX_RECORDS: u64 = 1 << 21;

/// The records before a range that the records in that range have replaced.
#[derive(Clone, Debug, Default)]
pub(in crate::mvcc) struct OldRecords {
    range: Range<Revision>,
    stage: Stage,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    /// The range still grows, and its records have `range_bytes`. Each read-ahead adds one part.
    Listing {
        parts: Vec<Arc<[Revision]>>,
        range_bytes: u64,
    },
    Dropping {
        sorted: Arc<[Revision]>,
        dropped: usize,
    },
    #[default]
    Dropped,
}

impl OldRecords {
    /// An empty list for a range that starts at the scan's position.
    pub(in crate::mvcc) fn starting_at(scan: Revision) -> OldRecords {
        OldRecords { range: scan..scan, stage: Stage::Listing { parts: Vec::new(), range_bytes: 0 } }
    }

    pub(in crate::mvcc) fn range_end(&self) -> Revision {
        self.range.end
    }

    pub(in crate::mvcc) fn is_listing(&self) -> bool {
        matches!(self.stage, Stage::Listing { .. })
    }

    /// The listed records that are not dropped yet, in order. Empty while the list is incomplete.
    pub(in crate::mvcc) fn remaining(&self) -> &[Revision] {
        match &self.stage {
            Stage::Dropping { sorted, dropped } => &sorted[*dropped..],
            Stage::Listing { .. } | Stage::Dropped => &[],
        }
    }

    /// The first `count` of the remaining records are dropped.
    pub(in crate::mvcc) fn advance(&mut self, count: usize) {
        if count == self.remaining().len() {
            self.stage = Stage::Dropped;
        } else if let Stage::Dropping { dropped, .. } = &mut self.stage {
            *dropped += count;
        }
    }

    /// Whether `previous`, which the record of `revision` has replaced, is already dropped.
    pub(in crate::mvcc) fn has_dropped(&self, revision: Revision, previous: Revision) -> bool {
        matches!(self.stage, Stage::Dropped) && self.range.contains(&revision) && previous < self.range.start
    }

    /// Extends the range by about `max_bytes` of records, up to the revision `compact`. This blocks on I/O.
    pub(in crate::mvcc) fn list(&mut self, view: &View, compact: i64, max_bytes: usize) -> Result<(), Error> {
        let Stage::Listing { parts, range_bytes } = &mut self.stage else { return Ok(()) };
        // The scan relies on the list, so the range must not cover records that this view lacks.
        let compact = compact.min(view.revision());
        let mut records = view.contents().records(self.range.end);
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < max_bytes.max(1) {
            let Some(record) = records.try_next()?.filter(|record| record.revision.main <= compact) else {
                self.range.end = self.range.end.max(Revision::new(compact + 1, 0));
                break;
            };
            // The scan reports a bad link.
            let previous = record.previous().and_then(Result::ok);
            part.extend(previous.filter(|previous| *previous < self.range.start));
            bytes += record.event().len();
            self.range.end = Revision::new(record.revision.main, record.revision.sub + 1);
        }
        parts.push(part.into());
        *range_bytes += bytes as u64;
        let scan_bytes = view.txn().view.shared.max_scan_bytes().unwrap_or(0);
        let listed = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        // The range is read twice, which does not pay if it mostly creates keys.
        let is_sparse = listed * (EXTENT_MIN_BYTES as u64) < *range_bytes;
        let is_full = listed >= (scan_bytes / SCAN_BYTES_PER_RECORD).min(MAX_RECORDS);
        if is_sparse || is_full || self.range.end.main > compact {
            let mut sorted = std::mem::take(parts).concat();
            sorted.sort_unstable();
            self.stage = Stage::Dropping { sorted: sorted.into(), dropped: 0 };
            self.advance(0);
        }
        Ok(())
    }
}
