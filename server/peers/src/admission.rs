//! Who may say what. Whether a message fits the log is for `replication` to check.

use std::sync::Arc;

use front::tls::Shown;
use http::HeaderMap;
use replication::{Message, MessageKind};

use crate::peer::{Peer, Standing};
use crate::refusals::Refusal;
use crate::transport::Shared;
use crate::{Options, headers, lock};

/// What a caller wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    /// A stream, and with it the cluster's data.
    Listen,
    /// To hand in a message or a snapshot.
    Speak,
}

pub(crate) fn check_cluster(head: &HeaderMap, options: &Options) -> Result<(), Refusal> {
    if !headers::is_compatible(head, &options.version) {
        return Err(Refusal::Version);
    }
    if headers::id(head, headers::CLUSTER) != Some(options.cluster_id) {
        return Err(Refusal::Cluster);
    }
    Ok(())
}

/// The peer that a request is from, by its head alone.
pub(crate) fn check_caller(
    shared: &Arc<Shared>,
    head: &HeaderMap,
    shown: Option<&Shown>,
    wish: Wish,
) -> Result<Arc<Peer>, Refusal> {
    let options = &shared.options;
    check_cluster(head, options)?;
    let from = headers::id(head, headers::FROM).filter(|from| ![0, options.member_id].contains(from));
    let from = from.ok_or(Refusal::Sender)?;
    let mut roster = lock(&shared.roster);
    if roster.is_removed(from) {
        return Err(if wish == Wish::Listen { Refusal::Gone } else { Refusal::Removed });
    }
    let Some(peer) = roster.member(from) else {
        let urls = headers::text(head, headers::URLS).filter(|_| wish == Wish::Speak && !options.bind_ids);
        return urls.and_then(|urls| roster.stranger(shared, from, urls)).ok_or(Refusal::Unknown);
    };
    drop(roster);
    if options.bind_ids && !is_of(&peer, shown) {
        return Err(Refusal::Certificate);
    }
    peer.set_version(headers::text(head, headers::VERSION));
    Ok(peer)
}

/// Whether the certificate is good for a host of that peer.
fn is_of(peer: &Peer, shown: Option<&Shown>) -> bool {
    shown.is_some_and(|shown| peer.urls().iter().any(|url| shown.is_good_for(url.host())))
}

pub(crate) fn check_message(shared: &Shared, peer: &Peer, message: Message) -> Result<Message, Refusal> {
    use MessageKind::{Append, Heartbeat, PreVote, Propose, ReadRequest, ReadResponse, TransferLeader, Vote};
    if message.to != shared.options.member_id {
        return Err(Refusal::Receiver);
    }
    // A follower passes these on to its leader under the name that they came with.
    let is_passed_on = matches!(message.kind, Propose | ReadRequest | TransferLeader);
    if message.from != peer.id && (!is_passed_on || lock(&shared.roster).is_removed(message.from)) {
        return Err(Refusal::Sender);
    }
    match (peer.standing, message.kind) {
        (Standing::Member, Heartbeat) => lock(&shared.roster).note_heartbeat(),
        (Standing::Member, _) | (_, Append | Heartbeat | PreVote | Vote | ReadResponse) => {}
        (Standing::Stranger, _) => return Err(Refusal::Unknown),
    }
    Ok(message)
}
