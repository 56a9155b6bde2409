//! The keep-alive stream: one answer for each request, in order.

use std::collections::VecDeque;
use std::sync::Arc;

use ::spans::Span;
use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader};
use front::grpc::{self, Code, Frame, Status, StreamOut, StreamWaker};

use super::gate::Handler;
use super::spans;
use crate::lease::Renewal;
use crate::member::Member;

/// Requests a client may have waiting behind one whose answer isn't known yet.
const MOST_WAITING: usize = 65_536;

/// One call of LeaseKeepAlive.
pub(crate) struct KeepAlive {
    member: Arc<Member>,
    waker: StreamWaker,
    span: Option<Span>,
    waiting: VecDeque<Waiting>,
    half_closed: bool,
}

struct Waiting {
    id: i64,
    /// As of when the request came, before its renewal: a lease that is revoked at a revision must not seem to have
    /// been renewed at a later one.
    header: ResponseHeader,
    /// Ends with the answer.
    _span: Option<Span>,
}

impl KeepAlive {
    pub(crate) fn new(member: Arc<Member>, waker: StreamWaker, span: Option<Span>) -> KeepAlive {
        KeepAlive { member, waker, span, waiting: VecDeque::new(), half_closed: false }
    }

    fn advance(&mut self, out: &mut StreamOut<'_>) {
        while let Some(Waiting { id, header, .. }) = self.waiting.front() {
            if !out.ready() {
                return;
            }
            let ttl = match self.member.lessor.renew(*id) {
                Renewal::Renewed(ttl) | Renewal::Checkpointed { ttl, .. } => {
                    self.member.metrics.debugging_lease_renewed_total.inc();
                    ttl
                }
                Renewal::Unknown => 0,
                Renewal::Expiring => return out.wake_at(out.now() + std::time::Duration::from_millis(20)),
                Renewal::NotCounting => return out.finish(grpc::NO_LEADER),
            };
            let response = LeaseKeepAliveResponse { header: Some(*header), id: *id, ttl };
            let frame = Frame::encode(&response, out.buffer());
            out.send(frame);
            self.waiting.pop_front();
        }
        if self.half_closed {
            out.finish(Status::OK);
        }
    }
}

impl Handler<LeaseKeepAliveRequest> for KeepAlive {
    fn request(&mut self, request: LeaseKeepAliveRequest, out: &mut StreamOut<'_>) {
        if self.waiting.len() == MOST_WAITING {
            return out.finish(Status::fixed(Code::ResourceExhausted, "etcdserver: too many requests"));
        }
        let span = self.span.as_ref().map(|span| span.child("lease_renew", spans::lease(request.id)));
        self.waiting.push_back(Waiting { id: request.id, header: self.member.header_now(), _span: span });
        if self.waiting.len() == 1 {
            self.advance(out);
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        self.half_closed = true;
        if self.waiting.is_empty() {
            out.finish(Status::OK);
        }
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        self.advance(out);
    }
}
