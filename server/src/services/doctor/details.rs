//! This member's own details.

use std::collections::BTreeMap;
use std::time::Duration;

use net::front::tls::Endpoint;
use server_base::admin_api::gravenpb::{MemberDetails, RejectedConnections};

use crate::Member;

/// gRPC clients wait up to this long before they connect again.
const REJECTION_WINDOW: Duration = Duration::from_secs(120);

pub(super) fn own_details(member: &Member) -> MemberDetails {
    let mut details = member.health_details();
    for (endpoint, tls) in member.health.tls_listeners() {
        let mut by_address = BTreeMap::<_, RejectedConnections>::new();
        for (at, address, error) in tls.failed_handshakes().last {
            if member.elapsed(at) <= REJECTION_WINDOW {
                let rejected = by_address.entry(address).or_default();
                rejected.is_peer_port = *endpoint == Endpoint::Peer;
                rejected.address = address.map(|address| address.to_string()).unwrap_or_default();
                rejected.count += 1;
                rejected.last_error = error;
            }
        }
        details.rejected_connections.extend(by_address.into_values());
    }
    details
}

/// An error may contain the names in a client's certificate.
pub(super) fn hide_rejected_clients(details: &mut MemberDetails) {
    for rejected in &mut details.rejected_connections {
        rejected.address.clear();
        rejected.last_error.clear();
    }
}
