//! Creates the initial nodes, node Leases, pods and ConfigMaps.

use std::time::{Duration, Instant};

use api::etcdserverpb::{RangeRequest, RangeResponse};

use super::resource::{Resource, end_of};
use super::{Cluster, resource};
use crate::calls::{Handled, call_each};
use crate::client::{Client, Events, Method, call_unary};
use crate::error::{Error, Result};
use crate::load::manifests::{Manifests, REPLICAS, RUNNING};
use crate::load::wire;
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
pub(super) fn create_objects(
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
            match wire::txn_of_one(done.response.map_err(|failure| rejected(failure.to_string()))?) {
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
