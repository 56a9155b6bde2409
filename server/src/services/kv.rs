//! The KV service. Writes continue in `member/propose.rs` (on a follower too), linearizable reads in `member/read_index.rs`.

use std::sync::Arc;

use api::etcdserverpb::{AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::BytesMut;
use front::grpc::{self, Call, Frame, Outcome, Status, Timeout};
use prost::Message;
use replication::SpaceEffect;

use super::admission::Admitted;
use super::tracing_spans;
use crate::kv::{Canonical, Operation, Txn, append_range, append_read_only, check_kept_keys};
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::Member;
use crate::metrics::{Operations, Request};
use crate::wire::build;

impl Member {
    pub(crate) fn range(self: &Arc<Self>, call: Call<'_>, admitted: Admitted<RangeRequest>) -> Outcome {
        let Admitted { request, caller, .. } = admitted;
        let kind = Some(Request::Range);
        tracing_spans::begin(call.metadata, "range", || tracing_spans::range(&request));
        if self.status.is_learner() && !request.serializable {
            return grpc::NOT_SUPPORTED_FOR_LEARNER.into();
        }
        let is_local = request.serializable;
        let response = move |member: &Member, request: &RangeRequest, buffer: &mut BytesMut| {
            let response = member.range_response(request, buffer)?;
            member.rights.confirm(&caller).map(|()| response)
        };
        match is_local {
            true => self.read_now(call, kind, &request, response),
            false => self.read_linearizably(call, kind, request, response),
        }
    }

    fn range_response(&self, request: &RangeRequest, buffer: &mut BytesMut) -> Result<Frame, Status> {
        Operations { ranges: 1, ..Operations::default() }.report(&self.metrics);
        let view = self.reader.view();
        let header = self.header(view.revision());
        build(buffer, |out| append_range(view.contents(), request, &header, out))
            .map_err(|failure| self.status_of(failure))
    }

    fn read_only_txn_response(&self, txn: &Txn, buffer: &mut BytesMut) -> Result<Frame, Status> {
        let view = self.reader.view();
        let header = self.header(view.revision());
        let mut counted = Operations::default();
        let response =
            build(buffer, |out| append_read_only(view.contents(), txn, &header, &mut counted, out));
        counted.report(&self.metrics);
        response.map_err(|failure| self.status_of(failure))
    }

    pub(crate) fn put(self: &Arc<Self>, call: Call<'_>, admitted: Admitted<PutRequest>) -> Outcome {
        tracing_spans::begin(call.metadata, "put", || tracing_spans::put(&admitted.request));
        self.propose(call, &admitted.caller, Operation::Put, &admitted.request.canonical(&admitted.bytes))
    }

    pub(crate) fn delete_range(
        self: &Arc<Self>,
        call: Call<'_>,
        admitted: Admitted<DeleteRangeRequest>,
    ) -> Outcome {
        tracing_spans::begin(call.metadata, "delete_range", || {
            tracing_spans::delete_range(&admitted.request)
        });
        self.propose(
            call,
            &admitted.caller,
            Operation::DeleteRange,
            &admitted.request.canonical(&admitted.bytes),
        )
    }

    pub(crate) fn txn(self: &Arc<Self>, call: Call<'_>, admitted: Admitted<Txn>) -> Outcome {
        let Admitted { request, bytes, caller } = admitted;
        tracing_spans::begin(call.metadata, "txn", || tracing_spans::txn(&bytes, request.is_read_only()));
        if !request.is_read_only() {
            if let Err(status) = check_kept_keys(&request)
                && self.members.may_have_etcd(self.member_id)
            {
                return status.into();
            }
            // An outdated etcd would apply it in spite of the alarm.
            if request.has_only_nested_puts()
                && self.alarms.get().any(AlarmType::Nospace)
                && self.members.may_have_outdated_etcd()
            {
                return grpc::NO_SPACE.into();
            }
            let bytes = request.canonical(&bytes);
            let space_effect = if request.may_put() { SpaceEffect::Needs } else { SpaceEffect::Frees };
            return self.propose_with_space_effect(call, &caller, Operation::Txn, &bytes, space_effect);
        }
        let kind = Some(Request::ReadonlyTxn);
        let is_local = request.is_serializable();
        let response = move |member: &Member, txn: &Txn, buffer: &mut BytesMut| {
            let response = member.read_only_txn_response(txn, buffer)?;
            member.rights.confirm(&caller).map(|()| response)
        };
        match is_local {
            true => self.read_now(call, kind, &request, response),
            false => self.read_linearizably(call, kind, request, response),
        }
    }

    pub(crate) fn compact(
        self: &Arc<Self>,
        call: Call<'_>,
        admitted: Admitted<CompactionRequest>,
    ) -> Outcome {
        tracing_spans::begin(call.metadata, "compact", || tracing_spans::compact(&admitted.request));
        match self.propose(call, &admitted.caller, Operation::Compaction, &admitted.request.encode_to_vec()) {
            Outcome::Pending(timeout) if admitted.request.physical => {
                Outcome::Pending(Timeout { limit: MAINTENANCE_TIMEOUT, ..timeout })
            }
            outcome => outcome,
        }
    }
}
