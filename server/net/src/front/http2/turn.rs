//! Ends a connection's turn by time, so that the other connections of its loop wait only briefly.

use std::time::{Duration, Instant};

/// How long a connection may handle events, and then how long it may handle input. A call is never interrupted.
const TIME_LIMIT: Duration = Duration::from_micros(500);
/// Reading the clock costs as much as handling a frame, so it is read once per this many units of cheap work.
const WORK_PER_CLOCK_READ: usize = 64;
/// Handling this many request bytes counts as one unit of work, like one frame.
const BYTES_PER_UNIT: usize = 256;
/// The units of a call that the service has only queued.
const QUEUED_CALL_UNITS: usize = 8;

/// The time budget of one turn, which is one poll of a connection.
pub(super) struct TimeSlice {
    /// When the turn started.
    pub(super) now: Instant,
    /// The last time read, unless significant work has run since. See `call/timer.rs`.
    pub(super) timed_until: Option<Instant>,
    ends: Instant,
    work: usize,
    is_over: bool,
}

impl TimeSlice {
    pub(super) fn start() -> TimeSlice {
        let now = Instant::now();
        TimeSlice { now, timed_until: Some(now), ends: now + TIME_LIMIT, work: 0, is_over: false }
    }

    /// A recent time, without reading the clock.
    pub(super) fn latest(&self) -> Instant {
        self.timed_until.unwrap_or(self.now)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Grants the time again if it is used up. Returns whether it was.
    pub(super) fn renew(&mut self) -> bool {
        let was_over = std::mem::take(&mut self.is_over);
        if was_over {
            self.ends = Instant::now() + TIME_LIMIT;
        }
        was_over
    }

    pub(super) fn count_frame(&mut self, bytes: usize) {
        self.count(1 + bytes / BYTES_PER_UNIT);
    }

    pub(super) fn count_queued_call(&mut self) {
        self.timed_until = None;
        self.count(QUEUED_CALL_UNITS);
    }

    /// Work of unknown length has ended just now.
    pub(super) fn read_clock(&mut self) {
        self.reached(Instant::now());
    }

    /// Records a time that was just read.
    pub(super) fn reached(&mut self, time: Instant) {
        (self.timed_until, self.work, self.is_over) = (Some(time), 0, time >= self.ends);
    }

    fn count(&mut self, units: usize) {
        self.work += units;
        if self.work >= WORK_PER_CLOCK_READ {
            self.read_clock();
        }
    }
}
