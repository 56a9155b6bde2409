//! Asks the peers before a member is forced. Any of them that reaches a forced member exits as removed.
//!
//! A voter counts as lost only if its port is closed, or if it stays silent. Any other answer may come
//! from a healthy voter: one that rejects this member's certificate still accepts writes.

use std::sync::mpsc;
use std::time::Duration;

use mutants::fault;
use peers::{Client, Request, Response};
use replication::witness::is_witness;
use replication::{Identity, LoggedChange, MembershipKind};
use state::cluster::{Effect, Membership, validate};

/// etcd and Graven respond to it only after a linearizable read, so a leader that is dead does not count.
const LEADER_PATH: &str = "/downgrade/enabled";
/// Every member responds to it, with or without a leader.
const MEMBERS_PATH: &str = "/members";

/// Why a member is not forced.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum ClusterRuns {
    #[error(
        "the member at {0} has a leader, and forcing would stop that cluster. To move it, use `gravenctl member \
         promote`. To rehearse, restore a snapshot"
    )]
    Leader(String),
    #[error(
        "the voter at {0} responds, and may have later writes. Repair its cluster, or use --force-new-cluster there. To \
         give up its writes, stop it first"
    )]
    Voter(String),
    #[error(
        "the voter at {url} may still run ({answer}). Only silence or a closed port counts as lost. \
         Repair the connection, or stop the program that listens there"
    )]
    Unclear { url: String, answer: String },
}

/// What one URL of a peer has answered to one request.
struct Answer {
    peer: u64,
    url: String,
    path: &'static str,
    result: Result<Response, peers::Error>,
}

/// A peer that has not answered after `timeout` counts as lost.
pub(super) fn check_peers(
    client: &Client,
    identity: Identity,
    membership: &Membership,
    timeout: Duration,
) -> Result<(), ClusterRuns> {
    fault!(OperatorFault::ForcesBesideLeader, return Ok(()));
    let mut running_voter = None;
    let mut unclear = None;
    for Answer { peer, url, path, result } in ask_peers(client, identity.member_id, membership, timeout) {
        let is_voter = membership.voters().any(|voter| voter.id == peer);
        match check_response(result, identity.cluster_id) {
            Ok(()) if path == LEADER_PATH => return Err(ClusterRuns::Leader(url)),
            _ if !is_voter => {}
            Ok(()) => running_voter = Some(ClusterRuns::Voter(url)),
            Err(answer) => unclear = Some(ClusterRuns::Unclear { url, answer }),
        }
    }
    running_voter.or(unclear).map_or(Ok(()), Err)
}

/// Asks all URLs of all peers at once. The channel closes when each request has its answer or has timed out.
fn ask_peers(
    client: &Client,
    own_id: u64,
    membership: &Membership,
    timeout: Duration,
) -> mpsc::Receiver<Answer> {
    let (sender, answers) = mpsc::channel();
    let ask = |peer: u64, url: String, path: &'static str| {
        let caller = client.clone();
        let sender = sender.clone();
        client.spawn(async move {
            if let Some(result) = caller.probe(&url, Request::get(path), timeout).await {
                // The receiver may have stopped waiting.
                let _ = sender.send(Answer { peer, url, path, result });
            }
        });
    };
    for peer in membership.others(own_id) {
        for url in &peer.peer_urls {
            ask(peer.id, url.clone(), LEADER_PATH);
            ask(peer.id, url.clone(), MEMBERS_PATH);
        }
    }
    answers
}

/// Describes any answer but a successful response from a member of this cluster.
fn check_response(result: Result<Response, peers::Error>, cluster_id: u64) -> Result<(), String> {
    let response = result.map_err(|error| error.to_string())?;
    match response.cluster_id() {
        Some(id) if id != cluster_id => Err(format!("a member of another cluster, {id:x}")),
        Some(_) if response.status == 200 => Ok(()),
        _ => Err(format!("HTTP status {}", response.status)),
    }
}

