//! `kubernetes`: the load that a control plane puts on its etcd.
//!
//! The requests follow the Kubernetes storage layer (`client/v3/kubernetes` and `storage/etcd3`):
//!
//! - A create is a transaction on `mod_revision == 0`. An update or delete compares the last known `mod_revision` and
//!   reads the object in the failure branch.
//! - Lists use pages of 500, at the revision of the first page.
//! - Each resource has one watch, with prev_kv and progress notifications.
//! - Events share a lease for a minute or up to 1,000 objects.
//! - The compactor marks a revision every five minutes and compacts to the previous mark.
//!
//! The rates per node at `--speed 1`:
//!
//! | request | rate | source |
//! |---|---|---|
//! | Lease renewal | every 10 s | the kubelet's default |
//! | node status | every 5 min | the kubelet's `nodeStatusReportFrequency`, for an unchanged status |
//! | pod creates, and deletes | 0.004 per second | 20 per second with 5,000 nodes, the churn of Kubernetes' own scalability tests |
//! | pod updates | 5 per created pod | bound, started, ready; terminating, terminated |
//! | Events | 6 per created pod | scheduled, pulling, pulled, created, started; killing |
//!
//! In addition, the cluster counts each resource once per minute, and one list every two seconds bypasses the API
//! server's cache. Arrivals are Poisson. An object is not written again until its previous write has completed and its
//! event has arrived.
//!
//! The values are [generated objects](super::manifests). Each workload has 20 pods and a ConfigMap, and the pod updates
//! go to one workload after another.
//!
//! All results are checked. A transaction on the right `mod_revision` must succeed. Each write must reach its watch
//! exactly once, in order and with the right prev_kv. A list or count must find as many objects as existed at its
//! revision.

mod control_plane;
mod list;
mod objects;
mod resource;

use std::time::{Duration, Instant};

use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseRevokeRequest, LeaseRevokeResponse, RangeRequest,
    RangeResponse,
};
use bytes::Bytes;
use clap::Args;
use prost::Message;

use super::arguments::LoadArguments;
use super::manifests::{Manifests, REPLICAS, RUNNING};
use super::plan::Plan;
use super::schedule::Pace;
use super::wire;
use crate::calls::{Handled, call_each};
use crate::client::{Client, Events, Failure, Method, Target, call_unary};
use crate::error::{Error, Result};
use crate::measure::{Stop, parse_duration, units};
use resource::{Resource, end_of};

pub(super) use control_plane::ControlPlane;
pub(super) use list::Listing;

/// The kinds of operations in the results.
mod kind {
    pub(super) const RENEWAL: usize = 0;
    pub(super) const STATUS: usize = 1;
    pub(super) const CREATE: usize = 2;
    pub(super) const UPDATE: usize = 3;
    pub(super) const DELETE: usize = 4;
    pub(super) const EVENT: usize = 5;
    pub(super) const LIST: usize = 6;
    pub(super) const COUNT: usize = 7;
    pub(super) const COMPACTION: usize = 8;
    pub(super) const PAGE: usize = 9;
    pub(super) const GRANT: usize = 10;
    pub(super) const WATCH: usize = 11;

    pub(super) const NAMES: &[&str] = &[
        "lease renewal",
        "node status",
        "pod create",
        "pod update",
        "pod delete",
        "event create",
        "list",
        "count",
        "compaction",
        "list page",
        "lease grant",
        "watch event",
    ];

    /// The kinds that are parts or effects of other kinds.
    pub(super) const SECONDARY: &[usize] = &[PAGE, GRANT, WATCH];
}

/// The simulated cluster.
#[derive(Args, Clone, Debug, PartialEq)]
pub(crate) struct Cluster {
    /// The number of nodes. Each renews its Lease every 10 s.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) nodes: u32,
    /// The number of pods per node. They are created before the measurement.
    #[arg(long, value_name = "COUNT", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=500))]
    pub(crate) pods_per_node: u32,
    /// Multiply all request rates by this factor.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    pub(crate) speed: f64,
    /// How long Events are kept.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    pub(crate) event_ttl: Duration,
    /// The compaction interval. Each compaction covers the whole store, up to the revision of the previous interval.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    pub(crate) compact_every: Duration,
    /// The number of objects per list page.
    #[arg(long, value_name = "COUNT", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) page: u32,
    /// The prefix of all keys. It must have no keys yet, and the load deletes its keys at the end.
    #[arg(long, value_name = "KEY", default_value = "/registry")]
    pub(crate) prefix: String,
}

fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse::<f64>().ok().filter(|factor| (1e-3..=1e6).contains(factor));
    factor.ok_or_else(|| "give a speed factor, such as 10".to_owned())
}

impl Cluster {
    fn rates(&self) -> [f64; 8] {
        request_rates(self.nodes, self.speed)
    }

