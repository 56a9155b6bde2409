//! Serves pages for a process that is not a member: one request on each connection, whose body is not read.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use net::front::http::{HttpResponse, OwnNames};
use net::front::loops::{Acceptor, Listener};
use net::front::{IncomingConnection, NetStream};
use tokio::task::{AbortHandle, JoinSet};

use super::routes::without_body;
use super::{HEADER_TIMEOUT, http1, to_http};
use crate::client::Client;

/// For each listener. Further connections are closed.
const MAX_CONNECTIONS: usize = 128;

/// Limits a request's headers.
const BUFFER_BYTES: usize = 16 << 10;

/// The response for a method and a path.
type Pages = Arc<dyn Fn(&str, &str) -> HttpResponse + Send + Sync>;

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
        if connections.len() < MAX_CONNECTIONS {
            connections.spawn(serve(accepted, Arc::clone(&pages)));
        }
    }
}

async fn serve(accepted: IncomingConnection, pages: Pages) {
    let Some(wire) = accepted.handshake(HEADER_TIMEOUT).await else { return };
    let secure = matches!(wire, NetStream::Tls(_));
    let respond = service_fn(|request: http::Request<Incoming>| {
        let request = without_body(&request.into_parts().0, secure);
        std::future::ready(to_http(match OwnNames::default().check_if_browser(&request) {
            Ok(()) => pages(&request.method, &request.path),
            Err(page) => page.response(),
        }))
    });
    let mut settings = http1(BUFFER_BYTES);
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
