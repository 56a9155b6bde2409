//! The Lock and Election services: the recipes of etcd's `concurrency` package, built from transactions, leases and
//! watches.
//!
//! The oldest key under a name holds the lock or is the leader. Every other waiter watches the key before its own, so
//! that each deletion wakes only one:
//!
//! ```text
//!   name/694d...a  create revision 10   holds the lock
//!   name/694d...b  create revision 12   watches the key of revision 10
//!   name/694d...c  create revision 13   watches the key of revision 12
//! ```
//!
//! Each call is an async function. It uses the member's services through a `LocalClient`
//! with the caller's metadata, so it has exactly the caller's permissions. A waiting call costs a stream and a watcher,
//! but no thread. It ends when its client leaves, and then deletes its key.

mod election;
mod waiters;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use base::mutants::fault;
use bytes::{Bytes, BytesMut};
use net::front::grpc::{
    Call, CallId, CallTimer, Code, Frame, Method, NestedStream, Outcome, Services, Status, StreamOut,
    StreamWaker,
};
use prost::Message;
use waiters::{found, if_created, oldest, revision, single_key};

use super::admission::Handler;
use super::router::Router;
use crate::Member;
use crate::member::{NOT_PROPOSED, SavedCall};
pub(super) use election::{campaign, leader, observe, proclaim, resign};

type Steps = Pin<Box<dyn Future<Output = Result<(), Status>>>>;

pub(super) type Begin<M, F> = fn(Rc<LocalClient>, M) -> F;

/// Drives the future of one lock or election call.
pub(super) struct MultiStepCall<M> {
    begin: Box<dyn Fn(Rc<LocalClient>, M) -> Steps>,
    router: Router,
    /// The original caller, as the inner requests present it.
    call: SavedCall,
    waker: StreamWaker,
    client: Rc<LocalClient>,
    steps: Option<Steps>,
    /// The deadline and timeout error of the inner request in flight.
    pending: Option<(Instant, Status)>,
    watch: Option<NestedStream>,
}

impl<M> MultiStepCall<M> {
    pub(super) fn new<F: Future<Output = Result<(), Status>> + 'static>(
        router: &Router,
        call: &Call<'_>,
        waker: StreamWaker,
        begin: Begin<M, F>,
    ) -> MultiStepCall<M>
    where
        M: 'static,
    {
        let (router, mut call) = (router.clone(), SavedCall::of(call));
        // Only logins need the address.
        call.address = None;
        let begin = Box::new(move |client, request| Box::pin(begin(client, request)) as Steps);
        MultiStepCall {
            begin,
            router,
            call,
            waker,
            client: Rc::default(),
            steps: None,
            pending: None,
            watch: None,
        }
    }

    /// Polls the future and performs its actions until it has to wait.
    fn advance(&mut self, out: &mut StreamOut<'_>) {
        while let Some(steps) = &mut self.steps {
            // Results arrive through this handler. Only the pieces of a large one use the waker.
            let waker = Waker::from(self.waker.clone());
            let state = steps.as_mut().poll(&mut Context::from_waker(&waker));
            self.client.take_responses().into_iter().for_each(|frame| out.send(frame));
            if let Poll::Ready(outcome) = state {
                self.steps = None;
                self.watch = None;
                self.run_cleanup();
                return out.finish(outcome.err().unwrap_or(Status::OK));
            }
            match self.client.take_action() {
                Some(Action::Call(method, request)) => self.call_service(method, request, out),
                Some(Action::Watch(requests)) => self.open_watch(requests, out),
                Some(Action::StopWatching) => self.watch = None,
                None => break,
            }
            if self.pending.is_some() {
                break;
            }
        }
        let watch = self.watch.as_ref().and_then(NestedStream::wake_at);
        let due = self.pending.as_ref().map(|(due, _)| *due);
        if let Some(at) = [watch, due].into_iter().flatten().min() {
            out.wake_at(at);
        }
    }

    fn call_service(&mut self, method: Method, request: Bytes, out: &mut StreamOut<'_>) {
        let (now, laps) = (out.now(), CallTimer::default());
        let call = Call { method, now, ..self.call.resume(&laps, out.buffer()) };
        match self.router.unary(call, request) {
            Outcome::Ready(reply) => self.client.put_response(reply),
            Outcome::Pending(timeout) => self.pending = Some((now + timeout.limit, timeout.late)),
        }
    }

    fn open_watch(&mut self, requests: Vec<Bytes>, out: &mut StreamOut<'_>) {
        let (now, laps) = (out.now(), CallTimer::default());
        let call = Call { method: Method::Watch, now, ..self.call.resume(&laps, out.buffer()) };
        match self.router.open_stream(call, self.waker.clone()) {
            Ok(stream) => {
                let mut watch = NestedStream::new(stream);
                for request in requests {
                    watch.enter(out, |stream, out| stream.message(request, out));
                }
                self.watch = Some(watch);
                self.take_events();
            }
            Err(status) => self.client.put_event(Err(status)),
        }
    }

    fn take_events(&mut self) {
        let Some(watch) = &mut self.watch else { return };
        watch.take_sent().into_iter().for_each(|frame| self.client.put_event(Ok(frame)));
        if let Some(status) = watch.ended() {
            self.client.put_event(Err(status.clone()));
            self.watch = None;
        }
    }

    /// Deletes the key of an abandoned call. A member that rejects writes does so once it has caught up.
    fn run_cleanup(&self) {
        let Some(request) = self.client.0.borrow_mut().cleanup.take() else { return };
        let (router, call, member) = (self.router.clone(), self.call.clone(), &self.router.member);
        let cleanup = move |member: &Arc<Member>| {
            let (method, id, now) = (Method::Txn, CallId::none(), member.now());
            let (laps, mut buffer) = (CallTimer::default(), BytesMut::new());
            // Ignore errors: the key is also deleted when its lease expires.
            let _ = router.unary(Call { method, id, now, ..call.resume(&laps, &mut buffer) }, request);
        };
        if member.unavailable().is_none() {
            return cleanup(member);
        }
        let (id, lagging) = (self.call.id, Arc::clone(member));
        member.tasks.spawn(async move {
            lagging.wait_until_available().await;
            // The cleanup is no part of the canceled call.
            lagging.continuations.post(id.loop_id(), cleanup);
        });
    }
}

