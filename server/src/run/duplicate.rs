//! Refuses a start on the data directory of another member, before raft sends or the log is written.
//!
//! Other peer URLs than the listed ones are the sign of such a start, but a member that has moved has them too. So the
//! start fails only if the member still runs at a listed URL, or if the process has another name and another
//! member's URL. A copy with its original's flags is rejected by the peers (`duplicate.rs` in `graven-peers`).

use std::time::Duration;

use api::graven::MemberRecord;
use base::mutants::fault;
use peers::{Peers, Request};
use replication::Identity;

use super::bootstrap::peer_queries::{self, RemoteCluster};
use crate::config::flag_table::DEFAULT_PEER_URL;

/// A listed URL may reach this process, which does not respond yet.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(super) enum DuplicateError {
    #[error(
        "member {id:x} already runs at {url}, and this process has a copy of its data directory: move the copy away, \
         and add a new member with an empty directory"
    )]
    Running { id: u64, url: String },
    /// The responder does not name its ID.
    #[error(
        "a member of this cluster already runs at {url}, the peer URL of member {id:x}, whose data this process has: \
         if the data is a copy, add a new member with an empty directory; if the member has moved, run `gravenctl \
         member update` first"
    )]
    UrlInUse { id: u64, url: String },
    #[error(
        "the data directory belongs to member {id:x} ({name}), but the advertised peer URL {url} is that of member \
         {owner:x}: start that member with its own directory, or replace it; if this is the right directory, \
         correct --name and --initial-advertise-peer-urls"
    )]
    OtherMember { id: u64, name: String, url: String, owner: u64 },
}

/// The response of a member of this cluster at a listed URL.
pub(crate) struct ListedPeer {
    pub(crate) url: String,
    pub(crate) members: Vec<MemberRecord>,
    /// Whether it has this process's member ID. `None` if it does not name its ID.
    pub(crate) is_duplicate: Option<bool>,
}

/// `members` are those that the data directory lists. Blocks for the responses of their URLs, if it has to ask.
pub(super) fn check(
    peers: &Peers,
    identity: Identity,
    members: &[MemberRecord],
    name: &str,
    advertised: &[String],
) -> Result<(), DuplicateError> {
    decide(identity.member_id, members, name, advertised, |urls| {
        let request = peers.with_process(Request::get("/members"));
        let replies = peer_queries::all(peers.client(), urls, &request, QUERY_TIMEOUT, |response| {
            let remote = RemoteCluster::from_response(response);
            let remote = remote.filter(|remote| remote.cluster_id == identity.cluster_id)?;
            Some((remote.members, peers.is_from_duplicate(response)))
        });
        let responses = replies.into_iter().filter_map(|reply| Some((reply.url, reply.response.ok()?)));
        responses.map(|(url, (members, is_duplicate))| ListedPeer { url, members, is_duplicate }).collect()
    })
}

/// `ask` returns the responses from these URLs.
pub(super) fn decide(
    id: u64,
    members: &[MemberRecord],
    name: &str,
    advertised: &[String],
    ask: impl FnOnce(&[String]) -> Vec<ListedPeer>,
) -> Result<(), DuplicateError> {
    fault!(OperatorFault::StartsAsDuplicate, return Ok(()));
    // The flag may be left out after the first start.
    if members.len() == 1 || advertised == [DEFAULT_PEER_URL] || !has_moved(members, id, advertised) {
        return Ok(());
    }
    let listed = members.iter().flat_map(|member| &member.peer_urls);
    let urls: Vec<_> = listed.filter(|url| !advertised.contains(url)).cloned().collect();
    let mut lists = Vec::new();
    for ListedPeer { url, members, is_duplicate } in ask(&urls) {
        let is_at_own_url = members.iter().any(|own| own.id == id && own.peer_urls.contains(&url));
        match is_duplicate {
            Some(true) => return Err(DuplicateError::Running { id, url }),
            None if is_at_own_url => return Err(DuplicateError::UrlInUse { id, url }),
            _ => lists.push(members),
        }
    }
    if lists.is_empty() {
        lists.push(members.to_vec());
    }
    // The URL may have changed its owner while this member was down, and any of the lists may be outdated.
    let conflicts: Option<Vec<_>> = lists.iter().map(|list| conflict(list, id, name, advertised)).collect();
    conflicts.and_then(|mut conflicts| conflicts.pop()).map_or(Ok(()), Err)
}

/// Whether the member is listed, and with none of the URLs that it advertises.
fn has_moved(members: &[MemberRecord], id: u64, advertised: &[String]) -> bool {
    members
        .iter()
        .any(|member| member.id == id && !member.peer_urls.iter().any(|url| advertised.contains(url)))
}

/// A process that has the member's name is taken for that member with an outdated flag.
fn conflict(members: &[MemberRecord], id: u64, name: &str, advertised: &[String]) -> Option<DuplicateError> {
    let own = members.iter().find(|member| member.id == id && member.name != name)?;
    if !has_moved(members, id, advertised) {
        return None;
    }
    members.iter().find_map(|owner| {
        let url = owner.peer_urls.iter().find(|url| advertised.contains(url))?.clone();
        Some(DuplicateError::OtherMember { id, name: own.name.clone(), url, owner: owner.id })
    })
}
