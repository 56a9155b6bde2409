//! A small HTTP server for a process that is not a member yet. It reads no request bodies and knows nothing of raft.

use std::sync::Arc;

use front::IncomingConnection;
use front::http::HttpResponse;
use front::loops::{Acceptor, Listener};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::{AbortHandle, JoinSet};

use crate::client::Client;
use crate::server::{HEADER_TIMEOUT, to_http};

/// For each listener. Further connections are closed.
const MAX_CONNECTIONS: usize = 128;

/// Limits a request's headers.
const BUFFER_BYTES: usize = 16 << 10;

type Pages = Arc<dyn Fn(&str) -> HttpResponse + Send + Sync>;

/// Serves listeners until it is dropped.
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
        let pages: Pages = Arc::new(pages);
        let start = |listener| client.spawn(accept(listener, Arc::clone(&pages))).abort_handle();
        PageServer(listeners.into_iter().map(start).collect())
    }
}

impl Drop for PageServer {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

async fn accept(listener: Listener, pages: Pages) {
    let Some(acceptor) = Acceptor::open(listener) else { return };
    let mut connections = JoinSet::new();
    loop {
        let accepted = acceptor.next().await;
        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_CONNECTIONS {
            connections.spawn(serve(accepted, Arc::clone(&pages)));
        }
    }
}

async fn serve(accepted: IncomingConnection, pages: Pages) {
    let Some(wire) = accepted.handshake(HEADER_TIMEOUT).await else { return };
    let respond = |request: http::Request<Incoming>| std::future::ready(to_http(pages(request.uri().path())));
    let connection = Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(wire), service_fn(respond));
    // A failed connection concerns only its caller.
    let _ = connection.await;
}
