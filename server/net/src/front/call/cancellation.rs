//! Tells the work of a call, on any thread, that the call has ended without its result.
//!
//! ```text
//!   reset stream, closed connection, deadline or timeout
//!     --> Services::abandoned, or the drop of a Stream
//!     --> Cancellations::cancel
//!     --> each Cancellation of that call, which its tasks, jobs and continuations hold
//! ```
//!
//! A call that needs no such work takes no [`Cancellation`], and has no cost here.
//!
//! A call is known only while a `Cancellation` of it exists. So take the first one in the call's handler, where the
//! call cannot end, and hold it until the next step has taken its own. Then no step can miss the end of the call.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use base::threads::lock;
use tokio::sync::Notify;

use super::service::CallId;

/// Up to this many loops share no lock.
const SHARDS: usize = 16;
/// An empty shard keeps the capacity for this many calls.
const KEPT_CALLS: usize = 64;

/// The calls whose work continues outside of their handlers. Clones share them.
#[derive(Clone, Default)]
pub struct Cancellations(Arc<[Arc<Shard>; SHARDS]>);

#[derive(Default)]
struct Shard(Mutex<HashMap<CallId, Weak<State>>>);

/// Whether one call was canceled. The default belongs to no call, and is never canceled.
#[derive(Clone, Default)]
pub struct Cancellation(Arc<State>);

#[derive(Default)]
struct State {
    call: CallId,
    is_canceled: AtomicBool,
    canceled: Notify,
    shard: Weak<Shard>,
}

impl Cancellations {
    /// The cancellation of `call`, shared with all that already hold it.
    pub fn of(&self, call: CallId) -> Cancellation {
        if call == CallId::none() {
            return Cancellation::default();
        }
        let shard = self.shard(call);
        let mut calls = lock(&shard.0);
        let known = calls.entry(call).or_default();
        if let Some(state) = known.upgrade() {
            return Cancellation(state);
        }
        let state = Arc::new(State {
            call,
            is_canceled: AtomicBool::new(false),
            canceled: Notify::new(),
            shard: Arc::downgrade(shard),
        });
        *known = Arc::downgrade(&state);
        Cancellation(state)
    }

    /// Cancels the work of `call`, if it has any.
    pub fn cancel(&self, call: CallId) {
        let state = lock(&self.shard(call).0).get(&call).and_then(Weak::upgrade);
        if let Some(state) = state {
            state.is_canceled.store(true, Ordering::SeqCst);
            state.canceled.notify_waiters();
        }
    }

    fn shard(&self, call: CallId) -> &Arc<Shard> {
        &self.0[call.loop_id().index() % SHARDS]
    }
}

impl Cancellation {
    /// The call.
    pub fn call(&self) -> CallId {
        self.0.call
    }

    /// Once true, it stays true.
    pub fn is_canceled(&self) -> bool {
        self.0.is_canceled.load(Ordering::SeqCst)
    }

    /// Resolves when the call is canceled.
    pub async fn canceled(&self) {
        // It is created before the check, so that it gets a notification that follows the check.
        let notified = self.0.canceled.notified();
        if !self.is_canceled() {
            notified.await;
        }
    }

    /// Runs `work`. If the call is canceled first, drops it without another poll and returns `None`.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.canceled() => None,
            result = work => Some(result),
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        let Some(shard) = self.shard.upgrade() else { return };
        let mut calls = lock(&shard.0);
        // A later step of the call may already have replaced the entry.
        if calls.get(&self.call).is_some_and(|known| known.strong_count() == 0) {
            calls.remove(&self.call);
        }
        if calls.is_empty() {
            calls.shrink_to(KEPT_CALLS);
        }
    }
}

/// Nothing removes the entry of a call that has ended or is not logged, so the oldest entries make room.
const MAX_ENTRIES: usize = 4096;

/// The revisions of writes that were executed, but whose callers get an error because the response is too large. A
/// `Status` has no place for a revision, so the call's log takes it from here.
#[derive(Default)]
pub(crate) struct ExecutedWrites(Mutex<VecDeque<(CallId, i64)>>);

impl ExecutedWrites {
    pub(crate) fn insert(&self, id: CallId, revision: i64) {
        let mut entries = lock(&self.0);
        if entries.len() == MAX_ENTRIES {
            entries.pop_front();
        }
        entries.push_back((id, revision));
    }

    pub(crate) fn take(&self, id: CallId) -> Option<i64> {
        let mut entries = lock(&self.0);
        let at = entries.iter().rposition(|(own, _)| *own == id)?;
        entries.remove(at).map(|(_, revision)| revision)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::front::call::LoopId;

    fn call(generation: u32) -> CallId {
        CallId { loop_id: LoopId(0), connection: 0, stream_index: 0, generation }
    }

    #[test]
    fn a_later_step_learns_of_the_cancellation_and_no_entry_remains() {
        let all = Cancellations::default();
        let [first, other, none] = [call(1), call(2), CallId::none()].map(|call| all.of(call));
        all.cancel(call(1));
        all.cancel(CallId::none());
        let later = all.of(call(1));
        drop(first);
        assert_eq!([&later, &other, &none].map(Cancellation::is_canceled), [true, false, false]);
        drop((later, other));
        assert!(all.0.iter().all(|shard| lock(&shard.0).is_empty()));
    }

    #[tokio::test]
    async fn work_ends_with_its_call() {
        let all = Cancellations::default();
        let cancellation = all.of(call(1));
        assert_eq!(cancellation.run(ready(1)).await, Some(1));
        let cancel = async { all.cancel(call(1)) };
        assert_eq!(tokio::join!(cancellation.run(pending::<()>()), cancel), (None, ()));
        assert_eq!(cancellation.run(ready(1)).await, None);
    }
}
