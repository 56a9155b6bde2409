//! Requests the facts of one peer. If they do not arrive, a probe finds out what is at the peer's URLs.

use std::pin::pin;
use std::time::Duration;

use api::graven::MemberRecord;
use features::diagnosis::{PeerProbe, read_previous_facts};
use peers::Request;
use prost::Message as _;
use server_base::admin_api::gravenpb::member_report::Probe;
use server_base::admin_api::gravenpb::{MemberDetails, MemberFacts};

use crate::Member;
use crate::peer_probe::{Depth, PendingProbe};

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// A slow request is not awaited before the probe starts, so that both end within `PEER_TIMEOUT`.
const PROBE_DELAY: Duration = Duration::from_secs(1);

pub(super) type PeerReport = (MemberFacts, MemberDetails);

/// Why a peer reported no facts.
pub(super) struct Failure {
    pub(super) error: String,
    pub(super) probe: Probe,
    /// Set if the peer does not listen at its URL.
    pub(super) url_error: Option<String>,
}

impl Failure {
    fn of_probe(probe: &PeerProbe, url_error: Option<String>) -> Failure {
        Failure { error: probe.to_string(), probe: probe.kind(), url_error }
    }
}

/// `None` for etcd.
pub(super) async fn facts_of(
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
    let answers =
        PendingProbe::start(client, peer, Depth::Presence, PEER_TIMEOUT - PROBE_DELAY).answers().await;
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
        (200, Ok(mut facts)) if facts.member_id == id => {
            read_previous_facts(&mut facts);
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
