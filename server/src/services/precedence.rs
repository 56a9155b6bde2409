//! Which refusal a caller hears who has no right to a write that an alarm forbids as well.
//!
//! etcd asks for the rights to keys at apply only, after the alarms. Here such a request never becomes an entry, but the
//! caller is told the same.

use api::etcdserverpb::AlarmType;
use bytes::Bytes;
use front::grpc::{self, Method, Status};

use crate::kv::{Costs, Txn};
use crate::member::Member;

impl Member {
    /// What a standing alarm says to this request, where that comes before `refusal`; else `refusal`.
    pub(super) fn alarm_or(&self, method: Method, request: Bytes, refusal: Status) -> Status {
        let raised = self.alarms.get();
        let of_rights = [grpc::USER_EMPTY, grpc::PERMISSION_DENIED, grpc::AUTH_OLD_REVISION];
        if raised.all().is_empty() || !of_rights.contains(&refusal) {
            return refusal;
        }
        let adds = match method {
            Method::Put => true,
            Method::DeleteRange => false,
            Method::LeaseRevoke if refusal != grpc::USER_EMPTY => false,
            Method::Txn => match Txn::decode_request(request) {
                Ok(txn) if !txn.is_read_only() => txn.cost() > 0,
                _ => return refusal,
            },
            _ => return refusal,
        };
        if raised.any(AlarmType::Corrupt) {
            grpc::CORRUPT
        } else if adds && raised.any(AlarmType::Nospace) {
            grpc::NO_SPACE
        } else {
            refusal
        }
    }
}
