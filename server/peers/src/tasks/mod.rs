//! The background tasks of each peer.

pub(crate) mod probe;
mod reader;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use replication::Message;
use tokio::task::JoinSet;

use crate::client::Request;
use crate::codec::{StreamKind, message};
use crate::dial::Url;
use crate::error::Error;
use crate::lock;
use crate::peer::{Peer, PeerKind, Post};
use crate::shared::TransportState;
use crate::timeouts::{AdaptiveTimeout, timeout_for_bytes};

pub(crate) fn start_peer(shared: &Arc<TransportState>, id: u64, urls: Vec<Url>, kind: PeerKind) -> Arc<Peer> {
    let peer = Peer::new(id, urls, kind, &shared.label, &shared.metrics);
    let mut tasks = vec![shared.spawn(run_pipeline(shared.clone(), peer.clone()))];
    if kind == PeerKind::Member {
        tasks.push(shared.spawn(probe::run(shared.clone(), peer.clone())));
        let read = |stream| shared.spawn(reader::run(shared.clone(), peer.clone(), stream));
        tasks.extend(StreamKind::ALL.map(read));
    }
    peer.set_tasks(tasks.into_iter().flatten().collect());
    peer
}

/// A larger message may take longer than the configured timeout.
const MAX_SMALL_BYTES: usize = 4 << 10;

/// Sends one request per message, to a peer that has no open stream. `peer/pipeline_queue.rs` decides which message is
/// next, and how many are in flight.
async fn run_pipeline(shared: Arc<TransportState>, peer: Arc<Peer>) {
    let mut pipeline =
        Pipeline { shared, peer, posts: JoinSet::new(), large_timeout: AdaptiveTimeout::default() };
    loop {
        while let Some((message, post)) = pipeline.next_message() {
            pipeline.start(&message, post);
        }
        let joined = tokio::select! {
            () = pipeline.peer.pipeline_filled.notified() => continue,
            Some(joined) = pipeline.posts.join_next() => joined,
        };
        // A post is canceled only when the runtime stops.
        let Ok(ended) = joined else { return };
        pipeline.finish(ended);
    }
}

struct Pipeline {
    shared: Arc<TransportState>,
    peer: Arc<Peer>,
    /// Dropping this aborts them.
    posts: JoinSet<EndedPost>,
    large_timeout: AdaptiveTimeout,
}

struct EndedPost {
    post: Post,
    bytes: usize,
    took: Duration,
    result: Result<(), Error>,
}

impl Pipeline {
    fn next_message(&self) -> Option<(Message, Post)> {
        lock(&self.peer.pipeline).start()
    }

    fn start(&mut self, message: &Message, post: Post) {
        let mut body = BytesMut::new();
        message::encode(message, &mut body);
        let bytes = body.len();
        let mut timeout = self.shared.options.write_timeout;
        if bytes > MAX_SMALL_BYTES {
            timeout = timeout_for_bytes(self.large_timeout.get(timeout), bytes);
        }
        let (shared, peer) = (Arc::clone(&self.shared), Arc::clone(&self.peer));
        self.posts.spawn(async move {
            let began = Instant::now();
            let result = peer.at_url(|url| send(&shared, url, body.freeze(), timeout)).await;
            EndedPost { post, bytes, took: began.elapsed(), result }
        });
    }

    fn finish(&mut self, EndedPost { post, bytes, took, result }: EndedPost) {
        if bytes > MAX_SMALL_BYTES {
            match &result {
                Err(Error::Timeout) => self.large_timeout.grow(),
                Ok(()) if took < self.shared.options.write_timeout => {
                    self.large_timeout = AdaptiveTimeout::default();
                }
                _ => {}
            }
        }
        let peer = &self.peer;
        match result {
            Ok(()) => {
                lock(&peer.pipeline).finish(post);
                peer.sent_bytes.inc_by(bytes as u64);
            }
            Err(error) => {
                tracing::debug!(remote_peer_id = peer.label, %error, "failed to post Raft message");
                let stale = lock(&peer.pipeline).fail(post);
                peer.sent_failures.inc_by(1 + stale as u64);
                self.shared.unreachable(peer.id);
            }
        }
    }
}

async fn send(shared: &TransportState, url: Url, body: Bytes, timeout: Duration) -> Result<(), Error> {
    let request = Request::post("/raft").header("Content-Type", "application/protobuf").body(body);
    let request = shared.with_identity(shared.with_stored_form(request));
    let response = shared.client.send_unlimited(&url, request, timeout).await?;
    if response.status == 204 { Ok(()) } else { Err(shared.error_from(&response)) }
}
