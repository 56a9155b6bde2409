//! Creates the initial nodes, node Leases, pods and ConfigMaps, and removes everything after the load.

use std::time::{Duration, Instant};

use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseRevokeRequest, LeaseRevokeResponse, RangeRequest,
    RangeResponse,
};
use bytes::Bytes;
use prost::Message;

use super::super::manifests::{Manifests, REPLICAS, RUNNING};
use super::super::response;
use super::Cluster;
use super::resource::{self, Resource, end_of};
use crate::calls::{Handled, call_each};
use crate::client::{Client, Events, Failure, Method, Target, call_unary};
use crate::error::{Error, Result};
use crate::measure::Stop;

/// The number of requests in flight.
const CLIENTS: usize = 64;
/// After an interruption: the limit on the wait for requests in flight, and the silence that means they are done.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// Checks that the prefix has no keys, because the cleanup would delete them. Fails with [`Error::Usage`] if it has
/// any.
pub(super) fn check_empty(grpc: &mut Client, root: &str) -> Result<()> {
    let prefix = format!("{root}/");
    let request = RangeRequest {
        key: prefix.clone().into(),
        range_end: end_of(&prefix),
        count_only: true,
        ..RangeRequest::default()
    };
    let rejected = |why: String| Error::Usage(format!("--prefix {root}: {why}"));
    let there: RangeResponse =
        call_unary(grpc, 0, Method::Range, &request).map_err(|failure| rejected(failure.to_string()))?;
    if there.count == 0 {
        return Ok(());
    }
    Err(rejected(format!(
        "{} keys exist already. If they are Kubernetes' own, use a test cluster. If a killed load has left \
         them, delete them",
        there.count
    )))
}

/// Creates the objects. Returns their `mod_revision`s by resource. Fails with
/// [`Error::Usage`] if the server rejects a request, and on Ctrl-C.
pub(super) fn create(
    grpc: &mut Client,
    cluster: &Cluster,
    manifests: &Manifests,
    stop: &Stop,
) -> Result<[Vec<i64>; 5]> {
    let nodes = cluster.nodes as usize;
    let pods = nodes * cluster.pods_per_node as usize;
    let mut made = |resource: Resource, count| -> Result<Vec<i64>> {
        let mut revisions = vec![0; count];
        let puts = (0..count).map(|number| {
            let value = resource.value(manifests, number, RUNNING);
            (number, resource::put(&resource.key(&cluster.prefix, number), 0, value, 0))
        });
        let rejected = |why: String| Error::Usage(format!("cannot create the cluster's objects: {why}"));
        let created = call_each(grpc, CLIENTS, stop, Method::Txn, puts, |number, done| {
            match response::txn_of_one(done.response.map_err(|failure| rejected(failure.to_string()))?) {
                Ok((txn, _)) if txn.succeeded && txn.revision > 0 => revisions[*number] = txn.revision,
                _ => return Err(rejected("a create transaction did not succeed".to_owned())),
            }
            Ok(Handled::Done)
        });
        created.inspect_err(|_| drain(grpc))?;
        Ok(revisions)
    };
    Ok([
        made(Resource::Pod, pods)?,
        made(Resource::Node, nodes)?,
        made(Resource::Lease, nodes)?,
        Vec::new(),
        made(Resource::ConfigMap, pods.div_ceil(REPLICAS as usize))?,
    ])
}

/// Waits for the requests in flight, so that no object is created after the cleanup.
fn drain(grpc: &mut Client) {
    let (deadline, mut events) = (Instant::now() + DRAIN_TIMEOUT, Events::new());
    while Instant::now() < deadline {
        let page_result = grpc.poll(Instant::now() + QUIET_PERIOD, &mut events);
        if page_result.is_err() || events.is_empty() {
            return;
        }
    }
}

// Deletes the load's keys and leases over a new connection, because the load's own may be busy or lost.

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
