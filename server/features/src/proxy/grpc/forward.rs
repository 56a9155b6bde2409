//! Forwards a unary call, through the cache and the namespace.

use std::pin::pin;
use std::time::Instant;

use bytes::Bytes;
use net::front::grpc::{CANCELED, Cancellation, Method, Status};
use tokio::time::timeout_at;

use super::Context;
use super::cache::{Lookup, Ticket, Writes};
use crate::proxy::upstream::{DEADLINE_EXCEEDED, Request};

/// Returns the cached response. Otherwise returns the ticket for the response, if it is to be cached.
pub(super) fn look_up(context: &Context, request: &Request, now: Instant) -> Result<Bytes, Option<Ticket>> {
    if request.method != Method::Range {
        return Err(None);
    }
    match context.cache.look_up(&request.credentials, &request.message, || context.upstream.revision(), now) {
        Lookup::Hit(response) => {
            context.metrics.cache_hits.add(1);
            Ok(response)
        }
        Lookup::Miss(ticket) => {
            context.metrics.cache_misses.add(1);
            Err(Some(ticket))
        }
        Lookup::Bypass => Err(None),
    }
}

/// If the client leaves, the call to the member is reset, so that the member drops a write that it has not proposed.
pub(super) async fn unary(
    context: &Context,
    request: Request,
    deadline: Instant,
    ticket: Option<Ticket>,
    cancellation: &Cancellation,
) -> Result<Bytes, Status> {
    let (method, original) = (request.method, request.message.clone());
    let request = Request { message: context.namespace.request(method, request.message)?, ..request };
    let response =
        cancellation.run(pin!(timeout_at(deadline.into(), context.upstream.unary(&request)))).await;
    // Before the client hears of its write, and also after an error, which does not mean that nothing was written.
    context.cache.invalidate(|| Writes::of(method, original));
    let response = response.ok_or(CANCELED)?;
    let response = response.map_err(|_| DEADLINE_EXCEEDED)??;
    let response = context.namespace.response(method, response)?;
    if let Some(ticket) = ticket {
        context.cache.fill(ticket, &response);
    }
    Ok(response)
}
