//! Asks the services for a page, and waits for it if its answer comes later: the same over HTTP/1.1 and HTTP/2.

use std::future::poll_fn;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use tokio::time::{Instant, timeout_at};

use super::{HttpAnswer, HttpOutcome, HttpRequest};
use crate::grpc::{CallId, ConnectionWaker, Frame, Status};
use crate::loops::{EventLoop, Mailbox};
use crate::wire::Place;

/// An address for answers, and one request at a time that may wait for one.
pub(crate) struct Asking {
    pub(super) event_loop: Rc<EventLoop>,
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) waker: Arc<ConnectionWaker>,
    /// Where whoever asks is.
    pub(super) address: Option<IpAddr>,
    /// Where they have arrived, if traces are to say that.
    pub(super) place: Option<Place>,
}

impl Asking {
    pub(crate) fn new(event_loop: Rc<EventLoop>, address: Option<IpAddr>, place: Option<Place>) -> Asking {
        let waker = Arc::new(ConnectionWaker::default());
        Asking { mailbox: event_loop.register(Arc::clone(&waker)), event_loop, waker, address, place }
    }

    /// For what is asked next.
    pub(super) fn next_id(&self) -> CallId {
        let generation = self.event_loop.next_generation();
        CallId { loop_id: self.event_loop.id, connection: self.mailbox.index, slot: 0, generation }
    }

    pub(crate) async fn ask(&self, mut request: HttpRequest) -> HttpAnswer {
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
