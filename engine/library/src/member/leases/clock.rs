//! The lease clock, which continues from one opening of a store to the next. `lease/exact.rs` has its format.
//!
//! In an open store it follows the lessor's clock. An opening that ages leases adds the time since the last reading,
//! which `wall_times.rs` determines.
//!
//! Each opening, by any release or by a server, writes its entries in a new term. While leases have exact deadlines,
//! the library's first entry is a reading of the clock. So if the last reading is not of the last entry's term, another
//! program has written to the store. The clock then continues from that reading, without the time since.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use base::threads;
use engine::{Contents, SystemBucket};
use state::lease::{Clock, ClockReading, ExactDeadline, KEY_LEASE_IDS, Lessor};

use super::LeaseIds;
use super::wall_times::{SystemClocks, TOLERANCE_MICROS, WallTimes, signed};
use crate::member::Settings;

/// The clocks are read again if that has taken longer.
const MAX_SAMPLE_TIME: Duration = Duration::from_millis(100);

/// Identifies the boot clock of this process, or is 0. A time namespace has a clock of its own.
pub(crate) static BOOT_ID: LazyLock<u64> = LazyLock::new(|| {
    let Ok(id) = std::fs::read("/proc/sys/kernel/random/boot_id") else { return 0 };
    // If another build hashes differently, the wall clock is used.
    let mut hasher = DefaultHasher::new();
    hasher.write(&id);
    hasher.write(&std::fs::read("/proc/self/timens_offsets").unwrap_or_default());
    hasher.finish()
});

pub(crate) struct LeaseClock {
    id: u64,
    /// The time of the opening, on the lessor's clock and on this one.
    opened_at: Instant,
    elapsed_at_opening: Duration,
    system: SystemClocks,
    wall: Mutex<Wall>,
}

/// Its times are those of the opening.
struct Wall {
    times: WallTimes,
    /// The setting of the wall clock at the last reading for the log.
    recorded_micros: i64,
}

/// All clocks at one moment.
struct Sample {
    now: Instant,
    boot_time: Duration,
    /// What the wall clock, as it is set now, would have shown at the opening.
    wall_setting_micros: i64,
}

/// The result of [`resume`].
pub(crate) struct Resumed {
    pub(in crate::member) clock: Arc<LeaseClock>,
    pub(in crate::member) ids: Arc<LeaseIds>,
    /// Some lease has a deadline, so the first entry of this opening must be a reading of the clock.
    pub(in crate::member) has_exact_deadlines: bool,
    /// The leases whose time is up.
    pub(in crate::member) expired: Vec<i64>,
    /// The key leases that may have no key.
    pub(in crate::member) maybe_empty: Vec<i64>,
}

/// The lessor's clock. That of a read-only member stands still, because it revokes no lease.
pub(crate) fn lessor_clock(options: &Settings) -> Clock {
    let start = (options.clock)();
    if options.is_read_only {
        return Arc::new(move || start);
    }
    if !options.ages_leases_while_closed {
        return Arc::clone(&options.clock);
    }
    let boot_clock = Arc::clone(&options.boot_clock);
    let boot_time = boot_clock();
    Arc::new(move || start + boot_clock().saturating_sub(boot_time))
}

/// Starts the lease clock and the lessor. `view` must have the whole log, and no entry of `term`.
pub(crate) fn resume(
    lessor: &Lessor,
    view: &engine::View,
    term: u64,
    member_id: u64,
    options: &Settings,
) -> Result<Resumed, engine::Error> {
    let reading = ClockReading::stored(view.contents())?;
    let system = SystemClocks::of(options);
    let (time_closed, times) = WallTimes::after(reading.as_ref(), &system);
    let wall_time = (options.wall_clock)();
    let mut clock = LeaseClock {
        id: term,
        opened_at: lessor.now(),
        elapsed_at_opening: Duration::ZERO,
        system,
        wall: Mutex::new(Wall { times, recorded_micros: signed(micros(wall_time)) }),
    };

    let mut remaining = Vec::new();
    if let Some(reading) = reading {
        let ages = options.ages_leases_while_closed && reading.term == view.applied().term;
        let aged = if ages { time_closed } else { Duration::ZERO };
        for_each_deadline(view.contents(), reading.clock_id, |id, deadline_micros| {
            remaining.push((id, reading.time_until(deadline_micros).saturating_sub(aged)));
        })?;
        // A clock that no deadline needs starts again, because a wall clock may have taken it close to its end.
        if !remaining.is_empty() {
            clock.id = reading.clock_id;
            clock.elapsed_at_opening = Duration::from_micros(reading.elapsed_micros) + aged;
        }
    }
    // The bucket has the negative ids last.
    remaining.sort_unstable();

    lessor.resume(term, &remaining, clock.opened_at);
    Ok(Resumed {
        clock: Arc::new(clock),
        ids: Arc::new(LeaseIds::new(member_id, wall_time, lessor)),
        has_exact_deadlines: !remaining.is_empty(),
        expired: remaining.iter().filter(|(_, left)| left.is_zero()).map(|(id, _)| *id).collect(),
        maybe_empty: maybe_empty(lessor, view.contents())?,
    })
}

