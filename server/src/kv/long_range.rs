//! Ranges of any size, read in two passes over one view: the first computes the length, and the second sends the bytes.
//!
//! These futures run on the read threads, and let other reads run after each slice. A range in key order needs no
//! memory besides its pieces. Any other order needs a row for each key that it sorts, which the caller reserves first.

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;
use net::front::grpc::Status;
use state::kv::has_revision_filters;
use tokio::task::yield_now;

use super::Failure;
use super::piece_sender::PieceSender;
use super::range::{HEADER, KVS, RangeSummary, effective_revision};
use super::record::Projection;
use super::sorted::{
    Collector, Row, Sorted, is_in_key_order, keys_of, keys_to_visit, limit_of, passes_filters, range_of,
    rows_to_keep,
};
use crate::wire::{self, check_message_size};

/// A slice ends after this many keys, or as many KiB of records.
const SLICE_KEYS: usize = 1024;

#[derive(Default)]
struct Slice(usize);

impl Slice {
    async fn visit(&mut self, record_bytes: usize) {
        self.0 += 1 + (record_bytes >> 10);
        base::threads::pace_item(record_bytes);
        if self.0 >= SLICE_KEYS {
            self.0 = 0;
            yield_now().await;
        }
    }
}

/// Where the bytes of a pass go.
pub(super) struct Output<'s> {
    pub(super) bytes: usize,
    /// `None` in the first pass.
    sender: Option<&'s mut PieceSender>,
    /// The pass ends with this error as soon as it exceeds these bytes.
    pub(super) limit: Option<(usize, &'s Status)>,
}

impl<'s> Output<'s> {
    pub(super) fn new(sender: Option<&'s mut PieceSender>) -> Output<'s> {
        Output { bytes: 0, sender, limit: None }
    }

    #[inline]
    fn check_size(&self) -> Result<(), Status> {
        match self.limit {
            Some((max_bytes, error)) if self.bytes > max_bytes => Err(error.clone()),
            _ => check_message_size(self.bytes),
        }
    }

    /// Like [`Output::write`], if the bytes fit into the current piece. Returns whether they did.
    #[inline]
    fn try_write(&mut self, fields: &mut BytesMut, record: &[u8]) -> bool {
        let fits = self.sender.as_mut().is_some_and(|sender| sender.try_write(fields, record));
        if fits {
            self.bytes += fields.len() + record.len();
            fields.clear();
        }
        fits
    }

    /// Writes and clears `fields`, then writes `record`.
    pub(super) async fn write(&mut self, fields: &mut BytesMut, record: &[u8]) -> Result<(), Failure> {
        self.bytes += fields.len() + record.len();
        self.check_size()?;
        if let Some(sender) = &mut self.sender {
            sender.write(fields).await?;
            sender.write(record).await?;
        }
        fields.clear();
        Ok(())
    }
}

pub(crate) struct LongRange<'r, 'v> {
    view: Contents<'v>,
    request: &'r RangeRequest,
    at: i64,
    projection: Projection,
    /// The number and the memory of the rows to sort.
    rows: usize,
    pub(crate) sort_bytes: usize,
    /// Kept between the passes.
    sorted: Option<Sorted<'v>>,
    pub(super) summary: Option<RangeSummary>,
    /// The number of keys in the response.
    pub(super) keys: usize,
}

/// The keys of a range in the requested order, without their records.
pub(crate) struct SortedKeys {
    pub(crate) keys: std::vec::IntoIter<Vec<u8>>,
    pub(crate) more: bool,
    pub(crate) count: i64,
}

impl<'r, 'v> LongRange<'r, 'v> {
    /// Checks the revision and computes `sort_bytes`.
    pub(super) async fn new(view: Contents<'v>, request: &'r RangeRequest) -> Result<Self, Failure> {
        LongRange::with_projection(view, request, Projection::of(request)).await
    }

    /// Like `new`, for `into_sorted_keys`.
    pub(crate) async fn of_keys(view: Contents<'v>, request: &'r RangeRequest) -> Result<Self, Failure> {
        LongRange::with_projection(view, request, Projection::Key).await
    }

