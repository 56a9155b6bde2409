//! The single requests of a load, for a caller that learns only later which period it measures.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Instant;

use crate::measure::Timeline;

/// The kind of a successful request, and the time from when it was due to its response.
type Request = (&'static str, Range<Instant>);

#[derive(Default)]
pub(crate) struct Trace {
    /// Once it is set, no request is due after it.
    pub(super) end: OnceLock<Instant>,
    requests: Mutex<Vec<Request>>,
}

impl Trace {
    pub(super) fn requests(&self) -> MutexGuard<'_, Vec<Request>> {
        self.requests.lock().expect("the lock is not poisoned")
    }

    /// The requests of this kind that were due in `period`.
    pub(crate) fn timeline(&self, kind: &str, period: &Range<Instant>) -> Timeline {
        let mut timeline = Timeline::new();
        for (_, time) in
            self.requests().iter().filter(|(name, time)| *name == kind && period.contains(&time.start))
        {
            timeline.record_at(time.start - period.start, time.end - time.start);
        }
        timeline
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_request_belongs_to_the_period_in_which_it_was_due() {
        let (trace, start) = (Trace::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let requests = [("put", 0, 2), ("get", 1, 2), ("put", 2, 9), ("put", 3, 4)];
        trace.requests().extend(requests.map(|(kind, due, ended)| (kind, at(due)..at(ended))));
        let puts = trace.timeline("put", &(at(1)..at(3)));
        assert_eq!(Vec::from_iter(puts.intervals().map(|second| second.count())), [0, 1]);
    }
}
