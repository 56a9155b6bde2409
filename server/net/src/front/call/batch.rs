//! The writes that a loop receives in one round over its ready connections reach the services' queue together. So do
//! ranges, as long as they wait for another thread and follow each other closely.
//!
//! The first call begins a batch (`Services::begin_batch`), and wakes a task that ends it. That task runs after the
//! connections that are ready now, so no call waits for input that has not arrived. The batch ends earlier if the loop
//! has no other connection, before work of unknown length, and after `MAX_DELAY`.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::event_loop::{ConnectionWaker, EventLoop};
use super::method::Method;

const MAX_DELAY: Duration = Duration::from_micros(100);
/// After two ranges within `MAX_DELAY`, this many are batched. The first of each round follows no other closely.
const BATCHED_RANGES: u8 = 3;

#[derive(Default)]
pub(super) struct Batch {
    /// `None` while no batch is open.
    deadline: Cell<Option<Instant>>,
    task: ConnectionWaker,
    /// The last range was not completed at once.
    do_ranges_wait: Cell<bool>,
    last_waiting_range: Cell<Option<Instant>>,
    ranges_to_batch: Cell<u8>,
}

impl Batch {
    /// Returns whether other ranges are likely to join this one. Otherwise a batch would only delay it.
    fn count_range(&self, now: Instant) -> bool {
        let is_close = self.last_waiting_range.replace(Some(now)).is_some_and(|last| now < last + MAX_DELAY);
        let left = if is_close { BATCHED_RANGES } else { self.ranges_to_batch.get() };
        self.ranges_to_batch.set(left.saturating_sub(1));
        left > 0
    }
}

impl EventLoop {
    /// Call it once for each call.
    #[inline]
    pub(crate) fn is_batched(&self, method: Method, now: Instant) -> bool {
        match method {
            Method::Range => self.batch.do_ranges_wait.get() && self.batch.count_range(now),
            method => matches!(method, Method::Put | Method::Txn | Method::DeleteRange),
        }
    }

    #[inline]
    pub(crate) fn record_outcome(&self, method: Method, is_pending: bool) {
        if method == Method::Range {
            self.batch.do_ranges_wait.set(is_pending);
        }
    }

    /// Does nothing if a batch is open. The connection must call `end_batch_soon` in the same turn.
    #[inline]
    pub(crate) fn begin_batch(&self, now: Instant) {
        if self.batch.deadline.get().is_none() {
            self.batch.deadline.set(Some(now + MAX_DELAY));
            self.services.begin_batch(self.id);
        }
    }

    #[inline]
    pub(crate) fn end_batch(&self) {
        if self.batch.deadline.take().is_some() {
            self.services.end_batch(self.id);
        }
    }

    #[inline]
    pub(crate) fn end_batch_if_due(&self, now: Instant) {
        if self.batch.deadline.get().is_some_and(|deadline| deadline <= now) {
            self.end_batch();
        }
    }

    /// A connection has handled its input.
    #[inline]
    pub(crate) fn end_batch_soon(&self) {
        if self.has_one_connection() {
            self.end_batch();
        } else if self.batch.deadline.get().is_some() {
            self.batch.task.wake_connection();
        }
    }

    /// Runs a task that may take long, such as a handshake. No batch is open while it is polled.
    pub(crate) async fn outside_of_batches<F: Future>(&self, task: F) -> F::Output {
        let mut task = pin!(task);
        poll_fn(|cx| {
            self.end_batch();
            let started = Instant::now();
            let polled = task.as_mut().poll(cx);
            self.count_time_since(started);
            polled
        })
        .await
    }

    /// The task that `end_batch_soon` wakes.
    pub(crate) async fn end_batches(self: Rc<Self>) {
        poll_fn(|cx| {
            self.end_batch();
            self.batch.task.wait(cx.waker());
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;
    use crate::front::call::{
        Call, Counters, HttpOutcome, HttpRequest, Inboxes, LoopId, Outcome, Services, Status, Stream,
        StreamWaker,
    };

    /// Has a bracket for each begin and end of a batch.
    #[derive(Default)]
    pub(in crate::front::call) struct Brackets(Mutex<String>);

    impl Services for Brackets {
        fn begin_batch(&self, _: LoopId) {
            self.0.lock().unwrap().push('[');
        }

        fn end_batch(&self, _: LoopId) {
            self.0.lock().unwrap().push(']');
        }

        fn unary(&self, _: Call<'_>, _: Bytes) -> Outcome {
            unreachable!()
        }

        fn open_stream(&self, _: Call<'_>, _: StreamWaker) -> Result<Box<dyn Stream>, Status> {
            unreachable!()
        }

        fn http(&self, _: HttpRequest) -> HttpOutcome {
            unreachable!()
        }
    }

    /// Each connection is ready, and has one write at this many microseconds.
    async fn round(times: &[u64]) -> String {
        let (services, counters) = (Arc::<Brackets>::default(), Arc::new(Counters::new(1)));
        let event_loop =
            Rc::new(EventLoop::new(LoopId(0), Inboxes::new(1), services.clone(), Arc::default(), counters));
        let _connections: Vec<_> = times
            .iter()
            .inspect(|_| event_loop.inbox.connection_assigned())
            .map(|_| event_loop.track_connection())
            .collect();
        spawn_local(event_loop.clone().end_batches());
        let start = Instant::now();
        let turns = times.iter().map(|micros| {
            let (event_loop, services) = (event_loop.clone(), services.clone());
            let now = start + Duration::from_micros(*micros);
            spawn_local(async move {
                event_loop.end_batch_if_due(now);
                event_loop.begin_batch(now);
                services.0.lock().unwrap().push('w');
                event_loop.end_batch_soon();
                services.0.lock().unwrap().push('.');
            })
        });
        for turn in turns.collect::<Vec<_>>() {
            turn.await.unwrap();
        }
        yield_now().await;
        std::mem::take(&mut *services.0.lock().unwrap())
    }

    #[test]
    fn ranges_at_a_low_rate_are_not_batched() {
        let (batch, start) = (Batch::default(), Instant::now());
        let is_batched = [0, 2000, 4000, 4010, 5000, 5010, 7000, 9000, 11_000]
            .map(|micros| batch.count_range(start + Duration::from_micros(micros)));
        assert_eq!(is_batched, [false, false, false, true, true, true, true, true, false]);
    }

    #[tokio::test]
    async fn ready_connections_share_a_batch_for_a_limited_time() {
        for (times, expected) in
            [(&[0][..], "[w]."), (&[0, 10, 99], "[w.w.w.]"), (&[0, 100, 110], "[w.][w.w.]")]
        {
            assert_eq!(LocalSet::new().run_until(round(times)).await, expected);
        }
    }
}
