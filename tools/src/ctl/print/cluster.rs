//! The output of commands that change the cluster.

use prost::Message;

use super::pb;

#[derive(Clone, Debug)]
pub(crate) enum ClusterChange {
    Added(pb::MemberAddResponse),
    /// The responses to remove, update and promote have the same fields as a member list.
    Members(pb::MemberListResponse),
    LeaderMoved(pb::MoveLeaderResponse),
    Downgrade(pb::DowngradeResponse),
}

pub(super) fn protobuf(change: &ClusterChange) -> Vec<u8> {
    match change {
        ClusterChange::Added(response) => response.encode_to_vec(),
        ClusterChange::Members(response) => response.encode_to_vec(),
        ClusterChange::LeaderMoved(response) => response.encode_to_vec(),
        ClusterChange::Downgrade(response) => response.encode_to_vec(),
    }
}