    /// An open loop at the sum of the rates.
    pub(crate) fn pace(&self) -> Pace {
        Pace::Open { per_second: self.rates().iter().sum(), is_fixed: false }
    }

    /// A description for the report.
    pub(crate) fn details(&self) -> String {
        let Cluster { nodes, pods_per_node, speed, .. } = self;
        let pods = units::number(f64::from(*nodes) * f64::from(*pods_per_node));
        format!("{} nodes, {pods} pods, speed {}", units::number(f64::from(*nodes)), units::number(*speed))
    }

    /// Fails with [`Error::Usage`] if the other flags conflict with this load.
    pub(crate) fn check(&self, plan: &Plan, arguments: &LoadArguments) -> Result<()> {
        let complaint = if arguments.rate.is_some() {
            "--rate cannot be used with kubernetes, whose rates depend on --nodes: give --speed"
        } else if arguments.key_space.is_some() || arguments.key_size.is_some() {
            "--key-space and --key-size cannot be used with kubernetes, whose keys are the names of its objects: \
             give --nodes"
        } else if plan.threads > 1 {
            "--threads cannot be used with kubernetes, which runs on one thread: leave it out"
        } else if !self.prefix.starts_with('/') || self.prefix.len() < 2 || self.prefix.ends_with('/') {
            "--prefix must start with / and must not end with /, such as /registry"
        } else {
            return Ok(());
        };
        Err(Error::Usage(complaint.to_owned()))
    }
}

// The request rates of a control plane. `graven-bench kubernetes` sends them, and `graven-disk` judges a disk by them.

/// A quarter of the kubelet's `nodeLeaseDurationSeconds` of 40 s.
const RENEWAL_SECONDS: f64 = 10.0;
/// A kubelet's `nodeStatusReportFrequency`.
const STATUS_SECONDS: f64 = 300.0;
/// Pods created per second and node.
const CHURN: f64 = 0.004;
const UPDATES: f64 = 5.0;
const EVENTS: f64 = 6.0;
/// Lists per second in the whole cluster.
const LISTS: f64 = 0.5;
/// One count per minute for each resource.
const COUNTS: f64 = Resource::ALL.len() as f64 / 60.0;

/// The requests per second of each kind, in the order of [`kind::NAMES`].
fn request_rates(nodes: u32, speed: f64) -> [f64; 8] {
    let nodes = f64::from(nodes);
    let churn = nodes * CHURN;
    let mut rates = [0.0; 8];
    rates[kind::RENEWAL] = nodes / RENEWAL_SECONDS;
    rates[kind::STATUS] = nodes / STATUS_SECONDS;
    rates[kind::CREATE] = churn;
    rates[kind::UPDATE] = churn * UPDATES;
    rates[kind::DELETE] = churn;
    rates[kind::EVENT] = churn * EVENTS;
    rates[kind::LIST] = LISTS;
    rates[kind::COUNT] = COUNTS;
    rates.map(|rate| rate * speed)
}

/// For each kind of write of `graven-bench kubernetes`: the requests per second, and their mean size in bytes.
pub fn control_plane_writes(nodes: u32, speed: f64) -> [(f64, usize); 6] {
    const WORKLOADS: usize = 32;
    let (rates, manifests) = (request_rates(nodes, speed), Manifests::new(0));
    let key = |resource: Resource| resource.key("/registry", 0);
    let put = |resource: Resource, version| {
        let value = |workload| resource.value(&manifests, workload * REPLICAS as usize, version);
        let sizes = (0..WORKLOADS).map(|workload| resource::put(&key(resource), 1, value(workload), 0).len());
        sizes.sum::<usize>() / WORKLOADS
    };
    [
        (rates[kind::RENEWAL], put(Resource::Lease, RUNNING)),
        (rates[kind::STATUS], put(Resource::Node, RUNNING)),
        (rates[kind::CREATE], put(Resource::Pod, 0)),
        (rates[kind::UPDATE], put(Resource::Pod, RUNNING)),
        (rates[kind::DELETE], resource::delete(&key(Resource::Pod), 1).len()),
        (rates[kind::EVENT], put(Resource::Event, 0)),
    ]
}

// Creates the initial nodes, node Leases, pods and ConfigMaps, and removes everything after the load.

/// The number of requests in flight.
const CLIENTS: usize = 64;
/// After an interruption: the limit on the wait for requests in flight, and the silence that means they are done.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// Checks that the prefix has no keys, because the cleanup would delete them. Fails with [`Error::Usage`] if it has
/// any.
fn check_empty(grpc: &mut Client, root: &str) -> Result<()> {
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
fn create_objects(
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

// Deletes the load's keys and leases over a new connection, because the load's own may be busy or lost.

const MAX_ATTEMPTS: usize = 3;

/// Revokes the leases and deletes the objects. Errors are ignored, because the load has already reported a lost or
/// rejecting server.
fn clean(target: &Target, root: &str, leases: &[i64], mark: &Bytes) {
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
