//! Times calls that complete inline, with one clock read per call instead of two.
//!
//! Each iteration of a connection reads the clock. The first call starts at that time, and each later call starts at
//! the end of the previous one. An extra read is needed only after untimed work.

use std::cell::Cell;
use std::time::Instant;

/// The timer of one call.
#[derive(Debug, Default)]
pub struct CallTimer {
    previous_end: Cell<Option<Instant>>,
    ended: Cell<Option<Instant>>,
}

impl CallTimer {
    pub(crate) fn after(previous_end: Option<Instant>) -> CallTimer {
        CallTimer { previous_end: Cell::new(previous_end), ended: Cell::new(None) }
    }

    /// The start time of the work: the end of the previous timed work, or else the current time.
    #[inline]
    pub fn begin(&self) -> Instant {
        self.previous_end.take().unwrap_or_else(Instant::now)
    }

    /// Returns the end time. The call must do no significant work after this.
    #[inline]
    pub fn end(&self) -> Instant {
        let now = Instant::now();
        self.ended.set(Some(now));
        now
    }

    /// When the call ended, if it was timed.
    pub(crate) fn ended(&self) -> Option<Instant> {
        self.ended.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timed_call_starts_at_the_end_of_the_previous_one() {
        let start = Instant::now();
        let first = CallTimer::after(Some(start));
        assert_eq!(first.begin(), start);
        let end = first.end();
        assert!(end >= start);
        let second = CallTimer::after(first.ended());
        assert_eq!(second.begin(), end);
        // `second` was not timed to its end, so the next timer reads the clock.
        assert_eq!(second.ended(), None);
        let previous_end = Instant::now();
        assert!(CallTimer::after(second.ended()).begin() >= previous_end);
    }
}
