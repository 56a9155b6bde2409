//! Sends one request per message, to a peer that has no open stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use replication::Message;
use tokio::sync::mpsc;

use crate::client::Request;
use crate::codec::message;
use crate::error::Error;
use crate::peer::Peer;
use crate::shared::TransportState;
use crate::timeouts::{self, AdaptiveTimeout};
use crate::url::Url;

/// A larger message may take longer than the configured timeout. The messages behind it wait meanwhile.
const MAX_SMALL_BYTES: usize = 4 << 10;

pub(crate) async fn run(shared: Arc<TransportState>, peer: Arc<Peer>, mut queued: mpsc::Receiver<Message>) {
    let (configured, mut for_large) = (shared.options.write_timeout, AdaptiveTimeout::default());
    while let Some(message) = queued.recv().await {
        let (mut body, began) = (BytesMut::new(), Instant::now());
        message::encode(&message, &mut body);
        drop(message);
        let (bytes, is_large) = (body.len(), body.len() > MAX_SMALL_BYTES);
        let timeout =
            if is_large { timeouts::for_bytes(for_large.get(configured), bytes) } else { configured };
        let posted = peer.at_url(|url| post(&shared, url, body.freeze(), timeout)).await;
        match &posted {
            Err(Error::Timeout) if is_large => for_large.grow(),
            Ok(()) if is_large && began.elapsed() < configured => for_large = AdaptiveTimeout::default(),
            _ => {}
        }
        match posted {
            Ok(()) => peer.sent_bytes.inc_by(bytes as u64),
            Err(error) => {
                tracing::debug!(remote_peer_id = peer.label, %error, "failed to post Raft message");
                // The queued messages are stale, and would only delay raft's next ones.
                let stale = std::iter::from_fn(|| queued.try_recv().ok()).count();
                peer.sent_failures.inc_by(1 + stale as u64);
                shared.unreachable(peer.id);
            }
        }
    }
}

async fn post(shared: &TransportState, url: Url, body: Bytes, timeout: Duration) -> Result<(), Error> {
    let request = Request::post("/raft").header("Content-Type", "application/protobuf").body(body);
    let request =
        shared.with_stored_form(request).with_identity(&shared.options).with_process(&shared.process);
    let response = shared.client.send_unlimited(&url, request, timeout).await?;
    if response.status == 204 { Ok(()) } else { Err(shared.error_from(&response)) }
}
