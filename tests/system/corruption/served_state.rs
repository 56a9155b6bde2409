//! All the state that a server serves, read through every read API.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use api::etcdserverpb::{
    LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, WatchCreateRequest, WatchRequest, watch_request,
};
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use harness::test_support::TIMEOUT;
use tests::Clients;
use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServedState {
    revision: i64,
    compact_revision: i64,
    keys: Vec<KeyValue>,
    /// The keys at the compact revision, which include older records that no other read shows.
    oldest: Vec<KeyValue>,
    /// All events since the compact revision.
    history: Vec<Event>,
    leases: BTreeMap<i64, Vec<Bytes>>,
}

impl ServedState {
    pub(crate) async fn of(endpoint: &str) -> anyhow::Result<ServedState> {
        tokio::time::timeout(TIMEOUT, read(endpoint)).await.context("the server does not respond")?
    }
}

async fn read(endpoint: &str) -> anyhow::Result<ServedState> {
    let mut clients = Clients::connect(endpoint).await?;
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let range = clients.kv.range(all).await?.into_inner();
    let revision = range.header.context("a header")?.revision;
    ensure!(range.count == range.kvs.len() as i64, "it counts {} of {} keys", range.count, range.kvs.len());
    let (compact_revision, history) = history(&mut clients, revision).await?;
    let then = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision: compact_revision.max(1),
        ..Default::default()
    };
    let oldest = clients.kv.range(then).await?.into_inner().kvs;
    let mut leases = BTreeMap::new();
    for lease in clients.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let mut keys = clients.lease.lease_time_to_live(request).await?.into_inner().keys;
        keys.sort();
        leases.insert(lease.id, keys);
    }
    Ok(ServedState { revision, compact_revision, keys: range.kvs, oldest, history, leases })
}

/// The compact revision, and every event after it.
async fn history(clients: &mut Clients, until: i64) -> anyhow::Result<(i64, Vec<Event>)> {
    let compact_revision = {
        let (_requests, mut responses) = watch(clients, 1).await?;
        let mut compacted = 0;
        while let Some(response) = responses.message().await? {
            if response.canceled {
                compacted = response.compact_revision;
                break;
            }
            if !response.created {
                break;
            }
        }
        compacted
    };
    let (_requests, mut responses) = watch(clients, compact_revision.max(1)).await?;
    let mut events: Vec<Event> = Vec::new();
    while events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision) < until {
        let response = responses.message().await?.context("the watch ended")?;
        ensure!(!response.canceled, "the watch was canceled: {response:?}");
        events.extend(response.events);
    }
    Ok((compact_revision, events))
}

type Watching = (mpsc::Sender<WatchRequest>, tonic::Streaming<api::etcdserverpb::WatchResponse>);

async fn watch(clients: &mut Clients, start_revision: i64) -> anyhow::Result<Watching> {
    let (requests, outgoing) = mpsc::channel(4);
    let create =
        WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() };
    let union = watch_request::RequestUnion::CreateRequest(create);
    requests.send(WatchRequest { request_union: Some(union) }).await?;
    let responses = clients.watch.watch(ReceiverStream::new(outgoing)).await?.into_inner();
    Ok((requests, responses))
}
