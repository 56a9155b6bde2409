//! Writes that wait at a bound (`mod.rs` lists them). A task proposes them, oldest first, as soon as they have room.
//!
//! A new write waits behind those of its class. A write leaves only under the queue's lock: it is proposed, rejected or
//! canceled. So one that is rejected or canceled here is never applied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base::threads::lock;
use features::diagnosis::Overload;
use net::front::grpc::{self, CallId, Status};
use replication::RejectReason;
use tokio::sync::Notify;

use super::{CALL_BYTES, Class, max_wait, memory_overload};
use crate::Member;
use crate::apply::{Waiter, rejection};
use crate::member::NOT_PROPOSED;

/// The task polls while writes wait, so that the stages that make room need not know of it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After this much, the task unlocks the queue and lets other tasks run.
const SLICE_BYTES: usize = 512 << 10;

#[derive(Default)]
pub(super) struct WaitingWrites {
    /// By class. Only the holder of the lock changes them.
    has_any: [AtomicBool; Class::COUNT],
    queue: Mutex<Queue>,
    added: Notify,
}

/// Where a write waits. Earlier arrivals sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The number of the write's arrival.
    arrival: u64,
    class: usize,
}

#[derive(Default)]
struct Queue {
    /// The writes of each class, by their arrival.
    classes: [BTreeMap<u64, Write>; Class::COUNT],
    /// The bound that each class has met last.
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

/// What has become of a write that has met a bound.
enum Added {
    Waits(Overload),
    /// The waiting writes have used up their memory.
    NoMemory(Overload),
}

impl Write {
    fn bytes(&self) -> usize {
        self.proposal.len() + CALL_BYTES
    }
}

impl Queue {
    fn oldest(&self, is_skipped: [bool; Class::COUNT]) -> Option<(Place, &Write)> {
        let first_of = |class: usize| {
            let (&arrival, write) = self.classes[class].first_key_value()?;
            Some((Place { arrival, class }, write))
        };
        let classes = (0..Class::COUNT).filter(|class| !is_skipped[*class]);
        classes.filter_map(first_of).min_by_key(|(place, _)| *place)
    }
}

impl WaitingWrites {
    #[inline]
    pub(super) fn has_any(&self, class: Class) -> bool {
        self.has_any[class as usize].load(Ordering::Acquire)
    }

    /// Without a `cause`, the write has that of the writes before it. A write that waits alone may exceed `max_bytes`.
    fn add(&self, write: Write, cause: Option<Overload>, max_bytes: usize) -> Added {
        let class = write.class as usize;
        let mut queue = lock(&self.queue);
        let cause = cause.unwrap_or(queue.causes[class]);
        let bytes = queue.bytes + write.bytes();
        if queue.bytes > 0 && bytes > max_bytes {
            return Added::NoMemory(cause);
        }

        let place = Place { arrival: queue.arrivals, class };
        queue.arrivals += 1;
        queue.bytes = bytes;
        queue.causes[class] = cause;
        queue.by_call.insert(write.waiter.call(), place);
        queue.by_end.insert((write.ends_at, place));
        queue.classes[class].insert(place.arrival, write);
        self.has_any[class].store(true, Ordering::Release);
        drop(queue);

        self.added.notify_one();
        Added::Waits(cause)
    }

    /// Returns whether the call's write was waiting.
    pub(super) fn cancel(&self, call: CallId) -> bool {
        let mut queue = lock(&self.queue);
        let Some(&place) = queue.by_call.get(&call) else { return false };
        self.remove(&mut queue, place);
        true
    }

    /// When the wait of the call's write ends at the latest.
    fn end_of(&self, call: CallId) -> Option<Instant> {
        let queue = lock(&self.queue);
        let place = queue.by_call.get(&call)?;
        Some(queue.classes[place.class][&place.arrival].ends_at)
    }

    pub(super) fn oldest_arrival(&self) -> Option<Instant> {
        let queue = lock(&self.queue);
        let (_, write) = queue.oldest([false; Class::COUNT])?;
        Some(write.waiter.since)
    }

    async fn wait_for_any(&self) {
        while self.oldest_arrival().is_none() {
            self.added.notified().await;
        }
    }

