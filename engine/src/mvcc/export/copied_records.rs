//! Iteration over verified copies of the records, for snapshots, backups and hashes.

use base::thresholds::crossed;

use crate::btree::CopyingCursor;
use crate::error::Error;
use crate::mvcc::Revision;
use crate::mvcc::layout::extent::{Dropped, Extent};
use crate::mvcc::layout::record::Record;
use crate::mvcc::read::contents::Contents;
use crate::mvcc::read::records::{first_of, parse_extent, record_in, revision_of};
use crate::schema;
use crate::thresholds::EXTENTS_BEFORE_SEEK;

/// Like [`crate::mvcc::read::records::Records`], but a record is borrowed from the iterator, which holds a copy of its extent.
pub(crate) struct CopiedRecords<'v> {
    contents: Contents<'v>,
    cursor: CopyingCursor<'v>,
    position: Position<'v>,
    /// The dropped records of the current extent.
    dropped: Option<Dropped>,
    index: usize,
    /// The current record with its value decompressed; empty if it is stored plain or not yet needed.
    plain: Vec<u8>,
}

#[derive(Clone, Copy)]
enum Position<'v> {
    /// Before the first record at or after this revision.
    Before(Revision),
    /// In the cursor's extent, which starts at this revision.
    InTree(Revision),
    /// In the open extent, which is in memory.
    InOpen(Extent<'v>),
    After,
}

impl<'v> Contents<'v> {
    /// Every record from `from` on that was not dropped.
    pub(crate) fn copied_records(&self, from: Revision) -> CopiedRecords<'v> {
        let cursor = self.copying_cursor(schema::REVISIONS);
        CopiedRecords {
            contents: *self,
            cursor,
            position: Position::Before(from),
            dropped: None,
            index: 0,
            plain: Vec::new(),
        }
    }
}

impl CopiedRecords<'_> {
    /// Moves to the first or the next record.
    pub(crate) fn advance(&mut self) -> Result<(), Error> {
        self.plain.clear();
        match self.position {
            Position::Before(from) => self.seek(from)?,
            _ => self.index += 1,
        }
        while let Some(len) = self.extent()?.map(|extent| extent.len()) {
            if let Some(index) = (self.index..len).find(|index| self.is_kept(*index)) {
                self.index = index;
                break;
            }
            self.enter_next_extent()?;
        }
        Ok(())
    }

    /// Moves to the record of `revision`, if it is stored. The revisions of the calls must ascend.
    pub(crate) fn find(&mut self, revision: Revision) -> Result<Option<Record<'_>>, Error> {
        self.plain.clear();
        if matches!(self.position, Position::Before(_)) {
            self.seek(revision)?;
        }
        let mut passed_extents = 0;
        while self.extent()?.is_some_and(|extent| extent.last() < Some(revision)) {
            passed_extents += 1;
            if passed_extents == EXTENTS_BEFORE_SEEK.get() {
                crossed!(EXTENTS_BEFORE_SEEK);
                self.seek(revision)?;
            } else {
                self.enter_next_extent()?;
            }
        }
        let Some(index) = self.extent()?.and_then(|extent| extent.find(revision)) else { return Ok(None) };
        self.index = index;
        self.current()
    }

    /// The current record, with its value decompressed; `None` after the last one.
    pub(crate) fn current(&mut self) -> Result<Option<Record<'_>>, Error> {
        let mut plain = std::mem::take(&mut self.plain);
        if self.contents.has_compressed_values()
            && plain.is_empty()
            && let Some(record) = self.stored()?
        {
            self.contents.read_record(record.as_stored(), &mut plain)?;
        }
        self.plain = plain;

        let Some(record) = self.stored()? else { return Ok(None) };
        if self.plain.is_empty() {
            return Ok(Some(record));
        }
        Ok(Some(record.with_event(&self.plain)))
    }

    /// Calls `each` with the next records, as [`CopiedRecords::current`] returns them, until it returns false or none is
    /// left. This is faster than single steps.
    pub(crate) fn visit(
        mut self,
        mut each: impl FnMut(&Record<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let may_be_compressed = self.contents.has_compressed_values();
        let mut plain = Vec::new();
        loop {
            self.advance()?;
            let Some(extent) = self.extent()? else { return Ok(()) };
            for index in (self.index..extent.len()).filter(|index| self.is_kept(*index)) {
                let mut record = record_in(&extent, index)?;
                if may_be_compressed {
                    record = record.with_event(self.contents.read_record(record.as_stored(), &mut plain)?);
                }
                base::threads::pace_item(record.event().len());
                if !each(&record)? {
                    return Ok(());
                }
            }
            // The next `advance` then leaves this extent.
            self.index = extent.len() - 1;
        }
    }

    /// Whether the record at `index` of the current extent was not dropped.
    #[inline]
    fn is_kept(&self, index: usize) -> bool {
        self.dropped.as_ref().is_none_or(|dropped| !dropped.has(index))
    }

    /// The current record, as it is stored.
    fn stored(&self) -> Result<Option<Record<'_>>, Error> {
        let Some(extent) = self.extent()? else { return Ok(None) };
        record_in(&extent, self.index).map(Some)
    }

    fn seek(&mut self, from: Revision) -> Result<(), Error> {
        let is_in_open_extent = self.contents.open_extent().is_some_and(|open| open.first <= from);
        let mut found = false;
        if !is_in_open_extent {
            let start = match self.contents.verifying().bucket(schema::REVISIONS).floor(from.to_number())? {
                Some(extent) => first_of(extent)?,
                None => from,
            };
            found = self.cursor.seek(&start.to_key())?;
        }
        self.enter_extent(found)?;
        self.index = self.extent()?.map_or(0, |extent| extent.at_or_after(from));
        Ok(())
    }

    fn enter_next_extent(&mut self) -> Result<(), Error> {
        if !matches!(self.position, Position::InTree(_)) {
            self.position = Position::After;
            return Ok(());
        }
        let found = self.cursor.next()?;
        self.enter_extent(found)
    }

    /// Moves to the start of the cursor's extent if it has `found` one, and otherwise to the open extent.
    fn enter_extent(&mut self, found: bool) -> Result<(), Error> {
        self.position = Position::After;
        self.dropped = None;
        self.index = 0;
        let open = self.contents.open_extent();
        if found {
            let first = revision_of(self.cursor.key())?;
            // The tree may hold an older version of the open extent under the same key.
            if open.is_none_or(|open| first < open.first) {
                self.cursor.load()?;
                self.dropped = self.contents.verifying().dropped(first)?;
                self.position = Position::InTree(first);
                return Ok(());
            }
        }
        if let Some(open) = open {
            self.position = Position::InOpen(open);
        }
        Ok(())
    }

    fn extent(&self) -> Result<Option<Extent<'_>>, Error> {
        match self.position {
            Position::InTree(first) => parse_extent(first, self.cursor.value()).map(Some),
            Position::InOpen(open) => Ok(Some(open)),
            Position::Before(_) | Position::After => Ok(None),
        }
    }
}
