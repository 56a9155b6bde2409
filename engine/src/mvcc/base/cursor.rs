//! The entries of the base in a range of keys, in either order.
//!
//! A range that ends in its first page reads only that page. After it, a cursor reads ahead ([`READ_AHEAD_KEYS`]).

use std::cmp::Ordering;
use std::ops::Range;

use base::thresholds::crossed;

use super::Numbers;
use super::entry::Entry;
use super::partition::RunInfo;
use super::range_table::TableCursor;
use super::run::{KeyHash, Place, Run};
use crate::btree::{BucketView, Direction};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::read::key_state::KeyState;
use crate::mvcc::{Contents, KeyRange};
use crate::schema;
use crate::thresholds::SCAN_PAGES;

/// A cursor that leaves its first page reads this many of the partition's keys ahead, and then twice as far each time. A
/// request to the device costs as much as several further pages.
const READ_AHEAD_KEYS: u64 = 16;

/// The merged entries of the runs, one partition after another.
pub(in crate::mvcc) struct BaseCursor<'v> {
    /// It is not [`End::Single`].
    range: KeyRange,
    direction: Direction,
    tombstones: Tombstones,
    /// The start and the end of the current partition. `None` before the first step.
    partition: Option<(&'v [u8], Option<&'v [u8]>)>,
    /// The runs of the partition that have entries left, newest first.
    runs: Vec<RunCursor<'v>>,
    /// Used instead of `runs` if the partition has a table.
    table: Option<TableCursor<'v>>,
    next: Option<Entry<'v>>,
    is_finished: bool,
}

/// Whether a cursor must return the entries of deleted keys. The table of a partition lacks them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::mvcc) enum Tombstones {
    Needed,
    Optional,
}

impl<'v> BaseCursor<'v> {
    #[inline]
    pub(in crate::mvcc) fn new(range: KeyRange, direction: Direction, tombstones: Tombstones) -> Self {
        BaseCursor {
            is_finished: range.is_empty(),
            range,
            direction,
            tombstones,
            partition: None,
            runs: Vec::new(),
            table: None,
            next: None,
        }
    }

    /// Begins to load the first entries, if a table says where they are. Call it before the first step.
    #[inline]
    pub(in crate::mvcc) fn open(&mut self, contents: &Contents<'v>) -> Result<(), Error> {
        if self.is_finished { Ok(()) } else { self.enter_next_partition(contents) }
    }

    /// Whether [`BaseCursor::peek`] would go on to another page.
    #[inline]
    pub(in crate::mvcc) fn needs_page(&self) -> bool {
        self.next.is_none() && self.runs.iter().any(|run| run.needs_page(self.direction))
    }

    /// Passes the entry that [`BaseCursor::peek`] has returned.
    #[inline]
    pub(in crate::mvcc) fn advance(&mut self) {
        self.next = None;
    }