    /// Removes one write whose time is over. Also returns the bound that has stopped it.
    fn take_late(&self, now: Instant) -> Option<(Waiter, Overload)> {
        let mut queue = lock(&self.queue);
        let &(ends_at, place) = queue.by_end.first()?;
        if ends_at > now {
            return None;
        }
        let waiter = self.remove(&mut queue, place);
        Some((waiter, queue.causes[place.class]))
    }

    /// Offers the writes to `end_wait`, oldest first, and removes those that it takes. An error stops the write's class.
    /// Returns the bytes that have left the queue.
    fn release_slice(&self, end_wait: impl Fn(&Write) -> Result<(), Overload>) -> usize {
        let mut queue = lock(&self.queue);
        let bytes_before = queue.bytes;
        let mut is_stopped = [false; Class::COUNT];
        while bytes_before - queue.bytes < SLICE_BYTES
            && let Some((place, write)) = queue.oldest(is_stopped)
        {
            if let Err(cause) = end_wait(write) {
                is_stopped[place.class] = true;
                queue.causes[place.class] = cause;
            } else {
                self.remove(&mut queue, place);
            }
        }
        bytes_before - queue.bytes
    }

    fn remove(&self, queue: &mut Queue, place: Place) -> Waiter {
        let write = queue.classes[place.class].remove(&place.arrival).expect("each place has a write");
        queue.by_call.remove(&write.waiter.call());
        queue.by_end.remove(&(write.ends_at, place));
        queue.bytes -= write.bytes();
        if queue.classes[place.class].is_empty() {
            self.has_any[place.class].store(false, Ordering::Release);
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
        let now = self.now();
        let wait = max_wait(now, deadline, self.limits.request_timeout);

        let write = Write { waiter, class, proposal, ends_at: now + wait };
        let max_bytes = class.max_waiting_bytes(self.writes.proposer.max_pending_bytes());
        match self.writes.waiting.add(write, cause, max_bytes) {
            Added::Waits(cause) => {
                self.metrics().writes_delayed_total.with_label_values(&[cause.label()]).inc();
                Ok(wait)
            }
            Added::NoMemory(cause) => {
                self.count_rejection(cause, "too many writes wait", now);
                Err(self.not_proposed(&waiter, grpc::REQUEST_TOO_MANY_REQUESTS))
            }
        }
    }

    /// Whether the call's timeout must start again. The task may end a wait a little late.
    pub(crate) fn is_waiting_for_room(&self, call: CallId) -> bool {
        self.writes.waiting.end_of(call).is_some_and(|at| self.elapsed(at) < self.limits.request_timeout / 2)
    }

    /// Never returns.
    pub(crate) async fn admit_waiting_writes(&self) {
        let writes = &self.writes;
        loop {
            writes.waiting.wait_for_any().await;
            self.handles.activity.record();

            self.reject_late_writes();
            let bytes = writes.waiting.release_slice(|write| self.end_wait_if_possible(write));
            writes.proposer.run_inline_or_wake(false);
            if bytes >= SLICE_BYTES {
                tokio::task::yield_now().await;
                continue;
            }

            // Without new entries, maintenance would report its progress only once a tick.
            if memory_overload(&self.handles.memory).is_some() {
                writes.proposer.request_maintenance();
            }
            self.sleep(POLL_INTERVAL).await;
        }
    }

    fn count_rejection(&self, cause: Overload, reason: &str, now: Instant) {
        self.metrics().write_rejected(cause, reason, now);
        if matches!(cause, Overload::Log) {
            self.writes.proposer.count_failure();
        }
    }

    fn reject_late_writes(&self) {
        let now = self.now();
        while let Some((waiter, cause)) = self.writes.waiting.take_late(now) {
            self.count_rejection(cause, "no room before the deadline", now);
            self.fail_write(&waiter, grpc::REQUEST_TOO_MANY_REQUESTS);
        }
    }

    /// Proposes the write or fails it. Returns an error if it must go on waiting.
    fn end_wait_if_possible(&self, write: &Write) -> Result<(), Overload> {
        let Write { waiter, class, proposal, .. } = write;
        if self.unavailable().is_some() {
            self.fail_write(waiter, NOT_PROPOSED);
            return Ok(());
        }
        self.writes.bounds.admit(*class, self.status.apply_backlog(), &self.handles.memory)?;
        match self.writes.proposer.try_propose(&proposal[..], *waiter, class.space_effect(), false) {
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
