//! Checks the RPCs of scenarios against the model. The oracle first sees what a handler has proposed when it is applied.
//!
//! To use another kind of write in a scenario, add it to [`Oracle::effect_of`].

use api::etcdserverpb as pb;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::compare::{CompareResult, TargetUnion};
use api::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
use bytes::Bytes;
use net::front::grpc::Method;
use prost::Message;
use state::kv::{Operation, Proposal};

use super::model::{Change, Model};
use super::oracle::Oracle;
use super::plan::Millis;
use super::request::{ROOT, Request};

/// What a client's entry must do.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    /// The entry of an RPC, before it is applied.
    Unknown,
    Of(Request),
    Write {
        changes: Vec<Change>,
        lease: i64,
    },
    Nothing,
    Fails,
}

impl Effect {
    /// Returns whether the request succeeds.
    pub(super) fn apply(self, model: &mut Model) -> bool {
        match self {
            Effect::Unknown => unreachable!("an entry is decoded before it is applied"),
            Effect::Of(request) => model.apply(request),
            Effect::Write { changes, lease } => model.try_write(changes, lease),
            Effect::Nothing => true,
            Effect::Fails => false,
        }
    }
}

pub(super) struct SentRpc {
    pub(super) method: Method,
    pub(super) request: Bytes,
    pub(super) at: Millis,
    /// The highest revision that any client had seen.
    pub(super) floor: i64,
}

fn decode<M: Message + Default>(bytes: &[u8]) -> M {
    M::decode(bytes).unwrap()
}

fn put(request: pb::PutRequest) -> Change {
    assert!(!request.ignore_value && !request.ignore_lease, "the model does not know {request:?}");
    (request.key, Some(request.value))
}

fn delete(request: pb::DeleteRangeRequest) -> Change {
    assert!(request.range_end.is_empty(), "the model does not know {request:?}");
    (request.key, None)
}

/// The model knows the transactions of locks and elections, whose puts share one lease.
fn txn(request: pb::TxnRequest, model: &Model) -> Effect {
    let holds = |compare: &pb::Compare| match (compare.result(), &compare.target_union) {
        (CompareResult::Equal, Some(TargetUnion::CreateRevision(revision))) => {
            model.create_revision(&compare.key) == *revision
        }
        _ => panic!("the model does not know {compare:?}"),
    };
    let steps = if request.compare.iter().all(holds) { request.success } else { request.failure };
    let mut changes = Vec::new();
    let mut lease = None;
    for step in steps {
        match step.request {
            Some(RequestPut(step)) => {
                assert_eq!(
                    *lease.get_or_insert(step.lease),
                    step.lease,
                    "the model does not know two leases"
                );
                changes.push(put(step));
            }
            Some(RequestDeleteRange(step)) => changes.push(delete(step)),
            Some(RequestRange(_)) => {}
            step => panic!("the model does not know {step:?} in a transaction"),
        }
    }
    Effect::Write { changes, lease: lease.unwrap_or(0) }
}

impl Oracle {
    /// The effect of an RPC's entry, as the next entry of the log.
    pub(super) fn effect_of(&self, entry: &Bytes) -> Effect {
        let Proposal { operation, body } = Proposal::decode(entry.clone()).unwrap();
        let is_denied = self.model.is_auth_enabled && Proposal::header(entry).unwrap().username != ROOT;
        match operation {
            Operation::Alarm if decode::<pb::AlarmRequest>(&body).action() == AlarmAction::Get => {
                Effect::Nothing
            }
            _ if is_denied => Effect::Fails,
            Operation::AuthRoleList | Operation::AuthUserList | Operation::AuthStatus => Effect::Nothing,
            _ if self.has_corrupt_alarm() => Effect::Fails,
            // Scenarios give these roles and users no permission.
            Operation::AuthRoleAdd | Operation::AuthUserAdd | Operation::AuthUserChangePassword => {
                Effect::Nothing
            }
            Operation::Put => {
                let request: pb::PutRequest = decode(&body);
                Effect::Write { lease: request.lease, changes: vec![put(request)] }
            }
            Operation::DeleteRange => Effect::Write { changes: vec![delete(decode(&body))], lease: 0 },
            Operation::Txn => txn(decode(&body), &self.model),
            Operation::Compaction => {
                Effect::Of(Request::Compact(decode::<pb::CompactionRequest>(&body).revision))
            }
            Operation::LeaseGrant => match decode(&body) {
                pb::LeaseGrantRequest { id, .. } if self.model.leases.contains_key(&id) => Effect::Fails,
                pb::LeaseGrantRequest { id, ttl } => Effect::Of(Request::Grant { lease: id, ttl }),
            },
            Operation::LeaseRevoke => Effect::Of(Request::Revoke(decode::<pb::LeaseRevokeRequest>(&body).id)),
            _ => panic!("the model does not know {operation:?}"),
        }
    }

    /// Checks a successful response that is not made from an entry.
    pub(super) fn check_rpc(&mut self, sent: &SentRpc, response: &[u8]) {
        match sent.method {
            Method::Range => self.check_range(&decode(&sent.request), &decode(response), sent.floor),
            Method::LeaseKeepAlive => {
                let pb::LeaseKeepAliveResponse { id, ttl, .. } = decode(response);
                if ttl > 0 {
                    self.promised(id, ttl, sent.at);
                }
            }
            _ => {}
        }
    }

    fn check_range(&mut self, request: &pb::RangeRequest, response: &pb::RangeResponse, floor: i64) {
        let current = response.header.unwrap().revision;
        assert!(request.serializable || current >= floor, "stale read: revision {current} after {floor}");
        self.acknowledged = self.acknowledged.max(current);
        if request.range_end.is_empty() && !request.keys_only && !request.count_only {
            let revision = if request.revision > 0 { request.revision } else { current };
            let value = response.kvs.first().map(|kv| &kv.value[..]);
            assert_eq!(value, self.model.value_at(&request.key, revision), "the response to {request:?}");
        }
    }
}
