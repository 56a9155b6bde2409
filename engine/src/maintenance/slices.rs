//! The time budget of maintenance between two batches.
//!
//! Maintenance runs in slices on the thread that also applies the requests. While the member is idle, steps of up
//! to [`IDLE_BUDGET`] run back to back. Under load a step is shorter and is followed by a pause three times as long. So
//! maintenance gets a quarter of the thread, and neither it nor the requests starve. The kinds of slices run
//! round-robin, and each kind adapts its size to the measured time.
//!
//! The sizes are bounded, because one unit can cost a hundred times as much as another: a page that is skipped or one
//! that is copied. Even with the most expensive units, the largest slice takes only a few milliseconds. Only a full slice
//! can raise the size, because one that ran out of work does not show how much fits.

use std::time::{Duration, Instant};

/// The time budget of a step while the member is idle.
const IDLE_BUDGET: Duration = Duration::from_millis(1);

/// The time budget of a step under load.
const BUSY_BUDGET: Duration = Duration::from_micros(250);

/// Under load, the pause after a step as a multiple of its duration.
const PAUSE_FACTOR: u32 = 3;

/// A step that takes this long has been interrupted, for example by a pause of the virtual machine.
const INTERRUPTED_AFTER: Duration = Duration::from_secs(1);

/// A member is idle if it has applied nothing for this long.
pub(super) const IDLE_AFTER: Duration = Duration::from_millis(2);

/// The kinds of slices, in round-robin order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SliceKind {
    /// Swapping references from memory to the file after a checkpoint.
    Swap,
    /// Moving pages to the front of the file, or cleaning them.
    Defragment,
    /// Returning memory to the OS.
    Release,
}

const KINDS: [SliceKind; 3] = [SliceKind::Swap, SliceKind::Defragment, SliceKind::Release];

/// The sizes of a slice, in pages.
struct SizeBounds {
    min: usize,
    initial: usize,
    max: usize,
}

fn bounds(kind: SliceKind) -> SizeBounds {
    match kind {
        SliceKind::Swap => SizeBounds { min: 16, initial: 128, max: 2048 },
        SliceKind::Defragment => SizeBounds { min: 16, initial: 32, max: 256 },
        // A release has no size.
        SliceKind::Release => SizeBounds { min: 1, initial: 1, max: 1 },
    }
}

/// Chooses the order, the sizes and the time budget of slices.
#[derive(Debug)]
pub(super) struct SliceScheduler {
    sizes: [usize; KINDS.len()],
    /// The kind that runs first in the next step.
    first: usize,
    pause_until: Instant,
    /// When a step last saw the applied index change.
    busy_at: Instant,
    applied: u64,
}

impl SliceScheduler {
    pub(super) fn new(now: Instant) -> SliceScheduler {
        SliceScheduler {
            sizes: KINDS.map(|kind| bounds(kind).initial),
            first: 0,
            pause_until: now,
            busy_at: now,
            applied: 0,
        }
    }

    /// Records the applied index, to detect load.
    pub(super) fn observe_applied(&mut self, applied: u64, now: Instant) {
        if applied != self.applied {
            self.applied = applied;
            self.busy_at = now;
        }
    }

