//! A span, which any number of threads may update.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use http::HeaderMap;

use crate::spans::context::{Context, Sampler};
use crate::spans::queue::Queue;
use crate::spans::record::{Attributes, Event, Failure, Origin, Record};

/// Starts the spans of calls.
#[derive(Clone)]
pub struct Tracer {
    sampler: Sampler,
    queue: Arc<Queue>,
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracer").field("sampler", &self.sampler).finish_non_exhaustive()
    }
}

impl Tracer {
    pub(crate) fn new(sampler: Sampler, queue: Arc<Queue>) -> Tracer {
        Tracer { sampler, queue }
    }

    /// Starts the span of a call with these request headers at time `at`, if its trace is sampled.
    pub fn begin(
        &self,
        headers: &HeaderMap,
        at: Instant,
        describe: impl FnOnce() -> (String, Attributes),
    ) -> Option<Span> {
        let context = self.sampler.sample(headers)?;
        let (name, attributes) = describe();
        Some(Span::open(&self.queue, Record::new(context, Origin::Call, name, attributes, at)))
    }
}

/// A handle to a span. The span ends at the latest when its last handle is dropped.
#[derive(Clone)]
pub struct Span {
    open: Arc<SpanState>,
}

struct SpanState {
    queue: Arc<Queue>,
    /// `None` after the span has ended.
    record: Mutex<Option<Record>>,
    context: Context,
    /// The child span for the call's operation. It ends with this span.
    operation: OnceLock<Span>,
}

impl Span {
    fn open(queue: &Arc<Queue>, record: Record) -> Span {
        let context = record.context.clone();
        let (queue, record) = (Arc::clone(queue), Mutex::new(Some(record)));
        Span { open: Arc::new(SpanState { queue, record, context, operation: OnceLock::new() }) }
    }

    /// Starts a child span.
    pub fn child(&self, name: &str, attributes: Attributes) -> Span {
        let context = self.open.context.child();
        let record = Record::new(context, Origin::Internal, name.to_owned(), attributes, Instant::now());
        Span::open(&self.open.queue, record)
    }

    /// Starts the child span for the call's operation, such as `put`. It ends with this span. Later calls do nothing.
    pub fn begin_operation(&self, name: &str, attributes: Attributes) {
        self.open.operation.get_or_init(|| self.child(name, attributes));
    }

    /// The span that [`Span::begin_operation`] started.
    pub fn operation(&self) -> Option<&Span> {
        self.open.operation.get()
    }

    /// Records a phase of the work as an event with its duration.
    pub fn record_phase(&self, name: &'static str, from: Instant, to: Instant) {
        self.open.with(|record| {
            let seconds = to.saturating_duration_since(from.max(record.started)).as_secs_f64();
            record.events.push(Event { name, at: to.max(record.started), seconds: Some(seconds) });
        });
    }

    /// Records an event.
    pub fn event(&self, name: &'static str, at: Instant) {
        self.open.with(|record| record.events.push(Event { name, at, seconds: None }));
    }

    /// Ends the span now. Later updates are ignored.
    pub fn end(&self, attributes: Attributes, failure: Option<Failure>) {
        if let Some(operation) = self.open.operation.get() {
            operation.end(Vec::new(), None);
        }
        self.open.with(|record| {
            record.attributes.extend(attributes);
            record.failure = failure;
        });
        self.open.end();
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Span").field(&self.open.context).finish()
    }
}

impl SpanState {
    fn with(&self, work: impl FnOnce(&mut Record)) {
        if let Some(record) = &mut *self.record.lock().unwrap_or_else(PoisonError::into_inner) {
            work(record);
        }
    }

    fn end(&self) {
        let record = self.record.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(record) = record {
            self.queue.push(Record { ended: Instant::now(), ..record });
        }
    }
}

impl Drop for SpanState {
    fn drop(&mut self) {
        self.end();
    }
}
