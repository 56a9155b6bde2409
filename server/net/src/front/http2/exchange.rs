//! Carries one plain HTTP request and its response between the connection and the task that serves the request.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use http::Response;

use crate::front::call::{CallId, Mailbox};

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
