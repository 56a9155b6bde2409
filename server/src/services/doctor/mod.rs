//! The Doctor service: the facts of all members, and the findings of [`diagnosis`].
//!
//! Nothing here waits for the log, a quorum or a disk. The request has no fields: peers are reached only at the URLs
//! of the member list.

mod details;
mod facts;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::graven::MemberRecord;
use facts::own_facts;
use features::diagnosis::{self, Cluster, DEFAULT_SINCE, Observations, PeerProbe, Trouble};
use features::usage::Scope;
use net::front::grpc::Status;
use net::front::http::HttpRequest;
use peers::Request;
use prost::Message;
use server_base::admin_api::gravenpb::member_report::Probe;
use server_base::admin_api::gravenpb::{
    DiagnoseRequest, DiagnoseResponse, ExamineResponse, ExplainResponse, MemberDetails, MemberFacts,
    MemberReport,
};
use state::auth::Access;
use tokio::task::JoinSet;

use self::details::{hide_rejected_clients, own_details, transfer_notes};
use super::admission::TaskCall;
use crate::Member;
use crate::peer_probe::{Depth, start_probe};

pub(super) use crate::peer_probe::FACTS_PATH;

pub(super) async fn diagnose(call: TaskCall<DiagnoseRequest>) -> Result<DiagnoseResponse, Status> {
    Ok(collect(call).await.0)
}

pub(super) async fn examine(call: TaskCall<DiagnoseRequest>) -> Result<ExamineResponse, Status> {
    let (diagnosis, details, _) = collect(call).await;
    Ok(ExamineResponse { diagnosis: Some(diagnosis), details })
}

pub(super) async fn explain(call: TaskCall<DiagnoseRequest>) -> Result<ExplainResponse, Status> {
    let (DiagnoseResponse { header, members, .. }, _, troubles) = collect(call).await;
    Ok(ExplainResponse { header, members, findings: troubles.iter().map(Trouble::brief).collect() })
}

async fn collect(call: TaskCall<DiagnoseRequest>) -> (DiagnoseResponse, Vec<MemberDetails>, Vec<Trouble>) {
    let TaskCall { member, caller, token, .. } = &call;
    let is_root = || member.authorizer().recheck(caller, Access::Admin, member.reader()).is_ok();
    let was_root = is_root() && member.health.availability.may_show_names();
    let (token, request) = (token.as_deref().filter(|_| was_root), diagnosis::record_request(DEFAULT_SINCE));
    let scope = if was_root { Scope::ROOT } else { Scope::new(Some(Vec::new())) };
    let ((mut members, mut details), mut records) = tokio::join!(
        reports(member, token),
        super::diagnostic_record::records(member, &request, &scope, token)
    );
    let is_still_root = is_root();
    if was_root && !is_still_root {
        records.clear();
    }
    if !(was_root && is_still_root) {
        members.iter_mut().filter_map(|report| report.facts.as_mut()).for_each(hide_names);
        details.iter_mut().for_each(hide_rejected_clients);
    }
    let observations =
        Observations { details: details.clone(), records, since: DEFAULT_SINCE, ..Observations::default() };
    let cluster = Cluster::new(members, Vec::new()).with_observations(observations);
    let (members, mut troubles) = (cluster.members().to_vec(), cluster.troubles(None, &[]));
    diagnosis::add_transfers(&mut troubles, transfer_notes(&details, &members));
    let findings = troubles.iter().map(|trouble| trouble.finding.clone()).collect();
    (DiagnoseResponse { header: Some(member.header_now()), members, findings }, details, troubles)
}

/// This member's encoded facts and details, for its peer port. Names are for peers with a certificate, and for root's token.
pub(super) async fn facts_for_peer(member: &Member, request: &HttpRequest) -> Vec<u8> {
    let mut facts = own_facts(member).await;
    let mut details = own_details(member);
    if !super::diagnostic_record::peer_may_see_names(member, request) {
        hide_names(&mut facts);
        hide_rejected_clients(&mut details);
    }
    [facts.encode_to_vec(), details.encode_to_vec()].concat()
}

