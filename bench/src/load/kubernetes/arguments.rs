//! The size and request rates of the simulated cluster.

use std::time::Duration;

use clap::Args;

use super::super::arguments::LoadArguments;
use super::super::manifests::{Manifests, REPLICAS, RUNNING};
use super::super::plan::{Pace, Plan};
use super::resource::Resource;
use super::{kind, requests};
use crate::error::{Error, Result};
use crate::measure::{parse_duration, units};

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

fn factor(text: &str) -> std::result::Result<f64, String> {
    let factor = text.parse::<f64>().ok().filter(|factor| (1e-3..=1e6).contains(factor));
    factor.ok_or_else(|| "give a speed factor, such as 10".to_owned())
}

impl Cluster {
    pub(super) fn rates(&self) -> [f64; 8] {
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
pub(super) const UPDATES: f64 = 5.0;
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
        let sizes = (0..WORKLOADS).map(|workload| requests::put(&key(resource), 1, value(workload), 0).len());
        sizes.sum::<usize>() / WORKLOADS
    };
    [
        (rates[kind::RENEWAL], put(Resource::Lease, RUNNING)),
        (rates[kind::STATUS], put(Resource::Node, RUNNING)),
        (rates[kind::CREATE], put(Resource::Pod, 0)),
        (rates[kind::UPDATE], put(Resource::Pod, RUNNING)),
        (rates[kind::DELETE], requests::delete(&key(Resource::Pod), 1).len()),
        (rates[kind::EVENT], put(Resource::Event, 0)),
    ]
}