    async fn with_projection(
        view: Contents<'v>,
        request: &'r RangeRequest,
        projection: Projection,
    ) -> Result<Self, Failure> {
        let at = effective_revision(view, request.revision)?;
        let (mut rows, mut sort_bytes) = (0, 0);
        if !request.count_only && !is_in_key_order(request) {
            let (mut keys, mut slice) = (keys_of(view, request, at, Projection::Key), Slice::default());
            for _ in 0..keys_to_visit(request) {
                let Some(item) = keys.try_next()? else { break };
                if passes_filters(request, &item.head) {
                    rows += 1;
                    sort_bytes += Row::bytes(projection, item.key) + Row::compressed_bytes(request, &item)?;
                }
                if rows == rows_to_keep(request) {
                    break;
                }
                slice.visit(0).await;
            }
        }
        Ok(LongRange {
            view,
            request,
            at,
            projection,
            rows,
            sort_bytes,
            sorted: None,
            summary: None,
            keys: 0,
        })
    }

    pub(crate) async fn into_sorted_keys(self) -> Result<SortedKeys, Failure> {
        let Sorted { rows, more, count } = self.sort().await?;
        let keys: Vec<_> = rows.into_iter().map(|row| row.key).collect();
        Ok(SortedKeys { keys: keys.into_iter(), more, count })
    }

    /// Writes the `RangeResponse`. Every call writes the same bytes.
    pub(super) async fn write(
        &mut self,
        header: &ResponseHeader,
        out: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let mut fields = BytesMut::new();
        wire::message(&mut fields, HEADER, header);
        let summary = if self.request.count_only {
            RangeSummary { more: false, count: self.count()? }
        } else if !is_in_key_order(self.request) {
            self.write_sorted(&mut fields, out).await?
        } else if out.sender.is_none() && self.projection == Projection::Record {
            self.measure_records(out).await?
        } else {
            self.write_in_key_order(&mut fields, out).await?
        };
        self.summary = Some(summary);
        summary.append(&mut fields);
        out.write(&mut fields, &[]).await
    }

    /// Frees the rows. The next pass sorts again.
    pub(super) fn drop_rows(&mut self) {
        self.sorted = None;
    }

    fn count(&self) -> Result<i64, engine::Error> {
        match self.summary {
            Some(summary) => Ok(summary.count),
            None => Ok(self.view.count(&range_of(self.request), self.at)?.cast_signed()),
        }
    }

    /// The keys for a pass in key order.
    fn keys_in_order(&self) -> engine::Range<'v> {
        keys_of(self.view, self.request, self.at, self.projection).with_record_limit(limit_of(self.request))
    }

    /// The summary, if a pass in key order can end without looking for another key.
    fn summary_at_limit(&self) -> Result<Option<RangeSummary>, engine::Error> {
        if self.keys < limit_of(self.request) || has_revision_filters(self.request) {
            return Ok(None);
        }
        let count = self.count()?;
        Ok(Some(RangeSummary { more: count > self.keys as i64, count }))
    }

    /// The first pass of `write_in_key_order` for whole records. It needs only their lengths.
    async fn measure_records(&mut self, out: &mut Output<'_>) -> Result<RangeSummary, Failure> {
        let mut keys = self.keys_in_order();
        let (mut slice, mut count) = (Slice::default(), 0);
        self.keys = 0;
        while let Some((head, record_bytes)) = keys.try_next_len()? {
            count += 1;
            if passes_filters(self.request, &head) {
                if self.keys == limit_of(self.request) {
                    return Ok(RangeSummary { more: true, count: self.count()? });
                }
                self.keys += 1;
                out.bytes += api::bytes_len(record_bytes);
                out.check_size()?;
            }
            if let Some(summary) = self.summary_at_limit()? {
                return Ok(summary);
            }
            // Verifying an extent reads all of it, so the records still count.
            slice.visit(record_bytes).await;
        }
        Ok(RangeSummary { more: false, count })
    }

