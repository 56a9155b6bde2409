//! Two processes with one member ID, such as a member and a copy of its data directory.
//!
//! The member is the process that listens at the peer URLs in the membership. Its peers read its streams from there,
//! and so learn its `headers::PROCESS`. While such a stream is open, they reject the requests of any other process
//! with that ID.
//!
//! A rejection alone does not stop a process: after a crash of its machine, its predecessor's stream may seem open
//! until the read timeout. It stops once it has found the other process at its own URL.

use std::time::Duration;

use super::Peers;
use crate::client::Request;
use crate::dial::Url;
use crate::lock;
use crate::tasks::probe;

/// The minimum time between two searches for the other process.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the URL of this member at which another process has its ID. Searches after each rejection by a peer.
pub(super) async fn find_duplicate(peers: Peers) -> Url {
    let shared = &peers.0;
    loop {
        shared.rejected_as_duplicate.notified().await;
        let urls = lock(&shared.membership).local_urls();
        for url in urls {
            let request = peers.with_process(Request::get(probe::PATH));
            let response = shared.client.send_unlimited(&url, request, shared.options.read_timeout).await;
            if response.is_ok_and(|response| peers.is_from_duplicate(&response) == Some(true)) {
                return url;
            }
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
}
