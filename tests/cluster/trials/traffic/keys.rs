//! The key-value clients and the compacting client.

use std::time::Duration;

use api::etcdserverpb::{CompactionRequest, HashKvRequest};
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::session::{SHORT_TIMEOUT, Session};
use crate::history::{Hash, KeyRange, Op, Request};

pub(super) const REGISTERS: &str = "/register/";
pub(super) const PODS: &str = "/registry/pods/";

/// Contends on ten keys with all kinds of operations.
pub(super) async fn registers(mut session: Session) {
    while session.is_running() {
        let first = session.rng.below(10);
        let [a, b, c] = [0, 3, 7].map(|step| Bytes::from(format!("{REGISTERS}{}", (first + step) % 10)));
        let keys = if session.rng.one_in(8) { KeyRange::Prefix(REGISTERS) } else { KeyRange::Key(a.clone()) };
        let request = match session.rng.weighted(&[8, 1, 7, 1, 3]) {
            0 => Op::get(keys).into(),
            1 => Request { serializable: true, ..Op::get(keys).into() },
            2 => session.put(&a, 0).into(),
            3 => Op::Delete(keys).into(),
            _ => {
                let then =
                    vec![Op::get(keys), session.put(&a, 0), Op::Delete(KeyRange::Key(b)), session.put(&c, 0)];
                Request { then, ..Request::default() }
            }
        };
        session.call(request).await;
    }
}

/// Imitates a Kubernetes API server: creates, updates and deletes objects if they are unchanged, and lists at a fixed
/// revision.
pub(super) async fn kubernetes(mut session: Session) {
    while session.is_running() {
        if session.rng.one_in(10) {
            let list = |revision| Op::Get { keys: KeyRange::Prefix(PODS), revision, limit: 10 };
            if let Some(first) = session.call(list(0)).await {
                let earlier = first.revision - session.rng.between(0, 50);
                session.call(list(earlier.max(1))).await;
            }
            continue;
        }
        let key = Bytes::from(format!("{PODS}default/{}", session.rng.below(200)));
        let object = KeyRange::Key(key.clone());
        let Some(read) = session.call(Op::get(object.clone())).await else { continue };
        let modified = read.found.iter().flatten().next().map_or(0, |kv| kv.mod_revision);
        let write = if session.rng.one_in(6) { Op::Delete(object.clone()) } else { session.put(&key, 0) };
        session
            .call(Request { guard: Some((key, modified)), otherwise: vec![Op::get(object)], ..write.into() })
            .await;
    }
}

/// Records every member's hash, and compacts. It never compacts past the recorded log, which must be complete.
pub(super) async fn compactions(mut session: Session) {
    let mut compacted = 1;
    while session.is_running() {
        let revision = session.logged();
        sleep(Duration::from_secs(2)).await;
        if revision == compacted {
            continue;
        }
        let members = session.shared.members.borrow().clone();
        for (member, client) in members {
            if let Ok(Ok(response)) =
                timeout(SHORT_TIMEOUT, client.maintenance().hash_kv(HashKvRequest { revision })).await
            {
                let response = response.into_inner();
                session.history().hashes.push(Hash {
                    member,
                    compacted: response.compact_revision,
                    revision,
                    hash: response.hash,
                });
            }
        }
        let client = session.next_client().await;
        compacted = if session.rng.one_in(2) { revision } else { session.logged() };
        session.history().compactions.push((session.now(), compacted));
        _ = session
            .with_timeout(client.kv().compact(CompactionRequest { revision: compacted, physical: false }))
            .await;
    }
}
