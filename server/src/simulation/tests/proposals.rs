//! Only the validated part of a request enters the log.

use api::etcdserverpb::request_op::Request::RequestPut;
use api::etcdserverpb::*;
use front::grpc;

use super::Result;
use crate::simulation::scenario::{Scenario, cluster};
use crate::simulation::scenario_clients::{Rpc, put_request};

/// Twice the `--max-request-bytes` of simulated members.
const TOO_MANY_BYTES: usize = 8192;

fn call_with_unknown_field<R: Rpc>(cluster: &mut Scenario, request: R) -> Result {
    let mut bytes = request.encode_to_vec();
    prost::encoding::bytes::encode(15, &vec![0; TOO_MANY_BYTES], &mut bytes);
    let pending = cluster.send_encoded::<R>(1, bytes);
    cluster.wait(pending).map(drop)
}

#[test]
fn unknown_fields_are_not_proposed() -> Result {
    let cluster = &mut cluster(1);
    assert_eq!(cluster.put(1, "key", &"v".repeat(TOO_MANY_BYTES)), Err(grpc::REQUEST_TOO_LARGE));
    let success = vec![RequestOp { request: Some(RequestPut(put_request("key", ""))) }];
    call_with_unknown_field(cluster, put_request("key", ""))?;
    call_with_unknown_field(cluster, TxnRequest { success, ..Default::default() })?;
    call_with_unknown_field(cluster, DeleteRangeRequest { key: "key".into(), ..Default::default() })?;
    call_with_unknown_field(cluster, CompactionRequest { revision: 2, physical: false })?;
    call_with_unknown_field(cluster, LeaseGrantRequest { id: 1, ttl: 3600 })?;
    call_with_unknown_field(cluster, LeaseRevokeRequest { id: 1 })?;
    call_with_unknown_field(cluster, AlarmRequest::default())?;
    call_with_unknown_field(cluster, AuthRoleListRequest {})
}

/// The name also exceeds `--max-request-bytes` here. That limit is checked after authorization, and the name before it,
/// so an anonymous client tells the two apart.
#[test]
fn a_name_that_is_too_long_for_etcd_is_not_proposed() {
    let mut cluster = cluster(1);
    cluster.enable_auth(1);
    let last_index = cluster.status(1).last_index();
    for (bytes, error) in [(32 << 10, grpc::USER_EMPTY), ((32 << 10) + 1, grpc::REQUEST_TOO_LARGE)] {
        let name = "n".repeat(bytes);
        let user = AuthUserAddRequest { name: name.clone(), ..Default::default() };
        assert_eq!(cluster.call(1, user), Err(error.clone()));
        assert_eq!(cluster.call(1, AuthRoleAddRequest { name }), Err(error));
    }
    cluster.run_until_idle();
    assert_eq!(cluster.status(1).last_index(), last_index);
}
