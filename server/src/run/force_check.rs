//! Asks the peers before a member is forced. Any of them that reaches a forced member exits as removed.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use mutants::fault;
use peers::{Client, Request};
use replication::witness::is_witness;
use replication::{Identity, LoggedChange, MembershipKind};
use state::cluster::{Effect, Membership, validate};

/// etcd and Graven respond to it only after a linearizable read, so a leader that is dead does not count.
const LEADER_PATH: &str = "/downgrade/enabled";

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
}

/// A peer that has not responded after `timeout` counts as lost.
pub(super) fn check_peers(
    client: &Client,
    identity: Identity,
    membership: &Membership,
    timeout: Duration,
) -> Result<(), ClusterRuns> {
    fault!(OperatorFault::ForcesBesideLeader, return Ok(()));
    let (started, (sender, responses)) = (Instant::now(), mpsc::channel());
    for peer in membership.others(identity.member_id) {
        for (url, path) in peer.peer_urls.iter().flat_map(|url| [(url, LEADER_PATH), (url, "/members")]) {
            let (caller, sender, id, url) = (client.clone(), sender.clone(), peer.id, url.clone());
            client.spawn(async move {
                let response = caller.request(&url, Request::get(path), timeout).await;
                if response
                    .is_ok_and(|page| page.status == 200 && page.cluster_id() == Some(identity.cluster_id))
                {
                    // The receiver may have stopped waiting.
                    let _ = sender.send((id, url, path));
                }
            });
        }
    }
    drop(sender);
    let mut running = None;
    while let Ok((id, url, path)) = responses.recv_timeout(timeout.saturating_sub(started.elapsed())) {
        if path == LEADER_PATH {
            return Err(ClusterRuns::Leader(url));
        }
        if membership.voters().any(|voter| voter.id == id) {
            running = Some(url);
        }
    }
    running.map_or(Ok(()), |url| Err(ClusterRuns::Voter(url)))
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
    use std::net::TcpListener;

    use api::graven::MemberRecord;
    use front::http::HttpResponse;
    use front::loops::{Listener, Protocols, Security};
    use mutants::OperatorFault;

    use super::*;

    /// Asks voters that have a leader (`L`), have none (`n`), are of another cluster (`o`), or never respond (`-`).
    fn check(voters: &str, timeout: Duration) -> Result<(), ClusterRuns> {
        let client = Client::start(peers::DialOptions::default()).unwrap();
        let (mut membership, mut silent, mut servers) = (Membership::default(), Vec::new(), Vec::new());
        membership.members.push(MemberRecord { id: 1, is_learner: true, ..MemberRecord::default() });
        for (id, kind) in (2..).zip(voters.chars()) {
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            let peer_urls = vec![format!("http://{}", socket.local_addr().unwrap())];
            membership.members.push(MemberRecord { id, peer_urls, ..MemberRecord::default() });
            if kind == '-' {
                silent.push(socket);
                continue;
            }
            let listener =
                Listener { socket: socket.into(), serves: Protocols::HTTP, security: Security::Plain };
            servers.push(peers::PageServer::start(&client, vec![listener], move |path| {
                let mut page =
                    HttpResponse::text(if kind == 'n' && path == LEADER_PATH { 503 } else { 200 }, "");
                page.headers.push(("X-Etcd-Cluster-ID", if kind == 'o' { "8" } else { "7" }.to_owned()));
                page
            }));
        }
        check_peers(&client, Identity { cluster_id: 7, member_id: 1 }, &membership, timeout)
    }

    #[test]
    fn a_leader_or_a_voter_of_the_same_cluster_prevents_forcing() {
        let long = Duration::from_secs(120);
        let finds_leader = || matches!(check("-nL", long), Err(ClusterRuns::Leader(_)));
        assert!(finds_leader());
        assert!(matches!(check("noo", long), Err(ClusterRuns::Voter(_))));
        assert_eq!(check("ooo", long), Ok(()));
        assert_eq!(check("---", Duration::from_millis(10)), Ok(()));
        OperatorFault::ForcesBesideLeader.plant();
        assert!(!finds_leader(), "the planted fault is not found");
        OperatorFault::clear();
    }
}