impl<M> Drop for MultiStepCall<M> {
    fn drop(&mut self) {
        fault!(CancellationFault::KeepsStep, self.pending = None);
        // The cleanup call has another id, so this does not cancel it.
        if self.pending.is_some() {
            self.router.abandoned(Method::Txn, self.call.id);
        }
        self.run_cleanup();
    }
}

impl<M> Handler<M> for MultiStepCall<M> {
    fn request(&mut self, request: M, out: &mut StreamOut<'_>) {
        self.steps = Some((self.begin)(Rc::clone(&self.client), request));
        self.advance(out);
    }

    fn answered(&mut self, reply: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        if self.pending.take().is_some() {
            self.client.put_response(reply);
            self.advance(out);
        }
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        if let Some((_, late)) = self.pending.take_if(|(due, _)| *due <= out.now()) {
            // A transaction that still waits for memory must not be proposed after the cleanup.
            self.router.abandoned(Method::Txn, self.call.id);
            self.client.put_response(Err(late));
        }
        if let Some(watch) = &mut self.watch {
            watch.enter(out, |stream, out| stream.wake(out));
            self.take_events();
        }
        self.advance(out);
    }
}

/// Converts an error as etcd's client library does: it keeps the text and loses the code.
fn as_client_error(status: Status) -> Status {
    // Clients resend a call after this text, but earlier steps of the call may have been applied.
    if status == NOT_PROPOSED {
        return Status::fixed(
            Code::Unavailable,
            "etcdserver: this member cannot keep up; use another member",
        );
    }
    let is_known = status.message.starts_with("etcdserver: ");
    if is_known { Status { code: Code::Unknown, ..status } } else { status }
}

enum Action {
    Call(Method, Bytes),
    /// Open a watch stream with one watcher for each request.
    Watch(Vec<Bytes>),
    StopWatching,
}

#[derive(Default)]
pub(super) struct LocalClient(RefCell<State>);

#[derive(Default)]
struct State {
    action: Option<Action>,
    result: Option<Result<Frame, Status>>,
    events: VecDeque<Result<Frame, Status>>,
    responses: Vec<Frame>,
    cleanup: Option<Bytes>,
}

/// The client through which a lock or election call uses the member's own services. It only records actions and
/// results; `MultiStepCall` performs the actions.
impl LocalClient {
    async fn call<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, Status> {
        self.0.borrow_mut().action = Some(Action::Call(method, request.encode_to_vec().into()));
        let result = poll_fn(|_| self.0.borrow_mut().result.take().map_or(Poll::Pending, Poll::Ready));
        decode(result.await).await
    }

