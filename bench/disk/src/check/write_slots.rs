//! Limits the writes in flight by the policy of Graven's log, which follows the disk's latencies.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use base::threads::lock;
use wal::{DepthPolicy, Overlap, WriteDepth};

pub(super) struct WriteSlots {
    state: Mutex<State>,
    freed: Condvar,
}

struct State {
    policy: DepthPolicy,
    in_flight: usize,
    /// The number of the write that began last.
    last_number: u64,
}

/// One write in flight. Dropping it frees the slot.
pub(super) struct Slot<'a> {
    slots: &'a WriteSlots,
    number: u64,
    began_alone: bool,
}

impl WriteSlots {
    pub(super) fn new(depth: WriteDepth) -> WriteSlots {
        let state = State { policy: DepthPolicy::new(depth), in_flight: 0, last_number: 0 };
        WriteSlots { state: Mutex::new(state), freed: Condvar::new() }
    }

    /// Waits until another write may begin.
    pub(super) fn acquire(&self) -> Slot<'_> {
        let mut state = lock(&self.state);
        if state.in_flight > 0 {
            state.policy.record_demand();
        }
        let is_full = |state: &mut State| state.in_flight >= state.policy.depth();
        let mut state = self.freed.wait_while(state, is_full).unwrap_or_else(PoisonError::into_inner);
        state.in_flight += 1;
        state.last_number += 1;
        Slot { slots: self, number: state.last_number, began_alone: state.in_flight == 1 }
    }

    pub(super) fn wants_padding(&self) -> bool {
        lock(&self.state).policy.wants_padding()
    }
}

impl Slot<'_> {
    /// Records a successful write.
    pub(super) fn finish(self, latency: Duration) {
        let mut state = lock(&self.slots.state);
        let overlap = match self.began_alone {
            true if state.last_number == self.number => Overlap::Exclusive,
            true => Overlap::Leading,
            false => Overlap::Following,
        };
        state.policy.record(latency, overlap);
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        lock(&self.slots.state).in_flight -= 1;
        self.slots.freed.notify_all();
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const ALONE: Duration = Duration::from_millis(4);

    #[test]
    fn writes_overlap_only_while_that_does_not_slow_them() {
        for (overlapped, depth) in [(ALONE, 4), (2 * ALONE, 1)] {
            let slots = WriteSlots::new(WriteDepth::Adaptive);
            for _ in 0..7 {
                slots.acquire().finish(ALONE);
            }
            assert!(!slots.wants_padding());
            for _ in 0..15 {
                assert_eq!(lock(&slots.state).policy.depth(), 2);
                let first = slots.acquire();
                slots.acquire().finish(overlapped);
                // This write did not run alone, so it must not raise the baseline.
                first.finish(overlapped);
            }
            assert_eq!(lock(&slots.state).policy.depth(), depth);
            assert_eq!(slots.wants_padding(), depth > 1);
        }
    }

    #[test]
    fn a_failed_write_frees_its_slot() {
        let slots = WriteSlots::new(WriteDepth::Fixed(1));
        let failed = slots.acquire();
        std::thread::scope(|scope| {
            let next = scope.spawn(|| slots.acquire().began_alone);
            drop(failed);
            assert!(next.join().unwrap());
        });
    }
}
