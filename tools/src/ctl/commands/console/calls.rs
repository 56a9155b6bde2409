//! Makes the page's calls over gRPC, so the members need neither `--console` nor the JSON gateway.
//!
//! No header of the browser reaches a member, and each request is encoded anew from its JSON.

use std::time::{Duration, Instant};

use api::schema::Call;
use bytes::{Buf, BufMut, Bytes};
use hyper::http::uri::PathAndQuery;
use net::front::http::HttpResponse;
use prost::Message;
use serde_json::json;
use server_base::admin_api::gravenpb::DecodeRequest;
use server_base::protojson;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cli::{Exit, printable};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::renewal::is_token_error;
use crate::ctl::session::Session;

/// The first count of a prefix reads all its keys. The page waits this long.
const MIN_SPACE_TIMEOUT: Duration = Duration::from_secs(30);

/// Fails unless a member of Graven responds and accepts the credentials. Needs no quorum.
pub(super) async fn check_access(session: &Session) -> Result<(), Exit> {
    match send(session, "/gravenpb.Usage/RevisionTimes", Bytes::new()).await {
        Ok(_) => Ok(()),
        Err(failure) if failure.has_code(Code::Unimplemented) => {
            Err(Exit::error("the console needs a member of Graven: the server is etcd or a proxy"))
        }
        Err(failure) => Err(Exit::error(printable(failure.to_string()))),
    }
}

/// `gateway_path` comes from the console's list of calls, all of which only read.
pub(super) async fn make_call(session: &Session, gateway_path: &str, body: Bytes) -> HttpResponse {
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
