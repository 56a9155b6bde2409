//! The client through which a lock or election call uses the member's own services. It only records actions and
//! results; `MultiStepCall` performs the actions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use bytes::{Bytes, BytesMut};
use net::front::grpc::{Code, Frame, Method, Status};
use prost::Message;

use super::as_client_error;

pub(super) enum Action {
    Call(Method, Bytes),
    /// Open a watch stream with one watcher for each request.
    Watch(Vec<Bytes>),
    StopWatching,
}

#[derive(Default)]
pub(in super::super) struct LocalClient(RefCell<State>);

#[derive(Default)]
struct State {
    action: Option<Action>,
    result: Option<Result<Frame, Status>>,
    events: VecDeque<Result<Frame, Status>>,
    responses: Vec<Frame>,
    cleanup: Option<(Method, Bytes)>,
}

impl LocalClient {
    pub(super) async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        self.0.borrow_mut().action = Some(Action::Call(method, request.encode_to_vec().into()));
        let result = poll_fn(|_| match self.0.borrow_mut().result.take() {
            Some(result) => Poll::Ready(result),
            None => Poll::Pending,
        });
        decode(result.await).await
    }

    /// Starts watchers that replace the previous ones.
    pub(super) fn watch(&self, requests: impl IntoIterator<Item = WatchCreateRequest>) {
        let union = |create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = requests.into_iter().map(|create| union(create).encode_to_vec().into()).collect();
        let mut state = self.0.borrow_mut();
        state.events.clear();
        state.action = Some(Action::Watch(requests));
    }

    /// A canceled watcher is an error.
    pub(super) async fn next_watch_response(&self) -> Result<WatchResponse, Status> {
        let event = poll_fn(|_| match self.0.borrow_mut().events.pop_front() {
            Some(event) => Poll::Ready(event),
            None => Poll::Pending,
        });
        let response: WatchResponse = decode(event.await).await?;
        if response.compact_revision != 0 {
            let text = "etcdserver: mvcc: required revision has been compacted";
            return Err(Status::fixed(Code::Unknown, text));
        }
        if response.canceled {
            return Err(Status::new(Code::Unknown, response.cancel_reason));
        }
        Ok(response)
    }

    pub(super) fn stop_watching(&self) {
        let mut state = self.0.borrow_mut();
        state.events.clear();
        state.action = Some(Action::StopWatching);
    }

    pub(super) fn respond(&self, response: &impl Message) {
        self.0.borrow_mut().responses.push(Frame::encode(response, &mut BytesMut::new()));
    }

    /// Sets the request to make if the call ends before `clear_cleanup`.
    pub(super) fn on_cancel(&self, method: Method, request: &impl Message) {
        self.0.borrow_mut().cleanup = Some((method, request.encode_to_vec().into()));
    }

    /// Keeps the call's effects.
    pub(super) fn clear_cleanup(&self) {
        self.0.borrow_mut().cleanup = None;
    }

    pub(super) fn take_action(&self) -> Option<Action> {
        self.0.borrow_mut().action.take()
    }

    pub(super) fn put_response(&self, result: Result<Frame, Status>) {
        self.0.borrow_mut().result = Some(result);
    }

    pub(super) fn put_event(&self, event: Result<Frame, Status>) {
        self.0.borrow_mut().events.push_back(event);
    }

    pub(super) fn take_responses(&self) -> Vec<Frame> {
        std::mem::take(&mut self.0.borrow_mut().responses)
    }

    pub(super) fn take_cleanup(&self) -> Option<(Method, Bytes)> {
        self.0.borrow_mut().cleanup.take()
    }
}

async fn decode<A: Message + Default>(result: Result<Frame, Status>) -> Result<A, Status> {
    let message = result.map_err(as_client_error)?.collect().await.map_err(as_client_error)?;
    A::decode(message).map_err(|error| Status::undecodable(&error))
}
