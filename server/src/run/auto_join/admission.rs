//! `POST /members/join` on the peer listeners: adds a waiting process as a learner, in place of any earlier member at
//! its URLs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use api::graven::MemberRecord;
use net::front::grpc::{self, Status};
use net::front::http::{HttpRequest, HttpResponse};
use peers::{Client, HttpFuture, HttpHandler, Request};
use serde::{Deserialize, Serialize};
use state::cluster::{Membership, members_to_json};
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::waiting::Candidate;
use super::{AutoJoin, CANDIDATE_PATH, JOIN_PATH, is_same_set};
use crate::Member;
use crate::logging::error_chain;

/// The status which tells a candidate that its id was removed before it could start.
pub(super) const ID_IS_USED: u16 = 410;

const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub(super) struct JoinRequest {
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
}

/// What a candidate needs, in a membership that was read before the candidate responded.
pub(crate) enum AdmissionStep<'a> {
    /// The cluster has removed its id.
    Reject,
    /// It is a member.
    Done,
    /// Remove this member, which has the candidate's URLs, and add the candidate.
    Replace(&'a MemberRecord),
    Add,
}

impl AdmissionStep<'_> {
    pub(crate) fn of<'a>(membership: &'a Membership, id: u64, peer_urls: &[String]) -> AdmissionStep<'a> {
        match member_at(membership, peer_urls) {
            _ if membership.removed.contains(&id) => AdmissionStep::Reject,
            Some(earlier) if earlier.id == id => AdmissionStep::Done,
            Some(earlier) => AdmissionStep::Replace(earlier),
            None => AdmissionStep::Add,
        }
    }
}

fn member_at<'a>(membership: &'a Membership, peer_urls: &[String]) -> Option<&'a MemberRecord> {
    membership.members.iter().find(|known| is_same_set(&known.peer_urls, peer_urls))
}

/// Handles requests to join, and passes all other requests on.
pub(in crate::run) struct Admission {
    admitter: Arc<Admitter>,
    /// Weak, because the member owns the transport that owns this handler.
    member: Weak<Member>,
    other_pages: Arc<dyn HttpHandler>,
}

struct Admitter {
    join: Arc<AutoJoin>,
    client: Client,
    /// One request at a time, which also limits the requests to candidates and to Kubernetes.
    turn: Mutex<()>,
}

impl Admission {
    pub(in crate::run) fn new(
        join: &Arc<AutoJoin>,
        member: &Arc<Member>,
        client: &Client,
        other_pages: Arc<dyn HttpHandler>,
    ) -> Admission {
        let admitter = Admitter { join: Arc::clone(join), client: client.clone(), turn: Mutex::new(()) };
        Admission { admitter: Arc::new(admitter), member: Arc::downgrade(member), other_pages }
    }
}

impl HttpHandler for Admission {
    fn page(&self, request: HttpRequest) -> HttpFuture {
        if request.path != JOIN_PATH {
            return self.other_pages.page(request);
        }
        let (admitter, member) = (Arc::clone(&self.admitter), self.member.upgrade());
        Box::pin(async move {
            let Some(member) = member else { return unavailable(grpc::STOPPED) };
            if request.method != "POST" {
                return rejected(405, "Method Not Allowed");
            }
            let Ok(JoinRequest { peer_urls }) = serde_json::from_slice(&request.body) else {
                return rejected(400, "error unmarshalling request");
            };
            let admitting = Arc::clone(&member);
            let task = async move { admitter.admit(&admitting, &peer_urls).await };
            match member.tasks.run(task, || {}).await {
                Ok(Ok(())) => HttpResponse::json(members_to_json(&member.members().get().members)),
                Ok(Err(rejection)) => rejection,
                Err(_) => unavailable(grpc::STOPPED),
            }
        })
    }
}

impl Admitter {
    async fn admit(&self, member: &Member, claimed_urls: &[String]) -> Result<(), HttpResponse> {
        let _turn = self.turn.lock().await;
        if member.status.leader() == 0 {
            return Err(unavailable(grpc::NO_LEADER));
        }
        member.catch_up().await.map_err(unavailable)?;
        // Read before the candidate responds: that response then shows that this id's process is gone.
        let membership = member.members().get();
        let peer_urls = self.trusted_urls(claimed_urls, member_at(&membership, claimed_urls)).await?;
        let id = self.candidate_at(&peer_urls).await?.id;
        match AdmissionStep::of(&membership, id, claimed_urls) {
            AdmissionStep::Reject => return Err(rejected(ID_IS_USED, "the cluster has removed this id")),
            AdmissionStep::Done => return Ok(()),
            AdmissionStep::Replace(earlier) => {
                member.remove_member(earlier.id).await.map_err(unavailable)?;
                warn!(
                    member_id = format!("{:x}", earlier.id),
                    name = earlier.name,
                    "removed a member that has no data; it joins again under a new id"
                );
            }
            AdmissionStep::Add => {}
        }
        let learner = MemberRecord { id, peer_urls, is_learner: true, ..MemberRecord::default() };
        member.add_member(&learner).await.map_err(unavailable)?;
        info!(member_id = format!("{id:x}"), peer_urls = learner.peer_urls.join(","), "admitted a learner");
        Ok(())
    }

    /// The same URLs, if this member has them from another source than the request.
    async fn trusted_urls(
        &self,
        claimed_urls: &[String],
        earlier: Option<&MemberRecord>,
    ) -> Result<Vec<String>, HttpResponse> {
        let Some(position) = self.join.position_of(claimed_urls) else {
            let unknown =
                "these peer URLs are neither a member's nor in the --initial-cluster of this member";
            return earlier.map(|earlier| earlier.peer_urls.clone()).ok_or_else(|| rejected(403, unknown));
        };
        match self.join.wanted_count().await {
            Ok(count) if position < count => Ok(self.join.listed.0[position].peer_urls.clone()),
            Ok(count) => Err(rejected(403, &format!("the StatefulSet has only {count} replicas"))),
            Err(error) => Err(rejected(503, &error_chain(error.as_ref()))),
        }
    }

    async fn candidate_at(&self, peer_urls: &[String]) -> Result<Candidate, HttpResponse> {
        let mut reason = String::new();
        for url in peer_urls {
            match self.client.request(url, Request::get(CANDIDATE_PATH), CANDIDATE_TIMEOUT).await {
                Ok(response) => match serde_json::from_slice::<Candidate>(&response.body) {
                    Ok(candidate) if candidate.id != 0 && is_same_set(&candidate.peer_urls, peer_urls) => {
                        return Ok(candidate);
                    }
                    _ => reason = format!("the process at {url} is not waiting to join"),
                },
                Err(error) => reason = format!("the cluster cannot reach {url}: {error}"),
            }
        }
        Err(rejected(409, &reason))
    }
}

fn rejected(status: u16, reason: &str) -> HttpResponse {
    HttpResponse::text(status, format!("{reason}\n"))
}

fn unavailable(status: Status) -> HttpResponse {
    rejected(503, &status.message)
}
