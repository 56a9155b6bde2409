//! The Lease service, except the keep-alive stream.

use std::sync::Arc;

use api::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
};
use net::front::grpc::{Call, Frame, Outcome};
use prost::Message;
use state::auth::Access;
use state::kv::Operation;
use state::lease::Grant;

use super::admission::Admitted;
use super::tracing_spans;
use crate::Member;

/// Listing the keys of a lease needs read permission on them.
pub(super) fn time_to_live_access(request: &LeaseTimeToLiveRequest) -> Access<'_> {
    if request.keys { Access::LeaseKeys(request.id) } else { Access::Identity }
}

pub(super) fn grant(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<LeaseGrantRequest>) -> Outcome {
    let mut request = admitted.request;
    if request.id == 0 {
        request.id = member.writes.ids().next_lease();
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
        let leases = member.lessor().list().into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: Some(member.header_now()), leases })
    })
}
