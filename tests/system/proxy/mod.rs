//! `graven gateway start` and `graven grpc-proxy start`. What a proxy saves is read from the member's own metrics.

mod cache;
mod failover;
mod flags;
mod gateway;
mod keep_alive;
mod namespace;
mod services;
mod tls;
mod watch;

use std::net::ToSocketAddrs;

use anyhow::{Result, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use cluster_tests::{Client, eventually};
use harness::test_support::{MetricsPage, Proxy, Server, TIMEOUT, http, server_binary};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;

fn start(kind: &str, endpoints: &str, flags: &[&str]) -> Proxy {
    Proxy::start(server_binary(), kind, &[&["--endpoints", endpoints], flags].concat()).unwrap()
}

/// One member behind a gRPC proxy.
struct Setup {
    proxy: Proxy,
    server: Server,
    /// A client of the proxy.
    client: Client,
    /// A client of the member.
    direct: Client,
}

impl Setup {
    async fn start(flags: &[&str]) -> Setup {
        let server = Server::start(&["--bcrypt-cost=4"]).unwrap();
        let proxy = start("grpc-proxy", &server.endpoint(), flags);
        reaches(proxy.address(), "/proxy/metrics", &["graven_proxy_connected_endpoints"], 1).await;
        let (client, direct) = (Client::at(proxy.address()), Client::at(server.endpoint().parse().unwrap()));
        Setup { proxy, server, client, direct }
    }

    /// The request messages of a method that the member has received.
    fn member_requests(&self, method: &str) -> u64 {
        metric(self.server.endpoint(), "/metrics", &[RECEIVED, &format!("grpc_method=\"{method}\"")])
    }

    async fn member_has_watchers(&self, count: u64) {
        reaches(self.server.endpoint(), "/metrics", &["etcd_debugging_mvcc_watcher_total"], count).await;
    }

    fn proxy_metric(&self, name: &str) -> u64 {
        metric(self.proxy.address(), "/proxy/metrics", &[name])
    }
}

const RECEIVED: &str = "grpc_server_msg_received_total";

/// The sum of the series whose lines contain all of `parts`.
fn metric(address: impl ToSocketAddrs, path: &str, parts: &[&str]) -> u64 {
    MetricsPage::new(http::get(address, path).unwrap().body).sum(parts) as u64
}

async fn reaches(address: impl ToSocketAddrs, path: &str, parts: &[&str], expected: u64) {
    let check = async || {
        let value = metric(&address, path, parts);
        ensure!(value == expected, "it is {value}");
        Ok(())
    };
    eventually(&format!("{parts:?} is {expected}"), check).await.unwrap();
}

fn prefix(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), range_end: format!("{key}~").into(), ..Default::default() }
}

/// A watch stream with one watcher.
struct Watcher {
    requests: UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    created: WatchResponse,
}

impl Watcher {
    async fn open(client: &Client, create: WatchCreateRequest) -> Result<Watcher> {
        let (requests, outgoing) = unbounded_channel();
        requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })?;
        let mut responses = client.watch().watch(UnboundedReceiverStream::new(outgoing)).await?.into_inner();
        let created = responses.message().await?.unwrap();
        assert!(created.created, "{created:?}");
        Ok(Watcher { requests, responses, created })
    }

    fn send(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).unwrap();
    }

    async fn next(&mut self) -> Result<WatchResponse> {
        Ok(tokio::time::timeout(TIMEOUT, self.responses.message()).await??.unwrap())
    }

    /// The revisions of the events up to the one at `last`.
    async fn revisions_until(&mut self, last: i64) -> Result<Vec<i64>> {
        let mut revisions = Vec::new();
        while revisions.last().is_none_or(|revision| *revision < last) {
            let response = self.next().await?;
            ensure!(!response.canceled, "{response:?}");
            revisions.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
        }
        Ok(revisions)
    }
}
