//! Finding records in their extents, and iterating over them in revision order.

use std::cell::Cell;

use super::contents::{Contents, parse_record};
use crate::btree::{
    BucketView, Cursor, Floor, InterleavedSearch, Page, Pager, ReadTxn, RunRef, RunTable, Value, Weight,
};
use crate::error::Error;
use crate::mvcc::Revision;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::layout::extent::{AS_APPENDED, Dropped, Extent, Location};
use crate::mvcc::layout::record::Record;
use crate::schema;

impl<'v> Contents<'v> {
    pub(crate) fn open_extent(&self) -> Option<Extent<'v>> {
        self.open_extent_with_weight().map(|(open, _)| open)
    }

    /// The open extent and the weight that it will have.
    pub(in crate::mvcc) fn open_extent_with_weight(&self) -> Option<(Extent<'v>, Weight)> {
        let open = self.open_value().filter(|open| !open.back.is_empty())?;
        let first = Revision::from_key(&open.key)?;
        Some((Extent::open(first, open.front, open.back), open.weight))
    }

    /// The only extent that can contain the record of `revision`.
    #[inline]
    pub(crate) fn extent_of(&self, revision: Revision) -> Result<Option<Extent<'v>>, Error> {
        if let Some(open) = self.open_extent().filter(|open| open.first <= revision) {
            return Ok(Some(open));
        }
        let bucket = self.bucket(schema::REVISIONS);
        match bucket.floor(revision.to_number())? {
            Some(found) => extent(bucket, found).map(Some),
            None => Ok(None),
        }
    }

    /// The dropped records of the extent that starts at `first`; `None` if it has none.
    pub(crate) fn dropped(&self, first: Revision) -> Result<Option<Dropped>, Error> {
        // Compaction has dropped nothing after its revision, so the lookup can be saved.
        if first.main > self.compact_revision() {
            return Ok(None);
        }
        match self.lookup(schema::DROPPED, &first.to_key())? {
            Some(bytes) => decode_dropped(first, bytes).map(Some),
            None => Ok(None),
        }
    }

    /// Moves a cursor of the bucket `revisions` to the first extent that can have a record from `from` on.
    pub(super) fn seek_extent(&self, cursor: &mut Cursor<'v>, from: Revision) -> Result<bool, Error> {
        let from = from.to_number();
        let floor = self.bucket(schema::REVISIONS).floor(from)?.and_then(|floor| floor.number());
        cursor.seek(&floor.unwrap_or(from).to_be_bytes())
    }

    /// Every record from `from` on that was not dropped.
    pub(crate) fn records(&self, from: Revision) -> Records<'v> {
        let cursor = self.cursor(schema::REVISIONS);
        Records { contents: *self, cursor, from, position: Position::Before, extent: None, index: 0 }
    }
}

/// Finds records by the locations in their heads.
pub(crate) struct RecordFinder<'v> {
    bucket: BucketView<'v>,
    /// The cached root page, for many lookups.
    root_page: Option<Page<'v>>,
    open: Option<(Extent<'v>, Weight)>,
    /// The view that has the table, if a table may be used.
    txn: Option<&'v ReadTxn>,
    table: Option<&'v RunTable>,
    /// The searches that a complete table would have saved.
    misses: Cell<usize>,
}

impl Drop for RecordFinder<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.misses.get() > 0
            && let Some(txn) = self.txn
        {
            txn.count_table_misses(self.misses.get(), self.bucket);
        }
    }
}

