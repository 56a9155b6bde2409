//! Whether a member is idle, so that its periodic tasks can pause.
//!
//! Each call and each applied batch records activity. A task checks once per [`QUIET_PERIOD`] whether there was any, and
//! otherwise declares the member idle. So a busy member writes the shared state twice per period, and only reads it for
//! each request.
//!
//! ```text
//!   RECENT --check--> QUIET --check--> IDLE
//!      ^----record------'--------------'      from IDLE, this wakes the tasks
//! ```

use std::ops::Range;
use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use base::mutants::fault;
use base::threads::lock;
use features::usage::wall_ms;
use tokio::sync::Notify;

/// A member is idle after one to two of these without activity. At higher rates no request pays for a wake-up.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_secs(1);

const RECENT: u8 = 0;
const QUIET: u8 = 1;
const IDLE: u8 = 2;

/// It has cache lines of its own, because every event loop reads it for every call.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Activity {
    state: AtomicU8,
    resumed: Notify,
    thread: OnceLock<Thread>,
    idle_since_ms: AtomicI64,
    last_idle_ms: Mutex<Range<i64>>,
}

impl Activity {
    /// Call this before the effect of the activity is published, but not long before.
    #[inline]
    pub(crate) fn record(&self) {
        if self.state.load(Ordering::Relaxed) != RECENT {
            self.record_first();
        }
    }

    #[cold]
    fn record_first(&self) {
        // Before the swap, because other threads may publish right after it.
        let now_ms = wall_ms();
        if self.state.swap(RECENT, Ordering::AcqRel) == IDLE {
            let period = self.idle_since_ms.load(Ordering::Relaxed)..now_ms;
            *lock(&self.last_idle_ms) = period;
            fault!(ActivityFault::SkipsNotification, return);
            self.resumed.notify_waiters();
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.state.load(Ordering::Acquire) == IDLE
    }

    /// Ends a period. The member becomes idle if it had no activity.
    pub(crate) fn check(&self) {
        let advance = |from, to| self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
        if advance(RECENT, QUIET) == Err(QUIET) {
            // The other half is for the last activity to take effect.
            self.idle_since_ms.store(wall_ms() - QUIET_PERIOD.as_millis() as i64 / 2, Ordering::Relaxed);
            let _ = advance(QUIET, IDLE);
        }
    }

    /// Waits while the member is idle.
    pub(crate) async fn resumed(&self) {
        // It receives every notification from its creation on.
        let notified = self.resumed.notified();
        if self.is_idle() {
            notified.await;
        }
    }

    /// The last completed period without activity, in milliseconds since 1970.
    pub(crate) fn last_idle_ms(&self) -> Range<i64> {
        lock(&self.last_idle_ms).clone()
    }

    /// Sets the thread for [`Activity::unpark`].
    pub(crate) fn register(&self, thread: Thread) {
        self.thread.get_or_init(|| thread);
    }

    /// A task calls this after [`Activity::resumed`], so that a request pays for only one wake-up.
    pub(crate) fn unpark(&self) {
        self.thread.get().inspect(|thread| thread.unpark());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::{Context, Wake, Waker};

    use super::*;

    struct WakeUps(AtomicUsize);

    impl Wake for WakeUps {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs every sequence of eight checks and records, with a task that begins to wait after each step. Returns
    /// whether the task is woken exactly by the first record in an idle member.
    fn wakes_exactly_after_idle_periods() -> bool {
        (0..1_u32 << 8).all(|records| {
            let (activity, mut checks) = (Activity::default(), 0);
            (0..8).all(|step| {
                let wake_ups = Arc::new(WakeUps(AtomicUsize::new(0)));
                let waker = Waker::from(Arc::clone(&wake_ups));
                let mut task = pin!(activity.resumed());
                let waits = task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending();
                assert_eq!(waits, checks >= 2, "{records:08b}, step {step}");
                let is_record = (records >> step) & 1 == 1;
                checks = if is_record { 0 } else { checks + 1 };
                if is_record {
                    activity.record()
                } else {
                    activity.check()
                }
                wake_ups.0.load(Ordering::Relaxed) == usize::from(waits && is_record)
            })
        })
    }

    #[test]
    fn only_the_first_activity_after_an_idle_period_wakes_the_tasks() {
        assert!(wakes_exactly_after_idle_periods());
        base::mutants::ActivityFault::SkipsNotification.plant();
        assert!(!wakes_exactly_after_idle_periods());
    }
}
