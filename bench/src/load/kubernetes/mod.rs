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

mod arguments;
mod compaction;
mod control_plane;
mod events;
mod list;
mod objects;
mod prepare;
mod requests;
mod resource;

pub(crate) use arguments::Cluster;
pub use arguments::control_plane_writes;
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
