//! A replica forwards lease renewals in batches.
//!
//! etcd's protocol needs a connection for each renewal in flight. From a distance these would be hundreds, which the
//! leader shares with its voters, and each new one costs further round trips. A renewal that gets no TTL from its batch
//! takes that path all the same (`lease_renewal.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use peers::Request;
use tokio::sync::{mpsc, oneshot};

use super::RenewResult;
use crate::Member;

/// The request is a JSON array of lease ids. The response has a TTL or `null` for each.
pub(crate) const RENEWALS_PATH: &str = "/graven/leases";

const MAX_BATCH: usize = 1000;
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// While there are leases, empty batches keep a few connections open. An idle one is closed after 4 s.
const KEEP_OPEN_INTERVAL: Duration = Duration::from_secs(3);
const OPEN_CONNECTIONS: usize = 4;

type Waiting = (i64, oneshot::Sender<Option<i64>>);

pub(super) struct RenewalQueue {
    sender: mpsc::UnboundedSender<Waiting>,
    /// The last term whose leader was etcd.
    unsupported_term: AtomicU64,
}

impl Member {
    /// Makes this member a replica for as long as it is a learner.
    pub(crate) fn enable_replica(self: &Arc<Self>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.cluster.replica.renewals.get_or_init(|| RenewalQueue { sender, unsupported_term: 0.into() });
        self.tasks.spawn(Arc::clone(self).collect_renewals(receiver));
    }

    /// Returns when this member is a voter.
    async fn collect_renewals(self: Arc<Self>, mut receiver: mpsc::UnboundedReceiver<Waiting>) {
        while !self.is_voter() {
            let mut batch = Vec::new();
            let received = self.within(KEEP_OPEN_INTERVAL, receiver.recv_many(&mut batch, MAX_BATCH)).await;
            if received.is_some() {
                self.tasks.spawn(Arc::clone(&self).send_renewals(batch));
                self.sleep(BATCH_INTERVAL).await;
            } else {
                for _ in 0..self.handles.lessor.count().min(OPEN_CONNECTIONS) {
                    self.tasks.spawn(Arc::clone(&self).send_renewals(Vec::new()));
                }
            }
        }
    }

    /// The new TTL, or 0 if the lease does not exist.
    pub(super) async fn renew_in_batch(&self, id: i64) -> Option<i64> {
        let queue = self.cluster.replica.renewals.get()?;
        if !self.is_replica() || queue.unsupported_term.load(Ordering::Relaxed) == self.status.term() {
            return None;
        }
        let (sender, ttl) = oneshot::channel();
        queue.sender.send((id, sender)).ok()?;
        ttl.await.ok()?
    }

    async fn send_renewals(self: Arc<Self>, batch: Vec<Waiting>) {
        let (ids, callers): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let request = Request::post(RENEWALS_PATH).body(serde_json::to_vec(&ids).expect("they are numbers"));
        let mut leadership = self.handles.notifier.leadership();
        let known = *leadership.borrow_and_update();
        let response = tokio::select! {
            biased;
            response = self.request_peer(known.leader, request, self.election_timeout()) => response,
            _ = leadership.changed() => None,
        };
        let Some(response) = response else { return };
        let Some(queue) = self.cluster.replica.renewals.get() else { return };
        if response.status == 404 {
            queue.unsupported_term.store(known.term, Ordering::Relaxed);
        }
        let ttls: Vec<Option<i64>> = serde_json::from_slice(&response.body).unwrap_or_default();
        for (caller, ttl) in callers.into_iter().zip(ttls) {
            // The caller may have left.
            let _ = caller.send(ttl);
        }
    }

    /// The leader's side. `None` for an invalid request.
    pub(crate) async fn renew_batch(self: &Arc<Self>, request: &[u8]) -> Option<Vec<u8>> {
        let ids = serde_json::from_slice::<Vec<i64>>(request).ok().filter(|ids| ids.len() <= MAX_BATCH)?;
        let mut renewals = Vec::new();
        for id in ids {
            let member = Arc::clone(self);
            renewals.push(self.tasks.run(async move { member.renew_as_leader(id).await }, || {}));
        }
        let mut ttls = Vec::new();
        for renewal in renewals {
            ttls.push(if let Ok(Some(RenewResult::Seconds(ttl))) = renewal.await { Some(ttl) } else { None });
        }
        serde_json::to_vec(&ttls).ok()
    }
}
