//! The HTTP endpoints for peers, other than raft messages. etcd recognizes responses by status and text, so both match
//! etcd's.

use std::sync::{Arc, Weak};

use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use net::front::grpc::{self, CallId, Metadata, Status};
use net::front::http::{HttpRequest, HttpResponse};
use prost::Message;
use state::auth::Access;
use state::cluster::{GRAVEN_HEADER, Witness, members_to_json};

use super::diagnostic_record::{RECORD_PATH, record_for_peer};
use super::doctor::{FACTS_PATH, facts_for_peer};
use super::http::plain_text;
use super::probes::http_version;
use crate::Member;
use crate::auth::Credentials;
use crate::member::{
    CHECK_FAILED, EXPIRING, PROMOTION_ERRORS, RENEWALS_PATH, REPLICA_STATUS_PATH, RenewResult, WAITS_HEADER,
    WITNESS_CARRY_ON_PATH, WITNESS_FAILOVER_PATH, WITNESS_STORE_PATH, WITNESS_VIEW_PATH,
};
use crate::tasks::{CHECKSUM_PATH, LIMIT_REPORT_PATH, RevisionBody, local_checksum, local_hash};

const PROMOTE: &str = "/members/promote/";

/// An error is an HTTP response too.
type Page = Result<HttpResponse, HttpResponse>;

/// Handles the HTTP endpoints of a peer listener.
pub(crate) struct PeerHttpHandler(Weak<Member>);

impl PeerHttpHandler {
    /// Keeps a weak reference, because the member owns the transport that owns this handler.
    pub(crate) fn new(member: &Arc<Member>) -> PeerHttpHandler {
        PeerHttpHandler(Arc::downgrade(member))
    }
}

impl peers::HttpHandler for PeerHttpHandler {
    fn page(&self, request: HttpRequest) -> peers::HttpFuture {
        let member = self.0.upgrade();
        Box::pin(async move {
            let Some(member) = member else { return unavailable(grpc::STOPPED) };
            let response = member.tasks.run(response(Arc::clone(&member), request), || {});
            response.await.unwrap_or_else(|_| unavailable(grpc::STOPPED))
        })
    }
}

async fn response(member: Arc<Member>, request: HttpRequest) -> HttpResponse {
    let cluster = format!("{:x}", member.cluster_id());
    let (Ok(mut response) | Err(mut response)) = route(&member, &request).await;
    response.headers.push(("X-Etcd-Cluster-ID", cluster));
    response
}

async fn route(member: &Arc<Member>, request: &HttpRequest) -> Page {
    let path = if request.path.starts_with(PROMOTE) { PROMOTE } else { &request.path };
    match (request.method.as_str(), path) {
        ("GET", "/version") => {
            let mut response = http_version(member);
            response.headers.push((GRAVEN_HEADER, env!("CARGO_PKG_VERSION").to_owned()));
            Ok(response)
        }
        ("GET", "/members") => Ok(HttpResponse::json(members_to_json(&member.members().get().members))),
        // etcd would stop all writes if this hash differed.
        ("GET", "/members/hashkv") if member.is_replica() => {
            Err(plain_text(503, "a replica checks its own hash"))
        }
        ("GET", "/members/hashkv") => hash(member, request).await,
        ("GET", CHECKSUM_PATH) => {
            let RevisionBody { revision } =
                serde_json::from_slice(&request.body).map_err(|_| bad_request())?;
            Ok(HttpResponse::json(local_checksum(member, revision)))
        }
        ("GET", "/downgrade/enabled") => {
            member.catch_up().await.map_err(unavailable)?;
            Ok(HttpResponse::text(200, member.members().get().downgrade.is_some().to_string()))
        }
        ("GET", FACTS_PATH) => Ok(encoded_protobuf(facts_for_peer(member, request).await)),
        ("POST", RECORD_PATH) => {
            record_for_peer(member, request).await.map(encoded_protobuf).ok_or_else(bad_request)
        }
        ("GET", WITNESS_VIEW_PATH) => Ok(protobuf(&member.witness_view_for_peer())),
        ("GET", WITNESS_FAILOVER_PATH) => {
            let time = member.witness_failover_time().unwrap_or_default();
            Ok(HttpResponse::text(200, time.as_millis().to_string()))
        }
        ("POST", WITNESS_STORE_PATH) => {
            let witness = Witness::decode(&request.body).ok_or_else(bad_request)?;
            Ok(response_to_check(member.check_witness_store(&witness).await))
        }
        ("POST", WITNESS_CARRY_ON_PATH) => {
            let leaving = str::from_utf8(&request.body).ok().and_then(|id| id.parse().ok());
            Ok(response_to_check(member.check_carries_on(leaving.ok_or_else(bad_request)?).await))
        }
        ("POST", "/leases") => renew(member, request).await,
        ("POST", RENEWALS_PATH) => {
            member.renew_batch(&request.body).await.map(HttpResponse::json).ok_or_else(bad_request)
        }
        ("GET", REPLICA_STATUS_PATH) => Ok(protobuf(&member.replica_status())),
        ("POST", LIMIT_REPORT_PATH) => {
            member.limiter.add_report(&request.body, member.now()).map_err(|_| bad_request())?;
            Ok(HttpResponse::text(200, ""))
        }
        ("POST", "/leases/internal") => time_to_live(member, request).await,
        ("POST", PROMOTE) => promote(member, request).await.map_err(|status| {
            let known = PROMOTION_ERRORS.into_iter().find(|(known, ..)| *known == status);
            known.map_or_else(|| unavailable(status), |(_, code, text)| plain_text(code, text))
        }),
        (_, "/version" | "/members" | "/members/hashkv" | "/downgrade/enabled") => {
            Err(HttpResponse::method_not_allowed())
        }
        (_, "/leases" | "/leases/internal" | PROMOTE) => {
            let mut response = plain_text(405, "Method Not Allowed");
            response.headers.push(("Allow", "POST".to_owned()));
            Err(response)
        }
        _ => Err(request.redirect_to_clean_path().unwrap_or_else(HttpResponse::not_found)),
    }
}

