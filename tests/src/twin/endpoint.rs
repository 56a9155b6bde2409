//! The connection to one of the two servers.

use anyhow::Context;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest,
    RangeRequest, RangeResponse, WatchCreateRequest,
};
use harness::test_support::TIMEOUT;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::gateway;
use super::request::{Request, Response};
use super::step::{Step, Summary, summarize};
use super::watch_stream::WatchStream;
use crate::{Clients, connect, raw};

/// Sends steps over gRPC or through the gateway.
pub(super) struct Target {
    address: String,
    pub(super) channel: Channel,
}

impl Target {
    pub(super) async fn connect(address: &str) -> anyhow::Result<Target> {
        Ok(Target { address: address.to_owned(), channel: connect(address).await? })
    }

    pub(super) async fn call(&self, step: &Step, token: Option<&str>) -> anyhow::Result<Summary> {
        if step.is_json {
            return gateway::call(&self.address, step, token).await;
        }
        summarize(step, raw::call(&self.channel, step.path, step.request.clone(), token).await)
    }
}

/// Sends [`Request`]s to one server over one connection.
pub struct Endpoint {
    target: Target,
    clients: Clients,
    keep_alive: mpsc::Sender<LeaseKeepAliveRequest>,
    renewals: Streaming<LeaseKeepAliveResponse>,
    pub(super) streams: Vec<WatchStream>,
}

impl Endpoint {
    /// Connects to HOST:PORT, and opens a watch stream for each of `first`.
    pub async fn connect(endpoint: &str, first: &[WatchCreateRequest]) -> anyhow::Result<Self> {
        let target = Target::connect(endpoint).await?;
        let mut clients = Clients::over(target.channel.clone());
        let (keep_alive, requests) = mpsc::channel(16);
        // etcd sends the response headers only with the first message.
        keep_alive.send(LeaseKeepAliveRequest { id: 0x7fff_ffff_ffff }).await?;
        let mut renewals = clients.lease.lease_keep_alive(ReceiverStream::new(requests)).await?.into_inner();
        renewals.message().await?.context("the keep-alive stream ended at once")?;
        let mut opened = Vec::new();
        for request in first {
            opened.push(WatchStream::open(&mut clients.watch, request.clone()).await?);
        }
        Ok(Self { target, clients, keep_alive, renewals, streams: opened })
    }

    /// The connection, for other calls.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.target.channel.clone()
    }

    /// Sends any request except those of watch streams.
    pub async fn response(&mut self, request: &Request) -> anyhow::Result<Response> {
        if let Request::Other(step) = request {
            return self.target.call(step, None).await.map(Response::Other);
        }
        match tokio::time::timeout(TIMEOUT, self.send(request)).await {
            Ok(response) => Ok(response.unwrap_or_else(Response::from)),
            Err(_) => anyhow::bail!("no response after {TIMEOUT:?}"),
        }
    }

    async fn send(&mut self, request: &Request) -> Result<Response, tonic::Status> {
        let Clients { kv, lease, maintenance, .. } = &mut self.clients;
        Ok(match request.clone() {
            Request::Range(r) => Response::Range(kv.range(r).await?.into_inner()),
            Request::RangeStream(r) => {
                let (whole, is_well_formed) = self.range_stream(r).await?;
                Response::RangeStream(whole, is_well_formed)
            }
            Request::Put(r) => Response::Put(kv.put(r).await?.into_inner()),
            Request::DeleteRange(r) => Response::DeleteRange(kv.delete_range(r).await?.into_inner()),
            Request::Txn(r) => Response::Txn(kv.txn(r).await?.into_inner()),
            Request::Compact(r) => Response::Compact(kv.compact(r).await?.into_inner()),
            Request::LeaseGrant(r) => Response::LeaseGrant(lease.lease_grant(r).await?.into_inner()),
            Request::LeaseRoundTrip(r) => self.round_trip(r).await?,
            Request::LeaseRevoke(r) => Response::LeaseRevoke(lease.lease_revoke(r).await?.into_inner()),
            Request::LeaseTimeToLive(r) => {
                Response::LeaseTimeToLive(lease.lease_time_to_live(r).await?.into_inner())
            }
            Request::LeaseLeases => {
                Response::LeaseLeases(lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner())
            }
            Request::LeaseKeepAlive(id) => Response::LeaseKeepAlive(self.renew(id).await?),
            Request::HashKv(r) => Response::HashKv(maintenance.hash_kv(r).await?.into_inner()),
            Request::Alarm(r) => Response::Alarm(maintenance.alarm(r).await?.into_inner()),
            Request::Other(_)
            | Request::UnderAlarms(..)
            | Request::Watch(..)
            | Request::CancelWatch(..)
            | Request::Progress => {
                unreachable!("these are several, or go another way")
            }
        })
    }

    async fn renew(&mut self, id: i64) -> Result<Option<LeaseKeepAliveResponse>, tonic::Status> {
        if self.keep_alive.send(LeaseKeepAliveRequest { id }).await.is_err() {
            return Ok(None);
        }
        self.renewals.message().await
    }

    async fn round_trip(&mut self, request: LeaseGrantRequest) -> Result<Response, tonic::Status> {
        let granted = self.clients.lease.lease_grant(request).await?.into_inner();
        let id = granted.id;
        let renewals = self.renew(id).await?;
        let revoked = self.clients.lease.lease_revoke(LeaseRevokeRequest { id }).await?.into_inner();
        Ok(Response::LeaseRoundTrip(granted, renewals, revoked))
    }

    async fn range_stream(&mut self, request: RangeRequest) -> Result<(RangeResponse, bool), tonic::Status> {
        let mut stream = self.clients.kv.range_stream(request).await?.into_inner();
        let mut whole = RangeResponse::default();
        let mut is_well_formed = true;
        let mut chunks = 0;
        while let Some(chunk) = stream.message().await? {
            let chunk = chunk.range_response.unwrap_or_default();
            // Only the last chunk may have the header, `more` and `count`.
            is_well_formed &= whole.header.is_none() && (chunks == 0 || !chunk.kvs.is_empty());
            whole.kvs.extend(chunk.kvs);
            (whole.header, whole.more, whole.count) = (chunk.header, chunk.more, chunk.count);
            chunks += 1;
        }
        Ok((whole, is_well_formed && chunks > 0))
    }
}