    #[inline]
    pub(in crate::mvcc) fn peek(&mut self, contents: &Contents<'v>) -> Result<Option<Entry<'v>>, Error> {
        while self.next.is_none() && !self.is_finished {
            match self.take_from_runs(contents)? {
                Some(entry) => {
                    self.is_finished = is_beyond(&self.range, self.direction, entry.key);
                    self.next = (!self.is_finished).then_some(entry);
                }
                None => self.enter_next_partition(contents)?,
            }
        }
        if self.is_finished {
            self.runs.clear();
        }
        Ok(self.next)
    }

    /// Like [`BaseCursor::peek`] and [`BaseCursor::advance`] for up to `count` entries before `limit`, without their
    /// copies in between. It passes only entries of a table that need no joining, and so may pass none.
    #[inline]
    pub(in crate::mvcc) fn take_listed(
        &mut self,
        contents: &Contents<'v>,
        limit: Option<&[u8]>,
        count: usize,
        mut add: impl FnMut(&'v [u8], KeyState<'v>),
    ) -> Result<(), Error> {
        let Some(table) = self.table.as_mut().filter(|_| self.next.is_none() && !self.is_finished) else {
            return Ok(());
        };
        let (direction, range) = (self.direction, &self.range);
        table.settle(contents, bound_of(range, direction).unwrap_or_default())?;
        for _ in 0..count {
            let Some(entry) = table.next(contents)? else { break };
            let is_before_limit = limit.is_none_or(|limit| direction.order(entry.key, limit).is_lt());
            if !is_before_limit || is_beyond(range, direction, entry.key) || entry.is_blind() {
                table.step_back();
                break;
            }
            if let Some(found) = entry.state()? {
                add(entry.key, found);
            }
        }
        Ok(())
    }

    /// The first key of the runs, with the entries of all that have it joined.
    #[inline]
    fn take_from_runs(&mut self, contents: &Contents<'v>) -> Result<Option<Entry<'v>>, Error> {
        let direction = self.direction;
        if let Some(table) = &mut self.table {
            table.settle(contents, bound_of(&self.range, direction).unwrap_or_default())?;
            return match table.next(contents)? {
                Some(entry) if entry.is_blind() => contents.base_entry(entry.key, Numbers::Exact),
                entry => Ok(entry),
            };
        }
        if let [run] = &mut self.runs[..] {
            run.load(contents, direction)?;
            return Ok(run.entry.take());
        }

        let mut first: Option<&[u8]> = None;
        for run in &mut self.runs {
            run.load(contents, direction)?;
            if let Some(entry) = &run.entry
                && first.is_none_or(|first| direction.order(entry.key, first) == Ordering::Less)
            {
                first = Some(entry.key);
            }
        }
        let mut joined: Option<Entry<'v>> = None;
        for run in &mut self.runs {
            if let Some(entry) = run.entry.take_if(|entry| Some(entry.key) == first) {
                joined = Some(joined.map_or(Ok(entry), |newer| newer.over(&entry))?);
            }
        }
        Ok(joined)
    }

    fn enter_next_partition(&mut self, contents: &Contents<'v>) -> Result<(), Error> {
        let (start, end) = (&self.range.start[..], self.range.end_key());
        let (direction, bound) = (self.direction, bound_of(&self.range, self.direction));
        let edge = match (direction, self.partition) {
            (_, None) => bound,
            (Direction::Forward, Some((_, Some(next)))) if end.is_none_or(|end| next < end) => Some(next),
            (Direction::Back, Some((last_start, _))) if last_start > start => Some(last_start),
            (_, Some(_)) => {
                self.is_finished = true;
                return Ok(());
            }
        };

        let may_use_table = self.tombstones == Tombstones::Optional;
        if may_use_table && let Some(listed) = contents.listed_partition(edge, direction) {
            let bound = bound.filter(|bound| self.partition.is_none() && Some(*bound) != listed.end);
            let table =
                self.table.insert(TableCursor::near(contents, (listed.table, listed.runs), bound, direction));
            contents.note_delta_pages(table.sample(), listed.runs.len().saturating_sub(1));
            self.runs.clear();
            self.partition = Some((listed.start, listed.end));
            return Ok(());
        }

        let partition = match direction {
            Direction::Forward => Some(contents.partition_of(edge.unwrap_or_default())?),
            Direction::Back => contents.partition_before(edge)?,
        };
        let Some(partition) = partition else {
            self.is_finished = true;
            return Ok(());
        };
        let keys = partition.runs().map(|run| run.entries).max().unwrap_or(0);
        let seek = |contents: Contents<'v>, run| RunCursor::at(&contents, run, keys, bound, direction);
        if partition.has_deltas() {
            contents.note_delta_pages(KeyHash::of(bound.unwrap_or_default()).0, partition.runs().len() - 1);
            if contents.is_cold() {
                // The first reads of all runs are in flight together.
                contents
                    .fetch_each(partition.runs().collect(), |contents, run| seek(contents, *run).map(drop));
            }
        }
        self.runs = partition.runs().rev().map(|run| seek(*contents, run)).collect::<Result<_, _>>()?;
        self.table = None;
        self.partition = Some((partition.start, partition.end));
        Ok(())
    }
}

/// The side of the range at which a cursor begins.
#[inline]
fn bound_of(range: &KeyRange, direction: Direction) -> Option<&[u8]> {
    if direction == Direction::Forward { Some(&range.start) } else { range.end_key() }
}

/// Whether a cursor has left the range at `key`.
#[inline]
fn is_beyond(range: &KeyRange, direction: Direction, key: &[u8]) -> bool {
    match direction {
        Direction::Forward => range.end_key().is_some_and(|end| key >= end),
        Direction::Back => key < &range.start[..],
    }
}

/// The entries of one run.
pub(super) struct RunCursor<'v> {
    run: Run<'v>,
    /// Forward: the next entry. Back: the start of the row.
    place: Place,
    /// The rest of the page from `place` on.
    rest: &'v [u8],
    /// Only back: the offsets in `rest` of the entries that are not yet loaded.
    offsets: Vec<usize>,
    /// Loaded, and not yet taken.
    entry: Option<Entry<'v>>,
    /// The pages that were last requested, and the length of the next request.
    requested: Range<usize>,
    request_pages: usize,
}

impl<'v> RunCursor<'v> {
    /// Forward at the first entry from `bound` on, or back at the last one below it. The partition has about `keys` keys.
    pub(super) fn at(
        contents: &Contents<'v>,
        info: RunInfo,
        keys: u32,
        bound: Option<&[u8]>,
        direction: Direction,
    ) -> Result<Self, Error> {
        let bucket = contents.bucket(schema::RUNS);
        let mut run = contents.run_for_range(info.id)?;
        let row = bound.map_or(run.rows() - 1, |bound| run.row_of(bound));
        contents.verify_row(&mut run, row, bound)?;
        let found = bound.map(|bound| run.seek_from(&bucket, row, bound)).transpose()?;
        let after_last = Place { row, position: usize::MAX };
        let (place, rest) = found.map_or((after_last, &[][..]), |found| (found.place, found.rest));
        let page = run.start_of(row).position / PAGE_BYTES;
        let bytes_ahead = u64::from(info.stored_bytes) * READ_AHEAD_KEYS / u64::from(keys.max(1));
        let (requested, request_pages) = (page..page + 1, (bytes_ahead as usize / PAGE_BYTES).max(1));
        let mut cursor =
            RunCursor { run, place, rest, offsets: Vec::new(), entry: None, requested, request_pages };
        if direction == Direction::Back {
            cursor.enter_row(&bucket, place.row)?;
            cursor.list_offsets(place.position);
        }
        Ok(cursor)
    }

