//! Coalesced keep-alives.
//!
//! After a lease is renewed for one stream, the requests of other streams for that lease are held for a moment, and
//! then share one renewal. So every response comes from a renewal that was sent after its request had arrived, and a
//! lease that only one stream uses never waits.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use std::time::Duration;

use api::etcdserverpb::LeaseKeepAliveRequest;
use bytes::Bytes;
use net::front::grpc::{self, Code, Method, Status, Stream, StreamOut};
use prost::Message;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::sessions::{ClientId, SessionHandle};
use super::{Context, frame};
use crate::proxy::upstream::{Call, Credentials, is_unavailable};

/// A small part of the shortest TTL, which is 2 s by default.
const HOLD_TIME: Duration = Duration::from_millis(250);
/// If the member is silent for this long and another one is connected, the renewals move there.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The most requests of one stream that wait for a response.
const MAX_WAITING: usize = 65_536;
/// The most renewals that wait for a member. They outlive the streams that asked for them.
const MAX_RENEWALS: usize = 4 * MAX_WAITING;

type Reply = oneshot::Sender<Result<Bytes, Status>>;

/// One request of a client.
pub(super) struct Waiter {
    lease: i64,
    client: ClientId,
    reply: Reply,
}

/// A client's stream: one response for each request, in order.
pub(super) struct KeepAliveStream {
    session: SessionHandle<Waiter>,
    waker: Waker,
    waiting: VecDeque<oneshot::Receiver<Result<Bytes, Status>>>,
    is_half_closed: bool,
}

impl KeepAliveStream {
    pub(super) fn new(session: SessionHandle<Waiter>, waker: Waker) -> KeepAliveStream {
        KeepAliveStream { session, waker, waiting: VecDeque::new(), is_half_closed: false }
    }
}

impl Stream for KeepAliveStream {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        let lease = match LeaseKeepAliveRequest::decode(message) {
            Ok(request) if self.waiting.len() < MAX_WAITING => request.id,
            Ok(_) => {
                return out.finish(Status::fixed(Code::ResourceExhausted, "etcdserver: too many requests"));
            }
            Err(error) => return out.finish(Status::undecodable(&error)),
        };
        let (reply, response) = oneshot::channel();
        self.session.send(Waiter { lease, client: self.session.client, reply });
        self.waiting.push_back(response);
        self.wake(out);
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        self.is_half_closed = true;
        self.wake(out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        while let Some(first) = self.waiting.front_mut() {
            if !out.ready() {
                return;
            }
            let Poll::Ready(result) = Pin::new(first).poll(&mut task::Context::from_waker(&self.waker))
            else {
                return;
            };
            match result.unwrap_or(Err(grpc::STOPPED)) {
                Ok(response) => out.send(frame(response)),
                Err(status) => return out.finish(status),
            }
            self.waiting.pop_front();
        }
        if self.is_half_closed {
            out.finish(Status::OK);
        }
    }
}

struct Renewal {
    lease: i64,
    replies: Vec<Reply>,
}

impl Renewal {
    fn complete(self, result: &Result<Bytes, Status>) {
        // A client may have left.
        self.replies.into_iter().for_each(|reply| drop(reply.send(result.clone())));
    }
}

/// The time after a renewal in which the requests of other streams wait.
struct Hold {
    /// The stream that the renewal was for, if it was not shared.
    owner: Option<ClientId>,
    replies: Vec<Reply>,
}

#[derive(Default)]
struct Session {
    holds: HashMap<i64, Hold>,
    hold_ends: VecDeque<(Instant, i64)>,
    /// The first `sent` of them are in flight. The member responds in order.
    renewals: VecDeque<Renewal>,
    sent: usize,
    /// One of this many first renewals has ended the stream with an error. They are sent one by one to find it.
    suspects: usize,
    /// Unavailable endpoints since the last response.
    failures: usize,
}

impl Session {
    fn request(&mut self, Waiter { lease, client, reply }: Waiter) {
        if self.renewals.len() >= MAX_RENEWALS {
            return drop(reply.send(Err(grpc::REQUEST_TOO_MANY_REQUESTS)));
        }
        match self.holds.get_mut(&lease) {
            Some(hold) if hold.owner != Some(client) => hold.replies.push(reply),
            Some(_) => self.renewals.push_back(Renewal { lease, replies: vec![reply] }),
            None => self.renew_and_hold(lease, vec![reply], Some(client)),
        }
    }

