//! A span, which any number of threads may update.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use http::HeaderMap;

use crate::context::{Context, Sampler};
use crate::queue::Queue;

/// Text attributes are truncated to this size, which bounds the queue's memory.
const MAX_TEXT_BYTES: usize = 1 << 10;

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

/// The attributes of a span.
pub type Attributes = Vec<(&'static str, Value)>;

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// See [`Value::text`].
    Text(String),
    /// An integer.
    Int(i64),
    /// A boolean.
    Bool(bool),
    /// A floating-point number.
    Double(f64),
}

impl Value {
    /// Converts user bytes, truncated to 1 KiB. Invalid UTF-8 is replaced, because the collector would reject the whole
    /// batch.
    pub fn text(bytes: &[u8]) -> Value {
        let mut text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)]).into_owned();
        if bytes.len() > MAX_TEXT_BYTES {
            text.push_str("...");
        }
        Value::Text(text)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value::Int(number)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Value {
        Value::Bool(flag)
    }
}

/// The message of a server error, which marks a span as failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(pub String);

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The front end's span for a whole call.
    Call,
    Internal,
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) context: Context,
    pub(crate) origin: Origin,
    pub(crate) name: String,
    pub(crate) attributes: Attributes,
    pub(crate) events: Vec<Event>,
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
    pub(crate) failure: Option<Failure>,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) name: &'static str,
    pub(crate) at: Instant,
    /// The duration, if the event marks the end of a phase.
    pub(crate) seconds: Option<f64>,
}

impl Record {
    fn new(context: Context, origin: Origin, name: String, attributes: Attributes, at: Instant) -> Record {
        Record {
            context,
            origin,
            name,
            attributes,
            events: Vec::new(),
            started: at,
            ended: at,
            failure: None,
        }
    }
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