async fn reports(member: &Arc<Member>, root_token: Option<&str>) -> (Vec<MemberReport>, Vec<MemberDetails>) {
    let (membership, mut requests) = (member.members().get(), JoinSet::new());
    for peer in membership.others(member.member_id()).cloned() {
        let id = peer.id;
        let member = Arc::clone(member);
        let mut request = Request::get(FACTS_PATH);
        // A connected peer receives all data anyway. Anybody may listen at the URL of another one.
        if let Some(token) = root_token.filter(|_| member.is_connected_to(id)) {
            request = request.header("Authorization", token);
        }
        requests.spawn(async move { (id, facts_of(&member, &peer, request).await) });
    }
    let mut own = own_facts(member).await;
    let mut responses: HashMap<_, _> = requests.join_all().await.into_iter().collect();
    // While a frozen leader did not respond, the others may have elected a new one.
    (own.leader, own.term) = (member.status.leader(), member.status.term());
    for peer in &mut own.peers {
        if let Some(Err(Failure { url_error: Some(error), .. })) = responses.get(&peer.id) {
            peer.url_error.clone_from(error);
        }
    }
    responses.insert(member.member_id(), Ok(Some((own, own_details(member)))));
    let mut all_details = Vec::new();
    let reports = membership.members.iter().cloned().map(|record| {
        let MemberRecord { id, name, peer_urls, client_urls, is_learner } = record;
        let listed = MemberReport { id, name, peer_urls, client_urls, is_learner, ..MemberReport::default() };
        match responses.remove(&id).unwrap_or(Ok(None)) {
            Ok(Some((facts, details))) => {
                all_details.push(MemberDetails { member_id: id, ..details });
                MemberReport { facts: Some(facts), ..listed }
            }
            Ok(None) => listed,
            Err(Failure { error, probe, .. }) => MemberReport { error, probe: probe.into(), ..listed },
        }
    });
    (reports.collect(), all_details)
}

/// Clients and prefixes are only for the root role.
fn hide_names(facts: &mut MemberFacts) {
    for load in &mut facts.loads {
        (load.prefix, load.client) = Default::default();
    }
    facts.slow_watchers.iter_mut().for_each(|watcher| watcher.client.clear());
}

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// A slow request is not awaited before the probe starts, so that both end within `PEER_TIMEOUT`.
const PROBE_DELAY: Duration = Duration::from_secs(1);

type PeerReport = (MemberFacts, MemberDetails);

/// Why a peer reported no facts.
struct Failure {
    error: String,
    probe: Probe,
    /// Set if the peer does not listen at its URL.
    url_error: Option<String>,
}

impl Failure {
    fn of_probe(probe: &PeerProbe, url_error: Option<String>) -> Failure {
        Failure { error: probe.to_string(), probe: probe.kind(), url_error }
    }
}

/// Requests the facts of one peer. If they do not arrive, a probe finds out what is at the peer's URLs.
///
/// `None` for etcd.
async fn facts_of(
    member: &Member,
    peer: &MemberRecord,
    request: Request,
) -> Result<Option<PeerReport>, Failure> {
    let mut facts = pin!(request_facts(member, peer.id, request));
    let (facts, probe) = match member.within(PROBE_DELAY, &mut facts).await {
        Some(Ok(facts)) => return Ok(facts),
        Some(failed) => (failed, probe(member, peer).await),
        None => tokio::join!(facts, probe(member, peer)),
    };
    facts.map_err(|failure| match probe {
        // The request's own failure says why a peer that responds has no facts.
        None | Some(PeerProbe::State(_)) => failure,
        Some(probe) => Failure::of_probe(&probe, failure.url_error),
    })
}

/// `None` if the member has no connections to peers.
async fn probe(member: &Member, peer: &MemberRecord) -> Option<PeerProbe> {
    let client = member.environment.peers()?.client();
    let answers = start_probe(client, peer, Depth::Presence, PEER_TIMEOUT - PROBE_DELAY).await;
    Some(answers.result(member.cluster_id()).1)
}

async fn request_facts(member: &Member, id: u64, request: Request) -> Result<Option<PeerReport>, Failure> {
    let other = |error: String| Failure { error, probe: Probe::None, url_error: None };
    let wrong_url = |error: String| Failure { url_error: Some(error.clone()), ..other(error) };
    let response = match member.request_peer_or_error(id, request, PEER_TIMEOUT).await {
        Ok(response) => response,
        Err(error @ peers::Error::Dial { .. }) => return Err(wrong_url(error.to_string())),
        Err(error) => return Err(other(error.to_string())),
    };
    match (response.status, MemberFacts::decode(&response.body[..])) {
        (200, Ok(facts)) if facts.member_id == id => {
            Ok(Some((facts, MemberDetails::decode(response.body).unwrap_or_default())))
        }
        (200, Ok(facts)) => {
            let reason = format!("the member {:x} responds at that URL", facts.member_id);
            Err(Failure::of_probe(&PeerProbe::Refused(reason.clone()), Some(reason)))
        }
        (404, _) if member.is_connected_to(id) => Ok(None),
        (412, _) => {
            Err(Failure { probe: Probe::OtherCluster, ..wrong_url(PeerProbe::OtherCluster(0).to_string()) })
        }
        (status, _) => Err(other(format!("its peer URL responds with HTTP status {status}"))),
    }
}
