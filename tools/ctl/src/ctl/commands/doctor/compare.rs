//! Requests to each member's own client port: who responds there, and the hash of its data.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::{HashKvRequest, ResponseHeader, StatusRequest, StatusResponse};
use diagnosis::DataReading;
use futures_util::future::join_all;
use tonic::{Response, Status};

use super::super::super::client::Client;
use super::super::super::dial::Connection;
use super::probe::Probe;

/// A write or a compaction during an attempt can make the hashes incomparable.
const ATTEMPTS: usize = 3;

/// One connection, so that all requests reach the same member behind a load balancer.
pub(super) struct MemberConnection {
    client: Client,
    connection: Connection,
    timeout: Duration,
    /// Of the first response.
    pub(super) header: ResponseHeader,
}

impl MemberConnection {
    pub(super) async fn open(client: Client, timeout: Duration) -> Result<MemberConnection, String> {
        let connection = client.dial().await?;
        let mut opened = MemberConnection { client, connection, timeout, header: ResponseHeader::default() };
        opened.header = opened.status().await?.header.unwrap_or_default();
        Ok(opened)
    }

    pub(super) fn probe(&self) -> Option<Probe> {
        let client = self.client.to_endpoint(self.client.endpoints().first()?).ok()?;
        Some(Probe::new(client, self.timeout))
    }

    async fn call<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                Err(self.connection.rejection().unwrap_or_else(|| status.message().to_owned()))
            }
            Err(_) => Err(format!("no response within {:?}", self.timeout)),
        }
    }

    async fn status(&self) -> Result<StatusResponse, String> {
        let request = self.client.request(StatusRequest {}, None);
        self.call(MaintenanceClient::new(self.connection.channel.clone()).status(request)).await
    }

    /// `revision` 0 is the newest.
    async fn read(&self, revision: i64, before: StatusResponse) -> Result<DataReading, String> {
        let request = self.client.request(HashKvRequest { revision }, None);
        let hash =
            self.call(MaintenanceClient::new(self.connection.channel.clone()).hash_kv(request)).await?;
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

/// Hashes each member's data up to the newest revision that all have. Returns the results by member id.
pub(super) async fn read_data(members: &[&MemberConnection]) -> BTreeMap<u64, Result<DataReading, String>> {
    let mut readings = Vec::new();
    for attempt in 0..ATTEMPTS {
        let statuses = join_all(members.iter().map(|member| member.status())).await;
        let common = statuses.iter().flatten().map(revision_of).min().unwrap_or(0);
        // A store that is compacted at its newest revision can be hashed only without naming that revision.
        let revision = if attempt == 1 { 0 } else { common };
        let read = members
            .iter()
            .zip(statuses)
            .map(|(member, status)| async move { member.read(revision, status?).await });
        readings = join_all(read).await;
        let first = readings.iter().flatten().next().map(|reading| reading.revisions);
        let needs_retry = readings.iter().any(|reading| match reading {
            Ok(reading) => Some(reading.revisions) != first,
            Err(error) => error.ends_with("has been compacted"),
        });
        if !needs_retry {
            break;
        }
    }
    members.iter().map(|member| member.header.member_id).zip(readings).collect()
}