async fn hash(member: &Arc<Member>, request: &HttpRequest) -> Page {
    let RevisionBody { revision } = serde_json::from_slice(&request.body).map_err(|_| bad_request())?;
    let rejected = |status: Status| plain_text(400, status.message.trim_start_matches("etcdserver: "));
    let page = local_hash(member, revision).await.map_err(rejected)?;
    Ok(HttpResponse::json(serde_json::to_string(&page).expect("numbers have a JSON form")))
}

async fn renew(member: &Member, request: &HttpRequest) -> Page {
    let LeaseKeepAliveRequest { id } = Message::decode(&request.body[..]).map_err(|_| bad_request())?;
    let renewal = async {
        loop {
            let term = member.status.term();
            match member.renew_as_leader(id).await {
                Some(RenewResult::Expiring) if request.header(WAITS_HEADER).is_none() => {
                    member.wait_for_revocation(id, term).await
                }
                life => return life.ok_or(grpc::NOT_LEADER),
            }
        }
    };
    match member.with_timeout(renewal).await.map_err(unavailable)? {
        RenewResult::Expiring => Err(plain_text(503, EXPIRING)),
        RenewResult::Seconds(0) => Err(no_such_lease()),
        RenewResult::Seconds(ttl) => Ok(protobuf(&LeaseKeepAliveResponse { header: None, id, ttl })),
    }
}

async fn time_to_live(member: &Member, request: &HttpRequest) -> Page {
    let request = LeaseInternalRequest::decode(&request.body[..]).map_err(|_| bad_request())?;
    let found =
        member.time_to_live_as_leader(request.lease_time_to_live_request.ok_or_else(bad_request)?).await;
    let found = found.unwrap_or(Err(grpc::NOT_LEADER)).map_err(unavailable)?.ok_or_else(no_such_lease)?;
    Ok(protobuf(&LeaseInternalResponse { lease_time_to_live_response: Some(found) }))
}

async fn promote(member: &Member, request: &HttpRequest) -> Result<HttpResponse, Status> {
    let id = request.path[PROMOTE.len()..].parse().map_err(|_| grpc::MEMBER_NOT_FOUND)?;
    let metadata = Metadata::from_http(request)?;
    // The follower may have applied the caller's login before this member.
    member.catch_up().await?;
    let credentials = Credentials::new(&metadata, None, CallId::none().loop_id(), member.now());
    member
        .authorizer()
        .admit(credentials, Access::Admin, member.reader())
        .map_err(|failure| member.status_of(failure))?;
    let members = member.promote_as_leader(id).await.unwrap_or(Err(grpc::NOT_LEADER))?;
    Ok(HttpResponse::json(members_to_json(&members)))
}

fn protobuf(message: &impl Message) -> HttpResponse {
    encoded_protobuf(message.encode_to_vec())
}

fn encoded_protobuf(body: Vec<u8>) -> HttpResponse {
    HttpResponse {
        content_type: "application/protobuf".into(),
        body: body.into(),
        ..HttpResponse::text(200, "")
    }
}

fn bad_request() -> HttpResponse {
    plain_text(400, "error unmarshalling request")
}

/// Clients abandon their lease on this error, so only a confirmed leader returns it.
fn no_such_lease() -> HttpResponse {
    plain_text(404, "lease not found")
}

/// The peer will retry.
fn unavailable(status: Status) -> HttpResponse {
    plain_text(503, &status.message)
}

fn response_to_check(result: Result<(), String>) -> HttpResponse {
    result.map_or_else(|reason| HttpResponse::text(CHECK_FAILED, reason), |()| HttpResponse::text(200, ""))
}
