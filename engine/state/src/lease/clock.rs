//! The *lease clock*, on which the library stores its deadlines. It counts microseconds, never goes back, and continues
//! while the store is closed.
//!
//! In an open store it follows the boot clock. The store keeps a [`ClockReading`], to which an opening adds the time
//! that has passed since. `wall_times.rs` determines that time.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use base::threads::lock;
use engine::{Contents, Store, SystemBucket};
use prost::Message as _;

use super::wall_times::{WallTimes, signed};

/// The key of the last [`ClockReading`] in the bucket `meta`.
pub const CLOCK_KEY: &[u8] = b"lease_clock";

/// The clocks are read again if that has taken longer.
const MAX_SAMPLE_MICROS: u64 = 100_000;
/// No deadline is 0, and no TTL overflows the clock.
const FIRST_MICROS: u64 = 1;
const LAST_MICROS: u64 = 1 << 62;
/// Earlier releases have used terms as ids.
const NEW_CLOCK_ID: u64 = u64::MAX;

/// Identifies the boot clock of this process, or is 0. A time namespace has a clock of its own.
pub static BOOT_ID: LazyLock<u64> = LazyLock::new(|| {
    let Ok(id) = std::fs::read("/proc/sys/kernel/random/boot_id") else { return 0 };
    // If another build hashes differently, the wall clock is used.
    let mut hasher = DefaultHasher::new();
    hasher.write(&id);
    hasher.write(&std::fs::read("/proc/self/timens_offsets").unwrap_or_default());
    hasher.finish()
});

/// Returns the time since the start of a clock of the system.
pub type SystemClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The clocks that continue while a store is closed.
#[derive(Clone)]
pub struct SystemClocks {
    pub wall: SystemClock,
    pub boot: SystemClock,
    /// It changes whenever `boot` starts again. It is 0 if that is unknown.
    pub boot_id: u64,
}

/// The lease clock, the wall clock and the boot clock at one moment. 0.5.0 has only the first four fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClockReading {
    /// Identifies the lease clock. It is never 0.
    #[prost(uint64, tag = "1")]
    pub clock_id: u64,
    #[prost(uint64, tag = "2")]
    pub elapsed_micros: u64,
    /// The latest of the wall times, since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub wall_micros: u64,
    /// The term of the entry. Apply sets it.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(uint64, tag = "5")]
    pub boot_id: u64,
    #[prost(uint64, tag = "6")]
    pub boot_micros: u64,
    /// See `wall_times.rs`.
    #[prost(uint64, repeated, tag = "7")]
    pub exact_wall_micros: Vec<u64>,
    #[prost(uint64, repeated, tag = "8")]
    pub min_wall_micros: Vec<u64>,
    /// The clock continues after this reading, whatever has written since. It is false up to 0.6.0.
    #[prost(bool, tag = "10")]
    pub continues: bool,
    /// Every lease has a deadline in the index (`stored.rs`).
    #[prost(bool, tag = "11")]
    pub has_all_deadlines: bool,
    /// Reads may hide the keys up to this deadline, so after a restart of the machine the clock shows at least this time.
    #[prost(uint64, tag = "12")]
    pub min_after_restart_micros: u64,
}

/// The lease clock of an open store.
pub struct LeaseClock {
    id: u64,
    system: SystemClocks,
    /// The difference to the boot clock. It may have wrapped around.
    offset_micros: AtomicU64,
    opened: Sample,
    /// The wall times of the opening.
    wall_times: Mutex<WallTimes>,
}

/// The clocks of the system at one moment.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) boot_id: u64,
    pub(super) boot_micros: u64,
    pub(super) wall_micros: i64,
}

impl SystemClocks {
    /// Those of this machine.
    pub fn real() -> SystemClocks {
        SystemClocks {
            wall: Arc::new(base::text::since_epoch),
            boot: Arc::new(base::threads::time_since_boot),
            boot_id: *BOOT_ID,
        }
    }

