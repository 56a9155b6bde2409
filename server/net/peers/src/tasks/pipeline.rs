//! Sends one request per message, to a peer that has no open stream.

use std::sync::Arc;

use bytes::BytesMut;
use replication::Message;
use tokio::sync::mpsc;

use crate::client::Request;
use crate::codec::message;
use crate::error::Error;
use crate::peer::Peer;
use crate::shared::Shared;
use crate::url::Url;

pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, mut queued: mpsc::Receiver<Message>) {
    while let Some(message) = queued.recv().await {
        match peer.at_url(|url| post(&shared, url, message)).await {
            Ok(bytes) => peer.sent_bytes.inc_by(bytes),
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

async fn post(shared: &Shared, url: Url, message: Message) -> Result<u64, Error> {
    let mut body = BytesMut::new();
    message::encode(&message, &mut body);
    let bytes = body.len() as u64;
    let request = Request::post("/raft").header("Content-Type", "application/protobuf").body(body);
    let request = request.with_identity(&shared.options).with_process(&shared.process);
    let response = shared.client.send_unlimited(&url, request, shared.options.write_timeout).await?;
    if response.status == 204 { Ok(bytes) } else { Err(shared.error_from(&response)) }
}
