//! Steps through several files at once, as if they were one file.
//!
//! A write is seen only if no newer file writes its key or deletes a range with that key. The deleted ranges are those
//! of all files together, so overlapping ones have one start and one end.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::mutants::fault;
use bytes::Bytes;
use engine::{End, KeyRange};

use super::file::{FileCursor, Kind, SortedFile};
use crate::Result;
use crate::key_range::successor;
use crate::store::transaction::range_set::half_open;
use crate::store::transaction::writes::Write;
use crate::view::owned_iter::Side;

/// After an error it must not be used.
pub(in crate::store::transaction) struct Merge {
    range: KeyRange,
    side: Side,
    /// Each is at a cell in the range. The last one has the next cell.
    sources: Vec<Source>,
    /// The numbers of the files that delete the keys between the previous cell and the next one.
    deleting: BTreeSet<usize>,
    pub(super) searched_files: u64,
}

struct Source {
    cursor: FileCursor,
    /// It is higher for a newer file.
    number: usize,
    /// Whether [`Merge::deleting`] has that number.
    is_deleting: bool,
}

/// What the files do to the keys below them. No two changes of a merge share a key.
pub(in crate::store::transaction) enum Change<'m> {
    /// The key of the merge's next write.
    Key(&'m [u8], &'m Merge),
    /// A half-open part of a deleted range.
    DeletedRange(KeyRange),
}

