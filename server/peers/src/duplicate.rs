//! Two processes with one member ID, such as a member and a copy of its data directory.
//!
//! The member is the process that listens at the peer URLs in the membership. Its peers read its streams from there,
//! and so learn its [`headers::PROCESS`]. While such a stream is open, they reject the requests of any other process
//! with that ID.
//!
//! A rejection alone does not stop a process: after a crash of its machine, its predecessor's stream may seem open
//! until the read timeout. It stops once it has found the other process at its own URL.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::client::{Request, Response};
use crate::shared::TransportState;
use crate::tasks::probe;
use crate::url::Url;
use crate::{headers, lock};

/// The minimum time between two searches for the other process.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn new_process_id(member_id: u64) -> String {
    format!("{member_id:x}-{:016x}", RandomState::new().hash_one(SystemTime::now()))
}

/// Whether another process with this member's ID has sent `response`. `None` if it lacks the header.
pub(crate) fn is_from_duplicate(shared: &TransportState, response: &Response) -> Option<bool> {
    let process = response.header(headers::PROCESS)?;
    let has_same_id = process.split_once('-').is_some_and(|(member, _)| member == shared.label);
    Some(has_same_id && process != shared.process && response.cluster_id() == Some(shared.options.cluster_id))
}

/// Returns the URL of this member at which another process has its ID. Searches after each rejection by a peer.
pub(crate) async fn find(shared: Arc<TransportState>) -> Url {
    loop {
        shared.rejected_as_duplicate.notified().await;
        let urls = lock(&shared.membership).local_urls();
        for url in urls {
            let request = Request::get(probe::PATH).with_process(&shared.process);
            let response = shared.client.send_unlimited(&url, request, shared.options.read_timeout).await;
            if response.is_ok_and(|response| is_from_duplicate(&shared, &response) == Some(true)) {
                return url;
            }
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
}
