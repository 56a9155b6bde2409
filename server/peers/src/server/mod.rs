//! The connections of the peer listeners.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use front::http::HttpAnswer;
use front::loops::{Door, Listener};
use front::tls::Shown;
use front::{Arrival, Wire};
use http::Response;
use http_body_util::Full;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use crate::outlet::Outlet;
use crate::refusals::Refusal;
use crate::routes::{Caller, Outcome, Stream};
use crate::transport::Shared;
use crate::{Pages, Raft};

/// A connection must say what it wants within this time, as on the listeners for clients.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Bounds the head of a request, and what is read at a time.
const BUFFER_BYTES: usize = 128 << 10;

/// Bodies that are read at once may have as much as so many of the largest messages.
const MESSAGES_AT_ONCE: usize = 2;

pub(crate) struct Server {
    pub(crate) shared: Arc<Shared>,
    pub(crate) raft: Arc<dyn Raft>,
    pub(crate) pages: Arc<dyn Pages>,
    /// In KiB.
    pub(crate) room_for_messages: Semaphore,
    pub(crate) room_for_snapshot: Arc<Semaphore>,
    connections: Arc<Semaphore>,
}

impl Server {
    pub(crate) fn new(shared: Arc<Shared>, raft: Arc<dyn Raft>, pages: Arc<dyn Pages>) -> Server {
        let options = &shared.options;
        Server {
            room_for_messages: Semaphore::new(MESSAGES_AT_ONCE * (options.message_bytes_max() >> 10)),
            room_for_snapshot: Arc::new(Semaphore::new(1)),
            connections: Arc::new(Semaphore::new(options.max_connections.min(Semaphore::MAX_PERMITS))),
            shared,
            raft,
            pages,
        }
    }

    pub(crate) async fn accept(self: Arc<Self>, listener: Listener) {
        let Some(door) = Door::open(listener) else { return };
        loop {
            let arrival = door.next().await;
            match Arc::clone(&self.connections).try_acquire_owned() {
                Ok(place) => _ = self.shared.spawn(Arc::clone(&self).serve(arrival, place)),
                Err(_) => self.shared.refuse(0, &Refusal::Crowded),
            }
        }
    }

    /// The last quarter of the connections is for raft: an etcd follower opens one for each renewal that it passes on.
    pub(crate) fn is_crowded(&self) -> bool {
        self.connections.available_permits()
            < self.shared.options.max_connections.min(Semaphore::MAX_PERMITS) / 4
    }

    async fn serve(self: Arc<Self>, arrival: Arrival, _place: OwnedSemaphorePermit) {
        let options = &self.shared.options;
        let Some(wire) = arrival.admit(HEAD_TIMEOUT).await else { return };
        // Who says nothing gets no buffers.
        if timeout(HEAD_TIMEOUT, wire.readable()).await.is_err()
            || wire.give_up_after(options.write_timeout).is_err()
        {
            return;
        }
        if let Some((wire, Stream { peer, kind, offer })) = Box::pin(Arc::clone(&self).answer(wire)).await {
            peer.serve(&self.shared, kind, Outlet::new(wire, kind, offer, options)).await;
        }
    }

    /// Answers requests until the connection ends, or until one is granted a stream, which takes the connection over.
    async fn answer(self: Arc<Self>, wire: Wire) -> Option<(Wire, Stream)> {
        let caller = Arc::new(Caller { secure: matches!(wire, Wire::Tls(_)), shown: Shown::on(&wire) });
        let (grant, mut granted) = mpsc::channel(1);
        let service = service_fn(move |request| {
            let (server, caller, grant) = (Arc::clone(&self), Arc::clone(&caller), grant.clone());
            Box::pin(async move {
                match server.route(&caller, request).await {
                    Outcome::Answer(answer) => response(answer),
                    Outcome::Stream(stream) => {
                        let _ = grant.try_send(stream);
                        std::future::pending().await
                    }
                }
            })
        });
        let mut connection = Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(BUFFER_BYTES)
            .title_case_headers(true)
            .serve_connection(TokioIo::new(wire), service);
        let stream = tokio::select! {
            _ = &mut connection => return None,
            stream = granted.recv() => stream?,
        };
        Some((connection.into_parts().io.into_inner(), stream))
    }
}

fn response(answer: HttpAnswer) -> http::Result<Response<Full<Bytes>>> {
    let mut head = Response::builder().status(answer.status);
    if !answer.content_type.is_empty() && !answer.body.is_empty() {
        head = head.header("Content-Type", &*answer.content_type);
    }
    answer
        .headers
        .into_iter()
        .fold(head, |head, (name, value)| head.header(name, value))
        .body(Full::new(answer.body))
}
