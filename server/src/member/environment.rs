//! What the member's tasks need from outside the process: time, peers and threads. A server gets them from tokio and
//! the peer transport. The simulation supplies its own, and so runs the same tasks.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use peers::{Peers, Request, Response};

use super::Member;

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

pub(crate) trait Environment: Send + Sync {
    fn now(&self) -> Instant;

    fn sleep(&self, duration: Duration) -> BoxFuture<()>;

    /// `None` if the request fails or takes longer than `limit`.
    fn request(&self, peer: u64, request: Request, limit: Duration) -> BoxFuture<Option<Response>>;

    /// Runs work that is too slow for the thread of the tasks.
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>);
}

/// The environment of a server. Its futures must run on a tokio runtime.
pub(super) struct ServerEnvironment(pub(super) Arc<OnceLock<Peers>>);

impl Environment for ServerEnvironment {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn request(&self, peer: u64, request: Request, limit: Duration) -> BoxFuture<Option<Response>> {
        let peers = self.0.get().cloned();
        Box::pin(async move {
            let response = peers?.request(peer, &request, limit).await;
            response
                .inspect_err(
                    |error| tracing::debug!(peer = format!("{peer:x}"), %error, "failed to reach peer"),
                )
                .ok()
        })
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
}

impl Member {
    pub(crate) fn environment(&self) -> &dyn Environment {
        &*self.peering.environment
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.environment().sleep(duration).await;
    }

    /// `None` if `work` takes longer than `limit`.
    pub(crate) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = self.sleep(limit) => None,
        }
    }
}
