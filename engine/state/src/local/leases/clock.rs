//! The lease clock, which continues from one opening of a store to the next. `lease/exact.rs` has its format.
//!
//! Each opening, by any release or by a server, writes its entries in a new term. While leases have exact deadlines,
//! the library's first entry is a reading of the clock. So if the last reading is not of the last entry's term, another
//! program has written to the store, for an unknown time. A new clock then starts, and each lease continues from its
//! remaining TTL in whole seconds.
//!
//! An opening that ages leases adds the wall time since the last reading. A reading of a wall clock that is behind
//! would make that too long. So a reading's wall time is at least that of the opening plus the time since, and the
//! opening's is at least that of the last reading. If the later time was the wrong one, leases only live longer.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use engine::SystemBucket;
use prost::Message as _;

use crate::lease::{CLOCK_KEY, ClockReading, ExactDeadline, Lessor};
use crate::local::Options;
use crate::local::options::WallClock;

/// A smaller change of the wall clock waits for the next regular reading.
const MIN_JUMP: Duration = Duration::from_secs(1);

pub(in crate::local) struct LeaseClock {
    id: u64,
    /// The time of the opening, on the lessor's clock and on this one.
    opened_at: Instant,
    elapsed_at_opening: Duration,
    wall_clock: WallClock,
    /// The wall time of the opening, or of the reading before it if that is later.
    wall_at_opening: Duration,
    /// The result of [`LeaseClock::wall_lead`] at the last reading.
    last_wall_lead: Mutex<Duration>,
}

/// The result of [`resume`].
pub(in crate::local) struct Resumed {
    pub(in crate::local) clock: LeaseClock,
    /// Some lease has a trusted deadline, so the first entry of this opening must be a reading of the clock.
    pub(in crate::local) has_exact_deadlines: bool,
    /// The leases whose time is up.
    pub(in crate::local) expired: Vec<i64>,
}

/// Starts the lease clock and the lessor. `view` must have the whole log, and no entry of `term`.
pub(in crate::local) fn resume(
    lessor: &Lessor,
    view: &engine::View,
    term: u64,
    options: &Options,
) -> Result<Resumed, engine::Error> {
    let wall_time = (options.wall_clock)();
    let mut clock = LeaseClock {
        id: term,
        opened_at: lessor.now(),
        elapsed_at_opening: Duration::ZERO,
        wall_clock: options.wall_clock.clone(),
        wall_at_opening: wall_time,
        last_wall_lead: Mutex::default(),
    };

    let mut remaining = Vec::new();
    if let Some(reading) = trusted_reading(view)? {
        clock.id = reading.clock_id;
        clock.elapsed_at_opening = Duration::from_micros(reading.elapsed_micros);
        let read_at = Duration::from_micros(reading.wall_micros);
        clock.wall_at_opening = wall_time.max(read_at);
        if options.ages_leases_while_closed {
            clock.elapsed_at_opening += wall_time.saturating_sub(read_at);
        }
        remaining = clock.remaining_times(view)?;
    }
    if remaining.is_empty() {
        // No deadline needs the old clock, and a wall clock that has jumped may have taken it close to its end.
        clock.id = term;
        clock.elapsed_at_opening = Duration::ZERO;
        clock.wall_at_opening = wall_time;
    }

    lessor.resume(term, &remaining, clock.opened_at);
    let expired = remaining.iter().filter(|(_, left)| left.is_zero()).map(|(id, _)| *id).collect();
    Ok(Resumed { clock, has_exact_deadlines: !remaining.is_empty(), expired })
}

fn trusted_reading(view: &engine::View) -> Result<Option<ClockReading>, engine::Error> {
    let Some(stored) = view.system_get(SystemBucket::Meta, CLOCK_KEY)? else { return Ok(None) };
    let Ok(reading) = ClockReading::decode(stored) else { return Ok(None) };
    let is_trusted = reading.clock_id != 0 && reading.term == view.applied().term;
    Ok(is_trusted.then_some(reading))
}

impl LeaseClock {
    /// Apply sets the term.
    pub(super) fn reading(&self, now: Instant) -> ClockReading {
        let wall_lead = self.wall_lead(now);
        *threads::lock(&self.last_wall_lead) = wall_lead;
        ClockReading {
            clock_id: self.id,
            elapsed_micros: self.micros_at(now),
            wall_micros: micros(self.min_wall_time(now) + wall_lead),
            term: 0,
        }
    }

    /// Whether the wall clock was set since the last reading, so that a new one would correct it.
    pub(super) fn has_jumped(&self, now: Instant) -> bool {
        let last_wall_lead = *threads::lock(&self.last_wall_lead);
        self.wall_lead(now).abs_diff(last_wall_lead) >= MIN_JUMP
    }

    /// How far the wall clock is ahead of the least time that a reading may have.
    fn wall_lead(&self, now: Instant) -> Duration {
        (self.wall_clock)().saturating_sub(self.min_wall_time(now))
    }

    fn min_wall_time(&self, now: Instant) -> Duration {
        self.wall_at_opening + now.saturating_duration_since(self.opened_at)
    }

    /// Converts a time of the lessor's clock.
    pub(super) fn micros_at(&self, at: Instant) -> u64 {
        micros(self.elapsed_at_opening + at.saturating_duration_since(self.opened_at))
    }

    /// The times that were left at the opening, of the leases with a deadline on this clock, in the order of their ids.
    fn remaining_times(&self, view: &engine::View) -> Result<Vec<(i64, Duration)>, engine::Error> {
        let mut remaining = Vec::new();
        view.system_entries::<engine::Error>(SystemBucket::Lease, |key, record| {
            if let Ok(key) = key.try_into()
                && let Ok(deadline) = ExactDeadline::decode(record)
                && deadline.clock_id == self.id
            {
                let left = Duration::from_micros(deadline.micros).saturating_sub(self.elapsed_at_opening);
                remaining.push((i64::from_be_bytes(key), left));
            }
            Ok(())
        })?;
        // The bucket has the negative ids last.
        remaining.sort_unstable();
        Ok(remaining)
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
