//! Writes that wait at a bound (`write_bounds.rs`). A task proposes them, oldest first, as soon as they have room.
//!
//! A new write waits behind those of its class. A write leaves only under the queue's lock: it is proposed, rejected or
//! canceled. So one that is rejected or canceled here is never applied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use diagnosis::Overload;
use front::grpc::{self, CallId, Status};
use replication::RejectReason;
use state::apply::rejection;
use threads::lock;
use tokio::sync::Notify;

use super::write_bounds::{CALL_BYTES, Class, max_wait, memory_overload};
use crate::Member;
use crate::apply::Waiter;
use crate::member::NOT_PROPOSED;

/// The task polls while writes wait, so that the stages that make room need not know of it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After this much, the task unlocks the queue and lets other tasks run.
const SLICE_BYTES: usize = 512 << 10;

#[derive(Default)]
pub(in crate::member) struct WaitingWrites {
    /// By class. Only the holder of the lock changes them.
    has_any: [AtomicBool; Class::COUNT],
    queue: Mutex<Queue>,
    added: Notify,
}

/// The number of a write's arrival, and its class.
type Place = (u64, usize);

#[derive(Default)]
struct Queue {
    classes: [BTreeMap<u64, Write>; Class::COUNT],
    /// What each class has met last.
    causes: [Overload; Class::COUNT],
    by_call: HashMap<CallId, Place>,
    by_end: BTreeSet<(Instant, Place)>,
    arrivals: u64,
    bytes: usize,
}

struct Write {
    waiter: Waiter,
    class: Class,
    proposal: Vec<u8>,
    ends_at: Instant,
}

impl Queue {
    fn oldest(&self, is_skipped: [bool; Class::COUNT]) -> Option<(Place, &Write)> {
        let first = |class: usize| {
            self.classes[class].first_key_value().map(|(number, write)| ((*number, class), write))
        };
        (0..Class::COUNT)
            .filter(|class| !is_skipped[*class])
            .filter_map(first)
            .min_by_key(|(place, _)| *place)
    }
}

impl WaitingWrites {
    #[inline]
    pub(super) fn has_any(&self, class: Class) -> bool {
        self.has_any[class as usize].load(Ordering::Acquire)
    }

    fn remove(&self, queue: &mut Queue, place @ (number, class): Place) -> Waiter {
        let write = queue.classes[class].remove(&number).expect("each place has a write");
        queue.by_call.remove(&write.waiter.call());
        queue.by_end.remove(&(write.ends_at, place));
        queue.bytes -= write.proposal.len() + CALL_BYTES;
        if queue.classes[class].is_empty() {
            self.has_any[class].store(false, Ordering::Release);
            queue.by_call.shrink_to(4 * queue.by_call.len());
        }
        write.waiter
    }
}

impl Member {
    /// Returns how long the write may wait. `cause` is `None` if it only has to follow others.
    #[cold]
    pub(super) fn wait_for_room(
        &self,
        waiter: Waiter,
        class: Class,
        proposal: Vec<u8>,
        deadline: Option<Instant>,
        cause: Option<Overload>,
    ) -> Result<Duration, Status> {
        // The cleanup of a lock outlives its call.
        let deadline = deadline.filter(|_| waiter.call() != CallId::none());
        let (now, at) = (self.now(), class as usize);
        let wait = max_wait(now, deadline, self.limits.request_timeout);
        let mut queue = lock(&self.waiting_writes.queue);
        let cause = cause.unwrap_or(queue.causes[at]);
        let bytes = queue.bytes + proposal.len() + CALL_BYTES;
        if queue.bytes > 0 && bytes > class.max_waiting_bytes(self.proposer.max_pending_bytes()) {
            drop(queue);
            self.count_rejection(cause, "too many writes wait", now);
            return Err(self.not_proposed(&waiter, grpc::REQUEST_TOO_MANY_REQUESTS));
        }
        let (place, ends_at) = ((queue.arrivals, at), now + wait);
        queue.arrivals += 1;
        queue.bytes = bytes;
        queue.causes[at] = cause;
        queue.by_call.insert(waiter.call(), place);
        queue.by_end.insert((ends_at, place));
        queue.classes[at].insert(place.0, Write { waiter, class, proposal, ends_at });
        self.waiting_writes.has_any[at].store(true, Ordering::Release);
        drop(queue);
        self.waiting_writes.added.notify_one();
        self.metrics().private.writes_delayed_total.with_label_values(&[cause.label()]).inc();
        Ok(wait)
    }