/// The result of following a head's location.
pub(crate) enum Located<'v> {
    Record(&'v [u8]),
    /// The record must be searched in the open extent, which continues a repacked one.
    Open(Extent<'v>),
    /// The record must be searched in this repacked extent, which is not yet read.
    Extent(Revision, Value<'v>),
}

impl<'v> RecordFinder<'v> {
    #[inline]
    pub(crate) fn new(contents: &Contents<'v>) -> RecordFinder<'v> {
        let bucket = contents.bucket(schema::REVISIONS);
        let open = contents.open_extent_with_weight();
        let txn = contents.trusted_txn();
        let table = txn.and_then(ReadTxn::run_table);
        RecordFinder { bucket, root_page: None, open, txn, table, misses: Cell::new(0) }
    }

    /// Prepares for many searches in the tree.
    pub(crate) fn cache_root_page(&mut self) -> Result<(), Error> {
        self.root_page = self.bucket.root_page()?;
        Ok(())
    }

    /// Prefetches what [`RecordFinder::listed`] reads.
    #[inline]
    pub(crate) fn prefetch_listed(&self, revision: Revision) {
        if let Some(table) = self.table {
            table.prefetch(revision.to_number());
        }
    }

    /// Fastest path: the record at `location` in an extent that the table lists. After `None`, call
    /// [`RecordFinder::locate`].
    #[inline(always)]
    pub(crate) fn listed(&self, revision: Revision, location: Location) -> Option<Located<'v>> {
        let found = self.table?.floor(revision.to_number())?;
        let run = RunRef::File(found.run);
        if found.weight != AS_APPENDED {
            return Some(Located::Extent(Revision::from_number(found.key)?, Value::Run(run)));
        }
        let range = location.in_extent();
        let bytes = match self.bucket.pager.verified_part(run, range.clone(), self.bucket.trust) {
            Some(bytes) => bytes,
            // Reading the whole extent verifies it.
            None => self.value(Value::Run(run)).ok()?.get(range)?,
        };
        Some(Located::Record(bytes))
    }

    /// Counts a search for an extent in the file, which a table could have listed.
    #[inline]
    fn count_search(&self, found: Value<'_>) {
        if matches!(found, Value::Run(RunRef::File(_))) {
            self.misses.set(self.misses.get() + 1);
        }
    }

    pub(crate) fn pager(&self) -> &'v Pager {
        self.bucket.pager
    }

    #[inline]
    pub(crate) fn value(&self, value: Value<'v>) -> Result<&'v [u8], Error> {
        self.bucket.value(value)
    }

    /// Starts an interleaved search for the extent of `revision`, unless that is the open extent.
    #[inline]
    pub(crate) fn begin_search(&self, revision: Revision) -> Option<InterleavedSearch<'v>> {
        if self.open.is_some_and(|(open, _)| open.first <= revision) {
            return None;
        }
        self.bucket.begin_search(self.root_page?, revision.to_number())
    }

    /// Fast path: the record at `location` in the extent `found`. After `None`, call [`RecordFinder::locate`].
    #[inline]
    pub(crate) fn appended(&self, found: Floor<'v>, location: Location) -> Option<&'v [u8]> {
        match found.value() {
            Value::Run(run) if found.weight() == AS_APPENDED => {
                let bytes = self.bucket.pager.verified_part(run, location.in_extent(), self.bucket.trust)?;
                self.count_search(Value::Run(run));
                Some(bytes)
            }
            _ => None,
        }
    }

    /// Finds the record of `revision`, which was appended at `location`.
    #[inline]
    pub(crate) fn locate(&self, revision: Revision, location: Location) -> Result<Located<'v>, Error> {
        if let Some(located) = self.listed(revision, location) {
            return Ok(located);
        }
        let outside = || inconsistent(format_args!("the record of {revision:?} lies outside of its extent"));

        if let Some((open, weight)) = self.open
            && open.first <= revision
        {
            if weight != AS_APPENDED {
                return Ok(Located::Open(open));
            }
            let bytes = open.encoded_records().get(location.in_records()).ok_or_else(outside)?;
            return Ok(Located::Record(bytes));
        }

        let found = match self.root_page {
            Some(root_page) => self.bucket.floor_below(root_page, revision.to_number())?,
            None => self.bucket.floor(revision.to_number())?,
        };
        let found = found.ok_or_else(|| missing(revision))?;
        self.count_search(found.value());
        if found.weight() == AS_APPENDED {
            let BucketView { pager, trust, context, .. } = self.bucket;
            let bytes = pager.part(found.value(), location.in_extent(), trust, context)?;
            return bytes.map(Located::Record).ok_or_else(outside);
        }
        Ok(Located::Extent(first_of(found)?, found.value()))
    }
}

pub(crate) fn record_of<'v>(extent: &Extent<'v>, revision: Revision) -> Result<Record<'v>, Error> {
    let index = extent.find(revision).ok_or_else(|| missing(revision))?;
    record_in(extent, index)
}