    #[inline]
    fn needs_page(&self, direction: Direction) -> bool {
        self.entry.is_none()
            && match direction {
                Direction::Forward => Entry::stored_len(self.rest).is_none_or(|len| len > self.rest.len()),
                Direction::Back => self.offsets.is_empty(),
            }
    }

    /// The next entry of a cursor that goes forward.
    pub(super) fn next(&mut self, contents: &Contents<'v>) -> Result<Option<Entry<'v>>, Error> {
        self.load(contents, Direction::Forward)?;
        Ok(self.entry.take())
    }

    /// Sets `entry`, unless the run has ended.
    #[inline]
    fn load(&mut self, contents: &Contents<'v>, direction: Direction) -> Result<(), Error> {
        if self.entry.is_some() {
            return Ok(());
        }
        crate::work::on_entry();
        let bucket = contents.bucket(schema::RUNS);
        match direction {
            Direction::Forward => self.load_next(contents, &bucket),
            Direction::Back => self.load_previous(contents, &bucket),
        }
    }

    #[inline]
    fn load_next(&mut self, contents: &Contents<'v>, bucket: &BucketView<'v>) -> Result<(), Error> {
        loop {
            if let Some(len) = Entry::stored_len(self.rest).filter(|len| *len > self.rest.len()) {
                self.read_ahead(bucket, self.place.position + len - 1, Direction::Forward)?;
            }
            if let Some((entry, len)) = self.run.entry(bucket, self.place, self.rest)? {
                self.entry = Some(entry);
                self.place.position += len;
                self.rest = self.rest.get(len..).unwrap_or_default();
                return Ok(());
            }
            let Some(row) = self.next_row(contents)? else { return Ok(()) };
            self.read_ahead(bucket, self.run.start_of(row).position, Direction::Forward)?;
            self.enter_row(bucket, row)?;
        }
    }

    /// The first row that begins at or after the current position.
    #[inline]
    fn next_row(&mut self, contents: &Contents<'v>) -> Result<Option<usize>, Error> {
        for row in self.place.row + 1..self.run.rows() {
            contents.verify_row(&mut self.run, row, None)?;
            if self.run.start_of(row).position >= self.place.position {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn load_previous(&mut self, contents: &Contents<'v>, bucket: &BucketView<'v>) -> Result<(), Error> {
        while self.offsets.is_empty() {
            let Some(row) = self.place.row.checked_sub(1) else { return Ok(()) };
            let end = self.place.position;
            contents.verify_row(&mut self.run, row, None)?;
            self.read_ahead(bucket, self.run.start_of(row).position, Direction::Back)?;
            self.enter_row(bucket, row)?;
            self.list_offsets(end);
        }
        let offset = self.offsets.pop().expect("the row has another entry");
        let place = Place { position: self.place.position + offset, ..self.place };
        self.entry = self.run.entry(bucket, place, &self.rest[offset..])?.map(|(entry, _)| entry);
        Ok(())
    }

    fn enter_row(&mut self, bucket: &BucketView<'v>, row: usize) -> Result<(), Error> {
        self.place = self.run.start_of(row);
        self.rest = self.run.rest_of_page(bucket, self.place)?;
        Ok(())
    }

    /// Lists the entries of the row that begin before the position `end`.
    fn list_offsets(&mut self, end: usize) {
        let mut offset = 0;
        while self.place.position + offset < end
            && let Some(len) = self.rest.get(offset..).and_then(Entry::stored_len)
        {
            self.offsets.push(offset);
            offset += len;
        }
    }

    /// Call it before the byte at `position` is read. A long scan reads each part at once.
    #[inline]
    fn read_ahead(
        &mut self,
        bucket: &BucketView<'v>,
        position: usize,
        direction: Direction,
    ) -> Result<(), Error> {
        let page = position / PAGE_BYTES;
        if !bucket.pager.is_cold() || self.requested.contains(&page) {
            return Ok(());
        }
        let part = self.run.part(bucket, position)?;
        let (first, end) = (part.first_page, part.positions().end.div_ceil(PAGE_BYTES));
        // The pages of a long entry lie between the current one and `page`.
        let current = self.place.position / PAGE_BYTES;
        self.requested = match direction {
            Direction::Forward => (current + 1).clamp(first, page)..end.min(page + self.request_pages),
            Direction::Back => {
                first.max((page + 1).saturating_sub(self.request_pages))..current.clamp(page + 1, end)
            }
        };
        let mut context = bucket.context;
        if self.request_pages >= SCAN_PAGES.get() {
            crossed!(SCAN_PAGES);
            context.mode.is_scan = true;
        }
        bucket.pager.read_pages_ahead(
            part.value,
            self.requested.start - first..self.requested.end - first,
            context,
        );
        self.request_pages = self.request_pages.saturating_mul(2).min(self.run.pages());
        Ok(())
    }
}