    async fn write_in_key_order(
        &mut self,
        fields: &mut BytesMut,
        out: &mut Output<'_>,
    ) -> Result<RangeSummary, Failure> {
        let mut keys = self.keys_in_order();
        let (mut slice, mut count, mut buffer) = (Slice::default(), 0, Vec::new());
        self.keys = 0;
        while let Some(item) = keys.try_next()? {
            count += 1;
            let mut record = &[][..];
            if passes_filters(self.request, &item.head) {
                if self.keys == limit_of(self.request) {
                    return Ok(RangeSummary { more: true, count: self.count()? });
                }
                self.keys += 1;
                record = self.projection.read_record(&item, &mut buffer)?;
                let rest = self.projection.begin(fields, KVS, item.key, &item.head, record);
                if !out.try_write(fields, rest) {
                    out.write(fields, rest).await?;
                }
            }
            if let Some(summary) = self.summary_at_limit()? {
                return Ok(summary);
            }
            slice.visit(record.len()).await;
        }
        Ok(RangeSummary { more: false, count })
    }

    async fn write_sorted(
        &mut self,
        fields: &mut BytesMut,
        out: &mut Output<'_>,
    ) -> Result<RangeSummary, Failure> {
        let sorted = match self.sorted.take() {
            Some(sorted) => sorted,
            None => self.sort().await?,
        };
        let (mut slice, mut buffer) = (Slice::default(), Vec::new());
        for row in &sorted.rows {
            let record = row.read_record(self.view, &mut buffer)?;
            let rest = self.projection.begin(fields, KVS, &row.key, &row.head, record);
            out.write(fields, rest).await?;
            slice.visit(record.len()).await;
        }
        let summary = RangeSummary { more: sorted.more, count: sorted.count };
        (self.keys, self.sorted) = (sorted.rows.len(), Some(sorted));
        Ok(summary)
    }

    async fn sort(&self) -> Result<Sorted<'v>, engine::Error> {
        let mut collector = Collector::new(self.view, self.request, self.at, self.projection);
        collector.reserve(self.rows);
        let mut slice = Slice::default();
        while collector.step()? {
            slice.visit(0).await;
        }
        while let Some(record_bytes) = collector.read_next_record()? {
            slice.visit(record_bytes).await;
        }
        collector.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{OsFile, Store, count_pages};

    use super::*;

    #[test]
    fn both_passes_read_only_the_values_that_they_return() {
        const VALUE_PAGES: u64 = 17;
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        // Each value has its own extent. Only a key's first record has a length that its head tells.
        for value in [&b"first"[..], &[7; 66_000]] {
            for key in 0..40 {
                let mut write = store.begin();
                write.put(&[b'k', key], value, 0).unwrap();
                write.finish().unwrap();
            }
        }
        store.checkpoint_now().unwrap();
        let (view, newest) = (store.reader().view(), store.revision());
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for (sort_target, sort_order) in [(0, 0), (0, 2), (1, 1), (2, 2), (3, 2)] {
            let all = RangeRequest { sort_target, sort_order, ..all.clone() };
            for (request, values) in [
                (RangeRequest { limit: 5, ..all.clone() }, 5),
                (RangeRequest { min_mod_revision: newest, ..all.clone() }, 1),
                (RangeRequest { max_create_revision: 4, limit: 2, ..all.clone() }, 2),
                (RangeRequest { keys_only: true, ..all }, 0),
            ] {
                store.expire_verifications();
                let read = count_pages(|| {
                    runtime.block_on(async {
                        let mut range = LongRange::new(view.contents(), &request).await.unwrap();
                        let out = &mut Output::new(None);
                        range.write(&ResponseHeader::default(), out).await.unwrap();
                        if is_in_key_order(&request) {
                            range.write_in_key_order(&mut BytesMut::new(), out).await.unwrap();
                        }
                    });
                });
                assert_eq!(read.values, values * VALUE_PAGES, "{request:?}");
            }
        }
    }

    #[test]
    fn a_slice_yields_to_requests() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let calls = base::threads::PaceCalls::during(|| runtime.block_on(Slice::default().visit(0)));
        assert_eq!(calls.sites_in(file!()), 1);
    }
}
