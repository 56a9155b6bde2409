//! Steps through several files at once. Of the writes of one key, only that of the newest file is seen.

use std::cmp::Ordering;
use std::sync::Arc;

use engine::KeyRange;
use mutants::fault;

use super::file::{FileCursor, SortedFile};
use crate::Result;
use crate::owned_iter::Side;
use crate::store::transaction::writes::Write;

/// After an error it must not be used.
pub(in crate::store::transaction) struct Merge {
    range: KeyRange,
    side: Side,
    /// Each is at a key of the range. The last one has the next key. Of those with one key, the newest file is the
    /// last.
    sources: Vec<Source>,
    searched_files: u64,
}

struct Source {
    cursor: FileCursor,
    /// It is higher for a newer file.
    number: usize,
}

impl Merge {
    /// The files are ordered from the oldest to the newest. The range must be half-open.
    pub(super) fn new(files: &[Arc<SortedFile>], range: &KeyRange, side: Side) -> Result<Merge> {
        let mut merge = Merge { range: range.clone(), side, sources: Vec::new(), searched_files: 0 };
        for (number, file) in files.iter().enumerate().filter(|(_, file)| file.overlaps(range)) {
            let cursor = match side {
                Side::Front => FileCursor::at_or_after(file, &range.start)?,
                Side::Back => FileCursor::before(file, &range.end)?,
            };
            fault!(ExclusiveFault::PrefersOlderFile, let number = files.len() - number);
            merge.searched_files += 1;
            merge.insert(Source { cursor, number });
        }
        Ok(merge)
    }

    pub(super) fn searched_files(&self) -> u64 {
        self.searched_files
    }

    /// The next key, if any.
    pub(in crate::store::transaction) fn key(&self) -> Option<&[u8]> {
        self.sources.last()?.cursor.key()
    }

    /// Whether the last write of the next key deletes it.
    pub(in crate::store::transaction) fn is_deletion(&self) -> bool {
        self.sources.last().is_some_and(|source| source.cursor.is_deletion())
    }

    /// The last write of the next key, which must exist.
    pub(in crate::store::transaction) fn write(&self) -> Result<Write<'_>> {
        self.sources.last().expect("there is a next key").cursor.write()
    }

    /// Passes the next key in all files.
    pub(in crate::store::transaction) fn advance(&mut self) -> Result<()> {
        let Some(newest) = self.sources.pop() else { return Ok(()) };
        while let Some(hidden) = self.sources.pop_if(|older| older.cursor.key() == newest.cursor.key()) {
            self.advance_source(hidden)?;
        }
        self.advance_source(newest)
    }

    fn advance_source(&mut self, mut source: Source) -> Result<()> {
        source.cursor.advance(self.side)?;
        self.insert(source);
        Ok(())
    }

    /// Drops a source that has left the range.
    fn insert(&mut self, source: Source) {
        let key = source.cursor.key();
        if !key.is_some_and(|key| self.range.contains(key)) {
            return;
        }
        let index = self.sources.partition_point(|other| match other.cursor.key().cmp(&key) {
            Ordering::Equal => other.number < source.number,
            Ordering::Greater => self.side == Side::Front,
            Ordering::Less => self.side == Side::Back,
        });
        self.sources.insert(index, source);
    }
}
