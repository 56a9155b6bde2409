//! The Cluster service. Its response headers have no revision.

use std::sync::Arc;

use api::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use api::graven::MemberRecord;
use bytes::BytesMut;
use net::discovery::Url;
use net::front::grpc::{self, Call, Frame, Outcome, Status};
use state::cluster::listed;

use super::admission::{Admitted, TaskCall};
use crate::Member;

/// etcd validates the URLs before it authorizes the caller.
pub(super) fn check_member_add(request: &MemberAddRequest) -> Result<(), Status> {
    peer_urls(&request.peer_urls).map(drop)
}

/// Normalizes and sorts the URLs, as for flags. An etcd member crashes on a URL in the log that Go cannot parse, so
/// only the characters of host names, addresses and plain paths are allowed.
fn peer_urls(given: &[String]) -> Result<Vec<String>, Status> {
    let is_plain = |url: &String| url.chars().all(|c| c.is_alphanumeric() || "-._~:/[]".contains(c));
    let parsed = given.iter().map(|url| Url::parse(url.trim()).ok().map(|url| url.text).filter(is_plain));
    let urls = parsed.collect::<Option<Vec<_>>>().filter(|urls| !urls.is_empty());
    let mut urls = urls.ok_or(grpc::MEMBER_BAD_URLS)?;
    urls.sort_unstable();
    Ok(urls)
}

pub(super) async fn member_add(call: TaskCall<MemberAddRequest>) -> Result<MemberAddResponse, Status> {
    let TaskCall { member, request, .. } = call;
    let (peer_urls, is_learner) = (peer_urls(&request.peer_urls)?, request.is_learner);
    let id = member.unused_member_id(&peer_urls);
    let new = MemberRecord { id, peer_urls, is_learner, ..MemberRecord::default() };
    member.add_member(&new).await?;
    let members = member.members().get().listed();
    Ok(MemberAddResponse { header: Some(member.header(0)), member: Some(listed(&new)), members })
}

pub(super) async fn member_remove(
    call: TaskCall<MemberRemoveRequest>,
) -> Result<MemberRemoveResponse, Status> {
    let TaskCall { member, request, .. } = call;
    member.remove_member(request.id).await?;
    let mut members = member.members().get().listed();
    members.retain(|listed| listed.id != request.id);
    Ok(MemberRemoveResponse { header: Some(member.header(0)), members })
}

pub(super) async fn member_update(
    call: TaskCall<MemberUpdateRequest>,
) -> Result<MemberUpdateResponse, Status> {
    let TaskCall { member, request, .. } = call;
    member.update_member(request.id, peer_urls(&request.peer_urls)?).await?;
    Ok(MemberUpdateResponse { header: Some(member.header(0)), members: member.members().get().listed() })
}

pub(super) async fn member_promote(
    call: TaskCall<MemberPromoteRequest>,
) -> Result<MemberPromoteResponse, Status> {
    let TaskCall { member, request, token, .. } = call;
    let members = member.promote_member(request.id, token).await?;
    Ok(MemberPromoteResponse {
        header: Some(member.header(0)),
        members: members.iter().map(listed).collect(),
    })
}

pub(super) fn member_list(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<MemberListRequest>,
) -> Outcome {
    if !admitted.request.linearizable {
        return member_list_response(member, call.buffer).into();
    }
    member.respond_after_read_index(call, member_list_response)
}

fn member_list_response(member: &Member, buffer: &mut BytesMut) -> Frame {
    let members = member.members().get().listed();
    Frame::encode(&MemberListResponse { header: Some(member.header(0)), members }, buffer)
}
