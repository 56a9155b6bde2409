//! The key-value clients and the compacting client.

use std::time::Duration;

use api::etcdserverpb::{CompactionRequest, HashKvRequest};
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::session::{SHORT_WAIT, Session};
use crate::history::{Hash, Op, Request, Span};

pub(super) const REGISTERS: &str = "/register/";
pub(super) const PODS: &str = "/registry/pods/";

/// Contends on ten keys with all kinds of operations.
pub(super) async fn registers(mut session: Session) {
    while session.goes_on() {
        let first = session.dice.below(10);
        let [a, b, c] = [0, 3, 7].map(|step| Bytes::from(format!("{REGISTERS}{}", (first + step) % 10)));
        let span = if session.dice.once_in(8) { Span::Prefix(REGISTERS) } else { Span::Key(a.clone()) };
        let request = match session.dice.weighted(&[8, 1, 7, 1, 3]) {
            0 => Op::get(span).into(),
            1 => Request { serializable: true, ..Op::get(span).into() },
            2 => session.put(&a, 0).into(),
            3 => Op::Delete(span).into(),
            _ => {
                let then =
                    vec![Op::get(span), session.put(&a, 0), Op::Delete(Span::Key(b)), session.put(&c, 0)];
                Request { then, ..Request::default() }
            }
        };
        session.call(request).await;
    }
}

/// Imitates a Kubernetes API server: creates, updates and deletes objects if they are unchanged, and lists at a fixed
/// revision.
pub(super) async fn kubernetes(mut session: Session) {
    while session.goes_on() {
        if session.dice.once_in(10) {
            let list = |revision| Op::Get { span: Span::Prefix(PODS), revision, limit: 10 };
            if let Some(first) = session.call(list(0)).await {
                let earlier = first.revision - session.dice.between(0, 50);
                session.call(list(earlier.max(1))).await;
            }
            continue;
        }
        let key = Bytes::from(format!("{PODS}default/{}", session.dice.below(200)));
        let object = Span::Key(key.clone());
        let Some(read) = session.call(Op::get(object.clone())).await else { continue };
        let modified = read.found.iter().flatten().next().map_or(0, |kv| kv.mod_revision);
        let write = if session.dice.once_in(6) { Op::Delete(object.clone()) } else { session.put(&key, 0) };
        session
            .call(Request { guard: Some((key, modified)), otherwise: vec![Op::get(object)], ..write.into() })
            .await;
    }
}

/// Records every member's hash, and compacts. It never compacts past the recorded log, which must be complete.
pub(super) async fn compactions(mut session: Session) {
    let mut compacted = 1;
    while session.goes_on() {
        let revision = session.logged();
        sleep(Duration::from_secs(2)).await;
        if revision == compacted {
            continue;
        }
        let members = session.shared.members.borrow().clone();
        for (member, client) in members {
            if let Ok(Ok(told)) =
                timeout(SHORT_WAIT, client.maintenance().hash_kv(HashKvRequest { revision })).await
            {
                let told = told.into_inner();
                session.history().hashes.push(Hash {
                    member,
                    compacted: told.compact_revision,
                    revision,
                    hash: told.hash,
                });
            }
        }
        let client = session.turn().await;
        compacted = if session.dice.once_in(2) { revision } else { session.logged() };
        session.history().compactions.push((session.now(), compacted));
        _ = session
            .hear(client.kv().compact(CompactionRequest { revision: compacted, physical: false }))
            .await;
    }
}
