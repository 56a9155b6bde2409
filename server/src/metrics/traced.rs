//! The spans of traced calls whose proposals are in flight, so that apply can add its phases to them.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::threads::lock;
use net::front::grpc::CallId;
use net::spans::Span;

#[derive(Default)]
pub(crate) struct Traced {
    /// Avoids the lock when no call is traced, which is the usual case.
    count: AtomicUsize,
    spans: Mutex<HashMap<CallId, Span>>,
}

impl Traced {
    /// Call this before proposing.
    pub(crate) fn add(&self, call: CallId, span: Span) {
        let mut spans = lock(&self.spans);
        spans.insert(call, span);
        self.count.store(spans.len(), Ordering::Relaxed);
    }

    /// Removes the span when its proposal is applied or rejected.
    pub(crate) fn take(&self, call: CallId) -> Option<Span> {
        // Relaxed is enough: passing the proposal to this thread already ordered the store before this load.
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut spans = lock(&self.spans);
        let span = spans.remove(&call);
        self.count.store(spans.len(), Ordering::Relaxed);
        span
    }
}
