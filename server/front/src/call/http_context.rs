//! Asks the services for a page, and waits for it if its answer comes later: the same over HTTP/1.1 and HTTP/2.

use std::future::poll_fn;

use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use tokio::time::{Instant, timeout_at};

use super::event_loop::{EventLoop, Mailbox};
use super::frame::Frame;
use super::http_message::{HttpOutcome, HttpRequest, HttpResponse};
use super::service::CallId;
use super::status::Status;
use super::wakers::ConnectionWaker;
use crate::net::Origin;

/// An address for answers, and one request at a time that may wait for one.
pub(crate) struct Asking {
    pub(super) event_loop: Rc<EventLoop>,
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) waker: Arc<ConnectionWaker>,
    pub(crate) origin: Origin,
}

impl Asking {
    pub(crate) fn new(event_loop: Rc<EventLoop>, origin: Origin) -> Asking {
        let waker = Arc::new(ConnectionWaker::default());
        Asking { mailbox: event_loop.register(Arc::clone(&waker)), event_loop, waker, origin }
    }

    /// For what is asked next.
    pub(super) fn next_id(&self) -> CallId {
        let generation = self.event_loop.next_generation();
        CallId { loop_id: self.event_loop.id, connection: self.mailbox.index, slot: 0, generation }
    }

    pub(crate) async fn ask(&self, mut request: HttpRequest) -> HttpResponse {
        let id = self.next_id();
        request.id = id;
        match self.event_loop.services.http(request) {
            HttpOutcome::Ready(answer) => answer,
            HttpOutcome::Pending(patience, page) => {
                let answer = timeout_at(Instant::now() + patience.limit, self.answer(id)).await;
                page(answer.unwrap_or(Err(patience.late)))
            }
        }
    }

    /// Resolves when the answer has come. What came too late for the request before is dropped.
    async fn answer(&self, id: CallId) -> Result<Frame, Status> {
        poll_fn(|cx| {
            self.waker.wait(cx.waker());
            let mut arrived = self.mailbox.completions.borrow_mut();
            match arrived.drain(..).find(|(of, _)| *of == id) {
                Some((_, answer)) => Poll::Ready(answer),
                None => Poll::Pending,
            }
        })
        .await
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        self.event_loop.unregister(&self.mailbox);
    }
}
