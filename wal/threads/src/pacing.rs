//! Long work gives its core to requests.
//!
//! Linux often lets a woken thread wait for milliseconds behind one that keeps running, whatever their priorities. So
//! while requests arrive, long work yields after each short slice. A yield returns at once unless a thread waits for
//! that core, so the work slows down only where it would add latency. Yields take at most half of a thread's time.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::{knob, knob_us}; // TRY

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

/// Long work calls this for each `bytes` that it handles. It has no effect on a thread that is not paced.
#[inline]
pub fn pace(bytes: usize) {
    match BYTES_LEFT.get().checked_sub(bytes) {
        Some(left) => BYTES_LEFT.set(left),
        None => yield_if_due(),
    }
}

/// Like [`pace`], for one key or record of this size.
#[inline]
pub fn pace_item(bytes: usize) {
    pace(ITEM_BYTES + bytes);
}

/// Whether this thread is paced, and requests arrive.
pub fn yields_to_requests() -> bool {
    PACING.with_borrow_mut(|pacing| {
        pacing.as_mut().is_some_and(|it| it.has_requests(&REQUESTS, Instant::now()))
    })
}

/// Overrides the default of the calling thread's [`Kind`](crate::Kind).
pub fn set_paced(is_paced: bool) {
    PACING.with_borrow_mut(|pacing| {
        *pacing = is_paced.then(|| pacing.take().unwrap_or_else(|| Pacing::new(Instant::now())));
    });
}

#[cold]
fn yield_if_due() {
    BYTES_LEFT.set(knob(4, CHECK_BYTES));
    PACING.with_borrow_mut(|pacing| {
        let Some(pacing) = pacing else { return };
        let now = Instant::now();
        if pacing.is_due(&REQUESTS, now) {
            // TRY
            match knob(0, 1) {
                0 => {}
                2 => std::thread::sleep(knob_us(5, 1)),
                3 if REQUESTS.take(&mut pacing.seen2) => std::thread::sleep(knob_us(5, 1)),
                _ => std::thread::yield_now(),
            }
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
        if self.0.load(Ordering::Relaxed) & 1 == 0 {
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
        std::mem::replace(seen, even) != even
    }
}

struct Pacing {
    seen: u64,
    seen2: u64, // TRY
    has_requests_until: Instant,
    slice_ends: Instant,
    /// The yields so far are the share of the time up to here.
    share_used_until: Instant,
}

impl Pacing {
    fn new(now: Instant) -> Pacing {
        Pacing { seen: 0, seen2: 0, has_requests_until: now, slice_ends: now, share_used_until: now }
    }

    fn has_requests(&mut self, requests: &Requests, now: Instant) -> bool {
        if now >= self.has_requests_until && requests.take(&mut self.seen) {
            self.has_requests_until = now + PERIOD;
        }
        now < self.has_requests_until
    }

    fn is_due(&mut self, requests: &Requests, now: Instant) -> bool {
        now >= self.slice_ends
            && self.share_used_until < now + knob_us(3, 20_000)
            && self.has_requests(requests, now)
    }

    fn yielded(&mut self, began: Instant, ended: Instant) {
        self.slice_ends = ended + knob_us(1, 25);
        self.share_used_until = self.share_used_until.max(began) + (ended - began) * knob(2, 20) as u32 / 10;
    }
}
