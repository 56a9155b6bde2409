//! Spans that have ended and wait for the collector.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::span::Record;

/// Spans that may wait; as many as OpenTelemetry's own exporters keep.
pub(crate) const MOST_WAITING: usize = 2048;
/// Spans of one request.
pub(crate) const BATCH: usize = 512;
/// How long the first of a batch waits for others.
const GATHER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    /// Rung for the first span, for a full batch and for the end; whoever listens looks for itself.
    bell: Notify,
}

#[derive(Default)]
struct Waiting {
    spans: Vec<Record>,
    dropped: u64,
    closed: bool,
}

/// What is to be sent next.
pub(crate) struct Batch {
    pub(crate) spans: Vec<Record>,
    /// Spans for which there was no room since the last one.
    pub(crate) dropped: u64,
}

impl Queue {
    /// Never waits for anybody but those who do the same.
    pub(crate) fn push(&self, span: Record) {
        let count = self.with(|waiting| {
            if waiting.closed || waiting.spans.len() == MOST_WAITING {
                waiting.dropped += 1;
                return 0;
            }
            waiting.spans.push(span);
            waiting.spans.len()
        });
        if count == 1 || count == BATCH {
            self.bell.notify_one();
        }
    }

    /// No more follow.
    pub(crate) fn close(&self) {
        self.with(|waiting| waiting.closed = true);
        self.bell.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.with(|waiting| waiting.closed)
    }

    /// Resolves when no more follow.
    pub(crate) async fn closed(&self) {
        while !self.is_closed() {
            self.bell.notified().await;
        }
    }

    /// A batch, as soon as it is full or its first span has waited long enough. `None` at the end.
    pub(crate) async fn next(&self) -> Option<Batch> {
        self.until(1).await;
        // Whether it has filled up meanwhile doesn't matter.
        let _ = timeout(GATHER, self.until(BATCH)).await;
        let batch = self.with(|waiting| {
            let count = waiting.spans.len().min(BATCH);
            Batch {
                spans: waiting.spans.drain(..count).collect(),
                dropped: std::mem::take(&mut waiting.dropped),
            }
        });
        (!batch.spans.is_empty()).then_some(batch)
    }

    async fn until(&self, count: usize) {
        while self.with(|waiting| waiting.spans.len() < count && !waiting.closed) {
            self.bell.notified().await;
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Waiting) -> T) -> T {
        work(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use std::sync::Arc;
    use std::time::Instant;

    use super::*;
    use crate::context::Sampler;
    use crate::span::Tracer;

    #[tokio::test]
    async fn those_that_find_no_room_are_dropped_and_counted() {
        let queue = Arc::<Queue>::default();
        let tracer = Tracer::new(Sampler::per_million(1_000_000), Arc::clone(&queue));
        for _ in 0..MOST_WAITING + 10 {
            drop(tracer.begin(&HeaderMap::new(), Instant::now(), || ("call".to_owned(), Vec::new())));
        }
        queue.close();
        let mut batches = Vec::new();
        while let Some(batch) = queue.next().await {
            batches.push((batch.spans.len(), batch.dropped));
        }
        assert_eq!(batches, [(BATCH, 10), (BATCH, 0), (BATCH, 0), (BATCH, 0)]);
    }
}
