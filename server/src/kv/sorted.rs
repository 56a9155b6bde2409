//! Collects the keys of a range that is not in key order. A record is decoded only to sort by value. In any other
//! order, only the records that pass the filters and the limit are read.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use engine::{Contents, Head, Item, KeyRange, StoredRecord};
use state::kv::{go_sort, has_revision_filters, is_default_order};

use super::range::RangeSummary;
use super::record::Projection;

/// The allocator's overhead for a copied key.
const KEY_OVERHEAD_BYTES: usize = 24;
/// The rows whose records are read from the device together.
const PARALLEL_ROWS: usize = 64;

/// A key collected for sorting. Fields that the response does not need are empty.
pub(crate) struct Row<'v> {
    /// The key.
    pub(crate) key: Vec<u8>,
    /// Its revisions, version and lease.
    pub(crate) head: Head,
    /// The stored record; empty if the response does not need it.
    pub(crate) record: &'v [u8],
    value: &'v [u8],
    /// Stands for `record` if its value is compressed, so that it takes no memory until [`Row::read_record`].
    compressed: Option<Box<Compressed<'v>>>,
}

struct Compressed<'v> {
    record: StoredRecord<'v>,
    /// Empty unless the rows are sorted by value. The view keeps no copy, so the memory is freed with the row.
    value: Vec<u8>,
}

impl<'v> Row<'v> {
    /// The record. A compressed one is decompressed into `buffer`.
    pub(crate) fn read_record<'b>(
        &'b self,
        view: Contents<'_>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], engine::Error> {
        match &self.compressed {
            Some(compressed) => view.read_record(compressed.record, buffer),
            None => Ok(self.record),
        }
    }

    /// Refers to the record as it is stored. A compressed value is decompressed only to sort by it.
    fn read(&mut self, item: &Item<'_, 'v>, sorts_by_value: bool) -> Result<(), engine::Error> {
        let record = item.stored_record()?;
        match record.plain() {
            Some(plain) => {
                if sorts_by_value {
                    self.value = item.value()?;
                }
                self.record = plain;
            }
            None => {
                let mut value = Vec::new();
                if sorts_by_value {
                    value = item.read_key_value(&mut Vec::new())?.value.to_vec();
                }
                self.compressed = Some(Box::new(Compressed { record, value }));
            }
        }
        Ok(())
    }

    /// Like [`Row::read`], for a row that has only its head and its key.
    fn read_by_head(&mut self, view: Contents<'v>) -> Result<(), engine::Error> {
        let record = view.record_of_head(&self.key, &self.head)?;
        match record.plain() {
            Some(plain) => self.record = plain,
            None => self.compressed = Some(Box::new(Compressed { record, value: Vec::new() })),
        }
        Ok(())
    }

    fn value(&self) -> &[u8] {
        match &self.compressed {
            Some(compressed) => &compressed.value,
            None => self.value,
        }
    }
}

impl Row<'_> {
    /// The memory that a compressed value adds to its row. To sort by value, all values are decompressed at once.
    pub(crate) fn compressed_bytes(
        request: &RangeRequest,
        item: &Item<'_, '_>,
    ) -> Result<usize, engine::Error> {
        if request.sort_target != SortTarget::Value as i32 {
            return Ok(0);
        }
        let record = item.stored_record()?;
        if record.plain().is_some() { Ok(0) } else { record.plain_len() }
    }

    /// The memory that the row of this key takes.
    pub(crate) fn bytes(projection: Projection, key: &[u8]) -> usize {
        // With any other projection the key is part of the record, and is not copied.
        let key_bytes = if projection == Projection::Key { key.len() + KEY_OVERHEAD_BYTES } else { 0 };
        size_of::<Row<'_>>() + key_bytes
    }
}

/// The rows of a response, in its order.
pub(crate) struct Sorted<'v> {
    /// The keys to return, in order.
    pub(crate) rows: Vec<Row<'v>>,
    /// The limit has cut off some keys.
    pub(crate) more: bool,
    /// The keys in the range, regardless of the limit.
    pub(crate) count: i64,
}