/// A crash, a server or an earlier release may have left key leases without a key. Usually each has exactly one.
fn maybe_empty(lessor: &Lessor, contents: Contents<'_>) -> Result<Vec<i64>, engine::Error> {
    let ids = lessor.ids(KEY_LEASE_IDS);
    let keys = contents.count_keys_of_leases(*KEY_LEASE_IDS.start(), *KEY_LEASE_IDS.end())?;
    Ok(if keys == ids.len() as u64 { Vec::new() } else { ids })
}

/// Visits the leases whose records have a deadline on this clock.
pub(super) fn for_each_deadline(
    contents: Contents<'_>,
    clock_id: u64,
    mut visit: impl FnMut(i64, u64),
) -> Result<(), engine::Error> {
    contents.system_entries(SystemBucket::Lease, |key, record| {
        if let Ok(key) = key.try_into()
            && let Some(deadline_micros) = ExactDeadline::micros_in(record, clock_id)
        {
            visit(i64::from_be_bytes(key), deadline_micros);
        }
        Ok(())
    })
}

impl LeaseClock {
    /// A reading for the log. Apply sets its term.
    pub(in crate::member) fn record(&self, lessor: &Lessor) -> ClockReading {
        let sample = self.sample(lessor);
        threads::lock(&self.wall).recorded_micros = sample.wall_setting_micros;
        self.reading_of(&sample)
    }

    /// A reading for a snapshot.
    pub(super) fn read(&self, lessor: &Lessor) -> ClockReading {
        self.reading_of(&self.sample(lessor))
    }

    fn reading_of(&self, sample: &Sample) -> ClockReading {
        let mut reading = ClockReading {
            clock_id: self.id,
            elapsed_micros: self.micros_at(sample.now),
            boot_id: self.system.boot_id,
            boot_micros: micros(sample.boot_time),
            is_running: true,
            ..ClockReading::default()
        };
        let mut wall = threads::lock(&self.wall);
        wall.times.add(sample.wall_setting_micros);
        wall.times.write(self.since_opening(sample.now), &mut reading);
        reading
    }

    /// A pause between the clocks, such as a suspend, would look as if the wall clock had been set.
    fn sample(&self, lessor: &Lessor) -> Sample {
        loop {
            let now = lessor.now();
            let boot_time = (self.system.boot)();
            let wall_time = (self.system.wall)();
            if lessor.now().saturating_duration_since(now) < MAX_SAMPLE_TIME {
                let wall_setting_micros = signed(micros(wall_time)) - signed(micros(self.since_opening(now)));
                return Sample { now, boot_time, wall_setting_micros };
            }
        }
    }

    /// Whether the wall clock was set since the last reading for the log.
    pub(super) fn has_jumped(&self, lessor: &Lessor) -> bool {
        let setting_micros = self.sample(lessor).wall_setting_micros;
        setting_micros.abs_diff(threads::lock(&self.wall).recorded_micros) >= TOLERANCE_MICROS
    }

    /// Converts a time of the lessor's clock.
    pub(in crate::member) fn deadline_at(&self, at: Instant) -> ExactDeadline {
        ExactDeadline { clock_id: self.id, micros: self.micros_at(at) }
    }

    fn micros_at(&self, at: Instant) -> u64 {
        micros(self.elapsed_at_opening + self.since_opening(at))
    }

    fn since_opening(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.opened_at)
    }
}

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
