//! Carries one plain HTTP request and its response between the connection and the task that serves the request.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use http::Response;

use super::response::plain_head;
use crate::front::call::{CallId, GatewayCall, GatewayTransport, Mailbox, ResponsePart};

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
    pub(super) task: Option<Waker>,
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

    pub(super) fn wait<T>(&self, cx: &Context<'_>) -> Poll<T> {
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
pub(super) struct Http2Gateway<'a> {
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
    pub(super) fn new(call: GatewayCall<'a>, exchange: Exchange) -> Http2Gateway<'a> {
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

    pub(super) fn put(&mut self, part: ResponsePart) {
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
