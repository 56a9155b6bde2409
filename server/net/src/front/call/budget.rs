//! The memory budget of all responses: those that are being built, and those that clients have not read.
//!
//! ```text
//!   Claim --waits in order--> Reservation --travels with the Frame--> unsent bytes of a connection --> written
//! ```
//!
//! A service reserves memory before it builds a large response. Small responses are not reserved, and count only once
//! they add up on a connection. While a claim waits, responses that clients have stopped reading end (`UnsentBytes`).
//! Code that holds a reservation must not wait for another one, because the first claim may need the whole limit.
//!
//! Claims wait at the *limit*, which is a quarter of `--response-memory-bytes`. The rest is for *overdrafts*: work that
//! cannot be split, and responses that cannot wait.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Instant;

use base::threads::lock;
use server_base::grpc::{Code, LARGE_RESPONSE_BYTES, Status};

use super::errors::TOO_MANY_UNSENT_BYTES;
use super::frame::Frame;
use super::options::Options;
use super::service::CallId;

/// With overdrafts, the memory in use may be this many times the limit.
pub const OVERDRAFT_FACTOR: usize = 4;
/// A thread charges its small responses in steps of this size.
const STEP_BYTES: usize = 256 << 10;
const HOLDING_COUNTS: usize = 64;

thread_local! {
    static UNCHARGED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Shared by all loops and threads of a server. See [`Counters::budget`](crate::front::Counters::budget).
#[derive(Debug)]
pub struct MemoryBudget {
    limit: AtomicUsize,
    /// The limit has replaced `Options::unsent_bytes`.
    has_changed: AtomicBool,
    unsent: Total,
    reserved: Total,
    /// A total of its own: see `RequestBytes`.
    requests: Total,
    /// The length of `queue.claims`, to be read without the lock.
    waiting: AtomicUsize,
    queue: Mutex<Queue>,
    /// The calls in `held` by their generation, so that most other calls need no lock.
    holding: [AtomicUsize; HOLDING_COUNTS],
    held: Mutex<HashMap<CallId, (Reservation, Instant)>>,
}

/// It has its own cache line, because each call reads the fields around it.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Total(AtomicUsize);

#[derive(Debug, Default)]
struct Queue {
    next_number: u64,
    claims: BTreeMap<u64, (usize, Waker)>,
}

impl Default for MemoryBudget {
    fn default() -> MemoryBudget {
        MemoryBudget {
            limit: Options::default().unsent_bytes.into(),
            has_changed: AtomicBool::new(false),
            unsent: Total::default(),
            reserved: Total::default(),
            requests: Total::default(),
            waiting: AtomicUsize::new(0),
            queue: Mutex::default(),
            holding: [const { AtomicUsize::new(0) }; HOLDING_COUNTS],
            held: Mutex::default(),
        }
    }
}

impl MemoryBudget {
    /// Sets the limit, which should equal `Options::unsent_bytes`.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, SeqCst);
    }

    /// Changes the limit of a running server, also for the unsent bytes of its connections.
    pub fn change_limit(&self, bytes: usize) {
        if self.limit.swap(bytes, SeqCst) != bytes {
            self.has_changed.store(true, SeqCst);
            self.wake_first(lock(&self.queue));
        }
    }

    pub(crate) fn changed_limit(&self) -> Option<usize> {
        self.has_changed.load(SeqCst).then(|| self.limit())
    }

    /// The bytes in use at which claims wait.
    #[inline]
    pub fn limit(&self) -> usize {
        self.limit.load(SeqCst)
    }

    /// Reserved and unsent bytes.
    pub fn used_bytes(&self) -> usize {
        self.reserved.0.load(SeqCst) + self.unsent_bytes()
    }

    /// The number of claims that wait.
    pub fn waiting(&self) -> usize {
        self.waiting.load(SeqCst)
    }

    /// Whether a claim of this size would not have to wait.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.waiting() == 0 && bytes <= self.limit() && self.fits(bytes)
    }

    /// Waits for `bytes`, after all earlier claims. Fails at once if they exceed the limit.
    pub async fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Status> {
        let mut claim = self.claim();
        poll_fn(|cx| claim.poll(bytes, cx.waker())).await
    }

    /// Like `reserve`, but see [`Claim::poll_with_overdraft`].
    pub async fn reserve_with_overdraft(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Status> {
        let mut claim = self.claim();
        poll_fn(|cx| claim.poll_with_overdraft(bytes, cx.waker())).await
    }

    /// For callers that must not wait while they have a view of the store. After `None` they drop the view, wait in
    /// `reserve_with_overdraft`, compute the size again, and pass that reservation as `granted`.
    pub fn try_reserve_with_overdraft(
        self: &Arc<Self>,
        granted: Option<Reservation>,
        bytes: usize,
    ) -> Result<Option<Reservation>, Status> {
        if let Some(mut granted) = granted.filter(|_| bytes <= self.overdraft_limit()) {
            granted.resize(bytes);
            return Ok(Some(granted));
        }
        match self.claim().poll_with_overdraft(bytes, Waker::noop()) {
            Poll::Ready(result) => result.map(Some),
            Poll::Pending => Ok(None),
        }
    }

    /// The whole budget, and the largest claim with an overdraft.
    pub fn overdraft_limit(&self) -> usize {
        self.limit().saturating_mul(OVERDRAFT_FACTOR)
    }

    /// For callers that are not futures. The claim joins the queue when it is first polled.
    pub fn claim(self: &Arc<Self>) -> Claim {
        Claim { budget: Arc::clone(self), number: None }
    }

    /// Counts memory that is already in use, even beyond the limit.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.reserved.0.fetch_add(bytes, SeqCst);
        Reservation { budget: Arc::clone(self), bytes, for_others: 0 }
    }

    /// Like `charge`, unless twice the limit is in use. For responses that cannot wait or should not.
    pub fn overdraw(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        (self.used_bytes() / 2 < self.limit()).then(|| self.charge(bytes))
    }

    /// Like `overdraw`, for frequent responses. Most get no reservation and touch nothing shared: the last one
    /// of each step carries their bytes.
    pub fn overdraw_in_steps(self: &Arc<Self>, bytes: usize) -> Option<Option<Reservation>> {
        let for_others = UNCHARGED_BYTES.get();
        if bytes < LARGE_RESPONSE_BYTES && for_others + bytes < STEP_BYTES {
            UNCHARGED_BYTES.set(for_others + bytes);
            return Some(None);
        }
        let mut reservation = self.overdraw(for_others + bytes)?;
        reservation.bytes = bytes;
        reservation.for_others = UNCHARGED_BYTES.take();
        Some(Some(reservation))
    }

    /// The error for a request that can never fit.
    pub fn too_large(&self) -> Status {
        let bytes = self.overdraft_limit();
        let text =
            format!("etcdserver: request needs more memory than --response-memory-bytes ({bytes}) allows");
        Status::new(Code::ResourceExhausted, text)
    }

    /// Keeps a reservation for a response that another thread builds, until `hand_over`, `release` or the call's
    /// completion.
    pub fn hold(&self, id: CallId, reservation: Reservation) {
        let mut held = lock(&self.held);
        if held.insert(id, (reservation, Instant::now())).is_none() {
            self.holding(id).fetch_add(1, SeqCst);
        }
    }

    #[inline]
    fn holding(&self, id: CallId) -> &AtomicUsize {
        &self.holding[id.generation as usize % HOLDING_COUNTS]
    }

    /// When `hold` was called for this call.
    pub fn held_since(&self, id: CallId) -> Option<Instant> {
        lock(&self.held).get(&id).map(|(_, since)| *since)
    }

    /// Takes back the reservation that `hold` keeps for this call.
    #[inline]
    pub fn release(&self, id: CallId) -> Option<Reservation> {
        if self.holding(id).load(SeqCst) == 0 {
            return None;
        }
        let mut held = lock(&self.held);
        let (reservation, _) = held.remove(&id)?;
        self.holding(id).fetch_sub(1, SeqCst);
        Some(reservation)
    }

    /// Accounts for a response that was built without waiting. It uses the call's held reservation or overdraws the
    /// budget, and is replaced by an error if neither is possible.
    #[inline]
    pub fn hand_over(self: &Arc<Self>, id: CallId, response: Result<Frame, Status>) -> Result<Frame, Status> {
        let held = self.release(id);
        let frame = response?;
        if frame.len() < LARGE_RESPONSE_BYTES {
            return Ok(frame);
        }
        let reservation = held.or_else(|| self.overdraw(frame.len())).ok_or(TOO_MANY_UNSENT_BYTES)?;
        Ok(frame.with_reservation(reservation))
    }

    /// Accurate to `LARGE_RESPONSE_BYTES` per connection.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.0.load(SeqCst)
    }

    /// A connection's share of the unsent bytes has changed.
    pub(super) fn update_unsent(&self, before: usize, after: usize) {
        self.update(&self.unsent, before, after);
    }

    /// The memory of incomplete requests, accurate to `LARGE_RESPONSE_BYTES` per connection.
    pub fn request_bytes(&self) -> usize {
        self.requests.0.load(SeqCst)
    }

    /// A connection's share of the incomplete requests has changed. Returns the new total.
    pub(super) fn update_requests(&self, before: usize, after: usize) -> usize {
        let change = after.wrapping_sub(before);
        self.requests.0.fetch_add(change, SeqCst).wrapping_add(change)
    }

    fn update(&self, total: &Total, before: usize, after: usize) {
        // A decrease wraps around, which subtracts from the total.
        total.0.fetch_add(after.wrapping_sub(before), SeqCst);
        // A claim raises `waiting` before it reads the totals, so one of the two sides sees the other.
        if after < before && self.waiting() > 0 {
            self.wake_first(lock(&self.queue));
        }
    }

    /// A busy server always has some unsent bytes, which must not block a claim of nearly the whole budget.
    fn fits(&self, bytes: usize) -> bool {
        let (reserved, unsent) = (self.reserved.0.load(SeqCst), self.unsent_bytes());
        reserved + unsent + bytes <= self.limit() || reserved == 0 && unsent <= self.limit() / 8
    }

    fn wake_first(&self, queue: MutexGuard<'_, Queue>) {
        let first = queue.claims.values().next().filter(|(bytes, _)| self.fits(*bytes));
        let waker = first.map(|(_, waker)| waker.clone());
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A place in the queue for memory. It blocks all later claims until it is granted or dropped.
#[derive(Debug)]
pub struct Claim {
    budget: Arc<MemoryBudget>,
    number: Option<u64>,
}

impl Claim {
    /// Reserves `bytes`, or arranges a call of `waker` when that may succeed. The size may differ from poll to poll.
    pub fn poll(&mut self, bytes: usize, waker: &Waker) -> Poll<Result<Reservation, Status>> {
        self.poll_for_room(bytes, bytes, waker)
    }

    /// Like `poll`, for work that cannot be split. It waits for half of the limit, or for more if the whole budget
    /// needs that, and overdraws the rest. Meanwhile no other claim is granted, so there is one overdraft at a time.
    pub fn poll_with_overdraft(&mut self, bytes: usize, waker: &Waker) -> Poll<Result<Reservation, Status>> {
        let limit = self.budget.limit();
        let room = bytes.min(limit / 2).max(bytes.saturating_sub(self.budget.overdraft_limit() - limit));
        self.poll_for_room(room, bytes, waker)
    }

    /// Reserves `bytes` once `room` bytes are free.
    fn poll_for_room(
        &mut self,
        room: usize,
        bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<Reservation, Status>> {
        if room > self.budget.limit() {
            self.leave();
            return Poll::Ready(Err(self.budget.too_large()));
        }
        let budget = &self.budget;
        let mut queue = lock(&budget.queue);
        if !queue.claims.is_empty() || !budget.fits(room) {
            let number = *self.number.get_or_insert(queue.next_number);
            queue.next_number += 1;
            queue.claims.insert(number, (room, waker.clone()));
            budget.waiting.store(queue.claims.len(), SeqCst);
            if queue.claims.keys().next() != Some(&number) || !budget.fits(room) {
                return Poll::Pending;
            }
        }
        let reservation = budget.charge(bytes);
        drop(queue);
        self.leave();
        Poll::Ready(Ok(reservation))
    }

    fn leave(&mut self) {
        if let Some(number) = self.number.take() {
            let mut queue = lock(&self.budget.queue);
            queue.claims.remove(&number);
            self.budget.waiting.store(queue.claims.len(), SeqCst);
            self.budget.wake_first(queue);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Bytes of the budget, which are returned when it is dropped.
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
    /// The earlier responses of its step.
    for_others: usize,
}

impl Reservation {
    /// Corrects the size to what was used. Never waits.
    pub fn resize(&mut self, bytes: usize) {
        self.budget.update(&self.budget.reserved, std::mem::replace(&mut self.bytes, bytes), bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.update(&self.budget.reserved, self.bytes + self.for_others, 0);
    }
}

impl std::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Reservation").field(&self.bytes).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use bytes::{Bytes, BytesMut};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    fn budget(limit: usize) -> Arc<MemoryBudget> {
        let budget = Arc::<MemoryBudget>::default();
        budget.set_limit(limit);
        budget
    }

    #[test]
    fn claims_are_granted_in_order() {
        let budget = budget(100);
        let [large_wakes, small_wakes] = [(); 2].map(|()| Arc::<Wakes>::default());
        let (large_waker, small_waker) = (large_wakes.clone().into(), small_wakes.clone().into());
        let wakes = || (large_wakes.0.load(SeqCst), small_wakes.0.load(SeqCst));
        budget.update_unsent(0, 60);
        let (mut large, mut small) = (budget.claim(), budget.claim());
        assert!(large.poll(70, &large_waker).is_pending());
        assert!(small.poll(10, &small_waker).is_pending() && !budget.has_room(10));
        budget.update_unsent(60, 40);
        assert_eq!((wakes(), budget.waiting()), ((0, 0), 2));
        budget.update_unsent(40, 20);
        assert_eq!(wakes(), (1, 0));
        let first = large.poll(70, &large_waker);
        assert_eq!(wakes(), (1, 1));
        let second = small.poll(10, &small_waker);
        assert_eq!((budget.used_bytes(), budget.waiting()), (100, 0));
        drop((first, second));
        assert_eq!(budget.used_bytes(), 20);
    }

    #[test]
    fn a_dropped_claim_lets_the_next_one_proceed() {
        let (budget, wakes) = (budget(100), Arc::<Wakes>::default());
        let _in_use = budget.charge(50);
        let (mut large, mut small) = (budget.claim(), budget.claim());
        assert!(large.poll(70, Waker::noop()).is_pending());
        assert!(small.poll(10, &wakes.clone().into()).is_pending());
        drop(large);
        assert_eq!(wakes.0.load(SeqCst), 1);
        assert!(small.poll(10, Waker::noop()).is_ready());
    }

    #[test]
    fn only_more_than_the_whole_budget_is_rejected() {
        let budget = budget(100);
        budget.update_unsent(0, 5);
        assert!(matches!(budget.claim().poll(100, Waker::noop()), Poll::Ready(Ok(_))));
        let rejected = budget.claim().poll(101, Waker::noop());
        assert!(matches!(rejected, Poll::Ready(Err(status)) if status == budget.too_large()));
    }

    #[test]
    fn overdrafts_run_one_at_a_time_and_do_not_need_an_idle_budget() {
        let budget = budget(100);
        let _slow_reader = budget.charge(10);
        assert!(budget.try_reserve_with_overdraft(None, 391).unwrap().is_none());
        let first = budget.try_reserve_with_overdraft(None, 390).unwrap().unwrap();
        let mut second = budget.claim();
        assert!(second.poll_with_overdraft(101, Waker::noop()).is_pending());
        drop(first);
        assert!(matches!(second.poll_with_overdraft(101, Waker::noop()), Poll::Ready(Ok(_))));
        let rejected = budget.try_reserve_with_overdraft(Some(budget.charge(1)), 401);
        assert_eq!((rejected.unwrap_err(), budget.used_bytes()), (budget.too_large(), 10));
    }

    #[test]
    fn a_response_that_cannot_wait_needs_a_held_reservation_or_an_overdraft() {
        let (budget, id) = (budget(1 << 20), CallId::none());
        let frame = Frame::build(&mut BytesMut::new()).finish_with(Bytes::from(vec![0; 1 << 20]));
        let overdrawn = [(); 2].map(|()| budget.hand_over(id, Ok(frame.clone())).unwrap());
        assert_eq!(budget.hand_over(id, Ok(frame.clone())).unwrap_err(), TOO_MANY_UNSENT_BYTES);
        budget.hold(id, budget.charge(7));
        let covered = budget.hand_over(id, Ok(frame.clone())).unwrap();
        assert_eq!(budget.used_bytes(), 3 * frame.len());
        drop((overdrawn, covered));
        assert_eq!((budget.used_bytes(), budget.held_since(id)), (0, None));
    }

    #[test]
    fn small_responses_are_charged_in_steps_and_stay_bounded() {
        let budget = budget(1 << 20);
        let mut responses: Vec<_> = (0..1000).filter_map(|_| budget.overdraw_in_steps(4 << 10)).collect();
        responses.iter_mut().flatten().for_each(|reservation| reservation.resize(4 << 10));
        assert_eq!(
            (responses.len(), responses.iter().flatten().count(), budget.used_bytes()),
            (512 + 63, 8, 2 << 20)
        );
        drop(responses);
        assert_eq!(budget.used_bytes(), 0);
    }
}