/// Reads and filters one key at a time, so that its caller can stop or pause.
pub(crate) struct Collector<'r, 'v> {
    view: Contents<'v>,
    request: &'r RangeRequest,
    at: i64,
    projection: Projection,
    /// `None` before the first step.
    keys: Option<engine::Range<'v>>,
    visited: usize,
    rows: Vec<Row<'v>>,
    /// Set once the rows are sorted and limited.
    summary: Option<RangeSummary>,
    /// The rows at the start that [`Collector::read_next_record`] has completed.
    read_rows: usize,
    /// The memory of `rows`.
    pub(crate) bytes: usize,
}

impl<'r, 'v> Collector<'r, 'v> {
    /// Starts collecting the keys of a request at revision `at`.
    pub(crate) fn new(
        view: Contents<'v>,
        request: &'r RangeRequest,
        at: i64,
        projection: Projection,
    ) -> Self {
        Collector {
            view,
            request,
            at,
            projection,
            keys: None,
            visited: 0,
            rows: Vec::new(),
            summary: None,
            read_rows: 0,
            bytes: 0,
        }
    }

    /// Preallocates room for this many rows.
    pub(crate) fn reserve(&mut self, rows: usize) {
        self.rows.reserve_exact(rows);
    }

    /// Visits the next key. Returns false if there is none.
    pub(crate) fn step(&mut self) -> Result<bool, engine::Error> {
        if self.has_enough() {
            return Ok(false);
        }

        let Collector { view, request, at, projection, .. } = *self;
        let reads_late = self.reads_late();
        let keys = self.keys.get_or_insert_with(|| {
            let prefetched = if reads_late { Projection::Key } else { projection };
            keys_of(view, request, at, prefetched)
        });
        let Some(item) = keys.try_next()? else { return Ok(false) };
        self.visited += 1;
        if !passes_filters(request, &item.head) {
            return Ok(true);
        }

        // The base finds a record only by its key.
        let kept = if reads_late { Projection::Key } else { projection };
        let key = if kept == Projection::Key { item.key.to_vec() } else { Vec::new() };
        let mut row = Row { key, head: item.head, record: &[], value: &[], compressed: None };
        let sorts_by_value = request.sort_target == SortTarget::Value as i32;
        let needs_record_now = sorts_by_value || (projection != Projection::Key && !reads_late);
        if needs_record_now {
            row.read(&item, sorts_by_value)?;
        }

        self.bytes += Row::bytes(kept, item.key) + Row::compressed_bytes(request, &item)?;
        self.rows.push(row);
        Ok(true)
    }

    /// Does a part of [`Collector::finish`], so that the caller can pause. Returns the bytes that it has read, or
    /// `None` if no work is left. Call it after the last step.
    pub(crate) fn read_next_record(&mut self) -> Result<Option<usize>, engine::Error> {
        self.sort_and_limit()?;
        if !self.reads_late() || self.read_rows == self.rows.len() {
            return Ok(None);
        }

        // If the records may not be in memory, those of the next rows are fetched together.
        if self.read_rows.is_multiple_of(PARALLEL_ROWS) && self.view.is_cold() {
            let rows = self.rows[self.read_rows..].iter().take(PARALLEL_ROWS).collect();
            self.view
                .fetch_each(rows, |view, row: &&Row<'_>| view.record_of_head(&row.key, &row.head).map(drop));
        }

        let row = &mut self.rows[self.read_rows];
        row.read_by_head(self.view)?;
        self.read_rows += 1;
        Ok(Some(row.record.len()))
    }

    /// Sorts, and applies the limit.
    pub(crate) fn finish(mut self) -> Result<Sorted<'v>, engine::Error> {
        let RangeSummary { more, count } = self.sort_and_limit()?;
        while self.read_next_record()?.is_some() {}
        Ok(Sorted { rows: self.rows, more, count })
    }

    fn has_enough(&self) -> bool {
        self.visited == keys_to_visit(self.request) || self.rows.len() == rows_to_keep(self.request)
    }

    /// Whether the records are read only after the limit is applied.
    fn reads_late(&self) -> bool {
        self.request.limit > 0
            && self.request.sort_target != SortTarget::Value as i32
            && self.projection != Projection::Key
    }

