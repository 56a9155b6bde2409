//! Reads that wait for their turn under `--read-bytes`. The limiter decides (`limiter/src/read.rs`).
//!
//! A waiting call is a task and a copy of its request. It holds no view, thread or response. In its turn it is admitted
//! again, so it meets the permissions and the data of that time.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};
use std::time::Instant;

use base::threads::lock;
use features::limiter::{LimitedRead, Turn};
use net::front::grpc::{CallId, Code, Frame, Outcome, Status, Timeout};

use crate::Member;

/// Stands in for a response that was discarded. [`Member::postpone`] keeps it from the client.
const MUST_WAIT: Status = Status::fixed(Code::ResourceExhausted, "graven: the read must wait for its turn");

/// `None` if no limit covered the call when it arrived.
pub(crate) type ReadLimits = Option<Arc<LimitedCall>>;

/// Admits a call again, on its event loop.
type Retry = Box<dyn Fn(&Arc<Member>, Arc<LimitedCall>) + Send + Sync>;

/// A unary call that returns keys under a limit.
pub(crate) struct LimitedCall {
    id: CallId,
    read: Mutex<LimitedRead>,
    retry: Retry,
    waiting_calls: WaitingCalls,
    has_waited: AtomicBool,
}

/// The calls that wait or have waited, until they end.
#[derive(Clone, Default)]
pub(super) struct WaitingCalls(Arc<Mutex<HashMap<CallId, Wait>>>);

struct Wait {
    call: Weak<LimitedCall>,
    ended_at: Option<Instant>,
}

fn require_turn(turn: Turn) -> Result<(), Status> {
    match turn {
        Turn::Now => Ok(()),
        Turn::Wait(_) => Err(MUST_WAIT),
        Turn::Rejected(status) => Err(status),
    }
}

impl WaitingCalls {
    fn add(&self, id: CallId, wait: Wait) {
        lock(&self.0).insert(id, wait);
    }

    /// False if the call has ended.
    fn end_wait(&self, id: CallId, now: Instant) -> bool {
        let mut calls = lock(&self.0);
        let Some(wait) = calls.get_mut(&id) else { return false };
        wait.ended_at = Some(now);
        true
    }

    /// Whether the call waits, or its wait has ended at a time that `is_recent`.
    fn waits(&self, id: CallId, is_recent: impl FnOnce(Instant) -> bool) -> bool {
        lock(&self.0).get(&id).is_some_and(|wait| wait.ended_at.is_none_or(is_recent))
    }

    pub(super) fn remove(&self, id: CallId) {
        lock(&self.0).remove(&id);
    }

    /// The steps of a lock or an election share one id, so the entry may be that of a later step, which stays.
    fn remove_if_dropped(&self, id: CallId) {
        let mut calls = lock(&self.0);
        if calls.get(&id).is_some_and(|wait| wait.call.strong_count() == 0) {
            calls.remove(&id);
        }
    }
}

impl LimitedCall {
    pub(super) fn read(&self) -> MutexGuard<'_, LimitedRead> {
        lock(&self.read)
    }

    fn retry(self: Arc<Self>, member: &Arc<Member>) {
        (self.retry)(member, Arc::clone(&self));
    }
}

impl Drop for LimitedCall {
    fn drop(&mut self) {
        if *self.has_waited.get_mut() {
            self.waiting_calls.remove_if_dropped(self.id);
        }
    }
}

impl Member {
    pub(crate) fn limited_call(&self, id: CallId, read: LimitedRead, retry: Retry) -> Arc<LimitedCall> {
        Arc::new(LimitedCall {
            id,
            read: Mutex::new(read),
            retry,
            waiting_calls: self.reads.waiting_calls.clone(),
            has_waited: AtomicBool::new(false),
        })
    }

    /// `None` if the read may run now.
    pub(super) fn admit_read(self: &Arc<Self>, call: &Arc<LimitedCall>) -> Option<Outcome> {
        let turn = call.read().poll(self.now(), Waker::noop());
        match turn {
            Turn::Now => None,
            Turn::Wait(_) => Some(Outcome::Pending(self.wait_and_retry(call))),
            Turn::Rejected(status) => Some(status.into()),
        }
    }

    /// Counts a response at `revision`. Pass an error through [`Member::postpone`].
    #[inline]
    pub(super) fn admit_response(
        &self,
        limits: &ReadLimits,
        bytes: usize,
        revision: i64,
    ) -> Result<(), Status> {
        let Some(call) = limits else { return Ok(()) };
        let turn = call.read().admit_response(bytes, revision, self.now());
        require_turn(turn.map_err(|error| self.status_of(error))?)
    }

    /// Call it before a read does more work than a small one. Pass an error through [`Member::postpone`].
    pub(super) fn admit_large_read(&self, limits: &ReadLimits) -> Result<(), Status> {
        limits.as_ref().map_or(Ok(()), |call| require_turn(call.read().admit_large(self.now())))
    }

    /// Returns a timeout if the call now waits, and `response` is not its result. Call it on the call's event loop.
    #[inline]
    pub(super) fn postpone(
        self: &Arc<Self>,
        limits: &ReadLimits,
        response: &Result<Frame, Status>,
    ) -> Option<Timeout> {
        match (limits, response) {
            (Some(call), Err(status)) if *status == MUST_WAIT => Some(self.wait_and_retry(call)),
            _ => None,
        }
    }

    #[cold]
    fn wait_and_retry(self: &Arc<Self>, call: &Arc<LimitedCall>) -> Timeout {
        let timeout = self.request_timeout();
        let limit = timeout.limit + call.read().time_left(self.now());
        let id = call.id;
        let member = Arc::clone(self);
        let waiting = Arc::clone(call);
        let cancellation = self.cancellation(id);
        let task = async move {
            let turn = member.wait_for_turn(|now, waker| waiting.read().poll(now, waker)).await;
            member.resume_on_loop(cancellation, move |member| {
                if !member.reads.waiting_calls.end_wait(id, member.now()) {
                    return;
                }
                match turn {
                    Ok(()) => waiting.retry(member),
                    Err(status) => member.completions().complete(id, Err(status)),
                }
            });
        };

        call.has_waited.store(true, Ordering::Relaxed);
        self.reads.waiting_calls.add(id, Wait { call: Arc::downgrade(call), ended_at: None });
        self.tasks.spawn_for_call(id, task);
        Timeout { limit, ..timeout }
    }

    /// Calls [`LimitedRead::poll`] until it has decided.
    pub(crate) async fn wait_for_turn(
        &self,
        mut poll: impl FnMut(Instant, &Waker) -> Turn,
    ) -> Result<(), Status> {
        let mut timer = None;
        poll_fn(|context| {
            // The peers need the report of a call that is admitted long after it arrived.
            self.handles.activity.record();
            loop {
                match poll(self.now(), context.waker()) {
                    Turn::Now => return Poll::Ready(Ok(())),
                    Turn::Rejected(status) => return Poll::Ready(Err(status)),
                    Turn::Wait(time) => {
                        let sleep = timer.insert(self.environment.sleep(time));
                        std::task::ready!(sleep.as_mut().poll(context));
                    }
                }
            }
        })
        .await
    }

    /// Whether the call's timeout must start again: it waits, or has only just begun to run.
    pub(crate) fn is_waiting_for_turn(&self, id: CallId) -> bool {
        let is_recent = |at: Instant| self.elapsed(at) < self.limits.request_timeout / 2;
        self.reads.waiting_calls.waits(id, is_recent)
    }
}
