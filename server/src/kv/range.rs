//! Range reads in one pass. The response is assembled from stored bytes.
//!
//! In the default order nothing is decoded: each record is copied once, from its page into the response. For another
//! order the keys are collected first (`sorted.rs`).

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use base::threads;
use bytes::BytesMut;
use engine::{Contents, Head};
use net::front::grpc::{self, Status};
use state::kv::has_revision_filters;
use state::lost_revisions::is_lost;

use super::Failure;
use super::allowance::Allowance;
use super::record::Projection;
use super::sorted::{Collector, Sorted, is_in_key_order, keys_of, limit_of, passes_filters, range_of};
use crate::wire::{self, append_header};

// Fields of RangeResponse.
pub(crate) const HEADER: u32 = 1;
pub(crate) const KVS: u32 = 2;
const MORE: u32 = 3;
const COUNT: u32 = 4;

/// Appends a `RangeResponse` of any size that gRPC allows.
pub fn append_range(
    view: Contents<'_>,
    request: &RangeRequest,
    header: &ResponseHeader,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    append_within(view, request, header, &mut Allowance::new(usize::MAX, usize::MAX), out)
}

/// Appends a `RangeResponse`. The bytes that `out` already has count against the allowance.
pub(crate) fn append_within(
    view: Contents<'_>,
    request: &RangeRequest,
    header: &ResponseHeader,
    allowance: &mut Allowance,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    let at = effective_revision(view, request.revision)?;
    allowance.visit_key()?;
    allowance.grow_to(out.len())?;
    // At an older revision, counting and skipping the keys that did not exist are scans.
    if at < view.revision() && !request.range_end.is_empty() {
        allowance.scan()?;
    }

    append_header(header, out);
    let summary = if request.count_only {
        RangeSummary { more: false, count: count(view, request, at)? }
    } else if is_in_key_order(request) {
        append_in_key_order(view, request, at, allowance, out)?
    } else {
        append_sorted(view, request, at, allowance, out)?
    };
    summary.append(out);
    Ok(())
}

/// The revision to read at. 0 and below mean the current revision.
pub(crate) fn effective_revision(view: Contents<'_>, wanted: i64) -> Result<i64, Failure> {
    let current = view.revision();
    if wanted > current {
        return Err(grpc::FUTURE_REV.into());
    }
    let at = if wanted <= 0 { current } else { wanted };
    if at < view.compact_revision() || is_lost(view, at)? { Err(grpc::COMPACTED.into()) } else { Ok(at) }
}

/// The fields that follow the keys.
#[derive(Clone, Copy)]
pub(crate) struct RangeSummary {
    /// The limit has cut off some keys.
    pub(crate) more: bool,
    /// The keys in the range, regardless of the limit.
    pub(crate) count: i64,
}

impl RangeSummary {
    /// Appends these fields to a `RangeResponse`.
    #[inline]
    pub(crate) fn append(self, out: &mut BytesMut) {
        wire::bool(out, MORE, self.more);
        wire::int64(out, COUNT, self.count);
    }
}

fn count(view: Contents<'_>, request: &RangeRequest, at: i64) -> Result<i64, Failure> {
    Ok(view.count(&range_of(request), at)?.cast_signed())
}

#[inline]
fn append_in_key_order(
    view: Contents<'_>,
    request: &RangeRequest,
    at: i64,
    allowance: &mut Allowance,
    out: &mut BytesMut,
) -> Result<RangeSummary, Failure> {
    let projection = Projection::of(request);
    let mut buffer = Vec::new();

    if request.range_end.is_empty() {
        let Some(item) = view.get(&request.key, at)? else {
            return Ok(RangeSummary { more: false, count: 0 });
        };
        if passes_filters(request, &item.head) {
            let record = projection.read_record(&item, &mut buffer)?;
            append_key(projection, item.key, &item.head, record, allowance, out)?;
        }
        return Ok(RangeSummary { more: false, count: 1 });
    }

    let limit = limit_of(request);
    let mut visited = 0;
    let mut sent = 0;
    let mut keys = keys_of(view, request, at, projection).with_record_limit(limit);
    while let Some(item) = keys.try_next()? {
        allowance.visit_key()?;
        threads::pace_item(0);
        visited += 1;
        if !passes_filters(request, &item.head) {
            continue;
        }
        if sent == limit {
            return Ok(RangeSummary { more: true, count: count(view, request, at)? });
        }

        let record = projection.read_record(&item, &mut buffer)?;
        append_key(projection, item.key, &item.head, record, allowance, out)?;
        threads::pace(record.len());
        sent += 1;

        // Without filters the count tells whether more keys follow. Finding the next one may read history.
        if sent == limit && !has_revision_filters(request) {
            let count = count(view, request, at)?;
            return Ok(RangeSummary { more: count > visited, count });
        }
    }
    Ok(RangeSummary { more: false, count: visited })
}

fn append_sorted(
    view: Contents<'_>,
    request: &RangeRequest,
    at: i64,
    allowance: &mut Allowance,
    out: &mut BytesMut,
) -> Result<RangeSummary, Failure> {
    let projection = Projection::of(request);
    let mut collector = Collector::new(view, request, at, projection);
    while collector.step()? {
        allowance.visit_key()?;
        threads::pace_item(0);
        allowance.hold(collector.bytes)?;
    }
    let Sorted { rows, more, count } = collector.finish()?;

    let mut buffer = Vec::new();
    for row in &rows {
        let record = row.read_record(view, &mut buffer)?;
        append_key(projection, &row.key, &row.head, record, allowance, out)?;
    }
    Ok(RangeSummary { more, count })
}

#[inline]
fn append_key(
    projection: Projection,
    key: &[u8],
    head: &Head,
    record: &[u8],
    allowance: &mut Allowance,
    out: &mut BytesMut,
) -> Result<(), Status> {
    // The allowance is checked before the record is copied, because a value may be large.
    let rest = projection.begin(out, KVS, key, head, record);
    allowance.grow_to(out.len() + rest.len())?;
    out.extend_from_slice(rest);
    Ok(())
}

/// Appends one key as the request wants it, if it exists.
pub(crate) fn append_one(
    view: Contents<'_>,
    request: &RangeRequest,
    key: &[u8],
    at: i64,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    if let Some(item) = view.get(key, at)? {
        let projection = Projection::of(request);
        let mut buffer = Vec::new();
        let record = projection.read_record(&item, &mut buffer)?;
        let rest = projection.begin(out, KVS, key, &item.head, record);
        out.extend_from_slice(rest);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{Options, OsFile, Store};

    use super::*;

    #[test]
    fn ranges_in_any_order_yield_to_requests() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), Options::default()).unwrap();
        let mut write = store.begin();
        write.put(b"k1", b"v", 0).unwrap();
        write.put(b"k2", b"v", 0).unwrap();
        write.finish().unwrap();
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
        let sorted = RangeRequest { sort_target: 3, sort_order: 2, ..all.clone() };
        for (request, sites) in [(all, 2), (sorted, 1)] {
            let calls = threads::PaceCalls::during(|| {
                append_range(store.contents(), &request, &ResponseHeader::default(), &mut BytesMut::new())
                    .unwrap();
            });
            assert_eq!(calls.sites_in(file!()), sites);
        }
    }
}
