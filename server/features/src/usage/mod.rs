//! A member's usage statistics, behind the service `gravenpb.Usage`. They are local, bounded in memory, and no input
//! of apply.
//!
//! ```text
//!   event loops --observer--> counters of each connection -----> clients      exact
//!               \-----------> samples of requests -------------> traffic      exact at low rates
//!   warnings about slow requests ------------------------------> slow
//!   a thread graven-watchdog:  reads the revision and clock ---> times        also in a file
//!   the thread graven-usage: reads the store on demand --------> space        exact
//!   the member's counters, these samples, its warnings --------> record       48 hours, in a file
//! ```
//!
//! A request pays only for the observer: a few additions to counters that no other thread writes, and no clock read.

mod clients;
mod diagnostic_record;
mod grouping;
mod limits;
mod observer;
mod request_key;
mod space;
mod statistics;
mod times;
mod traffic;

use bytes::Bytes;
pub use clients::{ConnectionId, Watchers};
pub use diagnostic_record::{DiagnosticRecord, Figure, Figures, restrict_record};
#[cfg(any(test, feature = "testing"))]
pub use diagnostic_record::{fuzz_record, record_examples};
use engine::{End, KeyRange};
pub use limits::{
    MAX_SAMPLED_KEY_BYTES, check_clients, check_record, check_space, check_times, check_traffic,
};
pub use observer::note_user;
pub use request_key::RequestKey;
pub use space::{SpaceWorker, count_children};
pub use statistics::{Statistics, StatisticsUpdater};
pub use times::wall_ms;

/// The keys that a caller may read.
#[derive(Clone, Debug)]
pub struct Scope(Option<Vec<KeyRange>>);

static ALL_KEYS: [KeyRange; 1] = [KeyRange { start: Bytes::new(), end: End::Unbounded }];

impl Scope {
    /// All keys, and the names of clients.
    pub const ROOT: Scope = Scope(None);

    /// `readable` is in order, has gaps between its ranges, and has no `End::Single`. `None` stands for root.
    pub fn new(readable: Option<Vec<KeyRange>>) -> Scope {
        Scope(readable)
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_none()
    }

    /// The readable parts of `range`, in order.
    pub(crate) fn within(&self, range: KeyRange) -> impl Iterator<Item = KeyRange> {
        let readable = self.0.as_deref().unwrap_or(&ALL_KEYS);
        let first = readable.partition_point(|own| end_of(own).is_some_and(|end| *end <= range.start));
        readable[first..].iter().map_while(move |own| {
            let start = (&own.start).max(&range.start).clone();
            Some(between(start, earlier(end_of(own), end_of(&range)))).filter(|part| !part.is_empty())
        })
    }

    /// Whether every key of `range` is readable.
    pub(crate) fn covers(&self, range: KeyRange) -> bool {
        self.within(range.clone()).next() == Some(range)
    }
}

/// `None` if the range has no end.
pub(crate) fn end_of(range: &KeyRange) -> Option<&Bytes> {
    match &range.end {
        End::Before(end) => Some(end),
        End::Unbounded => None,
        End::Single => unreachable!("a single key is given as a range"),
    }
}

pub(crate) fn between(start: Bytes, end: Option<&Bytes>) -> KeyRange {
    KeyRange { start, end: end.cloned().map_or(End::Unbounded, End::Before) }
}

/// The earlier of two ends of ranges.
pub(crate) fn earlier<'a>(one: Option<&'a Bytes>, other: Option<&'a Bytes>) -> Option<&'a Bytes> {
    one.into_iter().chain(other).min()
}

/// The range of exactly one key.
pub(crate) fn only(key: &[u8]) -> KeyRange {
    KeyRange { start: Bytes::copy_from_slice(key), end: End::Before([key, b"\0"].concat().into()) }
}
