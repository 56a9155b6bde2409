//! What only a client can see: whether the advertised client URLs work, and whether the members' data is equal.
//!
//! Requests to each member's own client port show who responds there, and the hash of its data.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::{HashKvRequest, ResponseHeader, StatusRequest, StatusResponse};
use features::diagnosis::{ClientUrlCheck, DataReading};
use futures_util::future::join_all;
use server_base::admin_api::gravenpb::MemberReport;
use tonic::{Code, Status};

use super::probe::{is_about_permission, within};
use crate::cli::Mode;
use crate::ctl::client::Client;
use crate::ctl::dial::Connection;
use crate::ctl::learner_metadata::allow_learner;

/// Connections to the members that have reported facts.
pub(super) struct ClientPorts<'a> {
    members: Vec<&'a MemberReport>,
    by_address: BTreeMap<&'a str, Result<MemberConnection, String>>,
}

impl<'a> ClientPorts<'a> {
    /// Connects to `endpoints` and to the advertised URLs. A Unix socket works only on its member's machine.
    pub(super) async fn open(
        client: &Client,
        endpoints: Vec<&'a str>,
        members: &'a [MemberReport],
    ) -> ClientPorts<'a> {
        let members: Vec<_> = members.iter().filter(|member| member.facts.is_some()).collect();
        let urls =
            members.iter().flat_map(|member| &member.client_urls).filter(|url| url.starts_with("http"));
        let addresses: BTreeSet<&str> = urls.map(String::as_str).chain(endpoints).collect();
        let open = addresses.iter().map(|address| MemberConnection::open(client.to_endpoint(address)));
        let connections = join_all(open).await;
        ClientPorts { members, by_address: addresses.into_iter().zip(connections).collect() }
    }

    pub(super) fn url_checks(&self) -> Vec<ClientUrlCheck> {
        // A member that has started without a leader serves no clients yet.
        let serving = self.members.iter().filter(|member| {
            member.facts.as_ref().is_some_and(|facts| facts.leader != 0 && !facts.is_lagging)
        });
        let urls = serving.flat_map(|member| member.client_urls.iter().map(|url| (member.id, url)));
        let checks = urls.filter_map(|(member_id, url)| {
            let responder = match self.by_address.get(url.as_str())? {
                Ok(connection) => Ok(connection.header.member_id),
                Err(error) if is_about_permission(error) => return None,
                Err(error) => Err(error.clone()),
            };
            Some(ClientUrlCheck { member_id, url: url.clone(), responder })
        });
        checks.collect()
    }

    fn connection_to(&self, member: &MemberReport) -> Option<&MemberConnection> {
        let ids = (member.facts.as_ref()?.cluster_id, member.id);
        self.by_address.values().flatten().find(|one| (one.header.cluster_id, one.header.member_id) == ids)
    }

    pub(super) async fn read_data(&self) -> BTreeMap<u64, Result<DataReading, String>> {
        if self.members.len() < 2 {
            return BTreeMap::new();
        }
        let connections = self.members.iter().filter_map(|member| self.connection_to(member));
        let mut data = read_data(&connections.collect::<Vec<_>>()).await;
        for member in &self.members {
            let error =
                member.client_urls.iter().find_map(|url| self.by_address.get(url.as_str())?.as_ref().err());
            data.entry(member.id)
                .or_insert_with(|| Err(error.map_or("no endpoint serves it", String::as_str).to_owned()));
        }
        data
    }
}

/// A write or a compaction during an attempt can make the hashes incomparable.
const ATTEMPTS: usize = 3;
/// How often a learner is asked whether it has reached the voters' revision, and the pause in between.
const CATCH_UP_POLLS: usize = 10;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(200);

/// One connection, so that all requests reach the same member behind a load balancer.
pub(super) struct MemberConnection {
    client: Client,
    connection: Connection,
    /// Of the last call that the member rejected.
    code: Cell<Option<Code>>,
    /// Of the first response.
    pub(super) header: ResponseHeader,
}

