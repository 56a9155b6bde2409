//! The keys that a write returns count under `--read-bytes`: its ranges, and the values of `prev_kv`.
//!
//! Apply builds the response and must not wait. So the member estimates it from the current state, and the write waits
//! for its turn before it is proposed. A deletion never waits for its `prev_kv`, because it returns a value only once.

use std::sync::Arc;

use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;
use front::grpc::Outcome;
use state::kv::range::append_within;
use state::kv::{Allowance, Failure, Op, Path, Step, Txn, WriteReads, effective_revision};

use super::Puts;
use super::limited_reads::LimitedCall;
use super::read_threads::Start;
use crate::Member;
use crate::kv::{Layout, LongResponse};

#[derive(Clone, Copy)]
pub(super) struct ExpectedResponse {
    bytes: usize,
    revision: i64,
    may_wait: bool,
}

/// A write whose response may contain stored keys.
pub(crate) trait ReturnsKeys: Puts + Send + 'static {
    /// Those of all branches.
    fn possible_ranges(&self) -> Vec<RangeRequest>;

    /// Those that it would return from `view`, and whether it may wait for them.
    fn expected_ranges(&self, view: Contents<'_>) -> Result<(Vec<RangeRequest>, bool), engine::Error>;

    /// Whether choosing its branch may take too long for an event loop.
    fn compares_ranges(&self) -> bool {
        false
    }
}

impl ReturnsKeys for PutRequest {
    fn possible_ranges(&self) -> Vec<RangeRequest> {
        Vec::from_iter(
            self.prev_kv.then(|| RangeRequest { key: self.key.clone(), ..RangeRequest::default() }),
        )
    }

    fn expected_ranges(&self, _: Contents<'_>) -> Result<(Vec<RangeRequest>, bool), engine::Error> {
        Ok((self.possible_ranges(), true))
    }
}

impl ReturnsKeys for DeleteRangeRequest {
    fn possible_ranges(&self) -> Vec<RangeRequest> {
        self.possible_reads().collect()
    }

    fn expected_ranges(&self, _: Contents<'_>) -> Result<(Vec<RangeRequest>, bool), engine::Error> {
        Ok((self.possible_ranges(), false))
    }
}

impl ReturnsKeys for Txn {
    fn possible_ranges(&self) -> Vec<RangeRequest> {
        self.possible_reads().collect()
    }

    fn expected_ranges(&self, view: Contents<'_>) -> Result<(Vec<RangeRequest>, bool), engine::Error> {
        let may_wait = Path::of(view, self)?
            .steps()
            .any(|step| matches!(step, Step::Run(Op::Range(_) | Op::Put(PutRequest { prev_kv: true, .. }))));
        Ok((self.expected_reads(view)?, may_wait))
    }

    fn compares_ranges(&self) -> bool {
        self.parts().iter().flat_map(|part| &part.compare).any(|compare| !compare.range_end.is_empty())
    }
}

impl Member {
    /// Counts the keys that a write will return. Gives the request back if it may be proposed now.
    pub(crate) fn admit_returned_keys<Q: ReturnsKeys>(
        self: &Arc<Self>,
        call: Arc<LimitedCall>,
        request: Q,
    ) -> Result<Q, Outcome> {
        let measure =
            || self.reader.view().contents().if_cached(|view| measure_small(view, &request)).ok()?;
        let Some(expected) = call.expected.get().copied().or_else(measure) else {
            self.spawn_long_read(call.id, Start::InOrder, move |member| async move {
                match member.measure_large(request).await {
                    Ok(expected) => member.finish_long_read(call.id, move |member| {
                        call.expected.get_or_init(|| expected);
                        call.retry(member);
                    }),
                    Err(failure) => member.complete_long_read(call.id, Err(member.status_of(failure))),
                }
            });
            return Err(Outcome::Pending(self.request_timeout()));
        };
        let ExpectedResponse { bytes, revision, may_wait } = *call.expected.get_or_init(|| expected);
        if !may_wait {
            call.read().count(bytes, self.now());
            return Ok(request);
        }
        let turn = call.read().admit_response(bytes, revision, self.now());
        let turn = turn.map_err(|error| self.status_of(error.into()))?;
        self.outcome_of(&call, turn).map_or(Ok(request), Err)
    }

    async fn measure_large(&self, request: impl ReturnsKeys) -> Result<ExpectedResponse, Failure> {
        let view = self.reader.view().for_random_reads();
        let (mut ranges, may_wait) = request.expected_ranges(view.contents())?;
        ranges.retain(|range| effective_revision(view.contents(), range.revision).is_ok());
        // Sorting would need memory, and changes the length little.
        for range in &mut ranges {
            (range.sort_order, range.sort_target) = (0, 0);
        }
        let bytes = LongResponse::new(view.contents(), Layout::of_ranges(&ranges)).await?.measure().await?;
        Ok(ExpectedResponse { bytes, revision: view.revision(), may_wait })
    }
}

/// `None` if it takes too long for an event loop.
fn measure_small(view: Contents<'_>, request: &impl ReturnsKeys) -> Option<ExpectedResponse> {
    if request.compares_ranges() {
        return None;
    }
    let (ranges, may_wait) = request.expected_ranges(view).ok()?;
    let (mut allowance, mut out) = (Allowance::for_loop(), BytesMut::new());
    for range in &ranges {
        // Other errors are for apply to report.
        let _ = append_within(view, range, &ResponseHeader::default(), &mut allowance, &mut out);
        if allowance.is_exceeded() {
            return None;
        }
    }
    Some(ExpectedResponse { bytes: out.len(), revision: view.revision(), may_wait })
}
