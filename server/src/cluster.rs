//! The cluster's membership and version.

pub(crate) use state::cluster::*;
pub use state::cluster::{Members, Membership, cluster_id, encode_member, member_id};

pub use crate::deprecated::cluster::*;

/// Reads a response to `GET /version`. `None` for Graven, whichever version it reports.
pub(crate) fn etcd_release_of(response: &peers::Response) -> Option<EtcdRelease> {
    if response.header(GRAVEN_HEADER).is_some() {
        return None;
    }
    EtcdRelease::parse(
        serde_json::from_slice::<serde_json::Value>(&response.body).ok()?["etcdserver"].as_str()?,
    )
}
