//! Forwards a call that has one request and may take long: a snapshot, a range stream, a lock or an election.
//!
//! The member's responses are read only as fast as the client reads, and the call ends when the client leaves.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker, ready};

use bytes::Bytes;
use net::front::grpc::{Code, Method, Status, Stream, StreamOut};
use tokio::sync::OwnedSemaphorePermit;

use super::cache::Writes;
use super::{Context, frame};
use crate::proxy::upstream::{Call, Credentials, Request};

const TOO_MANY_STALLED: Status = Status::fixed(
    Code::ResourceExhausted,
    "grpc-proxy: too many streams are waiting for their clients to read",
);

pub(super) struct Relay {
    context: Arc<Context>,
    method: Method,
    credentials: Credentials,
    waker: Waker,
    state: State,
    /// The request, until the cache has learned of its writes.
    request: Option<Bytes>,
    stalled: Option<OwnedSemaphorePermit>,
}

type FirstResponse = Pin<Box<dyn Future<Output = Result<(Call, Option<Bytes>), Status>>>>;

enum State {
    NoRequest,
    Starting(FirstResponse),
    Open(Box<Call>),
}

impl Relay {
    pub(super) fn new(
        context: Arc<Context>,
        method: Method,
        credentials: Credentials,
        waker: Waker,
    ) -> Relay {
        Relay { context, method, credentials, waker, state: State::NoRequest, request: None, stalled: None }
    }

    fn poll_response(&mut self) -> Poll<Result<Option<Bytes>, Status>> {
        let cx = &mut task::Context::from_waker(&self.waker);
        let response = match &mut self.state {
            State::NoRequest => return Poll::Pending,
            State::Open(call) => ready!(call.poll_receive(cx))?,
            State::Starting(started) => {
                let started = ready!(started.as_mut().poll(cx));
                self.invalidate();
                let (call, response) = started?;
                self.state = State::Open(Box::new(call));
                response
            }
        };
        Poll::Ready(response.map(|message| self.context.namespace.response(self.method, message)).transpose())
    }

    fn invalidate(&mut self) {
        if let Some(request) = self.request.take() {
            self.context.cache.invalidate(|| Writes::of(self.method, request));
        }
    }
}

impl Stream for Relay {
    fn message(&mut self, request: Bytes, out: &mut StreamOut<'_>) {
        let message = match self.context.namespace.request(self.method, request.clone()) {
            Ok(message) => message,
            Err(status) => return out.finish(status),
        };
        self.request = Some(request);
        // The front end enforces the client's deadline.
        let request =
            Request { method: self.method, credentials: self.credentials.clone(), deadline: None, message };
        let upstream = Arc::clone(&self.context.upstream);
        self.state = State::Starting(Box::pin(async move { upstream.start_call(&request).await }));
        self.wake(out);
    }

    fn half_closed(&mut self, _: &mut StreamOut<'_>) {}

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        while out.ready() {
            self.stalled = None;
            match self.poll_response() {
                Poll::Pending => return,
                Poll::Ready(Ok(Some(message))) => out.send(frame(message)),
                Poll::Ready(Ok(None)) => return out.finish(Status::OK),
                Poll::Ready(Err(status)) => return out.finish(status),
            }
        }
        if self.stalled.is_none() {
            match Arc::clone(&self.context.stalled_streams).try_acquire_owned() {
                Ok(permit) => self.stalled = Some(permit),
                Err(_) => out.finish(TOO_MANY_STALLED),
            }
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.invalidate();
    }
}
