//! The service `gravenpb.Recorder`: the diagnostic record of this member, and those of its peers.
//!
//! Nothing here needs a quorum. Files are read on another thread, with a timeout.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use features::usage::{Scope, restrict_record};
use net::front::grpc::{CallId, Metadata, Status};
use net::front::http::HttpRequest;
use peers::Request;
use prost::Message;
use server_base::admin_api::gravenpb::{RecordRequest, RecordResponse, RecordedMember, StartCheck};
use state::auth::Access;
use tokio::task::JoinSet;

use super::admission::TaskCall;
use crate::Member;
use crate::auth::Credentials;

/// The path of a member's record on its peer URLs.
pub(super) const RECORD_PATH: &str = "/graven/record";

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// Less than a peer waits, so that it learns the reason.
const DISK_TIMEOUT: Duration = Duration::from_millis(2500);

pub(super) async fn read(call: TaskCall<RecordRequest>) -> Result<RecordResponse, Status> {
    let TaskCall { member, request, caller, token, .. } = call;
    let readable = member.authorizer().readable(&caller)?;
    let readable = if member.health.availability.may_show_names() { readable } else { Some(Vec::new()) };
    let root_token = token.as_deref().filter(|_| readable.is_none());
    let members = records(&member, &request, &Scope::new(readable), root_token).await;
    member.authorizer().confirm(&caller)?;
    Ok(RecordResponse { header: Some(member.header_now()), members })
}

/// The records for a valid request, as far as a caller with this scope may see them.
pub(super) async fn records(
    member: &Arc<Member>,
    request: &RecordRequest,
    scope: &Scope,
    root_token: Option<&str>,
) -> Vec<RecordedMember> {
    let (membership, mut requests) = (member.members().get(), JoinSet::new());
    for id in membership.others(member.member_id()).map(|peer| peer.id).filter(|_| request.all_members) {
        let member = Arc::clone(member);
        let mut request = Request::post(RECORD_PATH).body(request.encode_to_vec());
        // A connected peer receives all data anyway. Anybody may listen at the URL of another one.
        if let Some(token) = root_token.filter(|_| member.is_connected_to(id)) {
            request = request.header("Authorization", token);
        }
        requests.spawn(async move { (id, record_of(&member, id, request).await.unwrap_or_else(missing)) });
    }
    let own = own_record(member, request).await;
    let mut found: HashMap<_, _> = requests.join_all().await.into_iter().collect();
    found.insert(member.member_id(), own);
    let listed = membership.members.iter().filter_map(|listed| {
        let mut record =
            RecordedMember { id: listed.id, name: listed.name.clone(), ..found.remove(&listed.id)? };
        restrict_record(&mut record, scope);
        Some(record)
    });
    listed.collect()
}

/// This member's encoded record, for its peer port. `None` if the request is invalid.
pub(super) async fn record_for_peer(member: &Arc<Member>, http: &HttpRequest) -> Option<Vec<u8>> {
    let request = RecordRequest::decode(&http.body[..]).ok()?;
    features::usage::check_record(&request).ok()?;
    let mut record = own_record(member, &request).await;
    if !peer_may_see_names(member, http) {
        restrict_record(&mut record, &Scope::new(Some(Vec::new())));
    }
    Some(record.encode_to_vec())
}

/// Names are for peers with a certificate, and for root's token.
pub(super) fn peer_may_see_names(member: &Member, http: &HttpRequest) -> bool {
    let is_root = Metadata::from_http(http).is_ok_and(|metadata| {
        let credentials = Credentials::new(&metadata, None, CallId::none().loop_id(), member.now());
        member.authorizer().admit(credentials, Access::Admin, member.reader()).is_ok()
    });
    is_root || member.health.history.settings().peers_need_certificates
}

async fn record_of(member: &Member, id: u64, request: Request) -> Result<RecordedMember, String> {
    let response = member.request_peer_or_error(id, request, PEER_TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    match (response.status, RecordedMember::decode(&response.body[..])) {
        (200, Ok(record)) if record.id == id => Ok(record),
        (200, _) => Err("another program responds at its peer URL".to_owned()),
        (404, _) => Err("it is etcd, and keeps no record".to_owned()),
        (status, _) => Err(format!("its peer URL responds with HTTP status {status}")),
    }
}

async fn own_record(member: &Arc<Member>, request: &RecordRequest) -> RecordedMember {
    let Some(recording) = member.health.recording() else {
        return RecordedMember { id: member.member_id(), ..missing("it keeps no record".to_owned()) };
    };
    let read = member.read_record(recording, request);
    let (record, checks) = tokio::join!(member.within(DISK_TIMEOUT, read), async {
        if !request.with_start_checks {
            return Vec::new();
        }
        let checks = member.within(DISK_TIMEOUT, member.start_checks(recording)).await.flatten();
        checks.unwrap_or_else(|| vec![StartCheck { name: "timeout".to_owned(), ..StartCheck::default() }])
    });
    RecordedMember {
        id: member.member_id(),
        start_checks: checks,
        backup_flags: recording.backup_flags.clone(),
        ..record.flatten().unwrap_or_else(|| missing("it could not read its record in time".to_owned()))
    }
}

fn missing(error: String) -> RecordedMember {
    RecordedMember { error, ..RecordedMember::default() }
}
