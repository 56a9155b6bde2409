//! Routes each call from a client.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{RangeRequest, RangeResponse};
use bytes::Bytes;
use net::front::Counters;
use net::front::grpc::{
    self, Call, CallId, Cancellations, Code, Frame, Method, Outcome, Services, Status, Stream, StreamWaker,
    Timeout,
};
use net::front::http::{HttpOutcome, HttpRequest, HttpResponse};
use net::front::loops::Completions;
use prost::Message;

use super::forward;
use super::members::MemberList;
use super::relay::Relay;
use super::sessions::Sessions;
use super::{Context, frame, keep_alive, watch};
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
        serve_page(&self.context, &self.counters, &self.completions, &request)
    }
}

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The health and metrics pages. Those below `/proxy` are about the proxy, the others about the cluster behind it.
fn serve_page(
    context: &Arc<Context>,
    counters: &Counters,
    completions: &Completions,
    request: &HttpRequest,
) -> HttpOutcome {
    let (context, completions, id) = (Arc::clone(context), completions.clone(), request.id);
    let timeout = Timeout { limit: PAGE_TIMEOUT, late: grpc::TIMEOUT };
    match request.path.as_str() {
        "/health" | "/proxy/health" if request.method != "GET" => HttpResponse::method_not_allowed().into(),
        "/health" | "/proxy/health" => {
            tokio::spawn(async move { completions.complete(id, check_health(&context).await.map(frame)) });
            HttpOutcome::Pending(timeout, Box::new(health))
        }
        "/metrics" => {
            tokio::spawn(tokio::time::timeout(PAGE_TIMEOUT, async move {
                let page = context.upstream.get("/metrics").await;
                completions
                    .complete(id, page.map(frame).map_err(|reason| Status::new(Code::Unavailable, reason)));
            }));
            let into_response = |page: Result<Frame, Status>| match page {
                Ok(page) => metrics(page.message()),
                Err(status) => {
                    HttpResponse::text(500, format!("Internal server error: {}\n", status.message))
                }
            };
            HttpOutcome::Pending(timeout, Box::new(into_response))
        }
        "/proxy/metrics" => {
            let mut page = String::new();
            context.metrics.render(
                context.cache.entry_count(),
                context.upstream.connected_count(),
                &mut page,
            );
            counters.render(&mut page);
            metrics(page.into()).into()
        }
        _ => HttpResponse::not_found().into(),
    }
}

/// A linearizable read. A member that asks for credentials is healthy too.
async fn check_health(context: &Context) -> Result<Bytes, Status> {
    let range = RangeRequest { key: "a".into(), count_only: true, ..RangeRequest::default() };
    let range = context.namespace.request(Method::Range, range.encode_to_vec().into())?;
    match context.upstream.own_call::<RangeResponse>(Method::Range, range, HEALTH_TIMEOUT).await {
        Err(status) if status != grpc::PERMISSION_DENIED && status != grpc::USER_EMPTY => Err(status),
        _ => Ok(Bytes::new()),
    }
}

fn health(checked: Result<Frame, Status>) -> HttpResponse {
    match checked {
        Ok(_) => HttpResponse::text(200, r#"{"health":"true","reason":""}"#),
        Err(status) => {
            let reason = serde_json::Value::from(format!("GET ERROR:{}", status.message));
            HttpResponse::text(503, format!("{{\"health\":\"false\",\"reason\":{reason}}}\n"))
        }
    }
}

fn metrics(page: Bytes) -> HttpResponse {
    HttpResponse { content_type: "text/plain; version=0.0.4".into(), ..HttpResponse::text(200, page) }
}