    fn sort_and_limit(&mut self) -> Result<RangeSummary, engine::Error> {
        if let Some(summary) = self.summary {
            return Ok(summary);
        }

        // A collector that has stopped early has not seen all keys of the range.
        let count = if self.has_enough() {
            self.view.count(&range_of(self.request), self.at)?.cast_signed()
        } else {
            self.visited as i64
        };

        sort(self.request, &mut self.rows);
        let limit = limit_of(self.request);
        let more = self.rows.len() > limit;
        self.rows.truncate(limit);

        let summary = RangeSummary { more, count };
        self.summary = Some(summary);
        Ok(summary)
    }
}

/// The keys that a request visits: in descending key order if it asks for that, and otherwise in ascending order.
/// Records are prefetched only if the response needs them.
pub(crate) fn keys_of<'v>(
    view: Contents<'v>,
    request: &RangeRequest,
    at: i64,
    projection: Projection,
) -> engine::Range<'v> {
    let max_records = keys_to_visit(request).min(rows_to_keep(request));
    let keys = view.range(&range_of(request), at);
    let keys = if projection == Projection::Key { keys.heads_only() } else { keys };
    let mut keys = keys.with_record_limit(max_records);
    if has_revision_filters(request) {
        keys = keys.with_records_in(
            bounds(request.min_create_revision, request.max_create_revision),
            bounds(request.min_mod_revision, request.max_mod_revision),
        );
    }
    if is_in_descending_key_order(request) { keys.descending() } else { keys }
}

/// The keys that a request names.
pub(crate) fn range_of(request: &RangeRequest) -> KeyRange {
    KeyRange::from_etcd(request.key.clone(), request.range_end.clone())
}

/// The maximum number of keys in the response.
pub(crate) fn limit_of(request: &RangeRequest) -> usize {
    match usize::try_from(request.limit) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}

/// With order NONE, etcd fetches limit + 1 keys in key order and sorts only those.
pub(crate) fn keys_to_visit(request: &RangeRequest) -> usize {
    if is_default_order(request) && !has_revision_filters(request) {
        limit_of(request).saturating_add(1)
    } else {
        usize::MAX
    }
}

/// In descending key order only the last keys matter. Other orders need all rows, which decide the order of ties.
pub(crate) fn rows_to_keep(request: &RangeRequest) -> usize {
    if is_in_descending_key_order(request) { limit_of(request).saturating_add(1) } else { usize::MAX }
}

fn is_in_descending_key_order(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key as i32 && request.sort_order == SortOrder::Descend as i32
}

/// Whether the keys can be returned as they are read, without sorting.
pub(crate) fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key as i32 && is_default_order(request)
}

/// All four bounds are inclusive; 0 is no bound.
#[inline]
pub(crate) fn passes_filters(request: &RangeRequest, head: &Head) -> bool {
    bounds(request.min_mod_revision, request.max_mod_revision).contains(&head.modified)
        && bounds(request.min_create_revision, request.max_create_revision).contains(&head.create)
}

/// A minimum of 0 needs no special case, because revisions are positive.
#[inline]
fn bounds(min: i64, max: i64) -> RangeInclusive<i64> {
    let max = if max == 0 { i64::MAX } else { max };
    min..=max
}

/// `rows` is in the order of [`keys_of`]. Rows with equal sort keys end up in etcd's order.
fn sort(request: &RangeRequest, rows: &mut [Row<'_>]) {
    let descending = request.sort_order == SortOrder::Descend as i32;
    let by = |compare: fn(&Row<'_>, &Row<'_>) -> Ordering, rows: &mut [Row<'_>]| {
        if descending {
            go_sort::sort(rows, |a, b| compare(b, a).is_lt());
        } else {
            go_sort::sort(rows, |a, b| compare(a, b).is_lt());
        }
    };
    match SortTarget::try_from(request.sort_target) {
        Err(_) if descending => rows.reverse(),
        Ok(SortTarget::Key) | Err(_) => {}
        Ok(SortTarget::Version) => by(|a, b| a.head.version.cmp(&b.head.version), rows),
        Ok(SortTarget::Create) => by(|a, b| a.head.create.cmp(&b.head.create), rows),
        Ok(SortTarget::Mod) => by(|a, b| a.head.modified.cmp(&b.head.modified), rows),
        Ok(SortTarget::Value) => by(|a, b| a.value().cmp(b.value()), rows),
    }
}
