//! The reads of a [`ReadAhead`](super::read_ahead::ReadAhead) for a scan, a sweep and repacking. They visit in a view
//! what the slices will visit in the working state.

use std::ops::Range;
use std::sync::Arc;

use super::DEAD_PERCENT;
use super::prepared::PreparedGroup;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::layout::extent::{Extent, Length};
use crate::mvcc::layout::record::Record;
use crate::mvcc::{Contents, Revision, View};

/// The extents that are read from the device together.
pub(super) const BATCH: usize = 32;
/// The most sparse extents that one read-ahead gets.
pub(super) const MAX_LISTED: usize = 256;
/// What the lookup of an extent's dropped records counts toward the size of a read-ahead.
const LOOKUP_BYTES: usize = PAGE_BYTES / 8;

impl View {
    /// Reads what a compaction scan visits from `from` on: the records, and the extents and heads that they make
    /// obsolete. Returns the start of the next range.
    pub(super) fn read_ahead_scan(
        &self,
        from: Revision,
        compact: i64,
        max_bytes: usize,
    ) -> Result<Revision, Error> {
        let contents = self.contents();
        let mut records = contents.records(from);
        let mut bytes = 0;
        let mut next = from;
        let mut last = Range::default();
        loop {
            let mut batch = Vec::with_capacity(BATCH);
            let mut batch_bytes = bytes;
            while batch.len() < BATCH
                && batch_bytes < max_bytes
                && let Some(record) = records.try_next()?
                && record.revision.main <= compact
            {
                batch_bytes += record.event().len();
                batch.push(record);
            }
            let is_last = batch.len() < BATCH && batch_bytes < max_bytes;

            // The replaced records lie anywhere in the file, so they are read from the device together.
            if contents.is_cold() {
                contents.fetch_each(batch.iter().collect(), |contents, record| {
                    contents.read_obsolete(record, compact, &mut last.clone()).map(drop)
                });
            }
            for record in &batch {
                if bytes >= max_bytes {
                    return Ok(next);
                }
                bytes += record.event().len() + contents.read_obsolete(record, compact, &mut last)?;
                next = record.revision.successor();
            }
            if bytes >= max_bytes {
                return Ok(next);
            }
            if is_last {
                return Ok(Revision::END);
            }
        }
    }

    /// Repacks the next [`MAX_LISTED`] sparse extents, or the last ones. Returns the start of the next range.
    pub(super) fn repack_listed(
        &self,
        listed: &[Revision],
        max_bytes: usize,
        prepared: &mut Vec<PreparedGroup>,
    ) -> Result<Revision, Error> {
        let contents = self.contents().verifying();
        let mut bytes = 0;
        let mut next = Revision::default();
        for batch in listed.chunks(BATCH) {
            if contents.is_cold() {
                contents.fetch_each(batch.to_vec(), |contents, first| contents.extent_of(*first).map(drop));
            }
            for first in batch {
                // The previous group has included this extent.
                if *first < next {
                    continue;
                }
                next = first.successor();
                let is_still_sparse = contents.next_dropped(*first, DEAD_PERCENT)? == Some((*first, true));
                if is_still_sparse {
                    let group = self.prepare_group(&contents, *first)?;
                    bytes += group.group.cost();
                    next = next.max(group.group.end());
                    prepared.push(group);
                }
                if bytes >= max_bytes {
                    return Ok(next);
                }
            }
        }
        Ok(if listed.len() < MAX_LISTED { Revision::END } else { next })
    }

    /// Repacks the extents from `from` on that are more than `percent` percent dropped, with their neighbors. Returns
    /// the start of the next range.
    pub(super) fn repack_from(
        &self,
        from: Revision,
        percent: u8,
        max_bytes: usize,
        prepared: &mut Vec<PreparedGroup>,
    ) -> Result<Revision, Error> {
        let contents = self.contents().verifying();
        let mut bytes = 0;
        let mut next = from;
        let mut fetched_to = from;
        while bytes < max_bytes {
            if next >= fetched_to && contents.is_cold() {
                fetched_to = contents.fetch_sparse_extents(next, percent)?;
            }
            let Some((first, sparse)) = contents.next_dropped(next, percent)? else {
                return Ok(Revision::END);
            };
            bytes += LOOKUP_BYTES;
            next = first.successor();
            if sparse {
                let group = self.prepare_group(&contents, first)?;
                bytes += group.group.cost();
                next = next.max(group.group.end());
                prepared.push(group);
            }
        }
        Ok(next)
    }

    fn prepare_group(&self, contents: &Contents<'_>, first: Revision) -> Result<PreparedGroup, Error> {
        let group = contents.gather(first, Length::for_file(&self.txn().view.pager))?;
        let runs = group.old_extents().map(|(first, _)| contents.run_of(first)).collect::<Result<_, _>>()?;
        Ok(PreparedGroup { first, epoch: self.txn().view.epoch, runs, group: Arc::new(group) })
    }
}

impl Contents<'_> {
    /// Reads the next few extents that repacking visits together. Returns the revision after them.
    pub(in crate::mvcc) fn fetch_sparse_extents(
        &self,
        from: Revision,
        percent: u8,
    ) -> Result<Revision, Error> {
        let mut extents = Vec::new();
        let mut next = from;
        for _ in 0..BATCH {
            let Some((first, is_sparse)) = self.next_dropped(next, percent)? else { break };
            if is_sparse {
                extents.push(first);
            }
            next = first.successor();
        }
        self.fetch_each(extents, |contents, first| contents.extent_of(*first).map(drop));
        Ok(next)
    }

    /// Reads what the compaction at `compact` changes because of `record`, and returns the cost in bytes. `last` has
    /// the revisions of the last extent read.
    fn read_obsolete(
        &self,
        record: &Record<'_>,
        compact: i64,
        last: &mut Range<Revision>,
    ) -> Result<usize, Error> {
        base::threads::pace_item(0);
        let mut bytes = 0;
        // The slice reports a bad link.
        if let Some(Ok(previous)) = record.previous()
            && !last.contains(&previous)
            && let Some(extent) = self.read_to_drop(previous)?
        {
            *last = extent.first..extent.last().unwrap_or(previous).successor();
            bytes += if self.is_cold() { extent.bytes().max(PAGE_BYTES) } else { PAGE_BYTES };
        }
        // A tombstone at the compact revision stays, and so does its head.
        if record.is_tombstone() && record.revision.main < compact {
            self.head(record.key().unwrap_or_default())?;
            bytes += PAGE_BYTES;
        }
        Ok(bytes)
    }

    /// Reads what a slice needs to drop the record of `revision`, and returns its extent.
    pub(super) fn read_to_drop(&self, revision: Revision) -> Result<Option<Extent<'_>>, Error> {
        let Some(extent) = self.extent_of(revision)? else { return Ok(None) };
        self.dropped(extent.first)?;
        Ok(Some(extent))
    }
}
