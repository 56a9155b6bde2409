//! Collects the keys of a range that is filtered or not in key order. A record is decoded only to sort by value.

use std::cmp::Ordering;
use std::collections::VecDeque;

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use engine::{Contents, Head, Item, KeyRange, StoredRecord};

use super::go_sort;
use super::record::Projection;
use super::validate::{has_revision_filters, is_default_order};

/// The allocator's overhead for a copied key.
const KEY_OVERHEAD_BYTES: usize = 24;

/// A key collected for sorting. Fields that the response does not need are empty.
pub struct Row<'v> {
    /// The key.
    pub key: Vec<u8>,
    /// Its revisions, version and lease.
    pub head: Head,
    /// The stored record; empty if the response does not need it.
    pub record: &'v [u8],
    value: &'v [u8],
    /// Stands for `record` after [`Collector::without_decompressing`].
    compressed: Option<Box<Compressed<'v>>>,
}

struct Compressed<'v> {
    record: StoredRecord<'v>,
    /// Empty unless the rows are sorted by value. The view keeps no copy, so the memory is freed with the row.
    value: Vec<u8>,
}

impl<'v> Row<'v> {
    /// The record, which is decompressed into `buffer` if the collector has not done that.
    pub fn read_record<'b>(
        &'b self,
        view: Contents<'_>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], engine::Error> {
        self.compressed
            .as_ref()
            .map_or(Ok(self.record), |compressed| view.read_record(compressed.record, buffer))
    }

    /// Refers to the record as it is stored. A compressed value is decompressed only to sort by it.
    fn read(&mut self, item: &Item<'_, 'v>, sorts_by_value: bool) -> Result<(), engine::Error> {
        let record = item.stored_record()?;
        match record.plain() {
            Some(plain) if sorts_by_value => (self.record, self.value) = (plain, item.value()?),
            Some(plain) => self.record = plain,
            None => {
                let value = match sorts_by_value {
                    true => item.read_key_value(&mut Vec::new())?.value.to_vec(),
                    false => Vec::new(),
                };
                self.compressed = Some(Box::new(Compressed { record, value }));
            }
        }
        Ok(())
    }

    fn value(&self) -> &[u8] {
        self.compressed.as_ref().map_or(self.value, |compressed| &compressed.value)
    }
}

impl Row<'_> {
    /// The memory that a compressed value adds to its row. To sort by value, all values are decompressed at once.
    pub fn compressed_bytes(request: &RangeRequest, item: &Item<'_, '_>) -> Result<usize, engine::Error> {
        if request.sort_target != SortTarget::Value as i32 {
            return Ok(0);
        }
        let record = item.stored_record()?;
        if record.plain().is_some() { Ok(0) } else { record.plain_len() }
    }

    /// The memory that the row of this key takes.
    pub fn bytes(projection: Projection, key: &[u8]) -> usize {
        size_of::<Row<'_>>() + if projection == Projection::Key { key.len() + KEY_OVERHEAD_BYTES } else { 0 }
    }
}

/// The rows of a response, in its order.
pub struct Sorted<'v> {
    /// The keys to return, in order.
    pub rows: Vec<Row<'v>>,
    /// The limit has cut off some keys.
    pub more: bool,
    /// The keys in the range, regardless of the limit.
    pub count: i64,
}

/// Reads and filters one key at a time, so that its caller can stop or pause.
pub struct Collector<'r, 'v> {
    view: Contents<'v>,
    request: &'r RangeRequest,
    range: KeyRange,
    at: i64,
    projection: Projection,
    keys: engine::Range<'v>,
    visited: usize,
    decompresses: bool,
    rows: VecDeque<Row<'v>>,
    /// The memory of `rows`.
    pub bytes: usize,
}

impl<'r, 'v> Collector<'r, 'v> {
    /// Starts collecting the keys of a request at revision `at`.
    pub fn new(view: Contents<'v>, request: &'r RangeRequest, at: i64, projection: Projection) -> Self {
        let range = range_of(request);
        let keys = projection.keys(view, &range, at);
        let rows = VecDeque::new();
        Collector {
            view,
            request,
            range,
            at,
            projection,
            keys,
            visited: 0,
            decompresses: true,
            rows,
            bytes: 0,
        }
    }

    /// Leaves [`Row::record`] empty for compressed values, so that they take no memory until [`Row::read_record`].
    pub fn without_decompressing(self) -> Self {
        Collector { decompresses: false, ..self }
    }

