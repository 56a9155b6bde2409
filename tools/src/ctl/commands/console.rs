//! The `console` command: serves the console's page on loopback, and makes its calls with the command's credentials.
//!
//! ```text
//!   browser --HTTP--> http: the token, then Host, Origin and the list of calls --> calls --gRPC--> a member
//! ```

mod calls;

use std::net::Ipv4Addr;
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
use tokio::task::LocalSet;

use self::calls::{check_access, make_call};
use super::du::number;
use super::mutex::StopSignals;
use crate::cli::{Arguments, Command, Exit, Flag, Invocation, Kind, write_err, write_out};
use crate::ctl::session::Session;

pub(super) static CONSOLE: Command = Command {
    usage: "console",
    short: "Serves the read-only web console on this machine",
    long: "Serves the read-only web console on 127.0.0.1 until it is interrupted, and prints its address.

The page reads with the credentials of this command, so the browser needs none, and the members do not need --console.
The address contains a random token. Anyone on this machine who has it can read what these credentials may read.
",
    examples: "  {ctl} console\n  {ctl} console --port 8379 --cacert ca.crt --cert client.crt --key client.key",
    flags: &[Flag::new("port", Kind::Uint(0), "the port on 127.0.0.1; by default a free one")],
    arguments: Arguments::Rejected,
    ..Command::running(run)
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let port = number(&invocation.flags, "port", 0..=u16::MAX.into())? as u16;
    let session = Rc::new(Session::open(&mut invocation)?);
    session.run(LocalSet::new().run_until(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener =
            listener.map_err(|error| Exit::error(format!("cannot listen on 127.0.0.1:{port}: {error}")))?;
        check_access(&session).await?;
        let mut signals = StopSignals::listen()?;
        // This generator is cryptographically secure, and seeded by the system.
        let token = format!("{:032x}", rand::random::<u128>());
        let server = Server { session: session.clone(), site: Site::on_loopback(), token };
        let address = listener.local_addr().map_err(Exit::error)?;
        write_out(format!("http://{address}/{}/console/\n", server.token));
        write_err("Open this address in a browser, and keep it private. Press Ctrl-C to stop.\n");
        tokio::task::spawn_local(Rc::new(server).serve(listener));
        signals.next().await;
        Ok(())
    }))
}

/// The largest request has one value to decode, in base64.
const MAX_BODY_BYTES: usize = 16 << 20;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The HTTP server of `gravenctl console`.
///
/// The token is the first segment of every path. It is not a cookie, because a browser would send that to every port of
/// this machine. The page uses only relative URLs, so it does not know about the token.
struct Server {
    session: Rc<Session>,
    site: Site,
    token: String,
}

impl Server {
    async fn serve(self: Rc<Self>, listener: TcpListener) {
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
            Ok(body) => make_call(&self.session, gateway_path, body.to_bytes()).await,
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
