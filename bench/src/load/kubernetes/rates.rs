//! The request rates of a control plane. `graven-bench kubernetes` sends them, and `graven-disk` judges a disk by them.

use super::resource::Resource;
use super::{kind, resource};
use crate::load::manifests::{Manifests, REPLICAS, RUNNING};

/// A quarter of the kubelet's `nodeLeaseDurationSeconds` of 40 s.
const RENEWAL_SECONDS: f64 = 10.0;
/// A kubelet's `nodeStatusReportFrequency`.
const STATUS_SECONDS: f64 = 300.0;
/// Pods created per second and node.
const CHURN: f64 = 0.004;
pub(super) const UPDATES: f64 = 5.0;
const EVENTS: f64 = 6.0;
/// Lists per second in the whole cluster.
const LISTS: f64 = 0.5;
/// One count per minute for each resource.
const COUNTS: f64 = Resource::ALL.len() as f64 / 60.0;

/// The requests per second of each kind, in the order of [`kind::NAMES`].
pub(super) fn request_rates(nodes: u32, speed: f64) -> [f64; 8] {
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
