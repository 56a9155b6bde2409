//! The JSON gateway over HTTP/2, which browsers and `curl` negotiate over TLS.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};

use super::payload::{Payload, SendAccount};
use super::plain_http::response_head;
use crate::call::{GatewayCall, HttpResponse, ResponsePart};

/// One gateway call and its HTTP/2 stream.
pub(super) struct Http2Gateway<'a> {
    call: GatewayCall<'a>,
    body: RecvStream,
    response_state: ResponseState,
    /// Response chunks that wait for flow-control capacity.
    queue: VecDeque<Bytes>,
    account: Rc<SendAccount>,
}

enum ResponseState {
    Unopened(SendResponse<Payload>),
    Open(SendStream<Payload>),
}

impl<'a> Http2Gateway<'a> {
    pub(super) fn new(
        call: GatewayCall<'a>,
        body: RecvStream,
        respond: SendResponse<Payload>,
        account: Rc<SendAccount>,
    ) -> Http2Gateway<'a> {
        Http2Gateway {
            call,
            body,
            response_state: ResponseState::Unopened(respond),
            queue: VecDeque::new(),
            account,
        }
    }

    /// Runs until the response is complete or the client resets the stream.
    pub(super) async fn run(mut self) -> Result<(), h2::Error> {
        let mut finished = false;
        let step = |cx: &mut Context<'_>| match self.poll(&mut finished, cx) {
            Poll::Pending if self.call.is_stalled(cx) => Poll::Ready(Err(Reason::CANCEL.into())),
            polled => polled,
        };
        poll_fn(step).await
    }

    fn poll(&mut self, finished: &mut bool, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            while !*finished {
                let unsent = self.queue.iter().map(Bytes::len).sum();
                match self.call.poll_next(unsent, cx) {
                    Poll::Ready(part) => *finished = self.put(part)?,
                    Poll::Pending => break,
                }
            }
            let sends = self.send(cx)?;
            self.call.set_unsent(self.queue.iter().map(Bytes::len).sum());
            if *finished && self.queue.is_empty() {
                if let ResponseState::Open(stream) = &mut self.response_state {
                    stream.send_data(Payload::plain(Bytes::new(), &self.account), true)?;
                }
                return Poll::Ready(Ok(()));
            }
            let is_reset = match &mut self.response_state {
                ResponseState::Unopened(respond) => respond.poll_reset(cx),
                ResponseState::Open(stream) => stream.poll_reset(cx),
            };
            if is_reset.is_ready() {
                return Poll::Ready(Ok(()));
            }
            if !sends && !self.feed_input(cx)? {
                return Poll::Pending;
            }
        }
    }

    fn feed_input(&mut self, cx: &mut Context<'_>) -> Result<bool, h2::Error> {
        let mut progressed = false;
        while self.call.wants_input() {
            match self.body.poll_data(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.call.end_input(),
                Poll::Ready(Some(part)) => {
                    let part = part?;
                    self.call.push_input(&part);
                    self.body.flow_control().release_capacity(part.len())?;
                }
            }
            progressed = true;
        }
        Ok(progressed)
    }

    fn put(&mut self, part: ResponsePart) -> Result<bool, h2::Error> {
        let (response, ends) = match part {
            ResponsePart::End => return Ok(true),
            ResponsePart::More(body) => {
                self.queue.push_back(body);
                return Ok(false);
            }
            ResponsePart::First(response) => (response, false),
            ResponsePart::Whole(response) => (response, true),
        };
        self.open(response, ends)?;
        Ok(ends)
    }

    fn open(&mut self, response: HttpResponse, ends: bool) -> Result<(), h2::Error> {
        let ResponseState::Unopened(respond) = &mut self.response_state else { return Ok(()) };
        let length = ends.then_some(response.body.len());
        let stream = respond.send_response(response_head(&response, length), false)?;
        self.response_state = ResponseState::Open(stream);
        self.queue.push_back(response.body);
        Ok(())
    }

    /// Sends as much as flow control allows. Returns whether anything was sent.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<bool, h2::Error> {
        let ResponseState::Open(stream) = &mut self.response_state else { return Ok(false) };
        let mut sent = false;
        while let Some(part) = self.queue.front_mut() {
            if part.is_empty() {
                self.queue.pop_front();
                continue;
            }
            stream.reserve_capacity(part.len());
            let capacity = stream.capacity().min(part.len());
            if capacity == 0 {
                match stream.poll_capacity(cx) {
                    Poll::Pending => break,
                    Poll::Ready(Some(capacity)) => drop(capacity?),
                    Poll::Ready(None) => return Err(Reason::CANCEL.into()),
                }
                continue;
            }
            stream.send_data(Payload::plain(part.split_to(capacity), &self.account), false)?;
            sent = true;
        }
        Ok(sent)
    }
}
