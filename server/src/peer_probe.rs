//! Probes a peer: asks each of its URLs on a new connection, and makes one [`PeerProbe`] of all answers.
//!
//! Only this file decides what an answer means. A peer is silent only if every request to every URL finds a closed port
//! or gets no answer at all. Any other failure may come from a healthy peer: one that rejects this member's certificate
//! still accepts writes.

use std::time::Duration;

use api::graven::MemberRecord;
use base::mutants::fault;
use features::diagnosis::{PeerProbe, PeerState};
use peers::{Client, Contact, Request, Response};
use prost::Message as _;
use server_base::admin_api::gravenpb::MemberFacts;

/// The path of a member's facts on its peer URLs. etcd does not have it.
pub(crate) const FACTS_PATH: &str = "/graven/facts";
/// Every member responds to it, with or without a leader.
pub(crate) const MEMBERS_PATH: &str = "/members";
/// etcd and Graven respond to it only after a linearizable read, so a leader that is dead does not count.
pub(crate) const LEADER_PATH: &str = "/downgrade/enabled";

/// How much a probe asks.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    /// Only whether a member of this cluster responds.
    Presence,
    /// Also for its revision and its leader. For a peer without a leader, that takes the whole timeout.
    State,
}

/// What a peer has answered.
pub(crate) struct Answers {
    peer: u64,
    answers: Vec<Answer>,
}

struct Answer {
    url: String,
    path: &'static str,
    contact: Contact,
}

/// Sends the requests at once, on the client's thread. The future waits until each has its answer or has timed out.
pub(crate) fn start_probe(
    client: &Client,
    peer: &MemberRecord,
    depth: Depth,
    timeout: Duration,
) -> impl Future<Output = Answers> + use<> {
    let paths: &[&'static str] = match depth {
        Depth::Presence => &[MEMBERS_PATH],
        Depth::State => &[MEMBERS_PATH, FACTS_PATH, LEADER_PATH],
    };
    let urls = &peer.peer_urls[..];
    fault!(ProbeFault::AsksFirstUrlOnly, let urls = &urls[..1]);
    let mut requests = Vec::new();
    for url in urls {
        for &path in paths {
            let caller = client.clone();
            let target = url.clone();
            let task =
                client.spawn(async move { caller.contact(&target, Request::get(path), timeout).await });
            requests.push((url.clone(), path, task));
        }
    }
    let peer = peer.id;
    async move {
        let mut answers = Vec::new();
        for (url, path, task) in requests {
            let contact = task.await.unwrap_or(Contact::Failed(peers::Error::Stopped));
            answers.push(Answer { url, path, contact });
        }
        Answers { peer, answers }
    }
}

impl Answers {
    /// The result, and the URL that has given it. `cluster_id` is that of this member.
    pub(crate) fn result(&self, cluster_id: u64) -> (&str, PeerProbe) {
        let mut strongest: Option<(&str, PeerProbe)> = None;
        for at_url in self.answers.chunk_by(|a, b| a.url == b.url) {
            let probe = result_at_url(at_url, self.peer, cluster_id);
            if strongest.as_ref().is_none_or(|(_, known)| rank(&probe) > rank(known)) {
                strongest = Some((&at_url[0].url, probe));
            }
        }
        strongest.unwrap_or_else(|| ("", PeerProbe::Silent("it has no peer URL".to_owned())))
    }

    /// Whether the lookup of any of its names has ended without an answer.
    pub(crate) fn has_failed_lookup(&self) -> bool {
        self.answers.iter().any(|answer| matches!(answer.contact, Contact::LookupFailed(_)))
    }
}

/// Of several results, the one that comes closest to a running peer counts.
fn rank(probe: &PeerProbe) -> u8 {
    match probe {
        PeerProbe::Silent(_) => 0,
        PeerProbe::Unresolved(_) => 1,
        PeerProbe::Refused(_) => 2,
        PeerProbe::OtherCluster(_) => 3,
        PeerProbe::State(state) => 4 + 2 * u8::from(state.has_leader) + u8::from(state.revision.is_some()),
    }
}

/// `answers` is not empty.
fn result_at_url(answers: &[Answer], peer: u64, cluster_id: u64) -> PeerProbe {
    let mut state: Option<PeerState> = None;
    let mut failure: Option<PeerProbe> = None;
    let mut other_member: Option<u64> = None;
    for Answer { path, contact, .. } in answers {
        let response = match check(contact, cluster_id) {
            Ok(response) => response,
            Err(probe) => {
                if failure.as_ref().is_none_or(|known| rank(&probe) > rank(known)) {
                    failure = Some(probe);
                }
                continue;
            }
        };
        let state = state.get_or_insert_default();
        state.has_leader |= *path == LEADER_PATH;
        if *path == FACTS_PATH
            && let Ok(facts) = MemberFacts::decode(&response.body[..])
            && facts.member_id != 0
        {
            let responder = facts.member_id;
            fault!(ProbeFault::IgnoresMemberId, let responder = peer);
            if responder != peer {
                other_member = Some(responder);
                continue;
            }
            *state = PeerState { has_leader: state.has_leader, ..PeerState::of(&facts) };
        }
    }
    // A leader shows that the cluster runs, also if the peer has been replaced by a member that is unknown here.
    if let Some(responder) = other_member
        && !state.is_some_and(|state| state.has_leader)
    {
        return PeerProbe::Refused(format!("the member {responder:x} responds at that URL"));
    }
    state.map(PeerProbe::State).or(failure).expect("each answer is a state or a failure")
}

/// Accepts only a successful response from a member of this cluster.
fn check(contact: &Contact, cluster_id: u64) -> Result<&Response, PeerProbe> {
    let response = match contact {
        Contact::Silent(error) => return Err(PeerProbe::Silent(error.to_string())),
        Contact::UnknownHost(error) | Contact::LookupFailed(error) => {
            fault!(ProbeFault::TakesUnresolvedForSilence, return Err(PeerProbe::Silent(error.to_string())));
            return Err(PeerProbe::Unresolved(error.to_string()));
        }
        Contact::Failed(error) => return Err(PeerProbe::Refused(error.to_string())),
        Contact::Response(response) => response,
    };
    match (response.cluster_id(), response.status) {
        (Some(id), _) if id != cluster_id => Err(PeerProbe::OtherCluster(id)),
        (Some(_), 200) => Ok(response),
        (None, 200) => Err(PeerProbe::Refused("the response has no cluster ID".to_owned())),
        (_, status) => {
            fault!(ProbeFault::TakesHttpErrorForSilence, return Err(PeerProbe::Silent(String::new())));
            Err(PeerProbe::Refused(format!("HTTP status {status}")))
        }
    }
}