    fn renew_and_hold(&mut self, lease: i64, replies: Vec<Reply>, owner: Option<ClientId>) {
        self.renewals.push_back(Renewal { lease, replies });
        self.holds.insert(lease, Hold { owner, replies: Vec::new() });
        self.hold_ends.push_back((Instant::now() + HOLD_TIME, lease));
    }

    /// Ends the oldest hold. Returns the number of renewals that it has saved.
    fn end_hold(&mut self) -> usize {
        let Some((_, lease)) = self.hold_ends.pop_front() else { return 0 };
        let replies = self.holds.remove(&lease).map(|hold| hold.replies).unwrap_or_default();
        let saved = replies.len().saturating_sub(1);
        if !replies.is_empty() {
            self.renew_and_hold(lease, replies, None);
        }
        saved
    }

    fn send(&mut self, call: &mut Call) {
        let limit = if self.suspects > 0 { 1 } else { usize::MAX };
        while let Some(renewal) = self.renewals.get(self.sent).filter(|_| self.sent < limit) {
            call.send(&LeaseKeepAliveRequest { id: renewal.lease }.encode_to_vec());
            self.sent += 1;
        }
    }

    fn complete_first(&mut self, result: &Result<Bytes, Status>) {
        if self.sent > 0 {
            self.renewals.pop_front().expect("a sent renewal is queued").complete(result);
            (self.sent, self.suspects, self.failures) = (self.sent - 1, self.suspects.saturating_sub(1), 0);
        }
    }

    /// The stream to the member has ended.
    fn failed(&mut self, status: Status, endpoints: usize) {
        match self.sent {
            0 => {}
            _ if is_unavailable(&status) && self.failures < endpoints => self.failures += 1,
            _ if is_unavailable(&status) => self.fail_all(status),
            1 => self.complete_first(&Err(status)),
            sent => self.suspects = sent,
        }
        self.sent = 0;
    }

    fn fail_all(&mut self, status: Status) {
        let result = Err(status);
        self.renewals.drain(..).for_each(|renewal| renewal.complete(&result));
        (self.sent, self.suspects, self.failures) = (0, 0, 0);
    }
}

/// The task of a session.
pub(super) async fn run(
    context: Arc<Context>,
    credentials: Credentials,
    mut waiters: UnboundedReceiver<Waiter>,
) {
    let (mut session, mut call, mut response_due) = (Session::default(), None, Instant::now());
    loop {
        if call.is_none() && !session.renewals.is_empty() {
            match context.upstream.open(Method::LeaseKeepAlive, &credentials).await {
                Ok(opened) => call = Some(opened),
                Err(status) => session.fail_all(status),
            }
        }
        if session.sent == 0 {
            response_due = Instant::now() + RESPONSE_TIMEOUT;
        }
        call.iter_mut().for_each(|call| session.send(call));
        let hold_end = session.hold_ends.front().map(|(end, _)| *end);
        let status = tokio::select! {
            waiter = waiters.recv() => match waiter {
                Some(waiter) => {
                    session.request(waiter);
                    continue;
                }
                None => return,
            },
            () = sleep_until(hold_end.unwrap_or(response_due)), if hold_end.is_some() => {
                context.metrics.keep_alives_coalesced.add(session.end_hold() as i64);
                continue;
            }
            Some(response) = async { Some(call.as_mut()?.receive().await) } => match response {
                Ok(Some(response)) => {
                    session.complete_first(&Ok(response));
                    response_due = Instant::now() + RESPONSE_TIMEOUT;
                    continue;
                }
                Ok(None) => grpc::STOPPED,
                Err(status) => status,
            },
            () = sleep_until(response_due), if session.sent > 0 && context.upstream.connected_count() > 1 => {
                call.iter().for_each(Call::avoid_endpoint);
                grpc::TIMEOUT
            }
        };
        call = None;
        session.failed(status, context.upstream.endpoint_count());
    }
}
