//! Writes that return many keys: transactions with ranges, and deletions with `prev_kv`.
//!
//! Apply builds such a response and must not wait. So the member estimates its size from the current state, and waits
//! for the memory before it proposes. A write whose response can never fit is rejected while it has had no effect.

use std::sync::Arc;

use bytes::BytesMut;
use net::front::grpc::{Call, CallTimer, MemoryBudget, Outcome, Reservation, Status};
use replication::SpaceEffect;
use state::kv::Operation;

use crate::Member;
use crate::auth::Caller;
use crate::kv::{Failure, Layout, LongResponse, WriteReads, effective_revision};
use crate::member::Start;

/// Apply collects the keys, and then copies them into the message.
const COPIES: usize = 2;

impl Member {
    /// Proposes `encoded` once the budget has room for the response to `request`.
    pub(crate) fn propose_within_budget(
        self: &Arc<Self>,
        call: Call<'_>,
        caller: Caller,
        operation: Operation,
        space_effect: SpaceEffect,
        request: impl WriteReads,
        encoded: &[u8],
    ) -> Outcome {
        let is_small =
            || self.reader().view().contents().if_cached(|contents| request.has_small_response(contents));
        if request.reads_little() || is_small() == Ok(true) {
            return self.propose_with_space_effect(&call, &caller, operation, encoded, space_effect);
        }

        // The write is proposed later, so it needs its own copy of the call.
        let Call { method, id, now, address, .. } = call;
        let metadata = call.metadata.clone();
        let encoded = encoded.to_vec();
        let propose = move |member: &Member| {
            let call = Call {
                method,
                id,
                metadata: &metadata,
                common_name: None,
                address,
                now,
                alone: false,
                laps: &CallTimer::default(),
                buffer: &mut BytesMut::new(),
            };
            member.propose_with_space_effect(&call, &caller, operation, &encoded, space_effect)
        };
        self.spawn_long_read(id, Start::InOrder, move |member| async move {
            let reservation = match member.reserve_for_write(request).await {
                Ok(reservation) => reservation,
                Err(failure) => return member.complete_long_read(id, Err(member.status_of(failure))),
            };
            member.finish_long_read(id, move |member| {
                let budget = member.budget();
                budget.hold(id, reservation);
                if let Outcome::Ready(rejected) = propose(member) {
                    budget.release(id);
                    member.completions().complete(id, rejected);
                }
            });
        });
        Outcome::Pending(self.request_timeout())
    }

    async fn reserve_for_write(&self, request: impl WriteReads) -> Result<Reservation, Failure> {
        let budget = self.budget();
        let mut rows = None;
        let bytes = loop {
            let view = self.reader().view().for_random_reads();
            let mut reads = request.expected_reads(view.contents())?;
            // Apply reports an invalid revision, and this member may not have reached a valid one yet.
            reads.retain(|read| effective_revision(view.contents(), read.revision).is_ok());
            let mut response = LongResponse::new(view.contents(), Layout::of_ranges(&reads)).await?;
            let sort_bytes = response.sort_bytes();
            if sort_bytes > budget.limit() {
                return Err(response_too_large(budget).into());
            }
            if sort_bytes > 0 {
                rows = budget.try_reserve_with_overdraft(rows, sort_bytes)?;
                if rows.is_none() {
                    // The read holds no view while it waits for memory, and then starts again.
                    drop(response);
                    drop(view);
                    rows = Some(budget.reserve_with_overdraft(sort_bytes).await?);
                    continue;
                }
            }
            let max_bytes = budget.limit().saturating_sub(sort_bytes) / COPIES;
            let too_large = response_too_large(budget);
            break sort_bytes + COPIES * response.measure_within(Some((max_bytes, &too_large))).await?;
        };
        drop(rows);
        Ok(budget.reserve(bytes).await?)
    }
}

fn response_too_large(budget: &MemoryBudget) -> Status {
    let Status { code, message, .. } = budget.too_large();
    let max_bytes = budget.limit() / COPIES;
    let advice = "omit prev_kv, or read the keys with a separate request";
    Status::new(code, format!("{message}; a write may return {max_bytes} bytes: {advice}"))
}
