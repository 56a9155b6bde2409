//! When the next step is needed, for an owner that sleeps between steps.
//!
//! A checkpoint and an automatic defragmentation become due at known times. Work that has begun may wait for something
//! without a time or a notification, such as the end of a view or free space on the disk. So it is polled, with backoff.

use std::sync::Arc;
use std::time::Duration;

use super::maintainer::MaintenanceOutput;
use super::slices::{IDLE_AFTER, SliceKind};
use crate::mvcc::Store;

/// By this time after the last request, the member counts as idle, and so any pause between slices has ended.
const MIN_BACKOFF: Duration = IDLE_AFTER;

#[derive(Clone, Copy, Debug)]
pub(super) enum NextStep {
    After(Duration),
    /// With the current backoff.
    Poll(Duration),
    /// Only a change or the end of a background write brings new work.
    Never,
}

impl NextStep {
    /// The plan after a step with this `output`. `due_in` is the time until new work is due.
    pub(super) fn after_step(
        self,
        output: &MaintenanceOutput,
        has_unfinished_work: bool,
        due_in: Option<Duration>,
    ) -> NextStep {
        let made_progress = output.taken.is_some()
            || output.write.is_some()
            || output.slices.iter().any(|slice| slice.work != SliceKind::Release);
        if output.again {
            NextStep::After(Duration::ZERO)
        } else if made_progress {
            // The progress may have made other work possible.
            NextStep::Poll(MIN_BACKOFF)
        } else if has_unfinished_work || due_in == Some(Duration::ZERO) {
            match self {
                NextStep::Poll(backoff) => NextStep::Poll(backoff.saturating_mul(2)),
                NextStep::After(_) | NextStep::Never => NextStep::Poll(MIN_BACKOFF),
            }
        } else {
            due_in.map_or(NextStep::Never, NextStep::After)
        }
    }

    pub(super) fn delay(self, max_backoff: Duration) -> Option<Duration> {
        match self {
            NextStep::After(delay) => Some(delay),
            NextStep::Poll(backoff) => Some(backoff.min(max_backoff)),
            NextStep::Never => None,
        }
    }
}

impl Store {
    /// Lets [`Maintainer::idle_time`](super::Maintainer::idle_time) be unlimited while no verification has to expire.
    /// The next verification then calls `wake` on its own thread, which may hold any lock. `wake` must only request a
    /// step. Only the first call counts, and the store does not keep `wake` alive.
    pub fn wake_on_verification(&self, wake: &Arc<dyn Fn() + Send + Sync>) {
        self.tree.wake_on_verification(wake);
    }
}
