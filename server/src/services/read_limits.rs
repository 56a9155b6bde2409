//! Finds the limits on reads that cover a request, and admits it again after its wait (`member/reads/limited_reads.rs`).

use std::sync::Arc;

use bytes::Bytes;
use features::limiter::Read;
use net::front::grpc::Call;

use super::admission::{Admitted, Attempt};
use super::auth_retry::retry_of;
use crate::Member;
use crate::kv::KeyRead;
use crate::member::{LimitedCall, ReadLimits};

/// The limits of a range or a read-only transaction.
#[inline]
pub(super) fn of_read(member: &Member, call: &Call<'_>, admitted: &Admitted<impl KeyRead>) -> ReadLimits {
    if !member.limiter.is_active() {
        return None;
    }
    if admitted.resumed.is_some() {
        return admitted.resumed.clone();
    }
    // Only a transaction with several ranges needs a list.
    let mut all = admitted.request.all_ranges();
    let (first, list);
    let ranges = match (all.next()?, all.next()) {
        (only, None) => {
            first = [only];
            &first[..]
        }
        (one, Some(other)) => {
            list = Vec::from_iter([one, other].into_iter().chain(all));
            &list[..]
        }
    };
    let read = Read {
        client: member.client_limit(&admitted.caller, call.common_name),
        reader: member.reader(),
        request_bytes: admitted.bytes.len(),
        now: call.now,
        deadline: call.metadata.deadline(),
    };
    let read = member.limiter.limit_read(ranges, read)?;
    // The original would keep its connection's whole buffer.
    let retry = retry_of(call, Bytes::copy_from_slice(&admitted.bytes), Attempt::Last);
    let retry = move |member: &Arc<Member>, limits: Arc<LimitedCall>| retry(member, Some(limits));
    Some(member.limited_call(call.id, read, Box::new(retry)))
}
