//! One request a message, for a peer that has no stream open.

use std::sync::Arc;

use bytes::BytesMut;
use replication::Message;
use tokio::sync::mpsc;

use crate::codec::message;
use crate::peer::Peer;
use crate::transport::Shared;
use crate::url::Url;
use crate::{Error, Request, headers};

/// So many wait for one peer, as in etcd.
pub(crate) const MESSAGES_MAX: usize = 64;

pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, mut queued: mpsc::Receiver<Message>) {
    while let Some(message) = queued.recv().await {
        match peer.at_url(|url| post(&shared, url, message)).await {
            Ok(bytes) => peer.sent_bytes.inc_by(bytes),
            Err(error) => {
                tracing::debug!(remote_peer_id = peer.label, %error, "failed to post Raft message");
                // What has waited behind it is stale, and would only delay what raft sends next.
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
    let request = headers::introduce(request, &shared.options);
    let answer = shared.client.at_once(&url, request, shared.options.write_timeout).await?;
    if answer.status == 204 { Ok(bytes) } else { Err(shared.refused(&answer)) }
}