    pub(super) fn is_idle(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.busy_at) >= IDLE_AFTER
    }

    /// The time budget of this step; `None` during a pause. `pressed` means that memory is short, which skips the
    /// pause.
    pub(super) fn budget(&self, now: Instant, pressed: bool) -> Option<Duration> {
        if pressed || self.is_idle(now) {
            return Some(IDLE_BUDGET);
        }
        (now >= self.pause_until).then_some(BUSY_BUDGET)
    }

    pub(super) fn order(&self) -> [SliceKind; KINDS.len()] {
        let mut order = KINDS;
        order.rotate_left(self.first);
        order
    }

    pub(super) fn size(&self, kind: SliceKind) -> usize {
        self.sizes[kind as usize]
    }

    /// At least halves the size after a slice that exceeded its budget. Doubles it after a slice that would fit twice, if
    /// that `was_full`: it left work for the next one.
    pub(super) fn took(&mut self, kind: SliceKind, time: Duration, budget: Duration, was_full: bool) {
        let SizeBounds { min, max, .. } = bounds(kind);
        let size = &mut self.sizes[kind as usize];
        if time > budget {
            let fitting = *size as u128 * budget.as_nanos() / time.as_nanos();
            let fitting = usize::try_from(fitting).unwrap_or(min);
            *size = fitting.min(*size / 2).max(min);
        } else if was_full && time < budget / 2 {
            *size = (*size * 2).min(max);
        }
        self.first = (kind as usize + 1) % KINDS.len();
    }

    /// Starts the pause after a step that took `worked`. After an interruption, maintenance is as late as the requests.
    pub(super) fn ended(&mut self, now: Instant, worked: Duration) {
        self.pause_until = if worked < INTERRUPTED_AFTER { now + worked * PAUSE_FACTOR } else { now };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates steps for `time`, with a batch every `batches` and unlimited work at a microsecond per unit. Returns
    /// the share of the time spent on maintenance, and the longest step.
    fn share(time: Duration, batches: Duration) -> (f64, Duration) {
        let begun = Instant::now();
        let mut now = begun;
        let mut slices = SliceScheduler::new(now);
        let mut worked = Duration::ZERO;
        let mut longest = Duration::ZERO;
        let mut batch = begun;
        let mut applied = 0;
        while now - begun < time {
            if now >= batch {
                batch = now + batches;
                applied += 1;
            }
            slices.observe_applied(applied, now);
            let Some(budget) = slices.budget(now, false) else {
                // The driver sleeps until the next request or tick.
                now += (batch - now).min(Duration::from_millis(100)).max(Duration::from_micros(10));
                continue;
            };
            let step_start = now;
            for kind in slices.order() {
                let took = Duration::from_micros(slices.size(kind) as u64);
                now += took;
                slices.took(kind, took, budget, true);
                if now - step_start >= budget {
                    break;
                }
            }
            slices.ended(now, now - step_start);
            worked += now - step_start;
            if step_start - begun > Duration::from_millis(20) {
                longest = longest.max(now - step_start);
            }
        }
        (worked.as_secs_f64() / time.as_secs_f64(), longest)
    }

    #[test]
    fn uses_all_idle_time_and_a_quarter_under_load() {
        let second = Duration::from_secs(1);
        // If the load ends during a pause, the next tick notices it.
        let (idle, longest) = share(4 * second, Duration::from_secs(3600));
        assert!(idle > 0.95, "{idle}");
        assert!(longest <= 3 * IDLE_BUDGET, "{longest:?}");
        for batches in [50, 100, 300, 1000] {
            let (busy, longest) = share(second, Duration::from_micros(batches));
            assert!((0.1..0.35).contains(&busy), "a batch every {batches} us: {busy}");
            assert!(longest <= 2 * BUSY_BUDGET, "{longest:?}");
        }
    }

    #[test]
    fn kinds_run_round_robin() {
        let now = Instant::now();
        let mut slices = SliceScheduler::new(now);
        for expected in KINDS.iter().cycle().take(9) {
            assert_eq!(slices.order()[0], *expected);
            slices.took(*expected, IDLE_BUDGET, IDLE_BUDGET, true);
        }
    }

    #[test]
    fn memory_pressure_skips_the_pause() {
        let now = Instant::now();
        let mut slices = SliceScheduler::new(now);
        slices.observe_applied(1, now);
        slices.ended(now, IDLE_BUDGET);
        assert_eq!(slices.budget(now, false), None);
        assert_eq!(slices.budget(now, true), Some(IDLE_BUDGET));
        assert_eq!(slices.budget(now + IDLE_AFTER, false), Some(IDLE_BUDGET));
    }

    #[test]
    fn an_interrupted_step_has_no_pause() {
        let now = Instant::now();
        let mut slices = SliceScheduler::new(now);
        slices.observe_applied(1, now);
        slices.ended(now, Duration::from_secs(600));
        assert_eq!(slices.budget(now, false), Some(BUSY_BUDGET));
    }

    #[test]
    fn only_full_slices_raise_the_size_up_to_a_bound() {
        let now = Instant::now();
        let mut slices = SliceScheduler::new(now);
        let before = slices.size(SliceKind::Swap);
        // A hundred small swaps, each of one slice that was not full.
        for _ in 0..100 {
            slices.took(SliceKind::Swap, Duration::from_micros(10), BUSY_BUDGET, false);
        }
        assert_eq!(slices.size(SliceKind::Swap), before);
        // Even after very cheap units, a slice of units at 3 us stays within a few milliseconds.
        for kind in KINDS {
            for _ in 0..100 {
                slices.took(kind, Duration::from_micros(1), BUSY_BUDGET, true);
            }
            assert!(slices.size(kind) <= 2048, "{kind:?}: {}", slices.size(kind));
        }
        // After one slow slice, the next one fits the budget.
        let expensive = Duration::from_micros(3) * slices.size(SliceKind::Swap) as u32;
        slices.took(SliceKind::Swap, expensive, BUSY_BUDGET, true);
        assert!(Duration::from_micros(3) * slices.size(SliceKind::Swap) as u32 <= BUSY_BUDGET);
    }
}
