//! A range or a read-only transaction, and the two ways to build its response: in one pass within an allowance, or in
//! two passes at any size.

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::{Bytes, BytesMut};
use engine::Contents;
use net::front::grpc::Status;
use prost::encoding::uint64;
use state::kv::{Op, Path, Step, Txn, check_revision};

use super::allowance::Allowance;
use super::long_range::{LongRange, Output};
use super::piece_sender::PieceSender;
use super::range::{HEADER, append_within};
use super::request_log::{KEY_COUNT, Measure};
use super::sorted::{limit_of, range_of};
use super::{Failure, RESPONSE_RANGE, RESPONSES, SUCCEEDED, TXN_HEADER};
use crate::metrics::Operations;
use crate::wire::{self, check_message_size};

pub(crate) trait KeyRead: Measure + Send + Sync + 'static {
    /// The ranges of all branches.
    fn all_ranges(&self) -> impl Iterator<Item = &RangeRequest>;

    /// Appends the response, unless it exceeds the allowance.
    fn append(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        allowance: &mut Allowance,
        counted: &mut Operations,
        out: &mut BytesMut,
    ) -> Result<(), Failure>;

    fn layout(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        counted: &mut Operations,
    ) -> Result<Layout<'_>, Failure>;

    fn is_single_key(&self) -> bool {
        false
    }

    /// A cheap estimate of the number of keys in the response, or 0 if there is none.
    fn expected_keys(&self, _: Contents<'_>) -> usize {
        0
    }
}

/// The parts of a response.
pub(crate) struct Layout<'r> {
    /// The fields before the ranges of a transaction. `None` for a single range.
    txn_fields: Option<BytesMut>,
    ranges: Vec<&'r RangeRequest>,
    /// The header of each range.
    header: ResponseHeader,
}

impl<'r> Layout<'r> {
    /// For estimating the response to a write, which contains these ranges.
    pub(crate) fn of_ranges(ranges: &'r [RangeRequest]) -> Layout<'r> {
        Layout { txn_fields: None, ranges: ranges.iter().collect(), header: ResponseHeader::default() }
    }
}

impl KeyRead for RangeRequest {
    fn all_ranges(&self) -> impl Iterator<Item = &RangeRequest> {
        std::iter::once(self)
    }

    #[inline]
    fn append(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        allowance: &mut Allowance,
        counted: &mut Operations,
        out: &mut BytesMut,
    ) -> Result<(), Failure> {
        counted.ranges += 1;
        append_within(view, self, header, allowance, out)
    }

    fn layout(
        &self,
        _: Contents<'_>,
        header: &ResponseHeader,
        counted: &mut Operations,
    ) -> Result<Layout<'_>, Failure> {
        counted.ranges += 1;
        Ok(Layout { txn_fields: None, ranges: vec![self], header: *header })
    }

    fn is_single_key(&self) -> bool {
        self.range_end.is_empty()
    }

    fn expected_keys(&self, view: Contents<'_>) -> usize {
        // Only the count at the current revision is cheap. The read itself reports errors.
        view.count(&range_of(self), 0).map_or(0, |keys| limit_of(self).min(keys as usize))
    }
}

/// Only for a transaction that `is_read_only`.
impl KeyRead for Txn {
    fn all_ranges(&self) -> impl Iterator<Item = &RangeRequest> {
        self.operations().filter_map(|op| match op {
            Op::Range(range) => Some(range),
            _ => None,
        })
    }

    fn append(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        allowance: &mut Allowance,
        counted: &mut Operations,
        out: &mut BytesMut,
    ) -> Result<(), Failure> {
        for compare in &self.outermost().compare {
            if compare.range_end.is_empty() { allowance.visit_key()? } else { allowance.scan()? }
        }
        let path = begin_txn(view, self, header, counted, out)?;
        let inner = inner_header(view);
        for range in ranges(&path) {
            wire::nested(out, RESPONSES, |out| {
                wire::nested(out, RESPONSE_RANGE, |out| range.append(view, &inner, allowance, counted, out))
            })?;
        }
        Ok(())
    }

    fn layout(
        &self,
        view: Contents<'_>,
        header: &ResponseHeader,
        counted: &mut Operations,
    ) -> Result<Layout<'_>, Failure> {
        let mut fields = BytesMut::new();
        let ranges: Vec<_> = ranges(&begin_txn(view, self, header, counted, &mut fields)?).collect();
        counted.ranges += ranges.len() as u64;
        Ok(Layout { txn_fields: Some(fields), ranges, header: inner_header(view) })
    }
}

/// Chooses and validates the branch, and appends the fields before its responses.
fn begin_txn<'t>(
    view: Contents<'_>,
    txn: &'t Txn,
    header: &ResponseHeader,
    counted: &mut Operations,
    out: &mut BytesMut,
) -> Result<Path<'t>, Failure> {
    let path = Path::of(view, txn)?;
    counted.ranges += path.compared;
    for range in ranges(&path) {
        check_revision(view, range.revision)?;
    }
    wire::message(out, TXN_HEADER, header);
    wire::bool(out, SUCCEEDED, path.succeeded());
    Ok(path)
}

