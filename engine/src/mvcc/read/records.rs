//! Finding records in their extents, and iterating over them in revision order.

use std::cell::Cell;

use super::contents::{Contents, parse_record};
use crate::btree::{BucketView, Cursor, Floor, Pager, SpanRef, ValidSpans, Value, Weight};
use crate::error::Error;
use crate::mmap::FilePage;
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
pub(crate) struct RecordFinder<'c, 'v> {
    bucket: BucketView<'v>,
    contents: &'c Contents<'v>,
    table: Option<ValidSpans<'v>>,
    /// The searches that a complete table would have saved.
    misses: Cell<usize>,
    /// The first page of the last extent of which only a record was verified.
    partly_verified: Cell<Option<FilePage>>,
}

impl Drop for RecordFinder<'_, '_> {
    #[inline]
    fn drop(&mut self) {
        if self.misses.get() > 0 {
            self.bucket.count_table_misses(self.misses.get());
        }
    }
}

/// The result of following a head's location.
#[derive(Clone, Copy)]
pub(crate) enum Located<'v> {
    Record(&'v [u8]),
    /// The record must be searched in this extent, such as an open one that continues a repacked one.
    Parsed(Extent<'v>),
    /// The record must be searched in this repacked extent, which is not yet read.
    Extent(Revision, Value<'v>),
}

impl<'c, 'v> RecordFinder<'c, 'v> {
    #[inline]
    pub(crate) fn new(contents: &'c Contents<'v>) -> Self {
        let bucket = contents.bucket(schema::REVISIONS);
        let table = bucket.span_table();
        RecordFinder { bucket, contents, table, misses: Cell::new(0), partly_verified: Cell::new(None) }
    }

    /// Prefetches what [`RecordFinder::locate`] reads first.
    #[inline]
    pub(crate) fn prefetch_listed(&self, revision: Revision) {
        if let Some(table) = self.table {
            table.prefetch(revision.to_number());
        }
    }

    /// The record at `location` in an extent that the table lists.
    #[inline(always)]
    fn listed(&self, revision: Revision, location: Location) -> Option<Result<Located<'v>, Error>> {
        let found = self.table?.floor(revision.to_number())?;
        let span = SpanRef::File(found.span);
        if found.weight != AS_APPENDED {
            return Some(Ok(Located::Extent(Revision::from_number(found.key)?, Value::Span(span))));
        }
        self.record_in_extent(span, location).map(|found| found.map(Located::Record)).transpose()
    }

    /// `None` if the extent is too short.
    #[inline(always)]
    fn record_in_extent(&self, span: SpanRef, location: Location) -> Result<Option<&'v [u8]>, Error> {
        match self.bucket.pager.verified_part(span, location.in_extent(), self.bucket.trust) {
            Some(bytes) => Ok(Some(bytes)),
            None => self.verify_record(span, location),
        }
    }

    /// The head's checksum can spare the rest of the extent. A batch that needs two of its records in a row probably
    /// needs more. And only the extent's own checksum tells whether it is corrupt.
    #[inline(never)]
    fn verify_record(&self, span: SpanRef, location: Location) -> Result<Option<&'v [u8]>, Error> {
        let BucketView { pager, trust, context, .. } = self.bucket;
        if let (SpanRef::File(span), Some(_)) = (span, location.checksum)
            && self.contents.is_trusting_view()
            && pager.prefers_part(trust, context.mode)
            && self.partly_verified.replace(Some(span.first)) != Some(span.first)
            && let Some(bytes) = pager.unverified_part(span, location.in_extent(), context)?
            && location.is_of(bytes)
        {
            return Ok(Some(bytes));
        }
        Ok(self.value(Value::Span(span))?.get(location.in_extent()))
    }

    /// For a reader that [verifies again](Contents::verifying_again): the bytes at `location`, if only
    /// [`Location::is_of`] has to confirm them. That also proves the way to them, so this verifies no page anew.
    #[inline]
    pub(crate) fn unverified_record(
        &self,
        revision: Revision,
        location: Location,
    ) -> Result<Option<&'v [u8]>, Error> {
        let BucketView { pager, trust, context, .. } = self.bucket;
        if !self.bucket.verifies_again()
            || location.checksum.is_none()
            || !pager.prefers_part(trust, context.mode)
        {
            return Ok(None);
        }
        let (weight, value) = match self.table.and_then(|table| table.floor(revision.to_number())) {
            Some(listed) => (listed.weight, Value::Span(SpanRef::File(listed.span))),
            None => {
                match self.contents.open_extent_with_weight().filter(|(open, _)| open.first <= revision) {
                    Some((open, weight)) => {
                        return Ok(open
                            .encoded_records()
                            .get(location.in_records())
                            .filter(|_| weight == AS_APPENDED));
                    }
                    None => {
                        let Some(found) = self.bucket.trusting().floor(revision.to_number())? else {
                            return Ok(None);
                        };
                        self.count_miss(found);
                        (found.weight(), found.value())
                    }
                }
            }
        };
        match value {
            _ if weight != AS_APPENDED => Ok(None),
            Value::Span(SpanRef::File(span)) => pager.unverified_part(span, location.in_extent(), context),
            _ => Ok(self.value(value)?.get(location.in_extent())),
        }
    }

    #[inline]
    fn count_miss(&self, found: Floor<'_>) {
        // A table lists only spans in the file.
        if matches!(found.value(), Value::Span(SpanRef::File(_))) {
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

    /// Finds the record of `revision`, which was appended at `location`.
    #[inline(always)]
    pub(crate) fn locate(&self, revision: Revision, location: Location) -> Result<Located<'v>, Error> {
        match self.listed(revision, location) {
            Some(located) => located,
            None => self.search(revision, location),
        }
    }

    /// Like [`RecordFinder::locate`], without the table.
    #[inline(never)]
    fn search(&self, revision: Revision, location: Location) -> Result<Located<'v>, Error> {
        let outside = || inconsistent(format_args!("the record of {revision:?} lies outside of its extent"));

        if let Some((open, weight)) = self.contents.open_extent_with_weight()
            && open.first <= revision
        {
            if weight != AS_APPENDED {
                return Ok(Located::Parsed(open));
            }
            let bytes = open.encoded_records().get(location.in_records()).ok_or_else(outside)?;
            return Ok(Located::Record(bytes));
        }

        let found = self.bucket.floor(revision.to_number())?.ok_or_else(|| missing(revision))?;
        self.count_miss(found);
        if found.weight() == AS_APPENDED {
            let bytes = match found.value() {
                Value::Span(span) => self.record_in_extent(span, location)?,
                Value::Inline(extent) => extent.get(location.in_extent()),
            };
            return bytes.map(Located::Record).ok_or_else(outside);
        }
        Ok(Located::Extent(first_of(found)?, found.value()))
    }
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
    let (revision, bytes) = encoded_record_in(extent, index)?;
    parse_record(revision, bytes)
}

#[inline]
pub(crate) fn encoded_record_in<'v>(
    extent: &Extent<'v>,
    index: usize,
) -> Result<(Revision, &'v [u8]), Error> {
    let first = extent.first;
    extent
        .record(index)
        .ok_or_else(|| inconsistent(format_args!("the directory of the extent of {first:?} is malformed")))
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
