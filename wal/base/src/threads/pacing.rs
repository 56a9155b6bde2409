//! Long work gives its core to requests.
//!
//! Linux often lets a woken thread wait for milliseconds behind one that keeps running, whatever their priorities. So
//! while requests arrive, long work yields after each short slice. A yield returns at once unless a thread waits for
//! that core, so the work slows down only where it would add latency. Yields take at most half of a thread's time.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The least work between two yields.
const SLICE: Duration = Duration::from_micros(25);
/// Yields get this fraction of the time. Beside a busy thread, each one can cost a whole time slice of the kernel.
const SHARE_DIVISOR: u32 = 2;
/// They may use the share of this much time in advance, so that one long yield does not suspend them.
const MAX_ADVANCE: Duration = Duration::from_millis(20);
/// The clock is read after this much work, which takes a few microseconds.
const CHECK_BYTES: usize = 8 << 10;
/// The work for a key or a record besides its bytes.
const ITEM_BYTES: usize = 256;
/// Work runs without yields after one to two of these periods without a request.
const PERIOD: Duration = Duration::from_millis(100);

static REQUESTS: Requests = Requests(AtomicU64::new(0));

thread_local! {
    static BYTES_LEFT: Cell<usize> = const { Cell::new(0) };
    static PACING: RefCell<Option<Pacing>> = const { RefCell::new(None) };
}

/// The process has served a short read or applied a write.
#[inline]
pub fn record_request() {
    REQUESTS.record();
}

/// Whether [`record_request`] was called since the call that has set `seen`.
pub fn has_new_requests(seen: &mut u64) -> bool {
    REQUESTS.take(seen)
}

/// Long work calls this for each `bytes` that it handles. It has no effect on a thread that is not paced.
#[inline]
#[cfg_attr(feature = "testing", track_caller)]
pub fn pace(bytes: usize) {
    #[cfg(feature = "testing")]
    crate::threads::pace_calls::record(std::panic::Location::caller());
    match BYTES_LEFT.get().checked_sub(bytes) {
        Some(left) => BYTES_LEFT.set(left),
        None => yield_if_due(),
    }
}

/// Like [`pace`], for one key or record of this size.
#[inline]
#[cfg_attr(feature = "testing", track_caller)]
pub fn pace_item(bytes: usize) {
    pace(ITEM_BYTES + bytes);
}

/// Overrides the default of the calling thread's [`Kind`](crate::threads::Kind).
pub fn set_paced(is_paced: bool) {
    PACING.with_borrow_mut(|pacing| {
        if !is_paced {
            *pacing = None;
        } else if pacing.is_none() {
            *pacing = Some(Pacing::new(Instant::now()));
        }
    });
}

/// The time that the calling thread has spent in yields since the last call, while it was paced.
pub fn take_yield_time() -> Duration {
    PACING.with_borrow_mut(|pacing| match pacing {
        Some(pacing) => std::mem::take(&mut pacing.yield_time),
        None => Duration::ZERO,
    })
}

#[cold]
fn yield_if_due() {
    BYTES_LEFT.set(CHECK_BYTES);
    PACING.with_borrow_mut(|pacing| {
        let Some(pacing) = pacing else { return };
        let now = Instant::now();
        if pacing.is_due(&REQUESTS, now) {
            let _paused = super::Stage::pause();
            std::thread::yield_now();
            pacing.yielded(now, Instant::now());
        }
    });
}

/// Odd after a request. A paced thread advances it to the next even number once in a [`PERIOD`], so nearly all
/// requests only read its cache line.
#[repr(align(128))]
struct Requests(AtomicU64);

impl Requests {
    #[inline]
    fn record(&self) {
        if self.0.load(Ordering::Relaxed).is_multiple_of(2) {
            self.0.fetch_or(1, Ordering::Relaxed);
        }
    }

    /// Whether there was a request since the call that has set `seen`.
    fn take(&self, seen: &mut u64) -> bool {
        let found = self.0.load(Ordering::Relaxed);
        let even = found.next_multiple_of(2);
        if even != found {
            self.0.fetch_max(even, Ordering::Relaxed);
        }
        let has_changed = *seen != even;
        *seen = even;
        has_changed
    }
}

