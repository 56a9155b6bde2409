//! Routes each call from a client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use net::front::Counters;
use net::front::grpc::{
    self, Call, CallId, Cancellations, Method, Outcome, Services, Status, Stream, StreamWaker, Timeout,
};
use net::front::http::{HttpOutcome, HttpRequest};
use net::front::loops::Completions;

use super::context::{Context, frame};
use super::forward::Relay;
use super::members::MemberList;
use super::sessions::Sessions;
use super::{forward, http, keep_alive, watch};
use crate::proxy::upstream::{Credentials, Request};

/// For a call without an earlier deadline. Members end most calls much sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// For calls that read or rewrite a whole database.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The minimum memory charged to a pending call, for its task and its stream.
const MIN_CALL_BYTES: usize = 8 << 10;

pub(super) struct Router {
    context: Arc<Context>,
    /// `None` if the members' own list is forwarded.
    member_list: Option<MemberList>,
    completions: Completions,
    cancellations: Cancellations,
    counters: Arc<Counters>,
    watches: Sessions<watch::Command>,
    keep_alives: Sessions<keep_alive::Waiter>,
}

impl Router {
    pub(super) fn new(
        context: Arc<Context>,
        member_list: Option<MemberList>,
        completions: Completions,
        counters: Arc<Counters>,
    ) -> Router {
        Router {
            context,
            member_list,
            completions,
            cancellations: Cancellations::default(),
            counters,
            watches: Sessions::new(),
            keep_alives: Sessions::new(),
        }
    }

    fn start_unary(&self, call: &Call<'_>, message: Bytes) -> Result<Outcome, Status> {
        let Call { method, id, metadata, now, .. } = *call;
        let limit = match method {
            Method::Defragment | Method::Compact | Method::Hash | Method::HashKv => MAINTENANCE_TIMEOUT,
            _ => CALL_TIMEOUT,
        };
        let deadline = metadata.deadline().map_or(now + limit, |deadline| deadline.min(now + limit));
        let request =
            Request { method, credentials: Credentials::of(metadata)?, deadline: Some(deadline), message };
        let ticket = match forward::look_up(&self.context, &request, now) {
            Ok(response) => return Ok(frame(response).into()),
            Err(ticket) => ticket,
        };
        let bytes = u32::try_from(request.message.len().max(MIN_CALL_BYTES)).unwrap_or(u32::MAX);
        let memory = Arc::clone(&self.context.pending_bytes).try_acquire_many_owned(bytes);
        let memory = memory.map_err(|_| grpc::REQUEST_TOO_MANY_REQUESTS)?;
        let (context, completions) = (Arc::clone(&self.context), self.completions.clone());
        let member_list = self.member_list.as_ref().filter(|_| method == Method::MemberList).cloned();
        let cancellation = self.cancellations.of(id);
        tokio::spawn(async move {
            let response = match member_list {
                Some(list) => cancellation.run(list.response(&context)).await.ok_or(grpc::CANCELED),
                None => forward::unary(&context, request, deadline, ticket, &cancellation).await,
            };
            completions.complete(id, response.map(frame));
            drop(memory);
        });
        Ok(Outcome::Pending(Timeout { limit, late: grpc::TIMEOUT }))
    }
}

impl Services for Router {
    fn unary(&self, call: Call<'_>, request: Bytes) -> Outcome {
        self.start_unary(&call, request).unwrap_or_else(Outcome::from)
    }

    fn abandoned(&self, _: Method, id: CallId) {
        self.cancellations.cancel(id);
    }

    fn open_stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        let (context, credentials) = (&self.context, Credentials::of(call.metadata)?);
        Ok(match call.method {
            Method::Watch => {
                let session = self.watches.join(context, credentials, watch::run);
                Box::new(watch::WatchStream::open(Arc::clone(context), session, waker.into()))
            }
            Method::LeaseKeepAlive => {
                let session = self.keep_alives.join(context, credentials, keep_alive::run);
                Box::new(keep_alive::KeepAliveStream::new(session, waker.into()))
            }
            method => Box::new(Relay::new(Arc::clone(context), method, credentials, waker.into())),
        })
    }

    fn http(&self, request: HttpRequest) -> HttpOutcome {
        http::serve(&self.context, &self.counters, &self.completions, &request)
    }
}
