//! The KV service. Writes continue in `member/writes/` (on a follower too), reads in `member/reads/`.

use std::convert::identity;
use std::mem;
use std::sync::Arc;

use api::etcdserverpb::{AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use features::limiter::Read;
use net::front::grpc::{self, Call, Outcome, Status, Timeout};
use prost::Message;
use replication::SpaceEffect;
use state::kv::{Canonical, Operation, Txn, check_kept_keys};
use state::lost_revisions::is_lost;
use state::space::Deletions;

use super::admission::{Admitted, Attempt};
use super::auth_retry::retry_of;
use super::tracing_spans;
use crate::Member;
use crate::kv::{Failure, KeyRead};
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::{AdmittedRead, Consistency, LimitedCall, ReadLimits};
use crate::metrics::Request;

#[inline]
pub(super) fn range(
    member: &Arc<Member>,
    call: &mut Call<'_>,
    admitted: &mut Admitted<RangeRequest>,
) -> Outcome {
    let limits = limits_of_read(member, call, admitted);
    let Admitted { request, caller, .. } = admitted;
    tracing_spans::begin(call.metadata.span(), "range", || tracing_spans::range(request));
    if member.is_plain_learner() && !request.serializable {
        return grpc::NOT_SUPPORTED_FOR_LEARNER.into();
    }
    let consistency = consistency(request.serializable);
    let read = AdmittedRead { kind: Request::Range, consistency, request, caller: mem::take(caller), limits };
    member.read_keys(call, read, mem::take::<RangeRequest>)
}

#[inline]
pub(super) fn put(member: &Arc<Member>, call: &mut Call<'_>, admitted: &mut Admitted<PutRequest>) -> Outcome {
    let Admitted { request, bytes, caller, .. } = &*admitted;
    tracing_spans::begin(call.metadata.span(), "put", || tracing_spans::put(request));
    if let Err(status) = member.admit_write(call, caller, request) {
        return status.into();
    }
    let operation = Operation::Put;
    member.propose_with_space_effect(
        call,
        caller,
        operation,
        &request.canonical(bytes),
        operation.space_effect(),
    )
}

pub(super) fn delete_range(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<DeleteRangeRequest>,
) -> Outcome {
    tracing_spans::begin(call.metadata.span(), "delete_range", || {
        tracing_spans::delete_range(&admitted.request)
    });
    let Admitted { request, bytes, caller, .. } = admitted;
    if let Err(failure) = request.check_room(|| member.reader().view()) {
        return member.status_of(failure).into();
    }
    let (operation, bytes) = (Operation::DeleteRange, request.canonical(&bytes));
    member.propose_within_budget(call, caller, operation, operation.space_effect(), request, &bytes)
}

pub(super) fn txn(member: &Arc<Member>, mut call: Call<'_>, admitted: Admitted<Txn>) -> Outcome {
    let limits =
        if admitted.request.is_read_only() { limits_of_read(member, &call, &admitted) } else { None };
    let Admitted { request, bytes, caller, .. } = admitted;
    tracing_spans::begin(call.metadata.span(), "txn", || tracing_spans::txn(&bytes, request.is_read_only()));
    if !request.is_read_only() {
        if let Err(why) = check_kept_keys(&request)
            && member.members().may_have_etcd(member.member_id())
        {
            return Status::from(why).into();
        }
        // An outdated etcd would apply it in spite of the alarm.
        if request.has_only_nested_puts()
            && member.handles.alarms.get().any(AlarmType::Nospace)
            && member.members().may_have_outdated_etcd()
        {
            return grpc::NO_SPACE.into();
        }
        if let Err(failure) = request.check_room(|| member.reader().view()) {
            return member.status_of(failure).into();
        }
        if let Err(failure) = check_not_lost(member, &request) {
            return member.status_of(failure).into();
        }
        if let Err(status) = member.admit_write(&call, &caller, &request) {
            return status.into();
        }
        let bytes = request.canonical(&bytes);
        let space_effect = if request.may_put() { SpaceEffect::Needs } else { SpaceEffect::Frees };
        return member.propose_within_budget(call, caller, Operation::Txn, space_effect, request, &bytes);
    }
    let consistency = consistency(request.is_serializable());
    let read = AdmittedRead { kind: Request::ReadonlyTxn, consistency, request, caller, limits };
    member.read_keys(&mut call, read, identity::<Txn>)
}

/// Rejects a write that reads at a lost revision in any of its branches. Apply does not check that.
fn check_not_lost(member: &Member, request: &Txn) -> Result<(), Failure> {
    for range in request.all_ranges().filter(|range| range.revision > 0) {
        if is_lost(member.reader().view().contents(), range.revision)? {
            return Err(grpc::COMPACTED.into());
        }
    }
    Ok(())
}

pub(super) fn compact(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<CompactionRequest>,
) -> Outcome {
    tracing_spans::begin(call.metadata.span(), "compact", || tracing_spans::compact(&admitted.request));
    match member.propose(call, &admitted.caller, Operation::Compaction, &admitted.request.encode_to_vec()) {
        Outcome::Pending(timeout) if admitted.request.physical => {
            Outcome::Pending(Timeout { limit: MAINTENANCE_TIMEOUT, ..timeout })
        }
        outcome => outcome,
    }
}

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Serializable } else { Consistency::Linearizable }
}

/// Finds the limits on reads that cover a request, and admits it again after its wait (`reads/limited_reads.rs`).
///
/// The limits of a range or a read-only transaction.
#[inline]
fn limits_of_read(member: &Member, call: &Call<'_>, admitted: &Admitted<impl KeyRead>) -> ReadLimits {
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
