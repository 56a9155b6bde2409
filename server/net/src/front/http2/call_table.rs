//! The table of a connection's calls in flight. A call has the index of its HTTP/2 stream.

use std::rc::Rc;
use std::time::Instant;

use super::deframe::Deframer;
use super::heads::{Head, Request};
use super::plain_http::PlainCall;
use super::streaming::StreamCall;
use super::unary::PiecesCall;
use crate::front::call::{ActiveCall, CallId, Expiry};
use crate::http2::server::StreamKey;

/// A table with more entries is freed when its last call ends.
const MAX_IDLE_ENTRIES: usize = 1024;
/// With up to this many, trimming is not worth a timer.
const MAX_UNTRIMMED_ENTRIES: usize = 16;

pub(super) enum State {
    /// A gRPC call that has not reached its service.
    Reading(Reading),
    /// A unary call that waits for its completion.
    Pending(Pending),
    /// A unary call whose response is sent as it is produced.
    Pieces(Box<PiecesCall>),
    Stream(Box<StreamCall>),
    Plain(Box<PlainCall>),
}

pub(super) struct Reading {
    pub(super) request: Request,
    /// `None` before the first byte.
    pub(super) body: Option<Box<Deframer>>,
    pub(super) has_ended: bool,
    /// The call is in `Connection::waiting`.
    pub(super) is_waiting: bool,
}

pub(super) struct Pending {
    pub(super) active: ActiveCall,
    pub(super) head: Rc<Head>,
    pub(super) expiry: Expiry,
}

impl State {
    /// The call's next timeout.
    #[inline]
    pub(super) fn due(&self) -> Option<Instant> {
        match self {
            State::Reading(reading) => reading.request.deadline,
            State::Pending(pending) => Some(pending.expiry.at),
            State::Stream(call) => call.due(),
            State::Pieces(_) | State::Plain(_) => None,
        }
    }

    /// The memory that the call holds for its request's headers and unhandled bytes.
    #[inline]
    pub(super) fn request_bytes(&self) -> usize {
        match self {
            State::Reading(reading) => {
                reading.request.head.bytes + reading.body.as_deref().map_or(0, Deframer::len)
            }
            State::Pending(pending) => pending.head.bytes,
            State::Pieces(_) => 0,
            State::Stream(call) => call.request_bytes(),
            State::Plain(call) => call.request_bytes(),
        }
    }
}

pub(super) struct CallEntry {
    pub(super) stream: StreamKey,
    /// Distinguishes the calls that have used the entry.
    pub(super) id: CallId,
    pub(super) state: State,
}

/// A call is taken out to work on it, and put back unless it has ended.
#[derive(Default)]
pub(super) struct CallTable {
    entries: Vec<Option<CallEntry>>,
    occupied: usize,
    request_bytes: usize,
}

impl CallTable {
    #[inline(always)]
    pub(super) fn put(&mut self, call: CallEntry) {
        let index = call.stream.slot() as usize;
        if self.entries.len() <= index {
            self.entries.resize_with(index + 1, || None);
        }
        self.occupied += 1;
        self.request_bytes += call.state.request_bytes();
        let place = &mut self.entries[index];
        assert!(place.is_none(), "a call ends no later than its stream");
        *place = Some(call);
    }

    /// The unary call that waits for this completion.
    #[inline]
    pub(super) fn pending(&self, id: CallId) -> Option<(StreamKey, &Pending)> {
        match self.at(id.stream_index)? {
            CallEntry { stream, id: known, state: State::Pending(pending) } if *known == id => {
                Some((*stream, pending))
            }
            _ => None,
        }
    }

    /// Drops the call of an occupied entry in place.
    #[inline]
    pub(super) fn remove(&mut self, stream: StreamKey) {
        let place = &mut self.entries[stream.slot() as usize];
        self.request_bytes -= place.as_ref().expect("the entry is occupied").state.request_bytes();
        self.occupied -= 1;
        *place = None;
    }

    #[inline]
    pub(super) fn take(&mut self, stream: StreamKey) -> Option<CallEntry> {
        self.take_if(stream.slot(), |call| call.stream == stream)
    }

    #[inline]
    pub(super) fn take_by_id(&mut self, id: CallId) -> Option<CallEntry> {
        self.take_if(id.stream_index, |call| call.id == id)
    }

    #[inline]
    fn take_if(&mut self, index: u32, matches: impl FnOnce(&mut CallEntry) -> bool) -> Option<CallEntry> {
        let call = self.entries.get_mut(index as usize)?.take_if(matches)?;
        self.occupied -= 1;
        self.request_bytes -= call.state.request_bytes();
        Some(call)
    }

    /// Frees the table after a burst.
    pub(super) fn shrink(&mut self) {
        if self.entries.len() > MAX_IDLE_ENTRIES && self.occupied == 0 {
            self.entries = Vec::new();
        }
    }

    pub(super) fn needs_trim(&self) -> bool {
        self.entries.len() > MAX_UNTRIMMED_ENTRIES && self.entries.last().is_some_and(Option::is_none)
    }

    /// Frees the entries after the last call.
    pub(super) fn trim(&mut self) {
        while self.entries.pop_if(|entry| entry.is_none()).is_some() {}
        self.entries.shrink_to_fit();
    }

    pub(super) fn at(&self, index: u32) -> Option<&CallEntry> {
        self.entries.get(index as usize)?.as_ref()
    }

    /// `None` unless there is exactly one call.
    pub(super) fn only(&self) -> Option<&CallEntry> {
        if self.occupied == 1 { self.entries.iter().flatten().next() } else { None }
    }

    pub(super) fn occupied(&self) -> usize {
        self.occupied
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Indices of all entries, vacant ones too.
    pub(super) fn indices(&self) -> std::ops::Range<u32> {
        0..self.entries.len() as u32
    }
}
