//! Plain HTTP requests over HTTP/2: the client port serves the same endpoints as over HTTP/1.1.
//!
//! Each request has its own task. Such requests are rare, so the cost does not matter.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http::Response;
use tokio::task::JoinHandle;

use super::call_table::State;
use super::calls::CallKey;
use super::connection::Connection;
use super::request::is_grpc;
use super::response::plain_head;
use crate::front::call::{
    CallId, EventLoop, GatewayCall, GatewayTransport, HttpContext, HttpRequest, HttpResponse, Mailbox,
    Method, ResponsePart, UnsentBytes, Wait,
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

// Carries one plain HTTP request and its response between the connection and the task that serves the request.

/// A streamed response passes this much to the connection at a time.
const MAX_UNSENT_BYTES: usize = 128 << 10;

/// The state that both sides share.
#[derive(Default)]
pub(super) struct Pipe {
    pub(super) input: BytesMut,
    pub(super) input_ended: bool,
    /// Input that the task has taken and the connection has not released.
    pub(super) consumed: usize,
    pub(super) head: Option<Response<()>>,
    pub(super) output: Vec<Bytes>,
    /// The bytes in `output` and in the stream's queue.
    pub(super) unsent: usize,
    pub(super) end: Option<ResponseEnd>,
    /// The call is in the connection's list of wakes.
    pub(super) is_signaled: bool,
    task: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseEnd {
    Complete,
    Aborted,
}

impl Pipe {
    pub(super) fn wake_task(&mut self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

/// The task's side. Dropping it before `finish` resets the stream.
pub(super) struct Exchange {
    pub(super) pipe: Rc<RefCell<Pipe>>,
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) id: CallId,
}

impl Exchange {
    /// The next part of the request body, or `None` at its end.
    pub(super) fn poll_input(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let input = std::mem::take(&mut self.pipe.borrow_mut().input);
        if !input.is_empty() {
            self.update(|pipe| pipe.consumed += input.len());
            return Poll::Ready(Some(input.freeze()));
        }
        if self.pipe.borrow().input_ended { Poll::Ready(None) } else { self.wait(cx) }
    }

    /// How many bytes a streamed response may send now.
    pub(super) fn poll_capacity(&self, cx: &Context<'_>) -> Poll<usize> {
        let capacity = MAX_UNSENT_BYTES.saturating_sub(self.pipe.borrow().unsent);
        if capacity > 0 { Poll::Ready(capacity) } else { self.wait(cx) }
    }

    pub(super) fn send_head(&self, head: Response<()>) {
        self.update(|pipe| pipe.head = Some(head));
    }

    pub(super) fn send_data(&self, data: Bytes) {
        self.update(|pipe| {
            pipe.unsent += data.len();
            pipe.output.push(data);
        });
    }

    pub(super) fn finish(&self) {
        self.update(|pipe| pipe.end = Some(ResponseEnd::Complete));
    }

    fn wait<T>(&self, cx: &Context<'_>) -> Poll<T> {
        self.pipe.borrow_mut().task = Some(cx.waker().clone());
        Poll::Pending
    }

    fn update(&self, change: impl FnOnce(&mut Pipe)) {
        let pipe = &mut *self.pipe.borrow_mut();
        change(pipe);
        if !std::mem::replace(&mut pipe.is_signaled, true) {
            self.mailbox.wakes.borrow_mut().push(self.id);
            self.mailbox.waker.wake_connection();
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if self.pipe.borrow().end.is_none() {
            self.update(|pipe| pipe.end = Some(ResponseEnd::Aborted));
        }
    }
}

/// One call of the JSON gateway and its stream. Browsers and `curl` negotiate HTTP/2 over TLS.
struct Http2Gateway<'a> {
    call: GatewayCall<'a>,
    exchange: Exchange,
    /// Response chunks that wait for the client to read, and their size.
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// The call has returned its last part.
    finished: bool,
}

impl<'a> GatewayTransport<'a> for Http2Gateway<'a> {
    type Output = ();

    fn call(&mut self) -> &mut GatewayCall<'a> {
        &mut self.call
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            while !self.finished
                && let Poll::Ready(part) = self.call.poll_next(self.queued_bytes, cx)
            {
                if matches!(part, ResponsePart::Broken) {
                    // Dropping the exchange resets the stream.
                    return Poll::Ready(());
                }
                self.put(part);
            }
            let has_sent = self.send(cx);
            self.call.set_unsent(self.queued_bytes);
            if self.finished && self.queue.is_empty() {
                self.exchange.finish();
                return Poll::Ready(());
            }
            if !has_sent && !self.feed_input(cx) {
                return Poll::Pending;
            }
        }
    }
}

impl<'a> Http2Gateway<'a> {
    fn new(call: GatewayCall<'a>, exchange: Exchange) -> Http2Gateway<'a> {
        Http2Gateway { call, exchange, queue: VecDeque::new(), queued_bytes: 0, finished: false }
    }

    fn feed_input(&mut self, cx: &Context<'_>) -> bool {
        let mut progressed = false;
        while self.call.wants_input() {
            match self.exchange.poll_input(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.call.end_input(),
                Poll::Ready(Some(part)) => self.call.push_input(&part),
            }
            progressed = true;
        }
        progressed
    }

    fn put(&mut self, part: ResponsePart) {
        self.finished = matches!(part, ResponsePart::End | ResponsePart::Whole(_));
        let body = match part {
            ResponsePart::End | ResponsePart::Broken => return,
            ResponsePart::More(body) => body,
            ResponsePart::First(response) | ResponsePart::Whole(response) => {
                self.exchange.send_head(plain_head(&response, self.finished.then_some(response.body.len())));
                response.body
            }
        };
        if !body.is_empty() {
            self.queued_bytes += body.len();
            self.queue.push_back(body);
        }
    }

    /// Sends as much as the connection accepts. Returns whether anything was sent.
    fn send(&mut self, cx: &Context<'_>) -> bool {
        let before = self.queued_bytes;
        while let Some(chunk) = self.queue.front_mut()
            && let Poll::Ready(capacity) = self.exchange.poll_capacity(cx)
        {
            let data = chunk.split_to(capacity.min(chunk.len()));
            self.queue.pop_front_if(|chunk| chunk.is_empty());
            self.queued_bytes -= data.len();
            self.exchange.send_data(data);
        }
        self.queued_bytes < before
    }
}
