//! The health and metrics pages. Those below `/proxy` are about the proxy, the others about the cluster behind it.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{RangeRequest, RangeResponse};
use bytes::Bytes;
use net::front::Counters;
use net::front::grpc::{self, Code, Frame, Method, Status, Timeout};
use net::front::http::{HttpOutcome, HttpRequest, HttpResponse};
use net::front::loops::Completions;
use prost::Message;

use super::context::{Context, frame};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn serve(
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
            tokio::spawn(async move { completions.complete(id, check(&context).await.map(frame)) });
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
async fn check(context: &Context) -> Result<Bytes, Status> {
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
