//! The Lease service.

use std::collections::VecDeque;
use std::sync::Arc;

use api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, ResponseHeader,
};
use net::front::grpc::{self, Call, Code, Frame, Outcome, Status, StreamOut, StreamWaker};
use net::spans::Span;
use prost::Message;
use state::auth::Access;
use state::kv::Operation;
use state::lease::Grant;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::admission::{Admitted, Handler};
use super::tracing_spans;
use crate::Member;

/// Listing the keys of a lease needs read permission on them.
pub(super) fn time_to_live_access(request: &LeaseTimeToLiveRequest) -> Access<'_> {
    if request.keys { Access::LeaseKeys(request.id) } else { Access::Identity }
}

pub(super) fn grant(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<LeaseGrantRequest>) -> Outcome {
    let mut request = admitted.request;
    if request.id == 0 {
        request.id = member.writes.ids.next_lease();
    }
    tracing_spans::begin(call.metadata.span(), "lease_grant", || tracing_spans::lease_grant(&request));
    let grant = Grant { ttl: request.ttl.max(member.limits.min_lease_ttl), id: request.id, is_final: true };
    member.propose(call, &admitted.caller, Operation::LeaseGrant, &grant.encode_to_vec())
}

pub(super) fn revoke(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<LeaseRevokeRequest>,
) -> Outcome {
    tracing_spans::begin(call.metadata.span(), "lease_revoke", || tracing_spans::lease(admitted.request.id));
    member.propose(call, &admitted.caller, Operation::LeaseRevoke, &admitted.request.encode_to_vec())
}

pub(super) fn time_to_live(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<LeaseTimeToLiveRequest>,
) -> Outcome {
    let Admitted { request, caller, .. } = admitted;
    let unknown = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    let response = move |member: &Member, found: Option<_>| LeaseTimeToLiveResponse {
        header: Some(member.header_now()),
        ..found.unwrap_or_else(|| unknown.clone())
    };
    if member.can_read_locally() {
        let read = move |member: &Member| {
            let view = member.reader().view().for_random_reads();
            Ok(response(member, member.local_time_to_live(request, &view)?))
        };
        return match request.keys {
            true => member.respond_from_read_thread(call.id, read),
            false => Outcome::Ready(read(member).map(|response| Frame::encode(&response, call.buffer))),
        };
    }
    member.respond_from_task(call.id, async move |member| {
        let found = member.time_to_live(request).await?;
        // The leader may return keys that admission did not check.
        for key in found.iter().flat_map(|found| &found.keys) {
            let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            let allowed = member.authorizer().recheck(&caller, Access::Range(&range), member.reader());
            allowed.map_err(|failure| member.status_of(failure))?;
        }
        Ok(response(&member, found))
    })
}

pub(super) fn leases(member: &Arc<Member>, call: Call<'_>, _: Admitted<LeaseLeasesRequest>) -> Outcome {
    member.respond_from_read_thread(call.id, |member| {
        let leases = member.handles.lessor.list().into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: Some(member.header_now()), leases })
    })
}

/// The maximum number of requests that wait for a response.
const MAX_WAITING: usize = 65_536;

/// The maximum number of renewals in flight on one stream. They share ReadIndex requests.
const MAX_IN_FLIGHT: usize = 256;

/// The lease keep-alive stream: one response for each request, in order.
pub(crate) struct KeepAlive {
    member: Arc<Member>,
    waker: StreamWaker,
    span: Option<Span>,
    waiting: VecDeque<Waiting>,
    /// The renewals of the first requests in `waiting`.
    in_flight: VecDeque<oneshot::Receiver<Result<i64, Status>>>,
    half_closed: bool,
}

struct Waiting {
    id: i64,
    /// Taken before the renewal: a lease that is revoked at some revision must not appear renewed at a later one.
    header: ResponseHeader,
    /// Ends when the response is sent.
    _span: Option<Span>,
}

impl KeepAlive {
    pub(crate) fn new(member: Arc<Member>, waker: StreamWaker, span: Option<Span>) -> KeepAlive {
        KeepAlive {
            member,
            waker,
            span,
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            half_closed: false,
        }
    }

    /// The result of the oldest request, which is for lease `id`, if it is ready.
    fn first_outcome(&mut self, id: i64) -> Option<Result<i64, Status>> {
        let Some(first) = self.in_flight.front_mut() else { return self.member.try_renew(id).map(Ok) };
        let outcome = match first.try_recv() {
            Ok(outcome) => outcome,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Closed) => Err(grpc::STOPPED),
        };
        self.in_flight.pop_front();
        Some(outcome)
    }

    fn begin_renewals(&mut self) {
        for &Waiting { id, .. } in self.waiting.iter().take(MAX_IN_FLIGHT).skip(self.in_flight.len()) {
            let (member, waker) = (Arc::clone(&self.member), self.waker.clone());
            let renewal = async move { member.renew(id).await };
            self.in_flight.push_back(self.member.tasks.run(renewal, move || waker.wake()));
        }
    }

    fn advance(&mut self, out: &mut StreamOut<'_>) {
        while let Some(&Waiting { id, header, .. }) = self.waiting.front() {
            if !out.ready() {
                return;
            }
            let ttl = match self.first_outcome(id) {
                Some(Ok(ttl)) => ttl,
                Some(Err(status)) => return out.finish(status),
                None => return self.begin_renewals(),
            };
            let response = LeaseKeepAliveResponse { header: Some(header), id, ttl };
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
        if self.waiting.len() == MAX_WAITING {
            return out.finish(Status::fixed(Code::ResourceExhausted, "etcdserver: too many requests"));
        }
        let span = self.span.as_ref().map(|span| span.child("lease_renew", tracing_spans::lease(request.id)));
        self.waiting.push_back(Waiting { id: request.id, header: self.member.header_now(), _span: span });
        self.advance(out);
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
