//! HTTP requests to other members, and forwarding of lease renewals, TTL queries and promotions to the leader.
//! Proposals do not come here: raft forwards them (`writes/propose.rs`).
//!
//! Each forwarded request needs a connection, so their number is limited. A few suffice while the leader responds
//! quickly. But an etcd leader holds the renewal of an expired lease until the revocation, which may take many seconds,
//! and that must not block the renewals of live leases.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use api::graven::MemberRecord;
use base::mutants::fault;
use net::front::grpc::{self, Status};
use peers::{Request, Response};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::Member;
use crate::member::environment::BoxFuture;
use crate::member::task_queue::RETRY_INTERVAL;

/// The maximum number of concurrent requests that are not slow.
const MAX_FAST: usize = 32;

/// After this time a request counts as slow.
const SLOW: Duration = Duration::from_millis(20);

/// Each peer with its response, in the order of arrival.
type Responses = Vec<(u64, Option<Response>)>;

pub(super) struct ForwardLimiter {
    fast: Semaphore,
    slow: Semaphore,
}

impl Default for ForwardLimiter {
    /// No member forwards to a follower, so a follower has these descriptors to spare.
    fn default() -> ForwardLimiter {
        ForwardLimiter::new(crate::descriptors::for_peers() / 2)
    }
}

impl ForwardLimiter {
    fn new(max_slow: usize) -> ForwardLimiter {
        ForwardLimiter { fast: Semaphore::new(MAX_FAST), slow: Semaphore::new(max_slow) }
    }

    pub(super) async fn run<T>(&self, request: impl Future<Output = T>) -> T {
        let permit = self.fast.acquire().await;
        let move_to_slow = async {
            sleep(SLOW).await;
            let _slow_permit = self.slow.acquire().await;
            drop(permit);
            std::future::pending().await
        };
        tokio::select! {
            response = request => response,
            never = move_to_slow => never,
        }
    }
}

impl Member {
    /// Sends a request to a peer. `None` if it fails.
    pub(crate) fn request_peer(
        &self,
        id: u64,
        request: Request,
        limit: Duration,
    ) -> BoxFuture<Option<Response>> {
        let request = request.header("X-Etcd-Cluster-ID", &format!("{:x}", self.cluster_id()));
        self.environment.request(id, request, limit)
    }

    /// Like [`Member::request_peer`], with the reason of a failure, and with one `limit` for all of the peer's URLs.
    pub(crate) async fn request_peer_or_error(
        &self,
        id: u64,
        request: Request,
        limit: Duration,
    ) -> Result<Response, peers::Error> {
        let peers = self.environment.peers().ok_or(peers::Error::Stopped)?;
        let request = request.header("X-Etcd-Cluster-ID", &format!("{:x}", self.cluster_id()));
        let response = timeout(limit, peers.request(id, &request, limit)).await;
        response.unwrap_or(Err(peers::Error::Timeout))
    }

    pub(crate) fn is_connected_to(&self, id: u64) -> bool {
        self.environment.peers().is_some_and(|peers| peers.active_since(id).is_some())
    }

    /// Sends a request to all other members concurrently.
    pub(crate) async fn request_all_peers(&self, request: &Request, limit: Duration) -> Responses {
        self.request_peers(request, limit, |_| true).await
    }

    /// The same without the learners.
    pub(crate) async fn request_voters(&self, request: &Request, limit: Duration) -> Responses {
        fault!(ReplicaFault::ComparesLearners, return self.request_all_peers(request, limit).await);
        self.request_peers(request, limit, |peer| !peer.is_learner).await
    }

    async fn request_peers(
        &self,
        request: &Request,
        limit: Duration,
        is_wanted: fn(&MemberRecord) -> bool,
    ) -> Responses {
        let membership = self.members().get();
        let send = |id| (id, self.request_peer(id, request.clone(), limit));
        let mut pending: Vec<_> = membership
            .others(self.member_id())
            .filter(|peer| is_wanted(peer))
            .map(|peer| send(peer.id))
            .collect();
        let mut responses = Vec::new();
        poll_fn(|context| {
            pending.retain_mut(|(id, response)| match response.as_mut().poll(context) {
                Poll::Ready(response) => {
                    responses.push((*id, response));
                    false
                }
                Poll::Pending => true,
            });
            if pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        responses
    }

    /// Runs an operation on the leader, and retries across leader changes until the request timeout. It calls `here` if
    /// this member is leader. Otherwise it sends `request` and parses the response with `read`. Either returns `None`
    /// for a retry.
    pub(super) async fn run_on_leader<T, F: Future<Output = Option<Result<T, Status>>>>(
        &self,
        here: impl Fn() -> F,
        request: impl Fn() -> Request,
        read: impl Fn(Response) -> Option<Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut leadership = self.handles.notifier.leadership();
        let attempts = async {
            loop {
                if self.health.availability.is_removed() {
                    return Err(grpc::STOPPED);
                }
                let leader = leadership.borrow_and_update().leader;
                let outcome = if leader == self.member_id() {
                    here().await
                } else {
                    // A hung leader must not keep the request from its successor.
                    tokio::select! {
                        response = self.forward(leader, request()) => response.and_then(&read),
                        _ = leadership.changed() => continue,
                    }
                };
                match outcome {
                    Some(outcome) => return outcome,
                    None => _ = self.within(3 * RETRY_INTERVAL, leadership.changed()).await,
                }
            }
        };
        let late = |_| Err(if self.status.leader() == 0 { grpc::NO_LEADER } else { grpc::TIMEOUT });
        timeout(self.limits.request_timeout, attempts).await.unwrap_or_else(late)
    }

    async fn forward(&self, leader: u64, request: Request) -> Option<Response> {
        self.cluster.forwarding.run(self.request_peer(leader, request, self.limits.request_timeout)).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn slow_requests_free_their_permits_up_to_a_limit() {
        const MAX_SLOW: usize = 100;
        let (forwarding, (begins, mut started)) =
            (Arc::new(ForwardLimiter::new(MAX_SLOW)), mpsc::unbounded_channel());
        let send = |_| {
            let (forwarding, begins) = (Arc::clone(&forwarding), begins.clone());
            let stalled = async move {
                begins.send(()).unwrap();
                std::future::pending::<()>().await;
            };
            tokio::spawn(async move { forwarding.run(stalled).await })
        };
        let requests: Vec<_> = (0..=MAX_FAST + MAX_SLOW).map(send).collect();
        let mut next_starts = async |within| timeout(within, started.recv()).await.is_ok();
        for _ in 0..MAX_FAST + MAX_SLOW {
            assert!(next_starts(Duration::from_secs(60)).await);
        }
        assert!(!next_starts(3 * SLOW).await, "all places are taken");
        requests[0].abort();
        assert!(next_starts(Duration::from_secs(60)).await);
    }
}
