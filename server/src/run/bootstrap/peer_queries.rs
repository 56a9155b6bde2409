//! Queries that a member sends to its future peers before it has a log.

use std::sync::mpsc;
use std::time::Duration;

use api::graven::MemberRecord;
use peers::{Client, Request, Response};

/// How long to wait for the other peers after the first valid response.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::run) struct Reply<T> {
    pub(in crate::run) url: String,
    pub(in crate::run) response: Result<T, String>,
}

pub(in crate::run) struct RemoteCluster {
    pub(in crate::run) cluster_id: u64,
    pub(in crate::run) members: Vec<MemberRecord>,
}

impl RemoteCluster {
    /// Decodes the response to `GET /members`.
    pub(in crate::run) fn from_response(response: &Response) -> Option<RemoteCluster> {
        let members = members_from_json(&response.body)?;
        Some(RemoteCluster { cluster_id: response.cluster_id()?, members })
    }

    pub(in crate::run) fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(in crate::run) fn has_seen_running(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| !member.client_urls.is_empty())
    }
}

pub(in crate::run) fn remotes(
    client: &Client,
    urls: &[String],
    limit: Duration,
) -> Vec<Reply<RemoteCluster>> {
    all(client, urls, &Request::get("/members"), limit, RemoteCluster::from_response)
}

/// Decodes a member list in etcd's JSON. `None` if it is empty or has an id of 0.
pub(in crate::run) fn members_from_json(list: &[u8]) -> Option<Vec<MemberRecord>> {
    state::cluster::members_from_json(list)
        .filter(|all| !all.is_empty() && all.iter().all(|member| member.id != 0))
}

/// Queries all URLs concurrently, so that a peer that is down delays no other.
pub(in crate::run) fn all<T>(
    client: &Client,
    urls: &[String],
    request: &Request,
    limit: Duration,
    read: impl Fn(&Response) -> Option<T>,
) -> Vec<Reply<T>> {
    let (_, path, _) = request.clone().into_parts();
    let (sender, responses) = mpsc::channel();
    for url in urls {
        let (client_handle, sender, url) = (client.clone(), sender.clone(), url.clone());
        let request = request.clone();
        client.spawn(async move {
            let response = client_handle.request(&url, request, limit).await;
            // The receiver may have stopped waiting.
            let _ = sender.send((url, response));
        });
    }
    drop(sender);
    let (mut replies, mut timeout) = (Vec::new(), Duration::MAX);
    while let Ok((url, response)) = responses.recv_timeout(timeout) {
        let response =
            response.map_err(|error| error.to_string()).and_then(|response| match response.status {
                200 => {
                    read(&response).ok_or_else(|| format!("the response to GET {path} is not from a member"))
                }
                status => Err(format!("GET {path} returned status {status}")),
            });
        if response.is_ok() {
            timeout = STRAGGLER_TIMEOUT;
        }
        replies.push(Reply { url, response });
    }
    replies
}
