//! The clocks of this machine, behind a seam that tests replace.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use futures_util::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};

use crate::backup::point::Time;

pub(crate) trait Clock: Debug + Send + Sync {
    /// The time of day. It may jump in either direction.
    fn wall(&self) -> Time;
    /// The time since the machine booted. It never jumps, and all processes of one boot share it.
    fn uptime(&self) -> Time;
    /// Identifies the boot that `uptime` counts from. Never 0.
    fn boot(&self) -> u64;
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// The wall clock minus the uptime, in microseconds. It changes only when the wall clock jumps.
    fn wall_minus_uptime(&self) -> i64 {
        // The thread may be preempted between two reads, so use the quickest of several samples.
        let samples = [(); 4].map(|()| {
            let (before, wall, after) = (self.uptime(), self.wall(), self.uptime());
            (after.minus(before), wall.minus(Time(before.0.midpoint(after.0))))
        });
        samples.into_iter().min().expect("there are four samples").1
    }
}

#[derive(Debug)]
struct SystemClock;

pub(crate) fn system() -> Arc<dyn Clock> {
    Arc::new(SystemClock)
}

/// Saturates at about 292,000 years.
pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

impl Clock for SystemClock {
    fn wall(&self) -> Time {
        Time::now()
    }

    fn uptime(&self) -> Time {
        // Unlike `Instant`, this clock also runs while the machine is suspended.
        let now = clock_gettime(ClockId::Boottime);
        Time(now.tv_sec * 1_000_000 + now.tv_nsec / 1000)
    }

    fn boot(&self) -> u64 {
        static BOOT: OnceLock<u64> = OnceLock::new();
        *BOOT.get_or_init(|| {
            // Without /proc, each process counts as another boot.
            let mut id = std::fs::read("/proc/sys/kernel/random/boot_id")
                .unwrap_or_else(|_| format!("{} {}", std::process::id(), Time::now()).into());
            // A time namespace shifts the uptime.
            id.extend(std::fs::read("/proc/self/timens_offsets").unwrap_or_default());
            u64::from_be_bytes(*digest(&SHA256, &id).as_ref().first_chunk().expect("it has 32 bytes")).max(1)
        })
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}
