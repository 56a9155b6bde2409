//! The KV service. Writes continue in `member/writes/` (on a follower too), reads in `member/reads/`.

use std::convert::identity;
use std::mem;
use std::sync::Arc;

use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::{
    AlarmType, CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, request_op,
};
use bytes::Bytes;
use engine::KeyRange;
use features::limiter::Read;
use net::front::grpc::{self, Call, Outcome, Status, Timeout};
use prost::Message;
use replication::SpaceEffect;
use state::kv::{Canonical, Operation, Txn, check_kept_keys};
use state::lost_revisions::is_lost;
use state::space::Deletions;

use super::admission::{Admitted, Attempt};
use super::auth_retry::{retry_after, retry_of};
use super::tracing_spans;
use crate::Member;
use crate::kv::{Failure, KeyRead};
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::{AdmittedRead, Consistency, LimitedCall, ReadLimits};
use crate::metrics::Request;

/// A store below this revision has lost none, which spares its transactions a lookup.
const MIN_REVISION_AFTER_SKIP: i64 = 1_000_000_000;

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
        match keys_at_lost_revisions(member, &request) {
            Ok(keys) if keys.is_empty() => {}
            Ok(keys) => {
                // A write that a limit rejects must change nothing.
                if let Err(status) = member.check_write(&call, &caller, &request) {
                    return status.into();
                }
                return retry_after(member, &call, bytes, Attempt::Last, |member| rewrite(member, keys));
            }
            Err(error) => return member.status_of(error).into(),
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

/// The keys that `request` compares with a lost revision, and that were last written at one, each with that revision.
///
/// A recovery keeps the writes that are not known to be committed. Another leader may have acknowledged another value of
/// the key at the same revision, so the compare would not prove that the client has seen this one.
fn keys_at_lost_revisions(member: &Member, request: &Txn) -> Result<Vec<(Bytes, i64)>, engine::Error> {
    let mut keys = Vec::new();
    for compare in request.parts().iter().flat_map(|part| &part.compare) {
        let Some(TargetUnion::ModRevision(expected @ 1..)) = compare.target_union else { continue };
        let view = member.reader().view();
        if view.revision() < MIN_REVISION_AFTER_SKIP || !is_lost(view.contents(), expected)? {
            continue;
        }
        // A range equals a revision only if its first key does.
        let range = KeyRange::from_etcd(compare.key.clone(), compare.range_end.clone());
        let mut items = view.contents().range(&range, view.revision()).heads_only().with_record_limit(1);
        if let Some(item) = items.try_next()?
            && is_lost(view.contents(), item.head.modified)?
        {
            keys.push((Bytes::copy_from_slice(item.key), item.head.modified));
        }
    }
    Ok(keys)
}

/// Gives each key a revision that no other history has, unless it has changed meanwhile. Its value and lease stay.
///
/// The member proposes that itself, because the caller may only be allowed to read the key. An alarm rejects it like
/// any put, and the caller gets that error.
async fn rewrite(member: Arc<Member>, keys: Vec<(Bytes, i64)>) -> Result<(), Status> {
    for (key, revision) in keys {
        let compare = Compare {
            target: CompareTarget::Mod as i32,
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        };
        let put = PutRequest { key, ignore_value: true, ignore_lease: true, ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let request = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
        member.commit(Operation::Txn, &request).await?;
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
