//! Identifies and authorizes the caller of a request under `/raft`.

use std::sync::Arc;

use http::HeaderMap;
use net::front::tls::PeerCertificate;

use crate::peer::{Peer, PeerKind};
use crate::rejection::Rejection;
use crate::shared::{TransportState, check_cluster, check_witness};
use crate::{headers, lock, tasks};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// A stream, and with it the cluster's data.
    Stream,
    /// To post a message or a snapshot.
    Post,
}

/// Identifies and authorizes the calling peer from the request headers.
pub(super) fn check_caller(
    shared: &Arc<TransportState>,
    head: &HeaderMap,
    certificate: Option<&PeerCertificate>,
    access: Access,
) -> Result<Arc<Peer>, Rejection> {
    let options = &shared.options;
    check_cluster(head, options)?;
    let from = headers::id(head, headers::FROM).filter(|from| ![0, options.member_id].contains(from));
    let from = from.ok_or(Rejection::Sender)?;
    let mut membership = lock(&shared.membership);
    if membership.is_removed(from) {
        return Err(if access == Access::Stream { Rejection::Gone } else { Rejection::Removed });
    }
    let Some(peer) = membership.member(from) else {
        let urls = headers::text(head, headers::URLS).filter(|_| access == Access::Post && !options.bind_ids);
        let start = |id, urls| tasks::start_peer(shared, id, urls, PeerKind::Unknown);
        let peer =
            urls.and_then(|urls| membership.admit_unknown(from, urls, start)).ok_or(Rejection::Unknown)?;
        return check_witness(shared, &peer, head).map(|()| peer);
    };
    drop(membership);
    if options.bind_ids && !certificate_matches(&peer, certificate) {
        return Err(Rejection::Certificate);
    }
    if headers::text(head, headers::PROCESS).is_some_and(|process| peer.is_duplicate(process)) {
        return Err(Rejection::Duplicate);
    }
    check_witness(shared, &peer, head)?;
    Ok(peer)
}

fn certificate_matches(peer: &Peer, certificate: Option<&PeerCertificate>) -> bool {
    certificate.is_some_and(|certificate| peer.urls().iter().any(|url| certificate.is_valid_for(url.host())))
}