struct Pacing {
    /// The value of [`Requests`] at this thread's last check.
    seen: u64,
    /// Until then, the thread assumes that requests arrive.
    has_requests_until: Instant,
    slice_ends: Instant,
    /// The yields so far have used up their share of the time until then.
    share_used_until: Instant,
    yield_time: Duration,
}

impl Pacing {
    fn new(now: Instant) -> Pacing {
        Pacing {
            seen: 0,
            has_requests_until: now,
            slice_ends: now,
            share_used_until: now,
            yield_time: Duration::ZERO,
        }
    }

    fn has_requests(&mut self, requests: &Requests, now: Instant) -> bool {
        if now >= self.has_requests_until && requests.take(&mut self.seen) {
            self.has_requests_until = now + PERIOD;
        }
        now < self.has_requests_until
    }

    fn is_due(&mut self, requests: &Requests, now: Instant) -> bool {
        if now < self.slice_ends {
            return false;
        }
        let has_share_left = self.share_used_until < now + MAX_ADVANCE;
        has_share_left && self.has_requests(requests, now)
    }

    fn yielded(&mut self, began: Instant, ended: Instant) {
        let yield_time = ended - began;
        self.slice_ends = ended + SLICE;
        self.yield_time += yield_time;
        self.share_used_until = self.share_used_until.max(began) + yield_time * SHARE_DIVISOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::{Kind, spawn};

    /// A second of work, with a request in each of its first `busy_slices`. Returns the yields and the total time.
    fn simulate(busy_slices: u32, yield_time: Duration) -> (u32, Duration) {
        let requests = Requests(AtomicU64::new(0));
        let began = Instant::now();
        let mut pacing = Pacing::new(began);
        let mut now = began;
        let mut yields = 0;
        for slice in 0..40_000 {
            if slice < busy_slices {
                requests.record();
            }
            now += SLICE;
            if pacing.is_due(&requests, now) {
                pacing.yielded(now, now + yield_time);
                now += yield_time;
                yields += 1;
                assert!(!pacing.is_due(&requests, now + SLICE / 2));
            }
        }
        assert_eq!(pacing.yield_time, yield_time * yields);
        (yields, now - began)
    }

    #[test]
    fn work_yields_after_each_slice_only_while_requests_arrive() {
        assert_eq!([0, 1, 40_000].map(|busy| simulate(busy, Duration::ZERO).0), [0, 4_000, 40_000]);
    }

    #[test]
    fn beside_busy_threads_work_takes_at_most_twice_as_long() {
        for yield_time in [100, 4_000, 100_000].map(Duration::from_micros) {
            let took = simulate(u32::MAX, yield_time).1;
            let twice = Duration::from_secs(2);
            assert!((twice..=twice + MAX_ADVANCE + yield_time).contains(&took), "{took:?}");
        }
    }

    #[test]
    fn each_thread_sees_a_request_once() {
        let requests = Requests(AtomicU64::new(0));
        let mut seen = [0, 0];
        for has_request in [false, true, true, false] {
            if has_request {
                requests.record();
            }
            assert_eq!(seen.each_mut().map(|seen| requests.take(seen)), [has_request; 2]);
        }
    }

    #[test]
    fn only_the_threads_of_long_work_yield() {
        fn yields() -> bool {
            let slice_ends = || PACING.with_borrow(|pacing| pacing.as_ref().map(|it| it.slice_ends));
            let before = slice_ends();
            record_request();
            pace_item(CHECK_BYTES);
            slice_ends() != before
        }
        let on = |kind, run: fn() -> bool| spawn(kind, run).unwrap().join().unwrap();
        let kinds = [Kind::Read, Kind::Job, Kind::Loop, Kind::Replication];
        assert_eq!(kinds.map(|kind| on(kind, yields)), [true, true, false, false]);
        assert!(!on(Kind::Writer, || {
            set_paced(false);
            yields()
        }));
    }
}
