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

mod cleanup;
mod compactor;
mod control_plane;
mod event_leases;
mod list;
mod objects;
mod rates;
mod resource;
mod setup;

use std::time::Duration;

use clap::Args;

use super::arguments::LoadArguments;
use super::plan::Plan;
use super::schedule::Pace;
use crate::error::{Error, Result};
use crate::measure::{parse_duration, units};
use rates::request_rates;

pub(super) use control_plane::ControlPlane;
pub(super) use list::Listing;
pub use rates::control_plane_writes;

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
