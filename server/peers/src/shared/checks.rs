//! Checks that a peer belongs to this cluster and may send a message. `replication` checks the message against the log.

use http::HeaderMap;
use replication::{Message, MessageKind};

use super::TransportState;
use crate::options::Options;
use crate::peer::{Peer, PeerKind};
use crate::rejection::Rejection;
use crate::{headers, lock};

pub(crate) fn check_cluster(head: &HeaderMap, options: &Options) -> Result<(), Rejection> {
    if !headers::is_compatible(head, &options.version) {
        return Err(Rejection::Version);
    }
    if headers::id(head, headers::CLUSTER) != Some(options.cluster_id) {
        return Err(Rejection::Cluster);
    }
    Ok(())
}

/// Records whether the peer can run beside a witness, and rejects it if it would have to.
pub(crate) fn check_witness(shared: &TransportState, peer: &Peer, head: &HeaderMap) -> Result<(), Rejection> {
    peer.set_supports_witness(headers::supports_witness(head));
    require_witness_support(shared, peer)
}

fn require_witness_support(shared: &TransportState, peer: &Peer) -> Result<(), Rejection> {
    if shared.has_witness() && !peer.supports_witness() { Err(Rejection::Witness) } else { Ok(()) }
}

pub(crate) fn check_message(
    shared: &TransportState,
    peer: &Peer,
    message: Message,
) -> Result<Message, Rejection> {
    use MessageKind::{Append, Heartbeat, PreVote, Propose, ReadRequest, ReadResponse, TransferLeader, Vote};
    if message.to != shared.options.member_id {
        return Err(Rejection::Receiver);
    }
    // The stream may be older than the witness.
    require_witness_support(shared, peer)?;
    // A follower forwards these to the leader with their original sender.
    let is_forwarded = matches!(message.kind, Propose | ReadRequest | TransferLeader);
    if message.from != peer.id && (!is_forwarded || lock(&shared.membership).is_removed(message.from)) {
        return Err(Rejection::Sender);
    }
    match (peer.kind, message.kind) {
        (PeerKind::Member, Heartbeat) => lock(&shared.membership).record_heartbeat(),
        (PeerKind::Member, MessageKind::AppendResponse) if !message.reject => {
            peer.set_acknowledged(message.index)
        }
        (PeerKind::Member, _) | (_, Append | Heartbeat | PreVote | Vote | ReadResponse) => {}
        (PeerKind::Unknown, _) => return Err(Rejection::Unknown),
    }
    Ok(message)
}
