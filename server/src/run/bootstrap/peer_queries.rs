//! Questions to the peers of a member that is not one of them yet.

use std::sync::mpsc;
use std::time::Duration;

use api::graven::MemberRecord;
use peers::{Answer, Client, Request};

/// How long the others are waited for once one has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// What came back from one URL.
pub(super) struct Reply<T> {
    pub(super) url: String,
    pub(super) response: Result<T, String>,
}

/// A cluster as one of its members knows it.
pub(super) struct RemoteCluster {
    pub(super) cluster_id: u64,
    pub(super) members: Vec<MemberRecord>,
}

impl RemoteCluster {
    pub(super) fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(super) fn has_seen_running(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| !member.client_urls.is_empty())
    }
}

pub(super) fn remotes(client: &Client, urls: &[String], limit: Duration) -> Vec<Reply<RemoteCluster>> {
    all(client, urls, "/members", limit, |response| {
        let members = members_from_json(&response.body)?;
        Some(RemoteCluster { cluster_id: response.cluster_id()?, members })
    })
}

/// A list in etcd's JSON, unless it can't be a cluster's.
pub(super) fn members_from_json(list: &[u8]) -> Option<Vec<MemberRecord>> {
    crate::cluster::members_from_json(list)
        .filter(|all| !all.is_empty() && all.iter().all(|member| member.id != 0))
}

/// Asks all at once, so that one that is down holds up nobody.
pub(super) fn all<T>(
    client: &Client,
    urls: &[String],
    path: &'static str,
    limit: Duration,
    read: impl Fn(&Answer) -> Option<T>,
) -> Vec<Reply<T>> {
    let (sender, answers) = mpsc::channel();
    for url in urls {
        let (client_handle, sender, url) = (client.clone(), sender.clone(), url.clone());
        client.spawn(async move {
            let response = client_handle.ask(&url, Request::get(path), limit).await;
            // It may come too late for anybody to listen.
            let _ = sender.send((url, response));
        });
    }
    drop(sender);
    let (mut replies, mut timeout) = (Vec::new(), Duration::MAX);
    while let Ok((url, response)) = answers.recv_timeout(timeout) {
        let response =
            response.map_err(|error| error.to_string()).and_then(|response| match response.status {
                200 => {
                    read(&response).ok_or_else(|| format!("the answer to GET {path} is not that of a member"))
                }
                status => Err(format!("GET {path} was answered with status {status}")),
            });
        if response.is_ok() {
            timeout = STRAGGLER_TIMEOUT;
        }
        replies.push(Reply { url, response });
    }
    replies
}