impl Merge {
    /// The files are ordered from the oldest to the newest. The range must be half-open.
    pub(super) fn new<'f>(
        files: impl IntoIterator<Item = &'f Arc<SortedFile>>,
        range: &KeyRange,
        side: Side,
    ) -> Result<Merge> {
        let mut merge = Merge {
            range: range.clone(),
            side,
            sources: Vec::new(),
            deleting: BTreeSet::new(),
            searched_files: 0,
        };
        for (number, file) in files.into_iter().filter(|file| file.overlaps(range)).enumerate() {
            let cursor = match side {
                Side::Front => FileCursor::at_or_after(file, &range.start)?,
                Side::Back => FileCursor::before(file, &range.end)?,
            };
            fault!(ExclusiveFault::PrefersOlderFile, let number = usize::MAX - number);
            merge.searched_files += 1;
            merge.insert(Source { cursor, number, is_deleting: false });
        }
        merge.pass_hidden_cells()?;
        Ok(merge)
    }

    /// The key of the next cell, if any.
    pub(in crate::store::transaction) fn key(&self) -> Option<&[u8]> {
        self.sources.last()?.cursor.key()
    }

    pub(in crate::store::transaction) fn kind(&self) -> Option<Kind> {
        self.sources.last()?.cursor.kind()
    }

    /// Whether the next cell is the start or the end of a deleted range.
    pub(in crate::store::transaction) fn is_at_bound(&self) -> bool {
        self.sources.last().is_some_and(|source| source.cursor.is_at_bound())
    }

    /// Whether the keys up to the next cell are deleted. Without a next cell, those are all remaining keys.
    pub(in crate::store::transaction) fn is_in_deleted_range(&self) -> bool {
        !self.deleting.is_empty()
    }

    /// The next cell, which must be a write.
    pub(in crate::store::transaction) fn write(&self) -> Result<Write<'_>> {
        self.sources.last().expect("there is a next cell").cursor.write()
    }

    /// The part of the range beyond the next cell, if there is such a cell. It may have that cell's key.
    pub(in crate::store::transaction) fn rest(&self) -> Option<KeyRange> {
        let key = Bytes::copy_from_slice(self.key()?);
        match self.side {
            Side::Front => half_open(KeyRange { start: key, end: self.range.end.clone() }),
            Side::Back => half_open(KeyRange { start: self.range.start.clone(), end: End::Before(key) }),
        }
    }

    /// Passes the next cell.
    pub(in crate::store::transaction) fn advance(&mut self) -> Result<()> {
        let Some(newest) = self.sources.pop() else { return Ok(()) };
        let is_replaced = |older: &mut Source| {
            older.cursor.key() == newest.cursor.key()
                && !older.cursor.is_at_bound()
                && !newest.cursor.is_at_bound()
        };
        while let Some(replaced) = self.sources.pop_if(is_replaced) {
            self.advance_source(replaced)?;
        }
        self.advance_source(newest)?;
        self.pass_hidden_cells()
    }

    /// Visits all changes in key order. The merge must begin at the front, and must not have advanced.
    pub(in crate::store::transaction) fn for_each_change(
        &mut self,
        mut visit: impl FnMut(Change<'_>) -> Result<()>,
    ) -> Result<()> {
        // In a deleted range: the first key that no change has had.
        let mut start = self.range.start.clone();
        while let Some(key) = self.key() {
            let is_in_deleted_range = self.is_in_deleted_range();
            if is_in_deleted_range && start != key {
                let end = End::Before(Bytes::copy_from_slice(key));
                visit(Change::DeletedRange(KeyRange { start: start.clone(), end }))?;
            }
            if !self.is_at_bound() {
                visit(Change::Key(key, self))?;
                if is_in_deleted_range {
                    start = successor(key);
                }
            } else if !is_in_deleted_range {
                start = Bytes::copy_from_slice(key);
            }
            self.advance()?;
        }

        let rest = KeyRange { start, end: self.range.end.clone() };
        if self.is_in_deleted_range() && !rest.is_empty() {
            visit(Change::DeletedRange(rest))?;
        }
        Ok(())
    }

    /// Passes the cells that a newer file has deleted, and the bounds within a deleted range of another file.
    fn pass_hidden_cells(&mut self) -> Result<()> {
        while let Some(&newest_deleting) = self.deleting.last()
            && let Some(next) = self.sources.last()
        {
            let is_deleted = next.number < newest_deleting;
            fault!(ExclusiveFault::KeepsFileKeyInRange, let is_deleted = false);
            let is_other_deleting = self.deleting.len() > usize::from(next.is_deleting);
            let is_inner_bound = is_other_deleting && next.cursor.is_at_bound();
            if !is_deleted && !is_inner_bound {
                break;
            }

            let hidden = self.sources.pop().expect("it has the next cell");
            if is_deleted {
                self.skip_to_source(hidden, newest_deleting)?;
            } else {
                self.advance_source(hidden)?;
            }
        }
        Ok(())
    }

    /// Moves a source to the next cell of a newer file that is in a deleted range. It reads none of the cells between.
    fn skip_to_source(&mut self, mut source: Source, newer_number: usize) -> Result<()> {
        let newer = self.sources.iter().find(|newer| newer.number == newer_number);
        let Some(key) = newer.and_then(|newer| newer.cursor.key()) else {
            // That file deletes the rest of the range.
            return Ok(());
        };
        if source.cursor.key() == Some(key) {
            return self.advance_source(source);
        }
        source.cursor.seek(key)?;
        if self.side == Side::Back {
            source.cursor.advance(Side::Back)?;
        }
        self.insert(source);
        Ok(())
    }

    fn advance_source(&mut self, mut source: Source) -> Result<()> {
        source.cursor.advance(self.side)?;
        self.insert(source);
        Ok(())
    }

    /// Call it after each move of a source. It drops one that has left the range.
    fn insert(&mut self, mut source: Source) {
        let is_deleting = source.cursor.is_in_deleted_range(self.side);
        if is_deleting && !source.is_deleting {
            self.deleting.insert(source.number);
        } else if !is_deleting && source.is_deleting {
            self.deleting.remove(&source.number);
        }
        source.is_deleting = is_deleting;

        let key = source.cursor.key();
        if !key.is_some_and(|key| self.range.contains(key)) {
            return;
        }
        let index = self.sources.partition_point(|other| {
            // A bound is below the writes of its key.
            let by_kind = || source.cursor.is_at_bound().cmp(&other.cursor.is_at_bound());
            match other.cursor.key().cmp(&key).then_with(by_kind) {
                Ordering::Equal => other.number < source.number,
                Ordering::Greater => self.side == Side::Front,
                Ordering::Less => self.side == Side::Back,
            }
        });
        self.sources.insert(index, source);
    }
}
