//! Dropping records: they are marked in the bucket `dropped`, and an extent goes with its last record.

use base::mutants::fault;

use crate::btree::Weight;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::compression::Usage;
use crate::mvcc::inconsistencies::malformed_extent;
use crate::mvcc::layout::extent::{AS_APPENDED, Dropped, EXTENT_HEADER_BYTES};
use crate::mvcc::read::records;
use crate::mvcc::{Contents, Revision, Store};
use crate::schema;

/// What dropping some of its records changes about an extent.
#[derive(Default)]
struct ExtentDrop {
    first: Revision,
    records: usize,
    /// The bytes of these records as they are stored, and the bytes that compression saves in them.
    bytes: u32,
    saved_bytes: u64,
    /// The bytes that were dropped earlier.
    bytes_before: u32,
    /// All dropped records of the extent. `None` if no record remains.
    dropped: Option<Dropped>,
    /// How the references to dictionaries change if no record remains.
    usage: Usage,
}

impl Contents<'_> {
    /// Finds the change that drops those of the sorted `obsolete` revisions that share an extent with the first of them,
    /// which is not in the open extent. Also returns their number.
    fn plan_drop(&self, obsolete: &[Revision]) -> Result<(ExtentDrop, usize), Error> {
        let bucket = self.bucket(schema::REVISIONS);
        let mut change = ExtentDrop::default();
        let Some(found) = bucket.floor(obsolete[0].to_number())? else { return Ok((change, 1)) };
        change.first = records::first_of(found)?;
        let has_compressed = self.has_compressed_values() && found.weight() != AS_APPENDED;

        if found.value().len() > EXTENT_MAX_BYTES && !has_compressed {
            // The extent is one plain record, so it need not be read and verified.
            change.records = usize::from(change.first == obsolete[0]);
            let bytes = found.value().len() - EXTENT_HEADER_BYTES;
            change.bytes = u32::try_from(bytes).expect("values are below 4 GiB");
            return Ok((change, 1));
        }

        let extent = records::extent(bucket, found)?;
        let last = extent.last().ok_or_else(|| malformed_extent(change.first))?;
        let count = obsolete.partition_point(|revision| *revision <= last).max(1);
        let mut dropped = self.dropped(change.first)?.unwrap_or_default();
        change.bytes_before = dropped.bytes;
        for index in obsolete[..count].iter().filter_map(|revision| extent.find(*revision)) {
            if !dropped.add(index, extent.record_bytes(index)) {
                continue;
            }
            change.records += 1;
            if has_compressed {
                change.saved_bytes += records::record_in(&extent, index)?.as_stored().saved_bytes()? as u64;
            }
        }
        change.bytes = dropped.bytes - change.bytes_before;

        if dropped.records as usize != extent.len() {
            change.dropped = Some(dropped);
        } else if has_compressed {
            change.usage.count_extent(&extent, -1)?;
        }
        Ok((change, count))
    }
}

impl Store {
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
            let (change, count) = self.contents().plan_drop(obsolete)?;
            if change.records > 0 {
                self.apply_drop(&change)?;
                removed += change.records;
            }
            obsolete = &obsolete[count..];
        }
        Ok(removed)
    }

    fn apply_drop(&mut self, change: &ExtentDrop) -> Result<(), Error> {
        let ExtentDrop { first, bytes, saved_bytes, bytes_before, .. } = *change;
        self.extent_changed(first);
        self.state.saved_bytes = self.state.saved_bytes.saturating_sub(saved_bytes);
        self.state.history_bytes = self.state.history_bytes.saturating_sub(u64::from(bytes) + saved_bytes);

        if let Some(dropped) = &change.dropped {
            fault!(EngineFault::BitmapLost, return Ok(()));
            self.state.update_dropped_bytes(first, bytes_before, dropped.bytes)?;
            return self.tree.put(schema::DROPPED, &first.to_key(), &dropped.encode(), Weight::Live);
        }
        self.update_references(&change.usage)?;
        self.state.update_dropped_bytes(first, bytes_before, 0)?;
        self.tree.delete(schema::REVISIONS, &first.to_key())?;
        if bytes_before > 0 {
            self.tree.delete(schema::DROPPED, &first.to_key())?;
        }
        Ok(())
    }
}