    /// Starts watchers that replace the previous ones.
    fn watch(&self, requests: impl IntoIterator<Item = WatchCreateRequest>) {
        let union = |create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = requests.into_iter().map(|create| union(create).encode_to_vec().into()).collect();
        let mut state = self.0.borrow_mut();
        state.events.clear();
        state.action = Some(Action::Watch(requests));
    }

    /// A canceled watcher is an error.
    async fn next_watch_response(&self) -> Result<WatchResponse, Status> {
        let event = poll_fn(|_| self.0.borrow_mut().events.pop_front().map_or(Poll::Pending, Poll::Ready));
        let response: WatchResponse = decode(event.await).await?;
        if response.compact_revision != 0 && response.cancel_reason.is_empty() {
            let text = "etcdserver: mvcc: required revision has been compacted";
            return Err(Status::fixed(Code::Unknown, text));
        }
        if response.canceled {
            return Err(Status::new(Code::Unknown, response.cancel_reason));
        }
        Ok(response)
    }

    fn stop_watching(&self) {
        let mut state = self.0.borrow_mut();
        state.events.clear();
        state.action = Some(Action::StopWatching);
    }

    fn respond(&self, response: &impl Message) {
        self.0.borrow_mut().responses.push(Frame::encode(response, &mut BytesMut::new()));
    }

    /// Sets the request to make if the call ends before `clear_cleanup`.
    fn on_cancel(&self, request: &TxnRequest) {
        self.0.borrow_mut().cleanup = Some(request.encode_to_vec().into());
    }

    /// Keeps the call's effects.
    fn clear_cleanup(&self) {
        self.0.borrow_mut().cleanup = None;
    }

    fn take_action(&self) -> Option<Action> {
        self.0.borrow_mut().action.take()
    }

    fn put_response(&self, result: Result<Frame, Status>) {
        self.0.borrow_mut().result = Some(result);
    }

    fn put_event(&self, event: Result<Frame, Status>) {
        self.0.borrow_mut().events.push_back(event);
    }

    fn take_responses(&self) -> Vec<Frame> {
        std::mem::take(&mut self.0.borrow_mut().responses)
    }
}

async fn decode<A: Message + Default>(result: Result<Frame, Status>) -> Result<A, Status> {
    let message = result.map_err(as_client_error)?.collect().await.map_err(as_client_error)?;
    A::decode(message).map_err(|error| Status::undecodable(&error))
}

const EXPIRED: Status = Status::fixed(Code::Unknown, "mutex: session is expired");

pub(super) async fn lock(client: Rc<LocalClient>, request: LockRequest) -> Result<(), Status> {
    let lease = waiters::lease(&client, request.lease).await?;
    let prefix = waiters::prefix(&request.name);
    let key = waiters::waiter_key(&prefix, lease);
    let owner = || Request::RequestRange(oldest(&prefix));
    let enqueue = vec![waiters::put(&key, &Bytes::new(), lease), owner()];
    let read = vec![Request::RequestRange(single_key(&key)), owner()];
    let reply: TxnResponse = client.call(Method::Txn, &if_created(&key, 0, enqueue, read)).await?;
    let now = revision(reply.header.as_ref());
    let own_revision = found(&reply, 0).map_or(now, |queued| queued.create_revision);
    let is_free = found(&reply, 1).is_none_or(|owner| owner.create_revision == own_revision);
    let header = if is_free {
        reply.header
    } else {
        client.on_cancel(&waiters::dequeue(&key, own_revision));
        Some(waiters::wait_for_predecessors(&client, &prefix, &key, own_revision).await?.ok_or(EXPIRED)?)
    };
    client.clear_cleanup();
    client.respond(&LockResponse { header, key });
    Ok(())
}

pub(super) async fn unlock(client: Rc<LocalClient>, request: UnlockRequest) -> Result<(), Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let reply: DeleteRangeResponse = client.call(Method::DeleteRange, &delete).await?;
    client.respond(&UnlockResponse { header: reply.header });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_step_does_not_invite_the_client_to_resend_the_call() {
        let status = as_client_error(NOT_PROPOSED);
        assert!(status.code == Code::Unavailable && status.message != NOT_PROPOSED.message);
    }
}
