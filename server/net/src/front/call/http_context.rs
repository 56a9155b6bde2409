//! Passes plain HTTP requests to the services and waits for their completions, for HTTP/1.1 and HTTP/2.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use server_base::grpc::Status;
use tokio::time::{Instant, timeout_at};

use super::event_loop::{EventLoop, Mailbox};
use super::frame::Frame;
use super::http_message::{HttpOutcome, HttpRequest, HttpResponse};
use super::service::CallId;
use crate::front::net::Origin;

/// A mailbox and the client's origin, for one plain HTTP request at a time.
pub(crate) struct HttpContext {
    pub(crate) event_loop: Rc<EventLoop>,
    pub(crate) mailbox: Rc<Mailbox>,
    pub(crate) origin: Origin,
}

impl HttpContext {
    pub(crate) fn new(event_loop: Rc<EventLoop>, origin: Origin) -> HttpContext {
        HttpContext { mailbox: event_loop.register(&origin), event_loop, origin }
    }

    pub(super) fn next_id(&self) -> CallId {
        let generation = self.event_loop.next_generation();
        CallId { loop_id: self.event_loop.id, connection: self.mailbox.index, stream_index: 0, generation }
    }

    pub(crate) async fn handle(&self, mut request: HttpRequest) -> HttpResponse {
        let id = self.next_id();
        request.id = id;
        match self.event_loop.services.http(request) {
            HttpOutcome::Ready(response) => response,
            HttpOutcome::Pending(timeout, into_response) => {
                let result = timeout_at(Instant::now() + timeout.limit, self.completion(id)).await;
                into_response(result.unwrap_or(Err(timeout.late)))
            }
        }
    }

    /// Waits for the completion of `id`. Drops late completions of earlier requests.
    async fn completion(&self, id: CallId) -> Result<Frame, Status> {
        poll_fn(|cx| {
            self.mailbox.waker.wait(cx.waker());
            let mut arrived = self.mailbox.completions.borrow_mut();
            match arrived.drain(..).find(|(completed_id, _)| *completed_id == id) {
                Some((_, result)) => Poll::Ready(result),
                None => Poll::Pending,
            }
        })
        .await
    }
}

impl Drop for HttpContext {
    fn drop(&mut self) {
        self.event_loop.unregister(&self.mailbox);
    }
}