fn ranges<'t>(path: &Path<'t>) -> impl Iterator<Item = &'t RangeRequest> {
    path.steps().filter_map(|step| match step {
        Step::Run(Op::Range(range)) => Some(range),
        _ => None,
    })
}

fn inner_header(view: Contents<'_>) -> ResponseHeader {
    ResponseHeader { revision: view.revision(), ..ResponseHeader::default() }
}

/// A response that is built in two passes: `measure`, then `send`.
pub(crate) struct LongResponse<'r, 'v> {
    layout: Layout<'r>,
    ranges: Vec<LongRange<'r, 'v>>,
    /// The length of each `RangeResponse`.
    lengths: Vec<usize>,
}

impl<'r, 'v> LongResponse<'r, 'v> {
    pub(crate) async fn new(view: Contents<'v>, layout: Layout<'r>) -> Result<Self, Failure> {
        let mut ranges = Vec::new();
        for request in &layout.ranges {
            ranges.push(LongRange::new(view, request).await?);
        }
        Ok(LongResponse { layout, ranges, lengths: Vec::new() })
    }

    /// The memory that both passes need for sorting. Only one range is sorted at a time.
    pub(crate) fn sort_bytes(&self) -> usize {
        self.ranges.iter().map(|range| range.sort_bytes).max().unwrap_or(0)
    }

    /// Returns the length of the message.
    pub(crate) async fn measure(&mut self) -> Result<usize, Failure> {
        self.measure_within(None).await
    }

    /// Like `measure`, but with a `limit` it returns that error as soon as the ranges exceed those bytes.
    pub(crate) async fn measure_within(&mut self, limit: Option<(usize, &Status)>) -> Result<usize, Failure> {
        let mut total = self.layout.txn_fields.as_ref().map_or(0, BytesMut::len);
        let has_several = self.ranges.len() > 1;
        for range in &mut self.ranges {
            let mut out = Output::new(None);
            out.limit = limit.map(|(max_bytes, error)| (max_bytes.saturating_sub(total), error));
            range.write(&self.layout.header, &mut out).await?;
            if has_several {
                range.drop_rows();
            }
            self.lengths.push(out.bytes);
            let is_nested = self.layout.txn_fields.is_some();
            total += if is_nested { api::bytes_len(api::bytes_len(out.bytes)) } else { out.bytes };
            check_message_size(total)?;
        }
        Ok(total)
    }

    /// What the log reports about the measured response.
    pub(crate) fn outline(&self) -> Bytes {
        let mut fields = self.layout.txn_fields.clone().unwrap_or_default();
        if self.layout.txn_fields.is_none() {
            wire::message(&mut fields, HEADER, &self.layout.header);
            self.ranges.iter().filter_map(|range| range.summary).for_each(|end| end.append(&mut fields));
        }
        self.ranges.iter().for_each(|range| uint64::encode(KEY_COUNT, &(range.keys as u64), &mut fields));
        fields.freeze()
    }

    pub(crate) async fn send(self, sender: &mut PieceSender) -> Result<(), Failure> {
        let mut out = Output::new(Some(sender));
        let is_nested = self.layout.txn_fields.is_some();
        let mut fields = self.layout.txn_fields.unwrap_or_default();
        for (mut range, length) in self.ranges.into_iter().zip(self.lengths) {
            if is_nested {
                wire::begin_bytes(&mut fields, RESPONSES, api::bytes_len(length));
                wire::begin_bytes(&mut fields, RESPONSE_RANGE, length);
                out.write(&mut fields, &[]).await?;
            }
            range.write(&self.layout.header, &mut out).await?;
        }
        out.write(&mut fields, &[]).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{OsFile, Store};

    use super::*;

    #[test]
    fn a_pass_that_exceeds_its_bytes_predicts_the_size_of_the_response() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let mut write = store.begin();
        for key in 0..300 {
            write.put(format!("k{key}").as_bytes(), &[7; 5000], 0).unwrap();
        }
        write.finish().unwrap();
        let (view, header) = (store.contents(), ResponseHeader::default());
        let predict = |limit, keys_only| {
            let request = RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                limit,
                keys_only,
                ..Default::default()
            };
            let mut allowance = Allowance::for_loop();
            assert!(append_within(view, &request, &header, &mut allowance, &mut BytesMut::new()).is_err());
            allowance.bytes_per_key().map(|bytes| bytes * request.expected_keys(view))
        };
        for (limit, keys) in [(0, 300), (20, 20), (i64::MAX, 300)] {
            assert!((keys * 4500..keys * 5000).contains(&predict(limit, false).unwrap()), "limit {limit}");
        }
        assert_eq!(predict(0, true), None, "a small response with many keys needs no reservation");
    }
}
