//! Ends a turn by time, so that the other connections of a loop wait only briefly.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::event_loop::EventLoop;

/// How long a connection may handle events, and then how long it may handle input. A call is never interrupted.
const TIME_LIMIT: Duration = Duration::from_micros(500);
/// Reading the clock costs as much as handling a frame, so it is read once per this many units of cheap work.
const WORK_PER_CLOCK_READ: usize = 64;
/// Handling this many request bytes counts as one unit of work, like one frame.
const BYTES_PER_UNIT: usize = 256;
/// The units of a call that the service has only queued.
const QUEUED_CALL_UNITS: usize = 8;
/// How long the turns of one round may take together. The last one can exceed it.
const ROUND_LIMIT: Duration = Duration::from_millis(5);

/// The time budget of one turn, which is one poll of a connection or of a gateway call.
pub(crate) struct TimeSlice {
    /// When the turn started.
    pub(crate) now: Instant,
    /// The last time read, unless significant work has run since. See `CallTimer`.
    pub(crate) timed_until: Option<Instant>,
    ends: Instant,
    work: usize,
    is_over: bool,
}

impl TimeSlice {
    pub(crate) fn start() -> TimeSlice {
        let now = Instant::now();
        TimeSlice { now, timed_until: Some(now), ends: now + TIME_LIMIT, work: 0, is_over: false }
    }

    /// A recent time, without reading the clock.
    pub(crate) fn latest(&self) -> Instant {
        self.timed_until.unwrap_or(self.now)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Grants the time again if it is used up. Returns whether it was.
    pub(crate) fn renew(&mut self) -> bool {
        let was_over = std::mem::take(&mut self.is_over);
        if was_over {
            self.ends = Instant::now() + TIME_LIMIT;
        }
        was_over
    }

    pub(crate) fn count_frame(&mut self, bytes: usize) {
        self.count(1 + bytes / BYTES_PER_UNIT);
    }

    pub(crate) fn count_queued_call(&mut self) {
        self.timed_until = None;
        self.count(QUEUED_CALL_UNITS);
    }

    /// Work of unknown length has ended just now.
    pub(crate) fn read_clock(&mut self) {
        self.reached(Instant::now());
    }

    /// Records a time that was just read.
    pub(crate) fn reached(&mut self, time: Instant) {
        (self.timed_until, self.work, self.is_over) = (Some(time), 0, time >= self.ends);
    }

    fn count(&mut self, units: usize) {
        self.work += units;
        if self.work >= WORK_PER_CLOCK_READ {
            self.read_clock();
        }
    }
}

/// Limits the time of all gateway streams of a loop together. Each has its own task, so a turn of each would keep the
/// other connections waiting the longer, the more streams there are.
///
/// The loop polls its sockets between two rounds. The streams that have waited longest run first.
#[derive(Default)]
pub(super) struct Rounds {
    number: Cell<u64>,
    spent: Cell<Duration>,
    next_ticket: Cell<u64>,
    /// By their tickets. While it has any, a task is about to start the next round.
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

impl Rounds {
    /// Whether a stream may take a turn without `wait_for_round`.
    pub(super) fn is_open(&self) -> bool {
        self.spent.get() < ROUND_LIMIT && self.waiting.borrow().is_empty()
    }

    pub(super) fn count(&self, turn: Duration) {
        self.spent.update(|spent| spent + turn);
    }
}

impl EventLoop {
    /// Waits for a later round that has time left.
    pub(super) async fn wait_for_round(self: &Rc<Self>) {
        let Rounds { number, spent, next_ticket, waiting } = &self.gateway_rounds;
        let (joined, ticket) = (number.get(), next_ticket.replace(next_ticket.get() + 1));
        poll_fn(|cx| {
            if number.get() > joined && spent.get() < ROUND_LIMIT {
                return Poll::Ready(());
            }
            if waiting.borrow().is_empty() {
                tokio::task::spawn_local(Rc::clone(self).start_next_round());
            }
            waiting.borrow_mut().insert(ticket, cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    async fn start_next_round(self: Rc<Self>) {
        let Rounds { number, spent, waiting, .. } = &self.gateway_rounds;
        // A new connection is accepted, registered and read in separate polls. It must not wait a long round for each.
        let polls = if spent.get() < ROUND_LIMIT { 1 } else { 4 };
        for _ in 0..polls {
            // This resumes only after the runtime has polled the sockets.
            tokio::task::yield_now().await;
            // Nobody wakes a busy loop for its inbox.
            self.deliver();
        }
        number.update(|number| number + 1);
        spent.take();
        waiting.take().into_values().for_each(Waker::wake);
    }
}