impl MemberConnection {
    pub(super) async fn open(client: Client) -> Result<MemberConnection, String> {
        let connection = client.dial().await?;
        let (code, header) = Default::default();
        let mut opened = MemberConnection { client, connection, code, header };
        opened.header = opened.status().await?.header.unwrap_or_default();
        Ok(opened)
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, String> {
        within(self.client.settings.command_timeout, call).await?.map_err(|status| {
            self.code.set(Some(status.code()));
            self.connection.rejection().unwrap_or_else(|| status.message().to_owned())
        })
    }

    async fn status(&self) -> Result<StatusResponse, String> {
        self.call(self.client.send(&self.connection.channel, MaintenanceClient::status, StatusRequest {}))
            .await
    }

    /// `revision` 0 is the newest.
    async fn read(&self, revision: i64, mut before: StatusResponse) -> Result<DataReading, String> {
        for _ in 0..CATCH_UP_POLLS {
            if revision_of(&before) >= revision || before.leader == 0 {
                break;
            }
            tokio::time::sleep(CATCH_UP_PAUSE).await;
            before = self.status().await?;
        }
        if revision_of(&before) < revision {
            return Err("it is behind the voters".to_owned());
        }
        let request = allow_learner(self.client.request(HashKvRequest { revision }, None), Mode::Native);
        let mut service = self.client.service::<MaintenanceClient<_>>(self.connection.channel.clone());
        let hash = self.call(service.hash_kv(request)).await?.into_inner();
        let after = self.status().await?;
        // etcd 3.5 does not set `hash_revision`.
        let known = [revision, hash.hash_revision].into_iter().find(|revision| *revision > 0);
        let last = known.unwrap_or(hash.header.unwrap_or_default().revision);
        let position = |status: &StatusResponse| (status.raft_applied_index, revision_of(status));
        let is_idle = position(&before) == position(&after) && after.raft_index == after.raft_applied_index;
        Ok(DataReading {
            revisions: (hash.compact_revision.max(0), last),
            hash: hash.hash,
            idle_at: is_idle.then(|| position(&after)),
        })
    }
}

fn revision_of(status: &StatusResponse) -> i64 {
    status.header.unwrap_or_default().revision
}

/// The newest revision that all have, except learners that are behind every voter: those must not narrow the comparison.
fn common_revision(statuses: &[Result<StatusResponse, String>]) -> i64 {
    let voters = statuses.iter().flatten().filter(|status| !status.is_learner);
    let index = voters.map(|status| status.raft_applied_index).min().unwrap_or(0);
    let current = statuses.iter().flatten().filter(|status| status.raft_applied_index >= index);
    current.map(revision_of).min().unwrap_or(0)
}

/// Hashes each member's data up to their common revision. Returns the results by member id.
async fn read_data(members: &[&MemberConnection]) -> BTreeMap<u64, Result<DataReading, String>> {
    let mut readings = Vec::new();
    for attempt in 0..ATTEMPTS {
        let statuses = join_all(members.iter().map(|member| member.status())).await;
        let common = common_revision(&statuses);
        let is_voter: Vec<_> =
            statuses.iter().map(|status| status.as_ref().is_ok_and(|status| !status.is_learner)).collect();
        // A store that is compacted at its newest revision can be hashed only without naming that revision.
        let revision = if attempt == 1 { 0 } else { common };
        let read = members
            .iter()
            .zip(statuses)
            .map(|(member, status)| async move { member.read(revision, status?).await });
        readings = join_all(read).await;
        let mut of_voters = readings.iter().zip(members).zip(&is_voter).filter(|(_, is_voter)| **is_voter);
        let mut first = None;
        let needs_retry = of_voters.any(|((reading, member), _)| match reading {
            Ok(reading) => reading.revisions != *first.get_or_insert(reading.revisions),
            Err(_) => member.code.take() == Some(Code::OutOfRange),
        });
        if !needs_retry {
            break;
        }
    }
    members.iter().map(|member| member.header.member_id).zip(readings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_lowers_the_compared_revision_only_if_it_has_caught_up() {
        let status = |is_learner, raft_applied_index, revision| {
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            Ok(StatusResponse { header, is_learner, raft_applied_index, ..StatusResponse::default() })
        };
        let common =
            |index| common_revision(&[status(false, 21, 10), status(false, 20, 9), status(true, index, 3)]);
        assert_eq!([19, 20].map(common), [9, 3]);
    }
}
