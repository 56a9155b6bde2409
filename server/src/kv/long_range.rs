//! Ranges of any size, read in two passes over one view: the first computes the length, and the second sends the bytes.
//!
//! These futures run on the read threads, and let other reads run after each slice. A range in key order needs no
//! memory besides its pieces. Any other order needs a row for each key that it sorts, which the caller reserves first.

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;
use state::kv::Failure;
use state::kv::allowance::check_message_size;
use state::kv::range::{HEADER, KVS, RangeSummary, effective_revision};
use state::kv::record::Projection;
use state::kv::sorted::{
    Collector, Row, Sorted, is_in_key_order, keys_to_visit, limit_of, passes_filters, range_of, rows_to_keep,
};
use state::wire;
use tokio::task::yield_now;

use super::piece_sender::PieceSender;

/// A slice ends after this many keys, or as many KiB of records.
const SLICE_KEYS: usize = 1024;

#[derive(Default)]
struct Slice(usize);

impl Slice {
    async fn visit(&mut self, record_bytes: usize) {
        self.0 += 1 + (record_bytes >> 10);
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
}

impl<'s> Output<'s> {
    pub(super) fn new(sender: Option<&'s mut PieceSender>) -> Output<'s> {
        Output { bytes: 0, sender }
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
        check_message_size(self.bytes)?;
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
        let (mut rows, mut sort_bytes, mut largest_row) = (0, 0, 0);
        if !request.count_only && !is_in_key_order(request) {
            let (mut keys, mut slice) = (view.range(&range_of(request), at).heads_only(), Slice::default());
            for _ in 0..keys_to_visit(request) {
                let Some(item) = keys.try_next()? else { break };
                if passes_filters(request, &item.head) {
                    rows += 1;
                    let bytes = Row::bytes(projection, item.key) + Row::compressed_bytes(request, &item)?;
                    sort_bytes += bytes;
                    largest_row = largest_row.max(bytes);
                }
                slice.visit(0).await;
            }
            rows = rows_to_keep(request).min(rows);
            sort_bytes = sort_bytes.min(largest_row.saturating_mul(rows));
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

    /// The first pass of `write_in_key_order` for whole records. It needs only their lengths.
    async fn measure_records(&mut self, out: &mut Output<'_>) -> Result<RangeSummary, Failure> {
        let mut keys = self.view.range(&range_of(self.request), self.at);
        let (mut slice, mut count) = (Slice::default(), 0);
        self.keys = 0;
        while let Some((head, record_bytes)) = keys.try_next_len()? {
            count += 1;
            if passes_filters(self.request, &head) {
                if self.keys == limit_of(self.request) {
                    return Ok(RangeSummary { more: true, count: self.count()? });
                }
                self.keys += 1;
                out.bytes += wire::bytes_len(record_bytes);
                check_message_size(out.bytes)?;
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
        let mut keys = self.projection.keys(self.view, &range_of(self.request), self.at);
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
        let mut collector =
            Collector::new(self.view, self.request, self.at, self.projection).without_decompressing();
        collector.reserve(self.rows);
        let mut slice = Slice::default();
        while collector.step()? {
            slice.visit(0).await;
        }
        collector.finish()
    }
}
