//! Plain HTTP requests over HTTP/2: the client port serves the same endpoints as over HTTP/1.1.
//!
//! Each request has its own task. Such requests are rare, so the cost does not matter.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use tokio::task::JoinHandle;

use super::call_table::State;
use super::calls::CallKey;
use super::connection::Connection;
use super::exchange::{Exchange, Http2Gateway, Pipe, ResponseEnd};
use super::request::is_grpc;
use super::response::plain_head;
use crate::front::call::{
    EventLoop, GatewayCall, GatewayTransport as _, HttpContext, HttpRequest, HttpResponse, Method,
    UnsentBytes, Wait,
};
use crate::front::net::Origin;
use crate::http2::frame::code;
use crate::http2::server::{Fields, Headers};

/// The connection's side of a request. Dropping it ends the task.
pub(super) struct PlainCall {
    pipe: Rc<RefCell<Pipe>>,
    /// Set until the task starts.
    request: Option<HttpRequest>,
    task: Option<JoinHandle<()>>,
    head_bytes: usize,
    body_bytes: usize,
    /// A longer body is a stream of requests, which the task does not keep.
    max_body_bytes: usize,
}

impl PlainCall {
    pub(super) fn push_input(&mut self, data: &[u8], end_stream: bool) {
        self.body_bytes = (self.body_bytes + data.len()).min(self.max_body_bytes);
        let pipe = &mut *self.pipe.borrow_mut();
        pipe.input.extend_from_slice(data);
        pipe.input_ended = end_stream;
        pipe.wake_task();
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.head_bytes + self.body_bytes
    }
}

impl Drop for PlainCall {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

/// Whether a request is plain HTTP and not a gRPC call.
pub(super) fn is_plain_http(fields: &Fields) -> bool {
    let path = fields.get(b":path").and_then(|path| path.split(|byte| *byte == b'?').next());
    !fields.get(b"content-type").is_some_and(is_grpc) && path.and_then(Method::find).is_none()
}

impl Connection {
    pub(super) fn open_plain_http(&mut self, key: CallKey, fields: &Fields, end_stream: bool) {
        let header_bytes =
            |(name, value): (&[u8], &[u8])| size_of::<(String, Bytes)>() + name.len() + value.len();
        let mut call = Box::new(PlainCall {
            pipe: Rc::default(),
            request: Some(request(fields, &self.origin)),
            task: None,
            head_bytes: fields.iter().map(header_bytes).sum(),
            body_bytes: 0,
            max_body_bytes: self.event_loop.options.max_http_body,
        });
        call.push_input(&[], end_stream);
        self.wait(key.stream);
        self.put(key, State::Plain(call));
        self.turn.read_clock();
    }

    pub(super) fn start_plain_http(&mut self, key: CallKey, mut call: Box<PlainCall>) {
        if let Some(request) = call.request.take() {
            let exchange = Exchange { pipe: call.pipe.clone(), mailbox: self.mailbox.clone(), id: key.id };
            let task = serve(self.event_loop.clone(), self.origin.clone(), request, exchange);
            let (event_loop, task) = (self.event_loop.clone(), Box::pin(task));
            call.task =
                Some(tokio::task::spawn_local(async move { event_loop.outside_of_batches(task).await }));
        }
        self.put(key, State::Plain(call));
    }

    /// Sends what the task has produced.
    pub(super) fn send_plain_response(&mut self, key: CallKey, call: Box<PlainCall>) {
        let is_open = self.empty_pipe(key, &mut call.pipe.borrow_mut());
        self.count_unsent();
        if is_open {
            self.put(key, State::Plain(call));
        }
    }

