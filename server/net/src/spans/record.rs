//! The data of a span.

use std::time::Instant;

use crate::spans::context::Context;

/// Text attributes are truncated to this size, which bounds the queue's memory.
const MAX_TEXT_BYTES: usize = 1 << 10;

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
    pub(crate) fn new(
        context: Context,
        origin: Origin,
        name: String,
        attributes: Attributes,
        at: Instant,
    ) -> Record {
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
