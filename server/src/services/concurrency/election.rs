//! The Election service.

use std::rc::Rc;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse};
use api::mvccpb::KeyValue;
use api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use bytes::Bytes;
use net::front::grpc::{Code, Method, Status};

use super::LocalClient;
use super::waiters::{self, found, if_created, is_deletion, oldest, revision, single_key};

const NO_LEADER: Status = Status::fixed(Code::Unknown, "election: no leader");
const NOT_LEADER: Status = Status::fixed(Code::Unknown, "election: not leader");
const NO_KEY: Status = Status::fixed(Code::Unknown, "\"leader\" field must be provided");

pub(in super::super) async fn campaign(
    client: Rc<LocalClient>,
    request: CampaignRequest,
) -> Result<(), Status> {
    let CampaignRequest { name, lease, value } = request;
    let lease = waiters::lease(&client, lease).await?;
    let prefix = waiters::prefix(&name);
    let key = waiters::waiter_key(&prefix, lease);
    let enqueue = vec![waiters::put(&key, &value, lease)];
    let read = vec![Request::RequestRange(single_key(&key))];
    let reply: TxnResponse = client.call(Method::Txn, &if_created(&key, 0, enqueue, read)).await?;
    let before = found(&reply, 0);
    let rev = before.map_or(revision(reply.header.as_ref()), |existing| existing.create_revision);
    client.on_cancel(&waiters::dequeue(&key, rev));
    if before.is_some_and(|existing| existing.value != value) {
        put_if_leader(&client, &key, rev, &value, lease).await?;
    }
    if waiters::wait_for_predecessors(&client, &prefix, &key, rev).await?.is_none() {
        return Err(NOT_LEADER);
    }
    client.clear_cleanup();
    let leader = Some(LeaderKey { name, key, rev, lease });
    client.respond(&CampaignResponse { header: reply.header, leader });
    Ok(())
}

pub(in super::super) async fn proclaim(
    client: Rc<LocalClient>,
    request: ProclaimRequest,
) -> Result<(), Status> {
    let LeaderKey { key, rev, lease, .. } = request.leader.ok_or(NO_KEY)?;
    let lease = waiters::lease(&client, lease).await?;
    let header = put_if_leader(&client, &key, rev, &request.value, lease).await?;
    client.respond(&ProclaimResponse { header });
    Ok(())
}

/// Updates the leader's value, if its key still exists.
async fn put_if_leader(
    client: &LocalClient,
    key: &Bytes,
    rev: i64,
    value: &Bytes,
    lease: i64,
) -> Result<Option<ResponseHeader>, Status> {
    let update = if_created(key, rev, vec![waiters::put(key, value, lease)], Vec::new());
    let reply: TxnResponse = client.call(Method::Txn, &update).await?;
    if reply.succeeded { Ok(reply.header) } else { Err(NOT_LEADER) }
}

pub(in super::super) async fn resign(client: Rc<LocalClient>, request: ResignRequest) -> Result<(), Status> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or(NO_KEY)?;
    // Resigning without being leader is not an error.
    let reply: TxnResponse = client.call(Method::Txn, &waiters::dequeue(&key, rev)).await?;
    client.respond(&ResignResponse { header: reply.header });
    Ok(())
}

pub(in super::super) async fn leader(client: Rc<LocalClient>, request: LeaderRequest) -> Result<(), Status> {
    let RangeResponse { header, kvs, .. } =
        client.call(Method::Range, &oldest(&waiters::prefix(&request.name))).await?;
    let kv = Some(kvs.into_iter().next().ok_or(NO_LEADER)?);
    client.respond(&LeaderResponse { header, kv });
    Ok(())
}

/// Runs until the client leaves. As in etcd, a failed read ends the stream without an error.
pub(in super::super) async fn observe(client: Rc<LocalClient>, request: LeaderRequest) -> Result<(), Status> {
    let prefix = waiters::prefix(&request.name);
    loop {
        if follow(&client, &prefix).await.is_err() {
            return Ok(());
        }
    }
}

/// Sends the current leader and each of its values, until its key is deleted.
async fn follow(client: &LocalClient, prefix: &Bytes) -> Result<(), Status> {
    let RangeResponse { header, kvs, .. } = client.call(Method::Range, &oldest(prefix)).await?;
    let (header, kv) = match kvs.into_iter().next() {
        Some(kv) => (header, kv),
        None => next_candidate(client, prefix, revision(header.as_ref())).await?,
    };
    let from = waiters::from(revision(header.as_ref()) + 1, &kv.key);
    client.respond(&LeaderResponse { header, kv: Some(kv) });
    client.watch([from]);
    loop {
        let watched = client.next_watch_response().await?;
        for event in watched.events {
            if is_deletion(&event) {
                client.stop_watching();
                return Ok(());
            }
            client.respond(&LeaderResponse { header: watched.header, kv: event.kv });
        }
    }
}

/// Waits for the first candidate after `empty_at`, a revision without candidates.
async fn next_candidate(
    client: &LocalClient,
    prefix: &Bytes,
    empty_at: i64,
) -> Result<(Option<ResponseHeader>, KeyValue), Status> {
    client.watch([waiters::below(empty_at + 1, prefix)]);
    loop {
        let watched = client.next_watch_response().await?;
        let candidate =
            watched.events.into_iter().find(|event| !is_deletion(event)).and_then(|event| event.kv);
        if let Some(kv) = candidate {
            client.stop_watching();
            let header = watched.header.map(|header| ResponseHeader { revision: kv.mod_revision, ..header });
            return Ok((header, kv));
        }
    }
}
