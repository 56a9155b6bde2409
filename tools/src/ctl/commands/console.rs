//! The `console` command: serves the console's page on loopback, and makes its calls with the command's credentials.
//!
//! ```text
//!   browser --HTTP--> http: the token, then Host, Origin and the list of calls --> calls --gRPC--> a member
//! ```

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use api::schema::Call;
use bytes::{Buf, BufMut, Bytes};
use features::console::{Site, security_headers};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::http::uri::PathAndQuery;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::front::http::{HttpRequest, HttpResponse};
use prost::Message;
use serde_json::json;
use server_base::admin_api::gravenpb::DecodeRequest;
use server_base::protojson;
use subtle::ConstantTimeEq;
use tokio::net::TcpListener;
use tokio::task::LocalSet;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::du::number;
use super::mutex::StopSignals;
use crate::cli::{Arguments, Command, Exit, Flag, Invocation, Kind, printable, write_err, write_out};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::renewal::is_token_error;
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

// Makes the page's calls over gRPC, so the members need neither `--console` nor the JSON gateway.
//
// No header of the browser reaches a member, and each request is encoded anew from its JSON.

/// The first count of a prefix reads all its keys. The page waits this long.
const MIN_SPACE_TIMEOUT: Duration = Duration::from_secs(30);

/// Fails unless a member of Graven responds and accepts the credentials. Needs no quorum.
async fn check_access(session: &Session) -> Result<(), Exit> {
    match send(session, "/gravenpb.Usage/RevisionTimes", Bytes::new()).await {
        Ok(_) => Ok(()),
        Err(failure) if failure.has_code(Code::Unimplemented) => {
            Err(Exit::error("the console needs a member of Graven: the server is etcd or a proxy"))
        }
        Err(failure) => Err(Exit::error(printable(failure.to_string()))),
    }
}

/// `gateway_path` comes from the console's list of calls, all of which only read.
async fn make_call(session: &Session, gateway_path: &str, body: Bytes) -> HttpResponse {
    let Some(call) = find(gateway_path) else {
        return HttpResponse::not_found();
    };
    let (code, message) = match exchange(session, call, body).await {
        Ok(json) => return HttpResponse::json(json),
        Err(CallError::TimedOut) => (Code::DeadlineExceeded, "the member does not respond".to_owned()),
        // The member's own text would make the page ask for a login.
        Err(CallError::Status(status)) if is_token_error(status.message()) => {
            (Code::Unauthenticated, "the cluster rejects the credentials of gravenctl console".to_owned())
        }
        Err(CallError::Status(status)) => (status.code(), status.message().to_owned()),
    };
    let status = match code {
        Code::InvalidArgument | Code::OutOfRange => 400,
        Code::PermissionDenied | Code::Unauthenticated => 403,
        _ => 502,
    };
    // The page shows it in place of its login.
    let remedy = (code == Code::PermissionDenied).then_some("Restart gravenctl console with another --user.");
    let body = json!({"code": code as i32, "message": message, "remedy": remedy});
    HttpResponse { status, ..HttpResponse::json(body.to_string()) }
}

/// Of etcd's methods, only Range. A login would give the browser a token that can write.
fn find(gateway_path: &str) -> Option<&'static Call> {
    if gateway_path == "/v3/kv/range" {
        return api::schema::CALLS.iter().find(|call| call.path == "/etcdserverpb.KV/Range");
    }
    let path = format!("/gravenpb.{}", gateway_path.strip_prefix("/v3/graven/")?);
    server_base::admin_api::calls().iter().find(|call| call.path.eq_ignore_ascii_case(&path))
}

async fn exchange(session: &Session, call: &Call, body: Bytes) -> Result<String, CallError> {
    let value =
        protojson::Values::default().next(&mut body.into(), true).map_err(Status::invalid_argument)?;
    let request =
        protojson::read(value.as_deref().unwrap_or(b"{}"), call.request).map_err(Status::invalid_argument)?;
    // Decoding here costs the member nothing.
    let response: Bytes = if call.path == "/gravenpb.Kubernetes/Decode" {
        let request = DecodeRequest::decode(&request[..])
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        features::console::decode(&request).encode_to_vec().into()
    } else {
        send(session, call.path, request.into()).await?
    };
    let mut json = String::new();
    protojson::write(&response, call.response, &mut json)
        .ok_or_else(|| Status::internal("the member's response is malformed"))?;
    Ok(json)
}

async fn send(session: &Session, path: &'static str, request: Bytes) -> Result<Bytes, CallError> {
    let client = &session.client;
    let deadline = match path {
        "/gravenpb.Usage/Space" => session.deadline().max(Some(Instant::now() + MIN_SPACE_TIMEOUT)),
        _ => session.deadline(),
    };
    let attempt = async |channel: Channel| {
        let mut grpc: tonic::client::Grpc<Channel> = client.service(channel);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        grpc.unary(client.request(request.clone(), deadline), PathAndQuery::from_static(path), BytesCodec)
            .await
    };
    client.call(Retry::Yes, deadline, attempt).await
}

/// Passes encoded messages through tonic.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }
}
