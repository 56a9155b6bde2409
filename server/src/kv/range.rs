//! Range reads. The response is assembled from stored bytes.
//!
//! In the default order nothing is decoded: each record is copied once, from its page into the response. For another
//! order, or with revision filters, the heads of all keys are collected first. A record is decoded only to sort by
//! value.

use std::cmp::Ordering;

use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::{Contents, Head, Item, KeyRange};
use front::grpc::{self, Code, Status};

use super::failure::Failure;
use super::go_sort;
use super::record::{append_key, append_record, append_without_value};
use super::validate::{has_revision_filters, is_default_order};
use crate::wire;

// Fields of RangeResponse.
const HEADER: u32 = 1;
const KVS: u32 = 2;
const MORE: u32 = 3;
const COUNT: u32 = 4;

/// grpc-go's maximum size of a sent message.
pub(crate) const MAX_MESSAGE_BYTES: usize = if cfg!(test) { 1 << 20 } else { i32::MAX as usize };

pub(crate) fn append_response(
    view: Contents<'_>,
    request: &RangeRequest,
    header: &ResponseHeader,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    let at = effective_revision(view, request.revision)?;
    wire::message(out, HEADER, header);
    let range = KeyRange::from_etcd(request.key.clone(), request.range_end.clone());
    if request.count_only {
        wire::int64(out, COUNT, count(view, &range, at)?);
        return Ok(());
    }
    let found = if is_default_order(request) && !has_revision_filters(request) && sorts_by_key(request) {
        append_in_key_order(view, request, &range, at, out)?
    } else {
        append_sorted(view, request, &range, at, out)?
    };
    wire::bool(out, MORE, found.more);
    wire::int64(out, COUNT, found.count);
    Ok(())
}

/// The revision to read at. 0 and below mean the current revision.
pub(crate) fn effective_revision(view: Contents<'_>, wanted: i64) -> Result<i64, Status> {
    let current = view.revision();
    if wanted > current {
        return Err(grpc::FUTURE_REV);
    }
    let at = if wanted <= 0 { current } else { wanted };
    if at < view.compact_revision() { Err(grpc::COMPACTED) } else { Ok(at) }
}

struct RangeSummary {
    more: bool,
    count: i64,
}

fn count(view: Contents<'_>, range: &KeyRange, at: i64) -> Result<i64, Failure> {
    Ok(view.count(range, at)?.cast_signed())
}

fn sorts_by_key(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key as i32
}

/// What the response contains for each key.
#[derive(Clone, Copy)]
enum Projection {
    Record,
    /// Everything but the value.
    WithoutValue,
    /// The fields in etcd's key index.
    Key,
}

impl Projection {
    fn of(request: &RangeRequest) -> Projection {
        match (request.keys_only, request.sort_target == SortTarget::Value as i32) {
            (false, _) => Projection::Record,
            (true, true) => Projection::WithoutValue,
            (true, false) => Projection::Key,
        }
    }
}

fn append_in_key_order(
    view: Contents<'_>,
    request: &RangeRequest,
    range: &KeyRange,
    at: i64,
    out: &mut BytesMut,
) -> Result<RangeSummary, Failure> {
    let projection = Projection::of(request);
    if request.range_end.is_empty() {
        let Some(item) = view.get(&request.key, at)? else {
            return Ok(RangeSummary { more: false, count: 0 });
        };
        append_item(&item, projection, out)?;
        return Ok(RangeSummary { more: false, count: 1 });
    }
    let mut sent = 0;
    let mut keys = keys_of(view, range, at, projection);
    while let Some(item) = keys.try_next()? {
        if request.limit > 0 && sent == request.limit {
            return Ok(RangeSummary { more: true, count: count(view, range, at)? });
        }
        append_item(&item, projection, out)?;
        sent += 1;
        check_size(out)?;
    }
    Ok(RangeSummary { more: false, count: sent })
}

/// Iterates over a range. Records are not prefetched if the response needs none.
fn keys_of<'v>(view: Contents<'v>, range: &KeyRange, at: i64, projection: Projection) -> engine::Range<'v> {
    let keys = view.range(range, at);
    if matches!(projection, Projection::Key) { keys.heads_only() } else { keys }
}

