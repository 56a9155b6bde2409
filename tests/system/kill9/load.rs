//! 64 closed-loop clients that each write their own keys, and one that grants and revokes leases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use bytes::Bytes;
use harness::test_support::TIMEOUT;
use tests::{Clients, SeededRng};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::check::{Ack, State, Write};

const CLIENTS: usize = 64;
const CONNECTIONS: usize = 8;
const KEYS: usize = 12;
/// The number of leases that puts can attach to. Above it, the oldest is revoked.
const LEASES: usize = 6;
const TTL: i64 = 100_000;

/// A load that runs until the server is killed.
pub(crate) struct Load {
    tasks: JoinSet<(Vec<Ack>, Option<Write>)>,
    acknowledged: Arc<AtomicU64>,
}

/// Starts the clients. `rng` determines their requests, but not how many each sends.
pub(crate) async fn start(
    endpoint: &str,
    base: &State,
    rng: &mut SeededRng,
    round: usize,
) -> anyhow::Result<Load> {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(Clients::connect(endpoint).await?);
    }
    let leases = Arc::new(Mutex::new(base.leases.keys().copied().collect::<Vec<_>>()));
    let acknowledged = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    tasks.spawn(lease_client(connections[0].clone(), leases.clone(), round));
    for client in 0..CLIENTS {
        let exists: BTreeMap<Bytes, bool> = (0..KEYS)
            .map(|n| Bytes::from(format!("{client:02}/{n:02}")))
            .map(|key| (key.clone(), base.keys.contains_key(&key)))
            .collect();
        let connection = connections[client % CONNECTIONS].clone();
        tasks.spawn(key_client(
            connection,
            leases.clone(),
            acknowledged.clone(),
            SeededRng::new(rng.next_u64()),
            exists,
            format!("{round}.{client}"),
        ));
    }
    Ok(Load { tasks, acknowledged })
}

impl Load {
    /// The number of writes to keys that the server has acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits for all clients after the kill. Returns the acknowledged writes and those that were in flight.
    pub(crate) async fn finish(mut self) -> anyhow::Result<(Vec<Ack>, Vec<Write>)> {
        let (mut acks, mut pending) = (Vec::new(), Vec::new());
        while let Some(done) = self.tasks.join_next().await {
            let (acked, last) = done?;
            acks.extend(acked);
            pending.extend(last);
        }
        Ok((acks, pending))
    }
}

async fn key_client(
    mut clients: Clients,
    leases: Arc<Mutex<Vec<i64>>>,
    acknowledged: Arc<AtomicU64>,
    mut rng: SeededRng,
    mut exists: BTreeMap<Bytes, bool>,
    name: String,
) -> (Vec<Ack>, Option<Write>) {
    let mut acks = Vec::new();
    let keys: Vec<_> = exists.keys().cloned().collect();
    for sequence in 0.. {
        let key = rng.pick(&keys).clone();
        let length = rng.below(300);
        let value = Bytes::from([format!("{name}.{sequence} ").into_bytes(), vec![b'.'; length]].concat());
        let lease = if rng.one_in(6) {
            let known = leases.lock().await;
            if known.is_empty() { 0 } else { *rng.pick(&known) }
        } else {
            0
        };
        // A revocation may have deleted the key without this client knowing. The delete then creates no revision.
        let write = match rng.below(10) {
            0 if exists[&key] => Write::Delete(key),
            1 => {
                let other = keys.iter().find(|other| **other != key).cloned().unwrap_or_default();
                Write::Txn(vec![(key, value.clone(), lease), (other, value, 0)])
            }
            _ => Write::Put(key, value, lease),
        };
        match send(&mut clients, &write).await {
            Ok(Some(revision)) => {
                match &write {
                    Write::Delete(key) => _ = exists.insert(key.clone(), false),
                    Write::Put(key, ..) => _ = exists.insert(key.clone(), true),
                    Write::Txn(puts) => exists.extend(puts.iter().map(|(key, ..)| (key.clone(), true))),
                    Write::Grant(_) | Write::Revoke(_) => {}
                }
                acks.push(Ack { revision, write });
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Ok(None) => {}
            // The lease was revoked meanwhile, so the write was rejected and had no effect.
            Err(status) if status.code() == Code::NotFound => {}
            Err(_) => return (acks, Some(write)),
        }
    }
    unreachable!("the range is endless")
}

async fn lease_client(
    mut clients: Clients,
    leases: Arc<Mutex<Vec<i64>>>,
    round: usize,
) -> (Vec<Ack>, Option<Write>) {
    let mut acks = Vec::new();
    for sequence in 1.. {
        let oldest = {
            let mut known = leases.lock().await;
            if known.len() >= LEASES { Some(known.remove(0)) } else { None }
        };
        let write = match oldest {
            Some(id) => Write::Revoke(id),
            None => Write::Grant((round * 100_000_000 + sequence) as i64),
        };
        match send(&mut clients, &write).await {
            Ok(Some(revision)) => {
                if let Write::Grant(id) = write {
                    leases.lock().await.push(id);
                }
                acks.push(Ack { revision, write });
            }
            Ok(None) => {}
            Err(_) => return (acks, Some(write)),
        }
    }
    unreachable!("the range is endless")
}

/// Returns the revision of the acknowledgment, or `None` for a delete that found no key.
async fn send(clients: &mut Clients, write: &Write) -> Result<Option<i64>, Status> {
    // A call that begins just as its connection breaks may never end. The server is killed long before the timeout.
    let sent = tokio::time::timeout(TIMEOUT, call(clients, write)).await;
    sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
}

async fn call(clients: &mut Clients, write: &Write) -> Result<Option<i64>, Status> {
    let put = |key: &Bytes, value: &Bytes, lease: i64| PutRequest {
        key: key.clone(),
        value: value.clone(),
        lease,
        ..Default::default()
    };
    let header = match write {
        Write::Put(key, value, lease) => clients.kv.put(put(key, value, *lease)).await?.into_inner().header,
        Write::Delete(key) => {
            let request = DeleteRangeRequest { key: key.clone(), ..Default::default() };
            let response = clients.kv.delete_range(request).await?.into_inner();
            if response.deleted == 0 {
                return Ok(None);
            }
            response.header
        }
        Write::Txn(puts) => {
            let success = puts
                .iter()
                .map(|(key, value, lease)| RequestOp {
                    request: Some(Op::RequestPut(put(key, value, *lease))),
                })
                .collect();
            clients.kv.txn(TxnRequest { success, ..Default::default() }).await?.into_inner().header
        }
        Write::Grant(id) => {
            clients.lease.lease_grant(LeaseGrantRequest { ttl: TTL, id: *id }).await?.into_inner().header
        }
        Write::Revoke(id) => {
            clients.lease.lease_revoke(LeaseRevokeRequest { id: *id }).await?.into_inner().header
        }
    };
    Ok(Some(header.map_or(0, |header| header.revision)))
}
