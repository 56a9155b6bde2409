//! The events returned by one poll of the client.

use std::ops::Range;
use std::time::Instant;

use super::failure::Failure;

/// A list of events and their message bytes. The caller reuses it for every poll.
#[derive(Debug, Default)]
pub(crate) struct Events {
    list: Vec<StoredEvent>,
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct StoredEvent {
    connection: usize,
    tag: u64,
    at: Instant,
    outcome: StoredOutcome,
}

#[derive(Debug)]
enum StoredOutcome {
    Response(Range<usize>),
    Message(Range<usize>),
    Ended,
    Failed(Box<Failure>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Event<'e> {
    pub(crate) connection: usize,
    /// The caller's tag for the call.
    pub(crate) tag: u64,
    /// When the bytes were read.
    pub(crate) at: Instant,
    pub(crate) outcome: Outcome<'e>,
}

/// The payload of an [`Event`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome<'e> {
    /// A unary call succeeded with this message.
    Response(&'e [u8]),
    Message(&'e [u8]),
    Ended,
    Failed(&'e Failure),
}

impl Events {
    pub(crate) fn new() -> Events {
        Events::default()
    }

    /// Events of one connection are in arrival order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        self.list.iter().map(|stored| Event {
            connection: stored.connection,
            tag: stored.tag,
            at: stored.at,
            outcome: match &stored.outcome {
                StoredOutcome::Response(range) => Outcome::Response(&self.bytes[range.clone()]),
                StoredOutcome::Message(range) => Outcome::Message(&self.bytes[range.clone()]),
                StoredOutcome::Ended => Outcome::Ended,
                StoredOutcome::Failed(failure) => Outcome::Failed(failure),
            },
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.list.clear();
        self.bytes.clear();
    }

    pub(crate) fn for_call(&mut self, connection: usize, tag: u64, at: Instant) -> EventRecorder<'_> {
        EventRecorder { events: self, connection, tag, at }
    }
}

pub(crate) struct EventRecorder<'e> {
    events: &'e mut Events,
    connection: usize,
    tag: u64,
    at: Instant,
}

impl EventRecorder<'_> {
    pub(crate) fn response(mut self, message: &[u8]) {
        let range = self.store(message);
        self.push(StoredOutcome::Response(range));
    }

    pub(super) fn message(mut self, message: &[u8]) {
        let range = self.store(message);
        self.push(StoredOutcome::Message(range));
    }

    pub(super) fn ended(self) {
        self.push(StoredOutcome::Ended);
    }

    pub(super) fn failed(self, failure: Failure) {
        self.push(StoredOutcome::Failed(Box::new(failure)));
    }

    fn store(&mut self, message: &[u8]) -> Range<usize> {
        let start = self.events.bytes.len();
        self.events.bytes.extend_from_slice(message);
        start..self.events.bytes.len()
    }

    fn push(self, outcome: StoredOutcome) {
        let EventRecorder { events, connection, tag, at } = self;
        events.list.push(StoredEvent { connection, tag, at, outcome });
    }
}
