//! Accepts and serves connections on the peer listeners.

mod authorization;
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
use net::front::http::{HttpResponse, OwnNames};
use net::front::loops::{Acceptor, Listener};
use net::front::tls::PeerCertificate;
use net::front::{IncomingConnection, NetStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use self::routes::{Caller, Outcome, Stream, without_body};
use crate::client::Client;
use crate::codec::StreamKind;
use crate::rejection::Rejection;
use crate::shared::TransportState;
use crate::stream_writer::{MAX_UNSENT_BYTES, StreamWriter};
use crate::{HttpHandler, Raft, headers, snapshot};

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
                Err(_) => self.shared.record_rejection(0, &Rejection::TooManyConnections, None),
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

/// For each listener. Further connections are closed.
const MAX_PAGE_CONNECTIONS: usize = 128;

/// Limits a request's headers.
const PAGE_BUFFER_BYTES: usize = 16 << 10;

/// The response for a method and a path.
type Pages = Arc<dyn Fn(&str, &str) -> HttpResponse + Send + Sync>;

/// Serves pages until it is dropped, for a process that is not a member: one request on each connection, whose body is
/// not read.
#[derive(Debug)]
pub struct PageServer(Vec<AbortHandle>);

impl PageServer {
    /// Responds to each request with what `pages` returns for its path. `pages` runs on the thread of `client`, and
    /// must not block.
    pub fn start(
        client: &Client,
        listeners: Vec<Listener>,
        pages: impl Fn(&str) -> HttpResponse + Send + Sync + 'static,
    ) -> PageServer {
        let pages: Pages = Arc::new(move |_, path| pages(path));
        let start = |listener| client.spawn(serve_pages(listener, Arc::clone(&pages))).abort_handle();
        PageServer(listeners.into_iter().map(start).collect())
    }
}

impl Drop for PageServer {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

/// Serves one listener on the current runtime, until the future is dropped. `pages` must not block.
pub async fn serve_pages(listener: Listener, pages: Pages) {
    let Some(acceptor) = Acceptor::open(listener) else { return };
    let mut connections = JoinSet::new();
    loop {
        let accepted = acceptor.next().await;
        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_PAGE_CONNECTIONS {
            connections.spawn(serve_page(accepted, Arc::clone(&pages)));
        }
    }
}

async fn serve_page(accepted: IncomingConnection, pages: Pages) {
    let Some(wire) = accepted.handshake(HEADER_TIMEOUT).await else { return };
    let secure = matches!(wire, NetStream::Tls(_));
    let respond = service_fn(|request: http::Request<Incoming>| {
        let request = without_body(&request.into_parts().0, secure);
        std::future::ready(to_http(match OwnNames::default().check_if_browser(&request) {
            Ok(()) => pages(&request.method, &request.path),
            Err(page) => page.response(),
        }))
    });
    let mut settings = http1(PAGE_BUFFER_BYTES);
    // `nc` may close its sending side after the request.
    settings.keep_alive(false).half_close(true);
    // A failed connection concerns only its caller.
    let _ = settings.serve_connection(TokioIo::new(wire), respond).await;
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};

    use net::front::loops::{Protocols, Security};

    use super::*;

    #[test]
    fn responds_once_without_a_host_header_and_without_waiting_for_a_body() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listener = Listener { socket: socket.into(), serves: Protocols::HTTP, security: Security::Plain };
        let client = Client::start(crate::DialOptions::default()).unwrap();
        let echo: Pages = Arc::new(|method, path| HttpResponse::text(200, format!("{method} {path}")));
        client.spawn(serve_pages(listener, echo));
        for (request, status, body) in [
            ("GET /a?b HTTP/1.1\r\n\r\nGET /c HTTP/1.1\r\n\r\n", "200", "GET /a"),
            ("GET /a HTTP/1.0\n\n", "200", "GET /a"),
            ("HEAD /a HTTP/1.1\r\n\r\n", "200", ""),
            ("POST /a HTTP/1.1\r\nContent-Length: 9999999999\r\n\r\n", "200", "POST /a"),
            ("nonsense\n\n", "400", ""),
        ] {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            let (head, rest) = response.split_once("\r\n\r\n").expect(request);
            assert_eq!((head.split(' ').nth(1), rest), (Some(status), body), "{request}");
        }
    }
}