pub(crate) fn missing(revision: Revision) -> Error {
    inconsistent(format_args!("revision {revision:?} is missing"))
}

pub(crate) fn extent<'v>(bucket: BucketView<'v>, found: Floor<'v>) -> Result<Extent<'v>, Error> {
    parse_extent(first_of(found)?, bucket.value(found.value())?)
}

pub(crate) fn first_of(found: Floor<'_>) -> Result<Revision, Error> {
    let first = found.number().and_then(Revision::from_number);
    first.ok_or_else(|| inconsistent(format_args!("an extent's key is not a revision")))
}

pub(crate) fn parse_extent(first: Revision, bytes: &[u8]) -> Result<Extent<'_>, Error> {
    Extent::parse(first, bytes)
        .ok_or_else(|| inconsistent(format_args!("the extent of revision {first:?} is malformed")))
}

pub(crate) fn decode_dropped(first: Revision, bytes: &[u8]) -> Result<Dropped, Error> {
    Dropped::decode(bytes).ok_or_else(|| {
        inconsistent(format_args!("the dropped records of the extent of {first:?} are malformed"))
    })
}

pub(crate) fn revision_of(key: &[u8]) -> Result<Revision, Error> {
    Revision::from_key(key)
        .ok_or_else(|| inconsistent(format_args!("\"{}\" is not a revision", key.escape_ascii())))
}

#[inline]
pub(crate) fn record_in<'v>(extent: &Extent<'v>, index: usize) -> Result<Record<'v>, Error> {
    let first = extent.first;
    let (revision, bytes) = extent
        .record(index)
        .ok_or_else(|| inconsistent(format_args!("the directory of the extent of {first:?} is malformed")))?;
    parse_record(revision, bytes)
}

/// An iterator over records, extent by extent. It keeps no reference to an extent after moving on.
pub(crate) struct Records<'v> {
    contents: Contents<'v>,
    cursor: Cursor<'v>,
    from: Revision,
    position: Position,
    extent: Option<(Extent<'v>, Option<Dropped>)>,
    index: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Before,
    InTree,
    After,
}

impl<'v> Records<'v> {
    pub(crate) fn try_next(&mut self) -> Result<Option<Record<'v>>, Error> {
        loop {
            if let Some((extent, dropped)) = &self.extent {
                while self.index < extent.len() {
                    let index = self.index;
                    self.index += 1;
                    if dropped.as_ref().is_none_or(|dropped| !dropped.has(index)) {
                        return record_in(extent, index).map(Some);
                    }
                }
            }
            if !self.next_extent()? {
                return Ok(None);
            }
        }
    }

    /// Moves to the next extent of the tree, and after the last one to the open extent. Returns false at the end.
    fn next_extent(&mut self) -> Result<bool, Error> {
        self.index = 0;
        let open = self.contents.open_extent();
        let found = match self.position {
            Position::After => return Ok(false),
            Position::Before if open.is_some_and(|open| open.first <= self.from) => false,
            Position::Before => self.contents.seek_extent(&mut self.cursor, self.from)?,
            Position::InTree => self.cursor.next()?,
        };
        let is_first_extent = self.position == Position::Before;
        self.position = Position::InTree;

        let first = if found { revision_of(self.cursor.key())? } else { Revision::END };
        // The tree may hold an older version of the open extent under the same key.
        self.extent = if open.is_some_and(|open| open.first <= first) || !found {
            self.position = Position::After;
            open.map(|open| (open, None))
        } else {
            let extent = parse_extent(first, self.cursor.value_in_scan()?)?;
            Some((extent, self.contents.dropped(first)?))
        };
        if is_first_extent && let Some((extent, _)) = &self.extent {
            self.index = extent.at_or_after(self.from);
        }
        Ok(self.extent.is_some())
    }
}