fn append_item(item: &Item<'_, '_>, projection: Projection, out: &mut BytesMut) -> Result<(), engine::Error> {
    match projection {
        Projection::Record => append_record(out, KVS, item.record()?),
        Projection::WithoutValue => append_without_value(out, KVS, item.record()?),
        Projection::Key => append_key(out, KVS, item.key, &item.head),
    }
    Ok(())
}

fn check_size(out: &BytesMut) -> Result<(), Status> {
    if out.len() > MAX_MESSAGE_BYTES {
        let text =
            format!("grpc: trying to send message larger than max ({} vs. {MAX_MESSAGE_BYTES})", out.len());
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}

fn append_sorted(
    view: Contents<'_>,
    request: &RangeRequest,
    range: &KeyRange,
    at: i64,
    out: &mut BytesMut,
) -> Result<RangeSummary, Failure> {
    let projection = Projection::of(request);
    let Gathered { rows, more, count } = gather(view, request, range, at, projection)?;
    for row in &rows {
        match projection {
            Projection::Record => append_record(out, KVS, row.record),
            Projection::WithoutValue => append_without_value(out, KVS, row.record),
            Projection::Key => append_key(out, KVS, &row.key, &row.head),
        }
        check_size(out)?;
    }
    Ok(RangeSummary { more, count })
}

/// The keys of a range in the requested order, without their records.
pub(crate) struct SortedKeys {
    pub(crate) keys: std::vec::IntoIter<Vec<u8>>,
    pub(crate) more: bool,
    pub(crate) count: i64,
}

impl SortedKeys {
    /// Reads all keys, up to the request's limit.
    pub(crate) fn read(view: Contents<'_>, request: &RangeRequest, at: i64) -> Result<SortedKeys, Failure> {
        let range = KeyRange::from_etcd(request.key.clone(), request.range_end.clone());
        let Gathered { rows, more, count } = gather(view, request, &range, at, Projection::Key)?;
        let keys: Vec<_> = rows.into_iter().map(|row| row.key).collect();
        Ok(SortedKeys { keys: keys.into_iter(), more, count })
    }
}

pub(crate) fn append_one(
    view: Contents<'_>,
    request: &RangeRequest,
    key: &[u8],
    at: i64,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    if let Some(item) = view.get(key, at)? {
        append_item(&item, Projection::of(request), out)?;
    }
    Ok(())
}

struct Gathered<'v> {
    rows: Vec<Row<'v>>,
    more: bool,
    count: i64,
}

/// Reads, filters, sorts, and applies the limit.
fn gather<'v>(
    view: Contents<'v>,
    request: &RangeRequest,
    range: &KeyRange,
    at: i64,
    projection: Projection,
) -> Result<Gathered<'v>, Failure> {
    // With order NONE, etcd fetches limit + 1 keys in key order and sorts only those.
    let fetch = match usize::try_from(request.limit) {
        Ok(limit) if limit > 0 && is_default_order(request) && !has_revision_filters(request) => {
            limit.saturating_add(1)
        }
        _ => usize::MAX,
    };
    let sorts_by_value = request.sort_target == SortTarget::Value as i32;
    let mut all = 0;
    let mut rows = Vec::new();
    let mut keys = keys_of(view, range, at, projection);
    while all < fetch {
        let Some(item) = keys.try_next()? else { break };
        all += 1;
        if passes_filters(request, &item.head) {
            let key = if matches!(projection, Projection::Key) { item.key.to_vec() } else { Vec::new() };
            let record = if matches!(projection, Projection::Key) { &[] } else { item.record()? };
            let value = if sorts_by_value { item.value()? } else { &[] };
            rows.push(Row { key, head: item.head, record, value });
        }
    }
    let count = if all == fetch { count(view, range, at)? } else { all as i64 };
    sort(request, &mut rows);
    let kept = match usize::try_from(request.limit) {
        Ok(limit) if limit > 0 => limit.min(rows.len()),
        _ => rows.len(),
    };
    let more = kept < rows.len();
    rows.truncate(kept);
    Ok(Gathered { rows, more, count })
}

/// A key collected for sorting. Fields that the response does not need are empty.
struct Row<'v> {
    key: Vec<u8>,
    head: Head,
    record: &'v [u8],
    value: &'v [u8],
}

/// All four bounds are inclusive; 0 is no bound.
fn passes_filters(request: &RangeRequest, head: &Head) -> bool {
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
        Ok(SortTarget::Value) => by(|a, b| a.value.cmp(b.value), rows),
    }
}
