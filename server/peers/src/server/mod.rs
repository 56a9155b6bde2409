//! Accepts and serves connections on the peer listeners.

pub(crate) mod pages;
mod routes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use net::front::http::HttpResponse;
use net::front::loops::{Acceptor, Listener};
use net::front::tls::PeerCertificate;
use net::front::{IncomingConnection, NetStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use self::routes::{Caller, Outcome, Stream};
use crate::codec::StreamKind;
use crate::handlers::{HttpHandler, Raft};
use crate::rejection::Rejection;
use crate::shared::TransportState;
use crate::stream_writer::{MAX_UNSENT_BYTES, StreamWriter};
use crate::{headers, snapshot};

/// The time limit for a request's headers, as on the client listeners.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits a request's headers, and the bytes per read.
const BUFFER_BYTES: usize = 128 << 10;

/// The bodies being read may total this many maximum-size messages.
const MAX_CONCURRENT_MESSAGES: usize = 2;

pub(crate) struct Server {
    pub(crate) shared: Arc<TransportState>,
    pub(crate) raft: Arc<dyn Raft>,
    pub(crate) handler: Arc<dyn HttpHandler>,
    /// In KiB.
    pub(crate) message_budget: Semaphore,
    pub(crate) current_reception: snapshot::CurrentReception,
    connections: Arc<Semaphore>,
}

impl Server {
    pub(crate) fn new(
        shared: Arc<TransportState>,
        raft: Arc<dyn Raft>,
        handler: Arc<dyn HttpHandler>,
    ) -> Server {
        let options = &shared.options;
        Server {
            message_budget: Semaphore::new(MAX_CONCURRENT_MESSAGES * (options.max_message_bytes() >> 10)),
            current_reception: snapshot::CurrentReception::default(),
            connections: Arc::new(Semaphore::new(options.max_connections.min(Semaphore::MAX_PERMITS))),
            shared,
            raft,
            handler,
        }
    }

    pub(crate) async fn accept(self: Arc<Self>, listener: Listener) {
        let Some(acceptor) = Acceptor::open(listener) else { return };
        loop {
            let accepted = acceptor.next().await;
            match Arc::clone(&self.connections).try_acquire_owned() {
                Ok(permit) => _ = self.shared.spawn(Arc::clone(&self).serve(accepted, permit)),
                Err(_) => self.shared.record_rejection(0, &Rejection::TooManyConnections),
            }
        }
    }

    /// The last quarter of the connections is reserved for raft: etcd opens one per forwarded lease renewal.
    pub(crate) fn is_low_on_connections(&self) -> bool {
        self.connections.available_permits()
            < self.shared.options.max_connections.min(Semaphore::MAX_PERMITS) / 4
    }

    async fn serve(self: Arc<Self>, accepted: IncomingConnection, _permit: OwnedSemaphorePermit) {
        let options = &self.shared.options;
        let Some(wire) = accepted.handshake(HEADER_TIMEOUT).await else { return };
        // Allocate no buffers for a silent client.
        if timeout(HEADER_TIMEOUT, wire.readable()).await.is_err()
            || wire.set_user_timeout(options.write_timeout).is_err()
        {
            return;
        }
        if let Some((wire, Stream { peer, kind, compression, accepts_blocks })) =
            Box::pin(Arc::clone(&self).serve_requests(wire)).await
        {
            let max_unsent_bytes = match kind {
                StreamKind::Appends => options.max_unsent_entry_bytes.clamp(64 << 10, MAX_UNSENT_BYTES),
                // Raft does not resend forwarded proposals.
                StreamKind::Messages => MAX_UNSENT_BYTES,
            };
            let write_timeout = peer.write_timeout_of_new_stream(kind, options.write_timeout);
            if wire.set_user_timeout(write_timeout).is_err() {
                return;
            }
            let blocks = options.compression.clone().filter(|_| accepts_blocks);
            let mut writer = StreamWriter::new(
                wire,
                kind,
                blocks,
                max_unsent_bytes,
                options,
                &self.shared.process,
                peer.sent_bytes.clone(),
            );
            writer.compression = compression;
            peer.serve(kind, writer, write_timeout).await;
            self.shared.unreachable(peer.id);
        }
    }

    /// Adds the headers that identify this process and its cluster.
    fn with_process(&self, mut response: HttpResponse) -> HttpResponse {
        response.headers.retain(|(name, _)| *name != headers::CLUSTER);
        response.headers.push((headers::CLUSTER, headers::hex(self.shared.options.cluster_id)));
        response.headers.push((headers::PROCESS, self.shared.process.clone()));
        response
    }

    /// Serves requests until the connection closes or an accepted stream takes it over.
    async fn serve_requests(self: Arc<Self>, wire: NetStream) -> Option<(NetStream, Stream)> {
        let caller = Arc::new(Caller {
            secure: matches!(wire, NetStream::Tls(_)),
            certificate: PeerCertificate::from_stream(&wire),
        });
        let (grant, mut granted) = mpsc::channel(1);
        let service = service_fn(move |request: http::Request<Incoming>| {
            let (server, caller, grant) = (Arc::clone(&self), Arc::clone(&caller), grant.clone());
            Box::pin(async move {
                let names_process = request.headers().contains_key(headers::PROCESS);
                match server.route(&caller, request).await {
                    Outcome::Response(response) if names_process => to_http(server.with_process(response)),
                    Outcome::Response(response) => to_http(response),
                    Outcome::Stream(stream) => {
                        let _ = grant.try_send(stream);
                        std::future::pending().await
                    }
                }
            })
        });
        let mut connection = http1(BUFFER_BYTES).serve_connection(TokioIo::new(wire), service);
        let stream = tokio::select! {
            _ = &mut connection => return None,
            stream = granted.recv() => stream?,
        };
        Some((connection.into_parts().io.into_inner(), stream))
    }
}

/// The settings of a connection. `buffer_bytes` also limits a request's headers.
fn http1(buffer_bytes: usize) -> Builder {
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.max_buf_size(buffer_bytes).title_case_headers(true);
    builder
}

fn to_http(response: HttpResponse) -> http::Result<Response<Full<Bytes>>> {
    let mut head = Response::builder().status(response.status);
    if !response.content_type.is_empty() && !response.body.is_empty() {
        head = head.header("Content-Type", &*response.content_type);
    }
    let head = response.headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
    head.body(Full::new(response.body))
}
