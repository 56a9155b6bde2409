//! Plain HTTP requests over HTTP/2: the client port serves the same endpoints as over HTTP/1.1.

use std::rc::Rc;
use std::time::{Instant, SystemTime};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use tokio::time::timeout_at;

use super::connection::Connection;
use super::gateway::Http2Gateway;
use super::payload::{Payload, SendAccount};
use super::request::is_grpc;
use crate::call::{EventLoop, GatewayCall, HttpContext, HttpRequest, HttpResponse, Method, http_date};
use crate::net::Origin;

/// Whether a request is plain HTTP and not a gRPC call.
pub(super) fn is_plain_http(parts: &Parts) -> bool {
    let claims_grpc = parts.headers.get(CONTENT_TYPE).is_some_and(|value| is_grpc(value.as_bytes()));
    !claims_grpc && Method::find(parts.uri.path().as_bytes()).is_none()
}

impl Connection {
    /// Serves the request in a separate task. Such requests are rare, so the cost does not matter.
    pub(super) fn open_plain_http(&mut self, parts: Parts, body: RecvStream, respond: SendResponse<Payload>) {
        let (event_loop, origin) = (self.event_loop.clone(), self.origin.clone());
        let plain = PlainRequest { event_loop, account: self.account.clone(), respond };
        let request = request(&parts, &self.origin);
        self.policy.response_sent();
        tokio::task::spawn_local(async move {
            if let Err(error) = plain.serve(origin, request, body).await {
                tracing::debug!(%error, "HTTP/2 request ended");
            }
        });
    }
}

struct PlainRequest {
    event_loop: Rc<EventLoop>,
    account: Rc<SendAccount>,
    respond: SendResponse<Payload>,
}

impl PlainRequest {
    async fn serve(
        mut self,
        origin: Origin,
        mut request: HttpRequest,
        mut body: RecvStream,
    ) -> Result<(), h2::Error> {
        let context = HttpContext::new(self.event_loop.clone(), origin);
        if let Some(rpc) = self.event_loop.services.rpc(&request) {
            let call = GatewayCall::open(&context, rpc, &request);
            return Http2Gateway::new(call, body, self.respond, self.account).run().await;
        }
        let options = self.event_loop.options.clone();
        let deadline = Instant::now() + options.head_timeout;
        let mut collected = BytesMut::new();
        while let Ok(Some(chunk)) = timeout_at(deadline.into(), body.data()).await {
            let chunk = chunk?;
            if collected.len() + chunk.len() > options.max_http_body {
                return self.send(HttpResponse::text(413, "413 Request Entity Too Large"), false);
            }
            collected.extend_from_slice(&chunk);
            body.flow_control().release_capacity(chunk.len())?;
        }
        if !body.is_end_stream() {
            return self.send(HttpResponse::text(408, "408 Request Timeout"), false);
        }
        request.body = collected.freeze();
        let head_only = request.method == "HEAD";
        let response = context.handle(request).await;
        self.send(response, head_only)
    }

    fn send(&mut self, response: HttpResponse, head_only: bool) -> Result<(), h2::Error> {
        let empty = head_only || response.body.is_empty();
        let mut stream =
            self.respond.send_response(response_head(&response, Some(response.body.len())), empty)?;
        if !empty {
            stream.send_data(Payload::plain(response.body, &self.account), true)?;
        }
        Ok(())
    }
}

/// Builds the response head. `length` is `None` for a streamed body.
pub(super) fn response_head(response: &HttpResponse, length: Option<usize>) -> Response<()> {
    let mut response_head = Response::new(());
    *response_head.status_mut() =
        StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response_head.headers_mut();
    for (name, value) in &response.headers {
        if let (Ok(name), Ok(value)) = (name.parse::<http::HeaderName>(), HeaderValue::from_str(value)) {
            headers.insert(name, value);
        }
    }
    if !response.content_type.is_empty()
        && let Ok(value) = HeaderValue::from_str(&response.content_type)
    {
        headers.insert(CONTENT_TYPE, value);
    }
    if let Some(length) = length {
        headers.insert(CONTENT_LENGTH, length.into());
    }
    let date = http_date(SystemTime::now());
    headers.insert(DATE, HeaderValue::try_from(date).expect("a date is printable ASCII"));
    response_head
}

/// Converts the request head to the form that the services also get from HTTP/1.1.
fn request(parts: &Parts, origin: &Origin) -> HttpRequest {
    let header = |(name, value): (&http::HeaderName, &HeaderValue)| {
        (name.as_str().to_owned(), Bytes::copy_from_slice(value.as_bytes()))
    };
    let mut headers: Vec<_> = parts.headers.iter().map(header).collect();
    if let Some(authority) = parts.uri.authority() {
        headers.push(("host".into(), Bytes::copy_from_slice(authority.as_str().as_bytes())));
    }
    HttpRequest {
        method: parts.method.as_str().into(),
        path: parts.uri.path().into(),
        query: parts.uri.query().unwrap_or_default().into(),
        headers,
        body: Bytes::new(),
        listener: origin.serves.tag,
        secure: origin.secure,
        common_name: origin.common_name.clone(),
        ..HttpRequest::default()
    }
}
