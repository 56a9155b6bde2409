//! The service `gravenpb.Usage`. `features::usage` keeps the statistics; this adds permissions and the header.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::BytesMut;
use features::usage::{ConnectionId, Scope, Watchers};
use net::front::grpc::{self, Call, Code, Frame, Outcome, Status, Timeout};
use prost::Message;
use server_base::admin_api::gravenpb as pb;
use tokio::sync::oneshot;

use super::admission::Admitted;
use crate::Member;
use crate::auth::Caller;
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::Start;

const NOT_COUNTED: Status =
    Status::fixed(Code::FailedPrecondition, "etcdserver: this member runs with --count-requests=false");

pub(super) fn usage_space(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<pb::SpaceRequest>,
) -> Outcome {
    if admitted.request.count_only {
        return report(member, call, admitted, |member, request, scope| {
            let view = member.reader().view().for_random_reads();
            let response = features::usage::count_children(&view, request, scope);
            let response = response.map_err(|error| member.status_of(error))?;
            Ok(pb::SpaceResponse { header: Some(member.header(view.revision())), ..response })
        });
    }
    let owned = Arc::clone(member);
    let id = call.id;
    member.tasks.spawn_for_call(id, async move {
        let response = space(&owned, admitted.request, &admitted.caller).await;
        owned.completions().complete(id, response);
    });
    Outcome::Pending(Timeout { limit: MAINTENANCE_TIMEOUT, ..member.request_timeout() })
}

pub(super) fn usage_traffic(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<pb::TrafficRequest>,
) -> Outcome {
    report(member, call, admitted, |member, request, scope| {
        require_counting(member)?;
        let response = member.metrics().statistics.traffic(request, scope);
        Ok(pb::TrafficResponse { header: Some(member.header_now()), ..response })
    })
}

pub(super) fn usage_clients(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<pb::ClientsRequest>,
) -> Outcome {
    report(member, call, admitted, |member, request, _| {
        require_counting(member).map(|()| clients(member, request))
    })
}

pub(super) fn usage_slow_requests(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<pb::SlowRequestsRequest>,
) -> Outcome {
    report(member, call, admitted, |member, request, scope| {
        Ok(pb::SlowRequestsResponse {
            header: Some(member.header_now()),
            requests: member.metrics().statistics.slow_requests(request.limit, scope),
            threshold_us: member.metrics().slow_request.as_micros() as u64,
        })
    })
}

pub(super) fn usage_revision_times(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<pb::RevisionTimesRequest>,
) -> Outcome {
    report(member, call, admitted, |member, request, _| {
        let (revision, response) = member.metrics().statistics.revision_times(request, member.reader());
        Ok(pb::RevisionTimesResponse { header: Some(member.header(revision)), ..response })
    })
}

/// The clients and their watchers. This may take milliseconds, so do not call it on an event loop.
pub(super) fn clients(member: &Member, request: &pb::ClientsRequest) -> pb::ClientsResponse {
    let mut watchers = HashMap::<_, Watchers>::new();
    member.hub.for_each_stream(|call, count, (slow, lag_revisions)| {
        let sum = watchers.entry(ConnectionId::of(call)).or_default();
        (sum.count, sum.slow) = (sum.count + count, sum.slow + slow);
        sum.lag_revisions = sum.lag_revisions.max(lag_revisions);
    });
    pb::ClientsResponse {
        header: Some(member.header_now()),
        ..member.metrics().statistics.clients(request, &watchers)
    }
}

async fn space(member: &Member, request: pb::SpaceRequest, caller: &Caller) -> Result<Frame, Status> {
    let scope = Scope::new(member.authorizer().readable(caller)?);
    // Canceling this task drops `waiting`, which stops the work.
    let ((sender, result), waiting) = (oneshot::channel(), Arc::new(()));
    let respond = Box::new(move |result| _ = sender.send(result));
    let source = (member.reader(), member.metrics().front());
    member.reads.space.submit(source, (request, scope), Arc::downgrade(&waiting), respond)?;
    let result = result.await.map_err(|_| grpc::STOPPED)?;
    let (revision, response) = result.map_err(|error| member.status_of(error))?;
    encode_for(member, caller, &pb::SpaceResponse { header: Some(member.header(revision)), ..response })
}

/// Builds a response on a read thread.
pub(super) fn report<Q: Send + 'static, R: Message + 'static>(
    member: &Arc<Member>,
    call: Call<'_>,
    Admitted { request, caller, .. }: Admitted<Q>,
    build: fn(&Member, &Q, &Scope) -> Result<R, Status>,
) -> Outcome {
    let id = call.id;
    member.spawn_long_read(id, Start::InOrder, move |member| async move {
        let scope = member.authorizer().readable(&caller).map(Scope::new);
        let response = scope.and_then(|scope| build(&member, &request, &scope));
        member.complete_long_read(id, response.and_then(|response| encode_for(&member, &caller, &response)));
    });
    Outcome::Pending(member.request_timeout())
}

/// Fails if the caller's permissions may have changed since it was admitted.
fn encode_for(member: &Member, caller: &Caller, response: &impl Message) -> Result<Frame, Status> {
    member.authorizer().confirm(caller).map(|()| Frame::encode(response, &mut BytesMut::new()))
}

pub(super) fn require_counting(member: &Member) -> Result<(), Status> {
    if member.metrics().statistics.counts_requests() { Ok(()) } else { Err(NOT_COUNTED) }
}
