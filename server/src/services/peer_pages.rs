//! What peers ask beside raft's messages. etcd's members tell answers apart by status and text, so both are etcd's.

use std::sync::{Arc, Weak};
use std::time::Instant;

use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use front::grpc::{self, CallId, Metadata, Status};
use front::http::{HttpAnswer, HttpRequest};
use prost::Message;

use super::pages::plain_error;
use crate::auth::{Access, Sender};
use crate::cluster::members_page;
use crate::member::{AtRevision, EXPIRING, GRAVEN_HEADER, Life, Member, PROMOTION_REFUSALS, WAITS_HEADER};

const PROMOTE: &str = "/members/promote/";

/// A refusal is an answer too.
type Page = Result<HttpAnswer, HttpAnswer>;

/// The pages of a listener for peers.
pub struct PeerPages(Weak<Member>);

impl PeerPages {
    /// Does not keep the member alive, which holds the transport that holds this.
    pub fn new(member: &Arc<Member>) -> PeerPages {
        PeerPages(Arc::downgrade(member))
    }
}

impl peers::Pages for PeerPages {
    fn page(&self, request: HttpRequest) -> peers::Page {
        let member = self.0.upgrade();
        Box::pin(async move {
            let Some(member) = member else { return unavailable(grpc::STOPPED) };
            let answer = member.peering.run(answer(Arc::clone(&member), request), || {});
            answer.await.unwrap_or_else(|_| unavailable(grpc::STOPPED))
        })
    }
}

async fn answer(member: Arc<Member>, request: HttpRequest) -> HttpAnswer {
    let cluster = format!("{:x}", member.cluster_id);
    let (Ok(mut answer) | Err(mut answer)) = route(&member, &request).await;
    answer.headers.push(("X-Etcd-Cluster-ID", cluster));
    answer
}

async fn route(member: &Arc<Member>, request: &HttpRequest) -> Page {
    let path = if request.path.starts_with(PROMOTE) { PROMOTE } else { &request.path };
    match (request.method.as_str(), path) {
        ("GET", "/version") => {
            let mut answer = member.http_version();
            answer.headers.push((GRAVEN_HEADER, env!("CARGO_PKG_VERSION").to_owned()));
            Ok(answer)
        }
        ("GET", "/members") => Ok(HttpAnswer::json(members_page(&member.members.get().members))),
        ("GET", "/members/hashkv") => hash(member, request).await,
        ("GET", "/downgrade/enabled") => {
            member.catch_up().await.map_err(unavailable)?;
            Ok(HttpAnswer::text(200, member.members.get().downgrade.is_some().to_string()))
        }
        ("POST", "/leases") => renew(member, request).await,
        ("POST", "/leases/internal") => time_to_live(member, request).await,
        ("POST", PROMOTE) => promote(member, request).await.map_err(|status| {
            let known = PROMOTION_REFUSALS.into_iter().find(|(known, ..)| *known == status);
            known.map_or_else(|| unavailable(status), |(_, code, text)| plain_error(code, text))
        }),
        (_, "/version" | "/members" | "/members/hashkv" | "/downgrade/enabled") => {
            Err(HttpAnswer::method_not_allowed())
        }
        (_, "/leases" | "/leases/internal" | PROMOTE) => {
            let mut answer = plain_error(405, "Method Not Allowed");
            answer.headers.push(("Allow", "POST".to_owned()));
            Err(answer)
        }
        _ => Err(HttpAnswer::not_found()),
    }
}

async fn hash(member: &Arc<Member>, request: &HttpRequest) -> Page {
    let AtRevision { revision } = serde_json::from_slice(&request.body).map_err(|_| garbled())?;
    let refused = |status: Status| plain_error(400, status.message.trim_start_matches("etcdserver: "));
    let page = member.hash_page(revision).await.map_err(refused)?;
    Ok(HttpAnswer::json(serde_json::to_string(&page).expect("numbers have a JSON form")))
}

async fn renew(member: &Member, request: &HttpRequest) -> Page {
    let LeaseKeepAliveRequest { id } = Message::decode(&request.body[..]).map_err(|_| garbled())?;
    let renewal = async {
        loop {
            let term = member.status.term();
            match member.renew_here(id).await {
                Some(Life::Expiring) if request.header(WAITS_HEADER).is_none() => {
                    member.revocation(id, term).await
                }
                life => return life.ok_or(grpc::NOT_LEADER),
            }
        }
    };
    match member.in_time(renewal).await.map_err(unavailable)? {
        Life::Expiring => Err(plain_error(503, EXPIRING)),
        Life::Seconds(0) => Err(no_such_lease()),
        Life::Seconds(ttl) => Ok(protobuf(&LeaseKeepAliveResponse { header: None, id, ttl })),
    }
}

async fn time_to_live(member: &Member, request: &HttpRequest) -> Page {
    let request = LeaseInternalRequest::decode(&request.body[..]).map_err(|_| garbled())?;
    let found = member.time_to_live_here(request.lease_time_to_live_request.ok_or_else(garbled)?).await;
    let found = found.unwrap_or(Err(grpc::NOT_LEADER)).map_err(unavailable)?.ok_or_else(no_such_lease)?;
    Ok(protobuf(&LeaseInternalResponse { lease_time_to_live_response: Some(found) }))
}

async fn promote(member: &Member, request: &HttpRequest) -> Result<HttpAnswer, Status> {
    let id = request.path[PROMOTE.len()..].parse().map_err(|_| grpc::MEMBER_NOT_FOUND)?;
    let metadata = Metadata::of_http(request)?;
    // The follower may have applied the caller's login first.
    member.catch_up().await?;
    let sender = Sender::new(&metadata, None, CallId::nobody().loop_id(), Instant::now());
    member
        .rights
        .admit(sender, Access::Admin, &member.reader)
        .map_err(|failure| member.status_of(failure))?;
    let members = member.promote_here(id).await.unwrap_or(Err(grpc::NOT_LEADER))?;
    Ok(HttpAnswer::json(members_page(&members)))
}

fn protobuf(message: &impl Message) -> HttpAnswer {
    HttpAnswer {
        content_type: "application/protobuf".into(),
        body: message.encode_to_vec().into(),
        ..HttpAnswer::text(200, "")
    }
}

fn garbled() -> HttpAnswer {
    plain_error(400, "error unmarshalling request")
}

/// Clients give up their lease on this, so only a confirmed leader says it.
fn no_such_lease() -> HttpAnswer {
    plain_error(404, "lease not found")
}

/// Whoever asked tries again.
fn unavailable(status: Status) -> HttpAnswer {
    plain_error(503, &status.message)
}
