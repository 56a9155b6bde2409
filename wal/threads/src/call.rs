//! A job whose result an asynchronous task awaits.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use crate::pool::Pool;

/// The result of a job, or `None` if the job panicked or its pool was closed. If this is dropped before the job starts, the
/// job does not run.
#[must_use]
pub struct Call<T>(Arc<Mutex<Slot<T>>>);

struct Slot<T> {
    result: Option<Option<T>>,
    waker: Option<Waker>,
}

/// Completes the call when it is dropped.
struct Completion<T> {
    slot: Weak<Mutex<Slot<T>>>,
    result: Option<T>,
}

impl Pool {
    /// As [`Pool::run`], for a job with a result.
    pub fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Call<T> {
        let slot = Arc::new(Mutex::new(Slot { result: None, waker: None }));
        let completion = Completion { slot: Arc::downgrade(&slot), result: None };
        self.run(move || completion.run(job));
        Call(slot)
    }
}

impl<T> Completion<T> {
    fn run(mut self, job: impl FnOnce() -> T) {
        self.result = (self.slot.strong_count() > 0).then(job);
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        let Some(slot) = self.slot.upgrade() else { return };
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        slot.result = Some(self.result.take());
        let waker = slot.waker.take();
        drop(slot);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<T> Future for Call<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slot.waker = Some(context.waker().clone());
        slot.result.take().map_or(Poll::Pending, Poll::Ready)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::Kind;

    fn poll<T>(call: &mut Call<T>) -> Poll<Option<T>> {
        Pin::new(call).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_call_ends_with_its_job_and_a_dropped_one_does_not_run() {
        let (pool, (release, held), (ran, runs)) = (Pool::new(Kind::Job, 1), channel(), channel());
        let mut first = pool.call(move || held.recv().unwrap());
        drop(pool.call(move || ran.send(())));
        let mut panicking = pool.call(|| panic!("expected"));
        let mut last = pool.call(|| 2);
        assert_eq!(poll(&mut first), Poll::Pending);
        release.send(1).unwrap();
        pool.join();
        let results = [&mut first, &mut panicking, &mut last, &mut pool.call(|| 3)].map(poll);
        assert_eq!(results, [Some(1), None, Some(2), None].map(Poll::Ready));
        assert!(runs.recv().is_err());
    }
}
