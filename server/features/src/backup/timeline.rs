//! The clock of a history, which never jumps, and how the writers' wall clocks related to it.
//!
//! All times in objects and in their names are *history times*. The history's clock starts at the first writer's wall
//! clock and then advances with the writer's uptime. A writer on another machine, or after a reboot, sets it by the
//! store's clock. While no wall clock jumps, history time equals wall time. A jump starts a new span:
//!
//! ```text
//! history time   ... 14:00 | 14:00 ... 14:01 | 14:01 ...
//! wall clock     ... 14:00 | 15:00 ... 15:01 | 14:01 ...
//! wall_offset        0     |     +1 h        |    0
//! ```
//!
//! The writer does not know which span has the right clock. A restore decides that, in `target_time.rs`.

use serde::{Deserialize, Serialize};

use crate::backup::clock::Clock;
use crate::backup::point::Time;

/// A smaller step of the wall clock starts no span. All offsets are in microseconds.
const MIN_STEP: u64 = 50_000;
/// Stores report whole seconds, so a comparison with a store's clock is only this precise.
pub(crate) const STORE_TOLERANCE: u64 = 2_000_000;
const MAX_SPANS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// Oldest first. Each begins where its predecessor ends.
    earlier: Vec<Span>,
    current: Span,
    /// The boot of the last writer's machine; 0 if unknown.
    boot: u64,
    /// History time minus the uptime of that boot.
    uptime_offset: i64,
}

/// A period in which the wall clock did not jump.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    /// Its last moment. The current span has no end.
    pub(crate) until: Time,
    /// The writer's wall clock minus history time.
    pub(crate) wall_offset: i64,
    /// The store's clock minus history time, as last measured.
    pub(crate) store_offset: Option<i64>,
    /// Only the wall clock says how long the span was.
    pub(crate) is_unmeasured: bool,
}

/// A step of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Jump {
    pub(crate) from: Time,
    pub(crate) to: Time,
}

impl Default for Timeline {
    /// For a history without a recorded timeline, whose times are wall times.
    fn default() -> Timeline {
        Timeline { earlier: Vec::new(), current: Span::open(0), boot: 0, uptime_offset: 0 }
    }
}

impl Span {
    fn open(wall_offset: i64) -> Span {
        Span { until: Time(i64::MAX), wall_offset, store_offset: None, is_unmeasured: false }
    }
}

impl Timeline {
    pub(crate) fn begin(clock: &dyn Clock) -> Timeline {
        Timeline { boot: clock.boot(), uptime_offset: clock.wall_minus_uptime(), ..Timeline::default() }
    }

    /// Whether this machine's uptime gives the history time without the help of another clock.
    pub(crate) fn is_of_this_boot(&self, clock: &dyn Clock) -> bool {
        self.boot == clock.boot()
    }

    /// Continues the clock on this machine. `end` is the last time in the history. `store` is the store's clock minus
    /// the uptime, which is needed if the last writer ran in another boot.
    pub(crate) fn resume(&mut self, clock: &dyn Clock, end: Time, store: Option<i64>) {
        if !self.is_of_this_boot(clock) {
            let wall = clock.wall_minus_uptime();
            let by_wall = |span: &Span| wall.saturating_sub(span.wall_offset);
            self.boot = clock.boot();
            self.uptime_offset = match store.zip(self.current.store_offset) {
                None => by_wall(&self.current),
                Some((store, store_offset)) => {
                    // The wall clock is more precise, if it agrees.
                    let by_store = store.saturating_sub(store_offset);
                    let mut by_walls = self.spans().rev().map(|(_, span)| by_wall(span));
                    by_walls.find(|offset| offset.abs_diff(by_store) <= STORE_TOLERANCE).unwrap_or(by_store)
                }
            };
        }
        if end.minus(self.now(clock)) > STORE_TOLERANCE.cast_signed() {
            self.uptime_offset = end.minus(clock.uptime());
        }
    }

    /// Records that no steady clock has measured the time from `from` until now.
    pub(crate) fn mark_unmeasured(&mut self, clock: &dyn Clock, from: Time) {
        let open = self.current;
        self.begin_span(from, Span { is_unmeasured: true, ..open });
        self.begin_span(self.now(clock).max(from), open);
    }

    pub(crate) fn has_jumped(&self, clock: &dyn Clock) -> bool {
        self.wall_offset_of(clock).abs_diff(self.current.wall_offset) >= MIN_STEP
    }

    /// Starts a span after `at` if the wall clock has jumped.
    pub(crate) fn record_jump(&mut self, clock: &dyn Clock, at: Time) -> Option<Jump> {
        self.has_jumped(clock).then(|| {
            let (before, after, now) =
                (self.current.wall_offset, self.wall_offset_of(clock), self.now(clock));
            self.begin_span(at, Span::open(after));
            Jump { from: now.plus(before), to: now.plus(after) }
        })
    }

    pub(crate) fn knows_store_clock(&self) -> bool {
        self.current.store_offset.is_some()
    }

    /// `store` is the store's clock minus the uptime.
    pub(crate) fn record_store_clock(&mut self, store: i64) {
        self.current.store_offset = Some(store.saturating_sub(self.uptime_offset));
    }

    /// Needs a timeline of this boot, as do `now`, `at_uptime` and `age`.
    pub(crate) fn wall_offset_of(&self, clock: &dyn Clock) -> i64 {
        clock.wall_minus_uptime().saturating_sub(self.uptime_offset)
    }

    pub(crate) fn now(&self, clock: &dyn Clock) -> Time {
        self.at_uptime(clock.uptime())
    }

    pub(crate) fn at_uptime(&self, uptime: Time) -> Time {
        uptime.plus(self.uptime_offset)
    }

    /// The microseconds that have passed since `time` by both the wall clock and the history's clock.
    pub(crate) fn age(&self, clock: &dyn Clock, time: Time) -> i64 {
        let unmeasured = self.spans().filter(|(_, span)| span.is_unmeasured);
        let lengths = unmeasured.map(|(from, span)| span.until.minus(from.max(time)).max(0));
        let measured = lengths.fold(self.now(clock).minus(time), i64::saturating_sub);
        measured.min(clock.wall().minus(self.to_wall(time)))
    }

    /// What the writer's wall clock showed at a history time.
    pub(crate) fn to_wall(&self, time: Time) -> Time {
        time.plus(self.earlier.iter().find(|span| time <= span.until).unwrap_or(&self.current).wall_offset)
    }

    /// Each span with the end of its predecessor, oldest first.
    pub(crate) fn spans(&self) -> impl DoubleEndedIterator<Item = (Time, &Span)> + Clone {
        (0..=self.earlier.len()).map(|number| {
            let from = number.checked_sub(1).map_or(Time(i64::MIN), |before| self.earlier[before].until);
            (from, self.earlier.get(number).unwrap_or(&self.current))
        })
    }

    fn begin_span(&mut self, at: Time, next: Span) {
        let until = self.earlier.last().map_or(at, |last| last.until.max(at));
        self.earlier.push(Span { until, ..std::mem::replace(&mut self.current, next) });
        if self.earlier.len() > MAX_SPANS {
            // The second span absorbs the first.
            self.earlier.remove(0);
            self.earlier[0].is_unmeasured = true;
        }
    }
}

impl std::fmt::Display for Jump {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the clock of the backup's writer jumped from {} to {}", self.from, self.to)
    }
}
