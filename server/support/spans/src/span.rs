//! One span, from any number of threads.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use http::HeaderMap;

use crate::context::{Context, Sampler};
use crate::queue::Queue;

/// Text in attributes is cut off here, so that what waits for the collector stays small.
const TEXT_BYTES: usize = 1 << 10;

/// Begins spans.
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

    /// The span of a call with these headers that began then, if its trace is followed.
    pub fn begin(
        &self,
        headers: &HeaderMap,
        at: Instant,
        describe: impl FnOnce() -> (String, Attributes),
    ) -> Option<Span> {
        let context = self.sampler.admit(headers)?;
        let (name, attributes) = describe();
        Some(Span::open(&self.queue, Record::new(context, Origin::Call, name, attributes, at)))
    }
}

/// Names and values that say more about a span.
pub type Attributes = Vec<(&'static str, Value)>;

/// What an attribute can be.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// See [`Value::text`].
    Text(String),
    /// A number.
    Int(i64),
    /// A switch.
    Bool(bool),
    /// A measure.
    Double(f64),
}

impl Value {
    /// Bytes of a user. What is no text in them is replaced; one byte of it would cost the whole batch.
    pub fn text(bytes: &[u8]) -> Value {
        let mut text = String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES)]).into_owned();
        if bytes.len() > TEXT_BYTES {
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
    fn from(switch: bool) -> Value {
        Value::Bool(switch)
    }
}

/// A call failed by no fault of its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(pub String);

/// A handle to a span that is open or has ended. With the last one it ends at the latest.
#[derive(Clone)]
pub struct Span {
    open: Arc<Open>,
}

struct Open {
    queue: Arc<Queue>,
    /// Gone once it has ended.
    record: Mutex<Option<Record>>,
    context: Context,
    /// What the call is about; ends with it.
    work: OnceLock<Span>,
}

/// Whose span it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The front end's, for a whole call.
    Call,
    /// A part's of the server.
    Part,
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) context: Context,
    pub(crate) origin: Origin,
    pub(crate) name: String,
    pub(crate) attributes: Attributes,
    pub(crate) events: Vec<Event>,
    pub(crate) begun: Instant,
    pub(crate) ended: Instant,
    pub(crate) failure: Option<Failure>,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) name: &'static str,
    pub(crate) at: Instant,
    /// How long that took, if it is the end of something.
    pub(crate) seconds: Option<f64>,
}

impl Record {
    fn new(context: Context, origin: Origin, name: String, attributes: Attributes, at: Instant) -> Record {
        Record { context, origin, name, attributes, events: Vec::new(), begun: at, ended: at, failure: None }
    }
}

impl Span {
    fn open(queue: &Arc<Queue>, record: Record) -> Span {
        let context = record.context.clone();
        let (queue, record) = (Arc::clone(queue), Mutex::new(Some(record)));
        Span { open: Arc::new(Open { queue, record, context, work: OnceLock::new() }) }
    }

    /// One within this one.
    pub fn child(&self, name: &str, attributes: Attributes) -> Span {
        let context = self.open.context.child();
        let record = Record::new(context, Origin::Part, name.to_owned(), attributes, Instant::now());
        Span::open(&self.open.queue, record)
    }

    /// What this call is about is known now: a child that ends with it.
    pub fn begin_work(&self, name: &str, attributes: Attributes) {
        self.open.work.get_or_init(|| self.child(name, attributes));
    }

    /// What this call is about, if that has been said.
    pub fn work(&self) -> Option<&Span> {
        self.open.work.get()
    }

    /// A part of the time has gone to `name`.
    pub fn part(&self, name: &'static str, from: Instant, to: Instant) {
        self.open.with(|record| {
            let seconds = to.saturating_duration_since(from.max(record.begun)).as_secs_f64();
            record.events.push(Event { name, at: to.max(record.begun), seconds: Some(seconds) });
        });
    }

    /// Something has happened.
    pub fn event(&self, name: &'static str, at: Instant) {
        self.open.with(|record| record.events.push(Event { name, at, seconds: None }));
    }

    /// It has ended now. What comes later is not looked at.
    pub fn end(&self, attributes: Attributes, failure: Option<Failure>) {
        if let Some(work) = self.open.work.get() {
            work.end(Vec::new(), None);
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

impl Open {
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

impl Drop for Open {
    fn drop(&mut self) {
        self.end();
    }
}
