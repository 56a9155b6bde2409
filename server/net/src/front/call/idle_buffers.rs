//! Frees the buffers of a loop some time after work may have grown them. An idle loop needs no timer for that.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::event_loop::EventLoop;

/// Less work, such as a probe, has not grown the buffers.
const WORK_THAT_GROWS_BUFFERS: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct WorkMeter {
    /// `has_worked` is notified after this much more work. `None` while nothing waits for that.
    remaining: Cell<Option<Duration>>,
    has_worked: Notify,
}

impl EventLoop {
    /// The loop has worked from `started` until now.
    #[inline]
    pub(crate) fn count_time_since(&self, started: Instant) {
        let Some(remaining) = self.work.remaining.get() else { return };
        let remaining = remaining.checked_sub(started.elapsed());
        self.work.remaining.set(remaining);
        if remaining.is_none() {
            self.work.has_worked.notify_one();
        }
    }

    /// Never returns.
    pub(crate) async fn free_buffers_after(&self, delay: Duration) {
        loop {
            self.work.remaining.set(Some(WORK_THAT_GROWS_BUFFERS));
            self.work.has_worked.notified().await;
            tokio::time::sleep(delay).await;
            self.free_buffers();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::front::call::batch::tests::Brackets;
    use crate::front::call::{Counters, Inboxes, LoopId};

    #[tokio::test]
    async fn buffers_are_freed_after_work() {
        let (services, counters) = (Arc::<Brackets>::default(), Arc::new(Counters::new(1)));
        let event_loop = EventLoop::new(LoopId(0), Inboxes::new(1), services, Arc::default(), counters);
        let work = async {
            event_loop.buffers.borrow_mut().input.reserve(1 << 20);
            event_loop.count_time_since(Instant::now() - 2 * WORK_THAT_GROWS_BUFFERS);
            harness::test_support::until("it is freed", async || {
                Ok(event_loop.buffers.borrow().input.capacity() == 0)
            })
            .await
        };
        tokio::select! {
            biased;
            () = event_loop.free_buffers_after(Duration::ZERO) => unreachable!(),
            result = work => result.unwrap(),
        }
    }
}