    /// Returns whether the call's write was waiting.
    pub(in crate::member) fn cancel_waiting_write(&self, call: CallId) -> bool {
        let mut queue = lock(&self.waiting_writes.queue);
        let Some(&place) = queue.by_call.get(&call) else { return false };
        self.waiting_writes.remove(&mut queue, place);
        self.metrics().traced.take(call);
        true
    }

    /// Whether the call's timeout must start again. The task may end a wait a little late.
    pub(crate) fn is_waiting_for_room(&self, call: CallId) -> bool {
        let queue = lock(&self.waiting_writes.queue);
        let ends_at = queue.by_call.get(&call).map(|(number, class)| queue.classes[*class][number].ends_at);
        ends_at.is_some_and(|at| self.elapsed(at) < self.limits.request_timeout / 2)
    }

    /// When the oldest waiting write arrived.
    pub(crate) fn writes_wait_since(&self) -> Option<Instant> {
        lock(&self.waiting_writes.queue).oldest([false; Class::COUNT]).map(|(_, write)| write.waiter.since)
    }

    /// Never returns.
    pub(crate) async fn admit_waiting_writes(&self) {
        loop {
            while self.writes_wait_since().is_none() {
                self.waiting_writes.added.notified().await;
            }
            self.activity().record();
            self.reject_late_writes();
            let bytes = self.propose_waiting_writes();
            self.proposer.run_inline_or_wake(false);
            if bytes >= SLICE_BYTES {
                tokio::task::yield_now().await;
                continue;
            }
            // Without new entries, maintenance would report its progress only once a tick.
            if memory_overload(self.memory()).is_some() {
                self.proposer.request_maintenance();
            }
            self.sleep(POLL_INTERVAL).await;
        }
    }

    fn count_rejection(&self, cause: Overload, reason: &str, now: Instant) {
        self.metrics().write_rejected(cause, reason, now);
        if matches!(cause, Overload::Log) {
            self.proposer.count_failure();
        }
    }

    fn reject_late_writes(&self) {
        let now = self.now();
        loop {
            let mut queue = lock(&self.waiting_writes.queue);
            let Some(&(_, place)) = queue.by_end.first().filter(|(end, _)| *end <= now) else { return };
            let (waiter, cause) = (self.waiting_writes.remove(&mut queue, place), queue.causes[place.1]);
            drop(queue);
            self.count_rejection(cause, "no room before the deadline", now);
            self.fail_write(&waiter, grpc::REQUEST_TOO_MANY_REQUESTS);
        }
    }

    /// Returns the bytes that have left the queue.
    fn propose_waiting_writes(&self) -> usize {
        let mut queue = lock(&self.waiting_writes.queue);
        let (before, mut is_stopped) = (queue.bytes, [false; Class::COUNT]);
        while before - queue.bytes < SLICE_BYTES
            && let Some((place, write)) = queue.oldest(is_stopped)
        {
            if let Err(cause) = self.end_wait_if_possible(write) {
                is_stopped[place.1] = true;
                queue.causes[place.1] = cause;
            } else {
                self.waiting_writes.remove(&mut queue, place);
            }
        }
        before - queue.bytes
    }

    fn end_wait_if_possible(&self, Write { waiter, class, proposal, .. }: &Write) -> Result<(), Overload> {
        if self.unavailable().is_some() {
            self.fail_write(waiter, NOT_PROPOSED);
            return Ok(());
        }
        self.write_bounds.admit(*class, self.status.apply_backlog(), self.memory())?;
        match self.proposer.try_propose(&proposal[..], *waiter, class.space_effect(), false) {
            Err(rejected) if rejected.why == RejectReason::TooMany => return Err(Overload::Log),
            Err(rejected) => self.fail_write(waiter, rejection(rejected.why)),
            Ok(()) => {}
        }
        Ok(())
    }

    fn fail_write(&self, waiter: &Waiter, status: Status) {
        self.metrics().traced.take(waiter.call());
        self.completions().complete(waiter.call(), Err(status));
    }
}
