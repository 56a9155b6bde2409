//! The KV service. Writes continue in `member/propose.rs` (on a follower too), reads in `member/key_reads.rs`.

use std::sync::Arc;

use api::etcdserverpb::{AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use front::grpc::{self, Call, Outcome, Timeout};
use prost::Message;
use replication::SpaceEffect;

use super::admission::Admitted;
use super::tracing_spans;
use crate::kv::{Canonical, Operation, Txn, check_kept_keys};
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::{Consistency, Member};
use crate::metrics::Request;

impl Member {
    pub(crate) fn range(self: &Arc<Self>, call: Call<'_>, admitted: Admitted<RangeRequest>) -> Outcome {
        let Admitted { request, caller, .. } = admitted;
        tracing_spans::begin(call.metadata, "range", || tracing_spans::range(&request));
        if self.status.is_learner() && !request.serializable {
            return grpc::NOT_SUPPORTED_FOR_LEARNER.into();
        }
        self.read_keys(call, (Request::Range, consistency(request.serializable)), request, caller)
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
        let Admitted { request, bytes, caller } = admitted;
        let (operation, bytes) = (Operation::DeleteRange, request.canonical(&bytes));
        self.propose_within_budget(call, caller, (operation, operation.space_effect()), request, &bytes)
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
            return self.propose_within_budget(call, caller, (Operation::Txn, space_effect), request, &bytes);
        }
        self.read_keys(call, (Request::ReadonlyTxn, consistency(request.is_serializable())), request, caller)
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

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Serializable } else { Consistency::Linearizable }
}
