//! Counts the work of a loop and of each of its connections. It needs no timer, so an idle loop sleeps.

use std::cell::Cell;
use std::cmp::Reverse;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::event_loop::{EventLoop, Mailbox};
use super::inbox::LoopId;

/// A loop that works for this share of the time is measured continuously.
pub(crate) const NOTABLE_SHARE: f64 = 0.25;
/// From this rate on, connections delay each other noticeably on a single loop.
pub(crate) const STEADY_CALLS_PER_SECOND: f64 = 200.0;
/// The shortest time over which a loop compares its work with these two.
const WINDOW: Duration = Duration::from_millis(50);
/// Less work, such as a probe, has not grown the buffers.
const WORK_THAT_GROWS_BUFFERS: Duration = Duration::from_micros(500);

pub(super) struct LoopWork {
    total: Cell<Duration>,
    /// The time, `total` and the generation at the start of the window.
    window: Cell<(Instant, Duration, u32)>,
    /// The number of the measuring period, and the generation at its start.
    period: Cell<(u64, u32)>,
    active_connections: Cell<usize>,
    /// `has_worked` is notified when `total` reaches this.
    notify_at: Cell<Duration>,
    has_worked: Notify,
}

#[derive(Default)]
pub(super) struct ConnectionWork {
    /// The period of its last turn, and its nanoseconds then. They halve with each period.
    recent: Cell<(u64, u64)>,
    turns: Cell<u32>,
}

impl LoopWork {
    pub(super) fn new(generation: u32) -> LoopWork {
        LoopWork {
            total: Cell::default(),
            window: Cell::new((Instant::now(), Duration::ZERO, generation)),
            period: Cell::new((1, generation)),
            active_connections: Cell::new(0),
            notify_at: Cell::new(Duration::MAX),
            has_worked: Notify::new(),
        }
    }

    pub(super) fn count_active_connection(&self) {
        self.active_connections.set(self.active_connections.get() + 1);
    }
}

impl ConnectionWork {
    fn nanos_in(&self, period: u64) -> u64 {
        let (last, nanos) = self.recent.get();
        nanos >> (period - last).min(63)
    }
}

impl EventLoop {
    /// The loop has worked from `started` until now. Returns that time.
    #[inline]
    pub(crate) fn count_time_since(&self, started: Instant) -> Duration {
        let (work, now) = (&self.work, Instant::now());
        let took = now - started;
        let total = work.total.get() + took;
        work.total.set(total);
        if total >= work.notify_at.get() {
            work.notify_at.set(Duration::MAX);
            work.has_worked.notify_one();
        }
        if now >= work.window.get().0 + WINDOW {
            self.end_window(now, total);
        }
        took
    }

    #[cold]
    fn end_window(&self, now: Instant, total: Duration) {
        let (started, before, generation) = self.work.window.replace((now, total, self.generation.get()));
        let (seconds, calls) =
            ((now - started).as_secs_f64(), self.generation.get().wrapping_sub(generation));
        let is_busy = (total - before).as_secs_f64() >= NOTABLE_SHARE * seconds
            || self.inboxes.in_use() == 1 && f64::from(calls) >= STEADY_CALLS_PER_SECOND * seconds;
        if is_busy && self.open_connections() > 1 {
            self.inboxes.busy.notify_one();
        }
    }

    #[inline]
    pub(crate) fn count_turn(&self, mailbox: &Mailbox, took: Duration) {
        let (work, (period, _)) = (&mailbox.work, self.work.period.get());
        if work.recent.replace((period, work.nanos_in(period) + took.as_nanos() as u64)).0 != period {
            self.work.count_active_connection();
        }
        if self
            .turns_between_moves
            .is_some_and(|turns| work.turns.replace((work.turns.get() + 1) % turns) + 1 == turns)
        {
            let next = (self.id.index() + 1..self.inboxes.len())
                .find(|next| !self.inboxes[*next].parking.is_deferred());
            mailbox.request_move(LoopId(next.unwrap_or(0) as u16));
        }
    }

    /// Ends the measuring period, which has lasted `length` usual ones. Returns its active connections and its calls.
    pub(crate) fn end_period(&self, length: u64) -> (usize, u32) {
        let (period, generation) = self.work.period.get();
        self.work.period.set((period + length.max(1), self.generation.get()));
        (self.work.active_connections.take(), self.generation.get().wrapping_sub(generation))
    }

    /// Asks connections with about this share of the recent work to move. A loop without connections gets at least one.
    pub(crate) fn shed(&self, share: f64, to: LoopId) {
        let (mailboxes, (period, _)) = (self.mailboxes.borrow(), self.work.period.get());
        let all = mailboxes.iter().flatten().map(|mailbox| (mailbox.work.nanos_in(period), mailbox));
        let mut active: Vec<_> = all.filter(|(nanos, _)| *nanos > 0).collect();
        active.sort_unstable_by_key(|(nanos, _)| Reverse(*nanos));
        let mut left = share * active.iter().map(|(nanos, _)| *nanos as f64).sum::<f64>();
        let mut needs_one = !self.inboxes[to.index()].has_connections();
        // One that was asked before has a call that cannot move.
        for (nanos, mailbox) in active.into_iter().filter(|(_, mailbox)| mailbox.destination.get().is_none())
        {
            // Twice the rest would only reverse the imbalance.
            if std::mem::take(&mut needs_one) || nanos as f64 <= 1.5 * left {
                left -= nanos as f64;
                mailbox.request_move(to);
            }
        }
    }

    /// Frees the buffers some time after they may have grown. Never returns.
    pub(crate) async fn free_buffers_after(&self, delay: Duration) {
        loop {
            self.work.notify_at.set(self.work.total.get() + WORK_THAT_GROWS_BUFFERS);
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
    use crate::front::call::{Counters, Inboxes};

    fn event_loop() -> EventLoop {
        let (services, counters) = (Arc::<Brackets>::default(), Arc::new(Counters::new(2)));
        EventLoop::new(LoopId(0), Inboxes::new(2), services, Arc::default(), counters)
    }

    #[test]
    fn connections_move_only_if_that_evens_out_the_load() {
        for (micros, is_unused, expected) in [
            (&[10, 10, 0, 10, 10][..], false, 20),
            (&[90, 4, 6], false, 10),
            (&[90, 0], false, 0),
            (&[90, 0], true, 90),
        ] {
            let event_loop = event_loop();
            if !is_unused {
                event_loop.inboxes[1].connection_assigned();
            }
            let open = |(index, micros): (u32, &u64)| {
                let mailbox = event_loop.insert(Mailbox { index, ..Mailbox::default() });
                event_loop.count_turn(&mailbox, Duration::from_micros(*micros));
                (mailbox, *micros)
            };
            let connections: Vec<_> = (0..).zip(micros).map(open).collect();
            assert_eq!(event_loop.end_period(1), (micros.len(), 0));
            event_loop.shed(0.5, LoopId(1));
            let moving =
                connections.iter().filter(|(mailbox, _)| event_loop.move_wanted_for(mailbox).is_some());
            assert_eq!(moving.map(|(_, micros)| micros).sum::<u64>(), expected, "{micros:?}");
        }
    }

    #[tokio::test]
    async fn buffers_are_freed_after_work() {
        let event_loop = event_loop();
        let work = async {
            event_loop.buffers.borrow_mut().input.reserve(1 << 20);
            event_loop.count_time_since(Instant::now() - WORK_THAT_GROWS_BUFFERS);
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
