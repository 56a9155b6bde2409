//! Latencies for the progress line. The load threads only hand off their samples, and the main thread computes the
//! percentiles.

use std::sync::Mutex;

use crate::measure::Latencies;

/// The handoff slot of one thread.
pub(super) struct LiveLatencies {
    slot: Mutex<Latencies>,
}

impl LiveLatencies {
    pub(super) fn new() -> LiveLatencies {
        LiveLatencies { slot: Mutex::new(Latencies::new()) }
    }

    /// Moves `recent` into the slot without blocking. If the slot is full or locked, `recent` is kept for the next
    /// call.
    pub(super) fn publish(&self, recent: &mut Latencies) {
        if let Ok(mut slot) = self.slot.try_lock()
            && slot.count() == 0
        {
            std::mem::swap(&mut *slot, recent);
        }
    }

    /// Moves the slot's samples into `sum`.
    pub(super) fn collect(&self, sum: &mut Latencies) {
        let mut slot = self.slot.lock().expect("the lock is not poisoned");
        if slot.count() > 0 {
            sum.merge(&slot);
            *slot = Latencies::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn hands_off_each_sample_once_without_blocking() {
        let live = LiveLatencies::new();
        let (mut recent, mut sum) = (Latencies::new(), Latencies::new());
        recent.record(Duration::from_millis(1));
        live.publish(&mut recent);
        recent.record(Duration::from_millis(2));
        // The slot is first full, and then locked.
        live.publish(&mut recent);
        live.collect(&mut sum);
        assert_eq!((sum.count(), recent.count()), (1, 1));
        let locked = live.slot.lock().unwrap();
        live.publish(&mut recent);
        drop(locked);
        assert_eq!(recent.count(), 1);
        live.publish(&mut recent);
        live.collect(&mut sum);
        live.collect(&mut sum);
        assert_eq!((sum.count(), recent.count()), (2, 0));
    }
}
