//! Alarm errors precede permission errors.
//!
//! etcd checks key permissions only during apply, after the alarms. Graven rejects such a request before proposing it,
//! but returns the same error.

use api::etcdserverpb::AlarmType;
use bytes::Bytes;
use net::front::grpc::{self, Method, Status};
use state::kv::{QuotaCost, Txn};

use crate::Member;

/// Returns the error of an active alarm if etcd would return that first, and otherwise `rejection`.
pub(super) fn alarm_error_or(member: &Member, method: Method, request: Bytes, rejection: Status) -> Status {
    let active = member.alarms().get();
    let permission_errors = [grpc::USER_EMPTY, grpc::PERMISSION_DENIED, grpc::AUTH_OLD_REVISION];
    if active.all().is_empty() || !permission_errors.contains(&rejection) {
        return rejection;
    }
    let adds = match method {
        Method::Put => true,
        Method::DeleteRange => false,
        Method::LeaseRevoke if rejection != grpc::USER_EMPTY => false,
        Method::Txn => match Txn::decode_request(request) {
            Ok(txn) if !txn.is_read_only() => txn.cost() > 0,
            _ => return rejection,
        },
        _ => return rejection,
    };
    if active.any(AlarmType::Corrupt) {
        grpc::CORRUPT
    } else if adds && active.any(AlarmType::Nospace) {
        grpc::NO_SPACE
    } else {
        rejection
    }
}