    /// A pause between the clocks, such as a suspend, would look as if the wall clock had been set.
    fn sample(&self) -> Sample {
        loop {
            let boot_micros = micros((self.boot)());
            let wall_micros = signed(micros((self.wall)()));
            if micros((self.boot)()).saturating_sub(boot_micros) < MAX_SAMPLE_MICROS {
                return Sample { boot_id: self.boot_id, boot_micros, wall_micros };
            }
        }
    }
}

impl ClockReading {
    /// The last one that was applied.
    pub fn stored(contents: Contents<'_>) -> Result<Option<ClockReading>, engine::Error> {
        let stored = contents.system_get(SystemBucket::Meta, CLOCK_KEY)?;
        let reading = stored.and_then(|stored| ClockReading::decode(stored).ok());
        Ok(reading.filter(|reading| reading.clock_id != 0))
    }

    /// Like [`ClockReading::stored`], for a store in which no other program has written after the term `last_term`.
    ///
    /// After the reading of an earlier release, such a program may have renewed leases only in its memory. Otherwise
    /// that clock continues too.
    pub fn stored_until(
        contents: Contents<'_>,
        last_term: u64,
    ) -> Result<Option<ClockReading>, engine::Error> {
        Ok(ClockReading::stored(contents)?.map(|reading| ClockReading {
            continues: reading.continues || reading.term == last_term,
            ..reading
        }))
    }

    pub fn store(&self, store: &mut Store) -> Result<(), engine::Error> {
        store.system_put(SystemBucket::Meta, CLOCK_KEY, &self.encode_to_vec())
    }
}

impl LeaseClock {
    /// Continues from the last reading, or starts a new clock.
    pub fn resume(reading: Option<&ClockReading>, system: SystemClocks) -> LeaseClock {
        let opened = system.sample();
        let (offset_micros, wall_times) = offset_after(reading, opened);
        LeaseClock {
            id: reading.map_or(NEW_CLOCK_ID, |reading| reading.clock_id),
            system,
            offset_micros: AtomicU64::new(offset_micros),
            opened,
            wall_times: Mutex::new(wall_times),
        }
    }

    /// For a reader, when the writer in another process has stored a new reading.
    pub fn follow(&self, reading: &ClockReading) {
        let (offset_micros, _) = offset_after(Some(reading), self.system.sample());
        self.offset_micros.store(offset_micros, Ordering::Relaxed);
    }

    #[inline]
    pub fn now_micros(&self) -> u64 {
        self.micros_at(micros((self.system.boot)()))
    }

    #[inline]
    fn micros_at(&self, boot_micros: u64) -> u64 {
        boot_micros.wrapping_add(self.offset_micros.load(Ordering::Relaxed))
    }

    pub fn read(&self) -> ClockReading {
        let sample = self.system.sample();
        let mut reading = ClockReading {
            clock_id: self.id,
            elapsed_micros: self.micros_at(sample.boot_micros),
            boot_id: sample.boot_id,
            boot_micros: sample.boot_micros,
            continues: true,
            ..ClockReading::default()
        };
        let since_opening = sample.boot_micros.saturating_sub(self.opened.boot_micros);
        let mut wall_times = lock(&self.wall_times);
        wall_times.add(sample.wall_micros - signed(since_opening));
        wall_times.write(since_opening, &mut reading);
        reading
    }
}

/// The difference between the lease clock and the boot clock, and the wall times of `now`.
fn offset_after(reading: Option<&ClockReading>, now: Sample) -> (u64, WallTimes) {
    let (passed_micros, wall_times) = WallTimes::after(reading, now);
    let elapsed_micros = reading.map_or(0, |reading| {
        let passed_micros = if reading.continues { passed_micros } else { 0 };
        let min_micros = if reading.boot_id == now.boot_id { 0 } else { reading.min_after_restart_micros };
        reading.elapsed_micros.saturating_add(passed_micros).max(min_micros)
    });
    (elapsed_micros.clamp(FIRST_MICROS, LAST_MICROS).wrapping_sub(now.boot_micros), wall_times)
}

#[inline]
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
