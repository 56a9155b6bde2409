//! The queue of finished spans that wait for export.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::spans::record::Record;

/// The default of OpenTelemetry's own exporters.
pub(crate) const MAX_QUEUED_SPANS: usize = 2048;
pub(crate) const MAX_BATCH_SPANS: usize = 512;
/// How long the first span of a batch waits for more.
const BATCH_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<QueueState>,
    /// Notified for the first span, for a full batch, and on close. The receiver rechecks the state.
    notify: Notify,
}

#[derive(Default)]
struct QueueState {
    spans: Vec<Record>,
    dropped: u64,
    closed: bool,
}

pub(crate) struct Batch {
    pub(crate) spans: Vec<Record>,
    /// Spans dropped since the previous batch because the queue was full.
    pub(crate) dropped: u64,
}

impl Queue {
    /// Never waits for the collector: drops the span if the queue is full or closed.
    pub(crate) fn push(&self, span: Record) {
        let count = self.with(|state| {
            if state.closed || state.spans.len() == MAX_QUEUED_SPANS {
                state.dropped += 1;
                return 0;
            }
            state.spans.push(span);
            state.spans.len()
        });
        if count == 1 || count == MAX_BATCH_SPANS {
            self.notify.notify_one();
        }
    }

    pub(crate) fn close(&self) {
        self.with(|state| state.closed = true);
        self.notify.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.with(|state| state.closed)
    }

    pub(crate) async fn closed(&self) {
        while !self.is_closed() {
            self.notify.notified().await;
        }
    }

    /// Returns a batch when it is full or `BATCH_DELAY` has passed. Returns `None` when the queue is closed and empty.
    pub(crate) async fn next(&self) -> Option<Batch> {
        self.wait_for_spans(1).await;
        // A timeout only means a smaller batch.
        let _ = timeout(BATCH_DELAY, self.wait_for_spans(MAX_BATCH_SPANS)).await;
        let batch = self.with(|state| {
            let count = state.spans.len().min(MAX_BATCH_SPANS);
            Batch { spans: state.spans.drain(..count).collect(), dropped: std::mem::take(&mut state.dropped) }
        });
        (!batch.spans.is_empty()).then_some(batch)
    }

    async fn wait_for_spans(&self, count: usize) {
        while self.with(|state| state.spans.len() < count && !state.closed) {
            self.notify.notified().await;
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut QueueState) -> T) -> T {
        work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use http::HeaderMap;

    use super::*;
    use crate::spans::context::Sampler;
    use crate::spans::span::Tracer;

    #[tokio::test]
    async fn drops_and_counts_spans_when_full() {
        let queue = Arc::<Queue>::default();
        let tracer = Tracer::new(Sampler::per_million(1_000_000), Arc::clone(&queue));
        for _ in 0..MAX_QUEUED_SPANS + 10 {
            drop(tracer.begin(&HeaderMap::new(), Instant::now(), || ("call".to_owned(), Vec::new())));
        }
        queue.close();
        let mut batches = Vec::new();
        while let Some(batch) = queue.next().await {
            batches.push((batch.spans.len(), batch.dropped));
        }
        assert_eq!(
            batches,
            [(MAX_BATCH_SPANS, 10), (MAX_BATCH_SPANS, 0), (MAX_BATCH_SPANS, 0), (MAX_BATCH_SPANS, 0)]
        );
    }
}
