//! Timing what a loop does at once, with one look at the clock for each call where two would be needed.
//!
//! A turn begins with such a look. What is done first began then, and what follows on a timed call began when that one
//! ended. Only after something that nobody has timed must the clock be looked at once more.

use std::cell::Cell;
use std::time::Instant;

/// The clock of one call.
#[derive(Debug, Default)]
pub struct CallTimer {
    /// The end of what was done just before, if somebody knows it.
    before: Cell<Option<Instant>>,
    ended: Cell<Option<Instant>>,
}

impl CallTimer {
    pub(crate) fn after(before: Option<Instant>) -> CallTimer {
        CallTimer { before: Cell::new(before), ended: Cell::new(None) }
    }

    /// When the work that follows begins: now, or just before.
    #[inline]
    pub fn begin(&self) -> Instant {
        self.before.take().unwrap_or_else(Instant::now)
    }

    /// The work has ended, and the call does nothing more that takes its time.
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
    fn a_timed_call_begins_where_the_one_before_has_ended() {
        let turn = Instant::now();
        let first = CallTimer::after(Some(turn));
        assert_eq!(first.begin(), turn);
        let end = first.end();
        assert!(end >= turn);
        let second = CallTimer::after(first.ended());
        assert_eq!(second.begin(), end);
        // It has ended without being timed: the next one has to look for itself.
        assert_eq!(second.ended(), None);
        let before = Instant::now();
        assert!(CallTimer::after(second.ended()).begin() >= before);
    }
}
