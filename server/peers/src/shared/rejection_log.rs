//! The log lines about rejected requests, with etcd's messages and fields. Start scripts read some of them to learn
//! whether a member still belongs to its cluster, so each appears only where etcd logs it.

use http::HeaderMap;
use net::front::tls::ConnectError;
use tracing::warn;

use super::TransportState;
use crate::client::Response;
use crate::error::Error;
use crate::headers::{self, hex};
use crate::peer::Peer;
use crate::rejection::{Rejection, Topic};

/// A stream could not be opened. Each kind of error has its own rate limit: a peer that was down a moment ago must not
/// hide that it rejects this member.
pub(crate) fn log_unreachable(shared: &TransportState, peer: &Peer, error: &Error) {
    let topic = match error {
        Error::Refused { .. } => Topic::ErrorResponse,
        Error::Dial { why: ConnectError::Tls(_), .. } | Error::Tls(_) => Topic::Tls,
        _ => Topic::Unreachable,
    };
    if shared.log_limiter.is_due(topic, peer.id) {
        warn!(name: "starting", remote_peer_id = peer.label, %error, "failed to reach remote peer");
    }
}

/// A peer responded to a stream request with an error.
pub(crate) fn stream_rejected(shared: &TransportState, peer: &Peer, response: &Response) {
    let (local_member_id, remote_peer_id, error) = (&shared.label, &peer.label, response.text());
    let is_due = |rejection: Rejection| {
        error == rejection.to_string() && shared.log_limiter.is_due(Topic::Ignored, peer.id)
    };
    if is_due(Rejection::Cluster) {
        warn!(
            remote_peer_id,
            remote_peer_cluster_id = response.header(headers::CLUSTER),
            local_member_id,
            local_member_cluster_id = hex(shared.options.cluster_id),
            error,
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    } else if is_due(Rejection::Version) {
        let message = "request sent was ignored by remote peer due to server version incompatibility";
        warn!(local_member_id, remote_peer_id, error, "{message}");
    }
}

pub(super) fn log_rejected(
    shared: &TransportState,
    from: u64,
    rejection: &Rejection,
    head: Option<&HeaderMap>,
) {
    let (local_member_id, cluster_id, from) = (&shared.label, hex(shared.options.cluster_id), hex(from));
    let header = |name| head.and_then(|head| headers::text(head, name));
    // Only a stream request has this header.
    let to = header(headers::TO);
    match rejection {
        Rejection::Cluster | Rejection::Version => {
            let is_version = matches!(rejection, Rejection::Version);
            warn!(
                local_member_id,
                local_member_cluster_id = cluster_id,
                local_member_server_version = shared.options.version,
                local_member_server_minimum_cluster_version = headers::OLDEST_VERSION,
                remote_peer_server_name = from,
                remote_peer_server_version = header(headers::VERSION),
                remote_peer_server_minimum_cluster_version = header(headers::MIN_VERSION),
                remote_peer_cluster_id = header(headers::CLUSTER),
                error = is_version.then(|| rejection.to_string()),
                "{}",
                if is_version { "failed version compatibility check" } else { "request cluster ID mismatch" }
            );
        }
        Rejection::Gone | Rejection::Unknown | Rejection::Receiver if to.is_some() => {
            let message = match rejection {
                Rejection::Gone => "rejected stream from remote peer because it was removed",
                Rejection::Unknown => "failed to find remote peer in cluster",
                _ => "ignored streaming request; ID mismatch",
            };
            warn!(
                name: "starting",
                local_member_id,
                remote_peer_id_stream_handler = local_member_id,
                remote_peer_id_header = to,
                remote_peer_id_from = from,
                cluster_id,
                "{message}"
            );
        }
        Rejection::Removed => {
            warn!(
                name: "starting",
                local_member_id,
                removed_member_id = from,
                "rejected Raft message from removed member"
            )
        }
        _ => warn!(
            name: "starting",
            local_member_id,
            local_member_cluster_id = cluster_id,
            remote_peer_id = from,
            error = %rejection,
            "rejected request from remote peer"
        ),
    }
}
