//! Deletes the load's keys and leases over a new connection, because the load's own may be busy or lost.

use api::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, LeaseRevokeRequest, LeaseRevokeResponse};
use bytes::Bytes;
use prost::Message;

use super::resource::{Resource, end_of};
use crate::client::{Client, Failure, Method, Target, call_unary};
use crate::error::Result;

const MAX_ATTEMPTS: usize = 3;

/// Revokes the leases and deletes the objects. Errors are ignored, because the load has already reported a lost or
/// rejecting server.
pub(super) fn clean(target: &Target, root: &str, leases: &[i64], mark: &Bytes) {
    if let Ok(mut grpc) = Client::connect(target, 1) {
        let _ = remove(&mut grpc, root, leases, mark);
    }
}

fn remove(grpc: &mut Client, root: &str, leases: &[i64], mark: &Bytes) -> Result<(), Failure> {
    for id in leases {
        // An expired lease is not found, which is fine.
        call_with_retries::<LeaseRevokeResponse>(grpc, Method::LeaseRevoke, &LeaseRevokeRequest { id: *id })?;
    }
    let parts = Resource::ALL.iter().flat_map(|resource| resource.parts(root));
    let ranges = parts.map(|part| (Bytes::copy_from_slice(part.as_bytes()), end_of(&part)));
    for (key, range_end) in ranges.chain([(mark.clone(), Bytes::new())]) {
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        call_with_retries::<DeleteRangeResponse>(grpc, Method::DeleteRange, &request)?;
    }
    Ok(())
}

/// Retries a call that a busy server rejects. After the last attempt it gives up without an error.
fn call_with_retries<A: Message + Default>(
    grpc: &mut Client,
    method: Method,
    request: &impl Message,
) -> Result<(), Failure> {
    for _ in 0..MAX_ATTEMPTS {
        match call_unary::<A>(grpc, 0, method, request) {
            Err(Failure::Status { .. }) => {}
            ended => return ended.map(drop),
        }
    }
    Ok(())
}
