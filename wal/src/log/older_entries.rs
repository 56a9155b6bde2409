//! Finds earlier entries in the segments, for a caller that reads them again while the log is open.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::Wal;
use crate::reader::EntryReader;

impl Wal {
    /// A reader of this log, which is in `dir`.
    pub fn entry_reader(&self, dir: &Path) -> EntryReader {
        EntryReader::new(dir, Arc::clone(&self.io))
    }

    /// The id of the oldest segment that may have the entry at `index`.
    pub fn segment_of(&self, index: u64) -> u64 {
        match self.segments.iter().find(|segment| segment.highest >= index) {
            Some(segment) => segment.id,
            None => self.tail.id,
        }
    }

    /// The bytes of the segments that a release before `indexes.end` frees, and one before `indexes.start` does not.
    pub fn bytes_between(&self, indexes: Range<u64>) -> u64 {
        let segments = self.segment_of(indexes.end).saturating_sub(self.segment_of(indexes.start));
        segments * self.options.segment_bytes
    }
}
