//! The HTTP server of `gravenctl console`.
//!
//! The token is the first segment of every path. It is not a cookie, because a browser would send that to every port of
//! this machine. The page uses only relative URLs, so it does not know about the token.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use features::console::{Site, security_headers};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::front::http::{HttpRequest, HttpResponse};
use subtle::ConstantTimeEq;
use tokio::net::TcpListener;

use super::super::super::session::Session;
use super::calls;

/// The largest request has one value to decode, in base64.
const MAX_BODY_BYTES: usize = 16 << 20;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(super) struct Server {
    session: Rc<Session>,
    site: Site,
    token: String,
}

impl Server {
    pub(super) fn new(session: Rc<Session>) -> Server {
        // This generator is cryptographically secure, and seeded by the system.
        Server { session, site: Site::on_loopback(), token: format!("{:032x}", rand::random::<u128>()) }
    }

    pub(super) fn url(&self, address: SocketAddr) -> String {
        format!("http://{address}/{}/console/", self.token)
    }

    pub(super) async fn serve(self: Rc<Self>, listener: TcpListener) {
        loop {
            // The process may be out of file descriptors until idle connections time out.
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let server = self.clone();
            tokio::task::spawn_local(async move {
                let service = service_fn(|request| async { to_hyper(server.respond(request).await) });
                // An error concerns only this connection. The timer enables hyper's timeout for request heads.
                _ = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> HttpResponse {
        let secured = |response| HttpResponse { headers: security_headers(), ..response };
        let Some(path) = self.after_token(request.uri().path()) else {
            return secured(HttpResponse::text(
                403,
                "Open the whole address that gravenctl console has printed.\n",
            ));
        };
        if !self.site.owns(path) {
            return secured(HttpResponse::not_found());
        }
        let headers = request.headers().iter();
        let head = HttpRequest {
            method: request.method().to_string(),
            path: path.to_owned(),
            headers: headers
                .map(|(name, value)| (name.to_string(), value.as_bytes().to_vec().into()))
                .collect(),
            ..HttpRequest::default()
        };
        let Some(gateway_path) = self.site.gateway_path(&head) else {
            return self.site.respond(&head);
        };
        secured(match Limited::new(request.into_body(), MAX_BODY_BYTES).collect().await {
            Ok(body) => calls::respond(&self.session, gateway_path, body.to_bytes()).await,
            Err(error) => HttpResponse::text(400, format!("The request cannot be read: {error}.\n")),
        })
    }

    fn after_token<'p>(&self, path: &'p str) -> Option<&'p str> {
        let (token, rest) = path.strip_prefix('/')?.split_at_checked(self.token.len())?;
        bool::from(token.as_bytes().ct_eq(self.token.as_bytes())).then_some(rest)
    }
}

fn to_hyper(response: HttpResponse) -> hyper::http::Result<Response<Full<Bytes>>> {
    let head = Response::builder().status(response.status).header("Content-Type", &*response.content_type);
    let head = response.headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
    head.body(Full::new(response.body))
}
