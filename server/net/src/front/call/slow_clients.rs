//! Timeouts for slow clients. etcd waits for them without a limit, so these apply only while a resource is short.
//!
//! A wait that has passed its deadline continues, and checks again after each `head_timeout`.

use rustix::process::{Resource, getrlimit};
use tokio::time::{sleep_until, timeout};

use super::connection_bytes::UnsentBytes;
use super::event_loop::EventLoop;

/// Descriptors are short when only one in this many is left for new connections.
const FREE_DESCRIPTORS_DIVISOR: usize = 8;

/// What the server waits for. Every wait holds a descriptor, and some hold memory too.
#[derive(Clone, Copy)]
pub(crate) enum Wait {
    /// The start of a request, or its headers.
    Head,
    /// The rest of a request's body.
    Body,
    /// That the client reads a response.
    Reader,
}

impl EventLoop {
    /// Whether something is short that this kind of wait holds.
    pub(crate) fn is_short_for(&self, wait: Wait) -> bool {
        let budget = self.counters.budget();
        let is_memory_short = match wait {
            Wait::Head => false,
            Wait::Body => budget.request_bytes() > budget.limit(),
            Wait::Reader => UnsentBytes::for_loop(self).is_over_limit(),
        };
        let descriptors = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let max = self.options.max_connections.min(descriptors.unwrap_or(usize::MAX));
        is_memory_short || self.counters.connections() >= max - max / FREE_DESCRIPTORS_DIVISOR
    }

    /// Resolves after `deadline`, once something is short for `wait` or the server stops.
    pub(crate) async fn shortage_after(&self, deadline: tokio::time::Instant, wait: Wait) {
        sleep_until(deadline).await;
        while !self.is_short_for(wait) && timeout(self.options.head_timeout, self.stopping()).await.is_err() {
        }
    }

    /// The result of `future`, or `None` if [`EventLoop::shortage_after`] resolves first.
    pub(crate) async fn timeout_if_short<F: Future>(
        &self,
        deadline: tokio::time::Instant,
        wait: Wait,
        future: F,
    ) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = self.shortage_after(deadline, wait) => None,
        }
    }
}
