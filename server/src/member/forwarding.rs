//! Bounds the requests on their way to the leader: each takes a connection.
//!
//! A few are enough while the leader answers at once. But an etcd leader holds the renewal of an expired lease until that is
//! revoked, which may take many seconds, and the renewals of living leases must get past it.

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::sleep;

/// Requests at once that are not slow.
const MOST_PROMPT: usize = 32;

/// A request that takes so long is slow.
const SLOW: Duration = Duration::from_millis(20);

pub(super) struct Forwarding {
    prompt: Semaphore,
    slow: Semaphore,
}

impl Forwarding {
    pub(super) fn new(most_slow: usize) -> Forwarding {
        Forwarding { prompt: Semaphore::new(MOST_PROMPT), slow: Semaphore::new(most_slow) }
    }

    /// Runs `asking` when there is a place for it.
    pub(super) async fn pass<T>(&self, asking: impl Future<Output = T>) -> T {
        let place = self.prompt.acquire().await;
        let stepping_aside = async {
            sleep(SLOW).await;
            let _aside = self.slow.acquire().await;
            drop(place);
            std::future::pending().await
        };
        tokio::select! {
            answer = asking => answer,
            never = stepping_aside => never,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn slow_requests_let_others_past_up_to_a_bound() {
        const MOST_SLOW: usize = 100;
        let (forwarding, (begins, mut begun)) =
            (Arc::new(Forwarding::new(MOST_SLOW)), mpsc::unbounded_channel());
        let ask = |_| {
            let (forwarding, begins) = (Arc::clone(&forwarding), begins.clone());
            let unanswered = async move {
                begins.send(()).unwrap();
                std::future::pending::<()>().await;
            };
            tokio::spawn(async move { forwarding.pass(unanswered).await })
        };
        let requests: Vec<_> = (0..=MOST_PROMPT + MOST_SLOW).map(ask).collect();
        let mut one_begins = async |within| timeout(within, begun.recv()).await.is_ok();
        for _ in 0..MOST_PROMPT + MOST_SLOW {
            assert!(one_begins(Duration::from_secs(60)).await);
        }
        assert!(!one_begins(3 * SLOW).await, "all places are taken");
        requests[0].abort();
        assert!(one_begins(Duration::from_secs(60)).await);
    }
}