/// The members after the changes in the log. Of those that are not known to be committed, only additions count.
pub(super) fn members_after(mut membership: Membership, changes: Vec<LoggedChange>) -> Membership {
    for LoggedChange { change, is_committed, .. } in changes {
        let id = change.member_id;
        let is_addition = change.kind != MembershipKind::Remove && membership.member(id).is_none();
        if (is_committed || is_addition)
            && !is_witness(id)
            && let Ok(effect) = validate(&membership, &change, usize::MAX)
        {
            membership.members.retain(|member| member.id != id);
            if let Effect::Upsert(member) = effect {
                membership.members.push(member);
                membership.members.sort_by_key(|member| member.id);
            }
        }
    }
    membership
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::TcpListener;
    use std::path::PathBuf;
    use std::sync::Arc;

    use api::graven::MemberRecord;
    use front::http::HttpResponse;
    use front::loops::{Listener, Protocols, Security};
    use front::tls::{AllowedNames, ClientAuth, Endpoint, Settings, Tls, Version};
    use mutants::OperatorFault;
    use peers::{DialOptions, PageServer};
    use test_support::Port;
    use tls::testing::TestCa;

    use super::*;

    const LONG: Duration = Duration::from_secs(120);

    /// Serves the pages of a voter of a kind that [`check`] lists.
    fn serve(client: &Client, socket: TcpListener, security: Security, kind: char) -> PageServer {
        let listener = Listener { socket: socket.into(), serves: Protocols::HTTP, security };
        PageServer::start(client, vec![listener], move |path| {
            let fails = kind == 'e' || (kind == 'n' && path == LEADER_PATH);
            let mut page = HttpResponse::text(if fails { 503 } else { 200 }, "");
            page.headers.push(("X-Etcd-Cluster-ID", if kind == 'o' { "8" } else { "7" }.to_owned()));
            page
        })
    }

    /// Runs the check of a learner whose voters have these URLs.
    fn check_urls(client: &Client, urls: Vec<String>, timeout: Duration) -> Result<(), ClusterRuns> {
        let mut membership = Membership::default();
        membership.members.push(MemberRecord { id: 1, is_learner: true, ..MemberRecord::default() });
        for (id, url) in (2..).zip(urls) {
            membership.members.push(MemberRecord { id, peer_urls: vec![url], ..MemberRecord::default() });
        }
        check_peers(client, Identity { cluster_id: 7, member_id: 1 }, &membership, timeout)
    }

    /// Asks voters that have a leader (`L`), have none (`n`), are of another cluster (`o`), fail each request (`e`),
    /// never respond (`-`), or have a closed port (`x`).
    fn check(voters: &str, timeout: Duration) -> Result<(), ClusterRuns> {
        let client = Client::start(DialOptions::default()).unwrap();
        let closed = Port::reserve().unwrap();
        let mut urls = Vec::new();
        let mut silent = Vec::new();
        let mut servers = Vec::new();
        for kind in voters.chars() {
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = if kind == 'x' { closed.address() } else { socket.local_addr().unwrap() };
            urls.push(format!("http://{address}"));
            match kind {
                'x' => {}
                '-' => silent.push(socket),
                _ => servers.push(serve(&client, socket, Security::Plain, kind)),
            }
        }
        check_urls(&client, urls, timeout)
    }

    /// Asks a voter with a leader over mutual TLS. Each side has the certificate `valid` or `expired`.
    fn check_with_tls(voter: &str, learner: &str, version: Version) -> Result<(), ClusterRuns> {
        let dir = tempfile::tempdir().unwrap();
        let file =
            |name: &str, extension: &str| -> PathBuf { dir.path().join(format!("{name}.{extension}")) };
        let ca = TestCa::new();
        fs::write(file("ca", "crt"), ca.pem()).unwrap();
        ca.identity("peer").write(dir.path(), "valid");
        let expired = ca.identity_with("peer", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
        expired.write(dir.path(), "expired");

        let options = DialOptions {
            identity: Some((file(learner, "crt"), file(learner, "key"))),
            authorities: Some(file("ca", "crt")),
            versions: (version, version),
            timeout: LONG,
            ..DialOptions::default()
        };
        let callers = ClientAuth {
            authorities: Some(file("ca", "crt")),
            revoked: None,
            allowed: AllowedNames::Anyone,
            check_address: false,
            tell_name: false,
        };
        let settings = Settings {
            endpoint: Endpoint::Peer,
            certificate: file(voter, "crt"),
            key: file(voter, "key"),
            callers: Some(callers),
            suites: Vec::new(),
            versions: (Version::Tls12, Version::Tls13),
        };
        let client = Client::start(options).unwrap();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", socket.local_addr().unwrap());
        let _server = serve(&client, socket, Security::Tls(Arc::new(Tls::open(settings).unwrap())), 'L');
        check_urls(&client, vec![url], LONG)
    }

    /// The answer that the refusal names.
    #[track_caller]
    fn unclear_answer(result: Result<(), ClusterRuns>) -> String {
        let refusal = result.unwrap_err();
        let ClusterRuns::Unclear { answer, .. } = &refusal else { panic!("{refusal}") };
        assert!(refusal.to_string().contains(answer.as_str()));
        answer.clone()
    }

    #[test]
    fn a_leader_or_a_voter_of_the_same_cluster_prevents_forcing() {
        let finds_leader = || matches!(check("-nL", LONG), Err(ClusterRuns::Leader(_)));
        assert!(finds_leader());
        assert!(matches!(check("noo", LONG), Err(ClusterRuns::Voter(_))));
        OperatorFault::ForcesBesideLeader.plant();
        assert!(!finds_leader(), "the planted fault is not found");
        OperatorFault::clear();
    }

    #[test]
    fn only_silence_or_a_closed_port_counts_as_lost() {
        assert_eq!(check("---", Duration::from_millis(10)), Ok(()));
        assert_eq!(check("xxx", LONG), Ok(()));
        assert_eq!(unclear_answer(check("xex", LONG)), "HTTP status 503");
        assert_eq!(unclear_answer(check("xox", LONG)), "a member of another cluster, 8");
    }

    #[test]
    fn a_failure_on_this_machine_does_not_count_as_a_lost_voter() {
        // No interface has this address, so `bind` fails before anything is sent.
        let options = DialOptions { local_address: Some([192, 0, 2, 1].into()), ..DialOptions::default() };
        let client = Client::start(options).unwrap();
        let closed = Port::reserve().unwrap();
        let answer = unclear_answer(check_urls(&client, vec![format!("http://{}", closed.address())], LONG));
        assert!(answer.contains("assign requested address"), "{answer}");
    }

    #[test]
    fn a_tls_alert_in_either_direction_prevents_forcing() {
        for version in [Version::Tls12, Version::Tls13] {
            assert!(matches!(check_with_tls("valid", "valid", version), Err(ClusterRuns::Leader(_))));
            let answer = unclear_answer(check_with_tls("expired", "valid", version));
            assert!(answer.contains("certificate has expired"), "{answer}");
        }
        let answer = unclear_answer(check_with_tls("valid", "expired", Version::Tls12));
        assert!(answer.contains("remote error: tls"), "{answer}");
        // With TLS 1.3 the alert follows the handshake, so the request may find the connection closed instead.
        unclear_answer(check_with_tls("valid", "expired", Version::Tls13));
    }
}