    /// Preallocates room for this many rows.
    pub fn reserve(&mut self, rows: usize) {
        self.rows.reserve_exact(rows);
    }

    /// Visits the next key. Returns false if there is none.
    pub fn step(&mut self) -> Result<bool, engine::Error> {
        if self.visited == keys_to_visit(self.request) {
            return Ok(false);
        }
        let Some(item) = self.keys.try_next()? else { return Ok(false) };
        self.visited += 1;
        if passes_filters(self.request, &item.head) {
            let key = if self.projection == Projection::Key { item.key.to_vec() } else { Vec::new() };
            let sorts_by_value = self.request.sort_target == SortTarget::Value as i32;
            let mut row = Row { key, head: item.head, record: &[], value: &[], compressed: None };
            if self.decompresses {
                row.record = self.projection.record_of(&item)?;
                row.value = if sorts_by_value { item.value()? } else { &[] };
            } else if sorts_by_value || self.projection != Projection::Key {
                row.read(&item, sorts_by_value)?;
            }
            if self.rows.len() == rows_to_keep(self.request)
                && let Some(dropped) = self.rows.pop_front()
            {
                self.bytes -= Row::bytes(self.projection, &dropped.key);
            }
            self.bytes += Row::bytes(self.projection, item.key) + Row::compressed_bytes(self.request, &item)?;
            self.rows.push_back(row);
        }
        Ok(true)
    }

    /// Sorts, and applies the limit.
    pub fn finish(self) -> Result<Sorted<'v>, engine::Error> {
        let Collector { view, request, range, at, visited, rows, .. } = self;
        let mut rows = Vec::from(rows);
        let count = match visited == keys_to_visit(request) {
            true => view.count(&range, at)?.cast_signed(),
            false => visited as i64,
        };
        sort(request, &mut rows);
        let more = rows.len() > limit_of(request);
        rows.truncate(limit_of(request));
        Ok(Sorted { rows, more, count })
    }
}

/// The keys that a request names.
pub fn range_of(request: &RangeRequest) -> KeyRange {
    KeyRange::from_etcd(request.key.clone(), request.range_end.clone())
}

/// The maximum number of keys in the response.
pub fn limit_of(request: &RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// With order NONE, etcd fetches limit + 1 keys in key order and sorts only those.
pub fn keys_to_visit(request: &RangeRequest) -> usize {
    match is_default_order(request) && !has_revision_filters(request) {
        true => limit_of(request).saturating_add(1),
        false => usize::MAX,
    }
}

/// In descending key order only the last keys matter. Other orders need all rows, which decide the order of ties.
pub fn rows_to_keep(request: &RangeRequest) -> usize {
    match request.sort_target == SortTarget::Key as i32 && request.sort_order == SortOrder::Descend as i32 {
        true => limit_of(request).saturating_add(1),
        false => usize::MAX,
    }
}

/// Whether the keys can be returned as they are read, without sorting.
pub fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key as i32 && is_default_order(request)
}

/// All four bounds are inclusive; 0 is no bound.
pub fn passes_filters(request: &RangeRequest, head: &Head) -> bool {
    let within = |number: i64, min: i64, max: i64| (max == 0 || number <= max) && (min == 0 || number >= min);
    within(head.modified, request.min_mod_revision, request.max_mod_revision)
        && within(head.create, request.min_create_revision, request.max_create_revision)
}

/// `rows` is in key order. Rows with equal sort keys end up in etcd's order.
fn sort(request: &RangeRequest, rows: &mut [Row<'_>]) {
    let descending = request.sort_order == SortOrder::Descend as i32;
    let by = |compare: fn(&Row<'_>, &Row<'_>) -> Ordering, rows: &mut [Row<'_>]| match descending {
        false => go_sort::sort(rows, |a, b| compare(a, b).is_lt()),
        true => go_sort::sort(rows, |a, b| compare(b, a).is_lt()),
    };
    match SortTarget::try_from(request.sort_target) {
        Ok(SortTarget::Key) | Err(_) => {
            // Keys are never equal.
            if descending {
                rows.reverse();
            }
        }
        Ok(SortTarget::Version) => by(|a, b| a.head.version.cmp(&b.head.version), rows),
        Ok(SortTarget::Create) => by(|a, b| a.head.create.cmp(&b.head.create), rows),
        Ok(SortTarget::Mod) => by(|a, b| a.head.modified.cmp(&b.head.modified), rows),
        Ok(SortTarget::Value) => by(|a, b| a.value().cmp(b.value()), rows),
    }
}