    /// Returns whether the response continues.
    fn empty_pipe(&mut self, CallKey { stream, .. }: CallKey, pipe: &mut Pipe) -> bool {
        pipe.is_signaled = false;
        self.protocol.release(stream, std::mem::take(&mut pipe.consumed));
        if let Some(head) = pipe.head.take() {
            let status = head.status();
            let headers = head.headers().iter().map(|(name, value)| (name.as_ref(), value.as_bytes()));
            let fields: Vec<_> =
                [(&b":status"[..], status.as_str().as_bytes())].into_iter().chain(headers).collect();
            if pipe.output.is_empty() && pipe.end == Some(ResponseEnd::Complete) {
                self.protocol.finish(stream, Some(Headers::Fields(&fields)));
                return false;
            }
            self.protocol.send_headers(stream, Headers::Fields(&fields));
        }
        pipe.output.drain(..).for_each(|data| self.protocol.send_data(stream, data));
        match pipe.end {
            Some(ResponseEnd::Complete) => self.protocol.finish(stream, None),
            Some(ResponseEnd::Aborted) => self.protocol.reset(stream, code::CANCEL),
            None => {
                let queued = self.protocol.queued(stream);
                if queued < std::mem::replace(&mut pipe.unsent, queued) {
                    pipe.wake_task();
                }
                if queued > 0 {
                    self.protocol.notify_when_drained(stream, 0);
                }
            }
        }
        pipe.end.is_none()
    }
}

async fn serve(event_loop: Rc<EventLoop>, origin: Origin, mut request: HttpRequest, exchange: Exchange) {
    let context = HttpContext::new(event_loop.clone(), origin);
    if let Some(rpc) = context.rpc(&request) {
        // The stream is reset if the client has stopped reading.
        Http2Gateway::new(GatewayCall::open(&context, rpc, &request), exchange).run_in_turns().await;
        return;
    }
    let head_only = request.method == "HEAD";
    let mut response = match read_body(&exchange, &event_loop).await {
        Ok(body) => {
            request.body = body;
            context.handle(request).await
        }
        Err(rejection) => rejection,
    };
    // Nothing else limits the large pages that a client leaves unread.
    if UnsentBytes::for_loop(&event_loop).should_reject(response.body.len()) {
        response = HttpResponse::text(429, "429 Too Many Requests: clients have yet to read other responses");
    }
    exchange.send_head(plain_head(&response, Some(response.body.len())));
    if !head_only && !response.body.is_empty() {
        exchange.send_data(response.body);
    }
    exchange.finish();
}

async fn read_body(exchange: &Exchange, event_loop: &EventLoop) -> Result<Bytes, HttpResponse> {
    let deadline = Instant::now() + event_loop.options.head_timeout;
    let mut body = BytesMut::new();
    loop {
        match event_loop
            .timeout_if_short(deadline.into(), Wait::Body, poll_fn(|cx| exchange.poll_input(cx)))
            .await
        {
            Some(None) => return Ok(body.freeze()),
            Some(Some(chunk)) if body.len() + chunk.len() > event_loop.options.max_http_body => {
                return Err(HttpResponse::text(413, "413 Request Entity Too Large"));
            }
            Some(Some(chunk)) => body.extend_from_slice(&chunk),
            None => return Err(HttpResponse::text(408, "408 Request Timeout")),
        }
    }
}

/// Converts the request head to the form that the services also get from HTTP/1.1.
fn request(fields: &Fields, origin: &Origin) -> HttpRequest {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let regular = fields.iter().filter(|(name, _)| !name.starts_with(b":"));
    let host = fields.get(b":authority").map(|authority| (&b"host"[..], authority));
    let target = text(fields.get(b":path").unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    HttpRequest {
        method: text(fields.get(b":method").unwrap_or_default()),
        path: path.into(),
        query: query.into(),
        headers: regular
            .chain(host)
            .map(|(name, value)| (text(name), Bytes::copy_from_slice(value)))
            .collect(),
        body: Bytes::new(),
        listener: origin.serves.tag,
        secure: origin.secure,
        common_name: origin.common_name.clone(),
        ..HttpRequest::default()
    }
}
