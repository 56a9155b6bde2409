//! The JSON gateway over HTTP/2, which browsers and `curl` negotiate over TLS.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::plain_http::Exchange;
use super::response::plain_head;
use crate::front::call::{GatewayCall, ResponsePart};

/// One gateway call and its HTTP/2 stream.
pub(super) struct Http2Gateway<'a> {
    call: GatewayCall<'a>,
    exchange: Exchange,
    /// Response chunks that wait for the client to read, and their size.
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// The call has returned its last part.
    finished: bool,
}

impl<'a> Http2Gateway<'a> {
    pub(super) fn new(call: GatewayCall<'a>, exchange: Exchange) -> Http2Gateway<'a> {
        Http2Gateway { call, exchange, queue: VecDeque::new(), queued_bytes: 0, finished: false }
    }

    /// Runs until the response is complete or the client has stopped reading it.
    pub(super) async fn run(mut self) {
        poll_fn(|cx| match self.poll(cx) {
            Poll::Pending if !self.call.is_stalled(cx) => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            while !self.finished
                && let Poll::Ready(part) = self.call.poll_next(self.queued_bytes, cx)
            {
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
            ResponsePart::End => return,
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
