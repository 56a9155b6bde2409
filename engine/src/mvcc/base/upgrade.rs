//! Opening a store of a release that had no base.
//!
//! Such a store has only the young layer. With an empty base it is an ordinary store whose sweep has not begun, so only
//! its counters change. They change in memory, and reach the file with the next checkpoint if there is one.
//!
//! Those releases compacted in place: they marked obsolete records in the bucket `dropped`, and deleted the heads of old
//! tombstones. That may have stopped at any point. Reads skip the marked records, and the sweep removes each mark with its
//! extent (`extents.rs`).

#[cfg(any(test, feature = "testing"))]
mod forgery;

use super::copied_key_bytes;
use crate::error::Error;
use crate::mvcc::Store;
use crate::mvcc::inconsistencies::malformed_head;
use crate::mvcc::layout::extent::EXTENT_HEADER_BYTES;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::reserve::LongestKeys;
use crate::schema;

impl Store {
    /// Counts what an earlier version of the state lacks. Publish afterwards. In a store that has ever had a long key it
    /// visits all heads.
    pub(in crate::mvcc) fn upgrade(&mut self) -> Result<(), Error> {
        if self.working.state.history_bytes == 0 {
            let (bytes, _) = self.measure_extents()?;
            self.working.state.history_bytes = bytes
                .saturating_sub(self.working.state.dropped_bytes)
                .saturating_add(self.working.state.saved_bytes);
        }
        if self.working.state.long_keys {
            let (_, longest_bytes) = self.measure_extents()?;
            self.working.state.base.longest_keys = LongestKeys::within_extent(longest_bytes);
            // A corrupt head must fail only the calls that need it. The history is an upper bound.
            let copied_key_bytes = self.count_copied_key_bytes().unwrap_or(self.working.state.history_bytes);
            self.working.state.base.copied_key_bytes = copied_key_bytes;
        }
        // Any of the records so far may have been replaced.
        self.working.state.base.replaced_bytes = self.working.state.history_bytes;
        self.working.state.progress.include_base();
        Ok(())
    }

    /// The bytes of all extents without their headers, and the length of the longest. Reads one page per hundred extents.
    fn measure_extents(&self) -> Result<(u64, u64), Error> {
        let mut cursor = self.contents().cursor(schema::REVISIONS);
        let (mut bytes, mut longest_bytes) = (0, 0);
        let mut found = cursor.first()?;
        while found {
            bytes += cursor.value_len().saturating_sub(EXTENT_HEADER_BYTES) as u64;
            longest_bytes = longest_bytes.max(cursor.value_len() as u64);
            found = cursor.next()?;
        }
        Ok((bytes, longest_bytes))
    }

    /// The sum of [`copied_key_bytes`] over the heads.
    fn count_copied_key_bytes(&self) -> Result<u64, Error> {
        let contents = self.contents();
        let mut cursor = contents.cursor(schema::KEYS);
        let mut bytes = 0;
        let mut found = cursor.first()?;
        while found {
            if is_long(cursor.key()) {
                let head = cursor.value()?;
                let (newest, _) = Newest::decode(head).ok_or_else(|| malformed_head(cursor.key()))?;
                if !newest.deleted {
                    let key = contents.full_key(cursor.key(), head)?;
                    bytes += copied_key_bytes(key, false, newest.head.lease, newest.location.len);
                }
            }
            found = cursor.next()?;
        }
        Ok(bytes)
    }
}
