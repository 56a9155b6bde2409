//! A job whose result an asynchronous task awaits.

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use crate::threads::lock;
use crate::threads::pool::Pool;

/// The result of a job, or `None` if the job panicked or its pool was closed. If this is dropped before the job starts, the
/// job does not run.
#[must_use]
pub struct Call<T>(Arc<Mutex<ResultCell<T>>>);

struct ResultCell<T> {
    /// Set when the job has ended or was dropped.
    result: Option<Option<T>>,
    waker: Option<Waker>,
}

/// Completes the call when it is dropped, so also if the job panics or never runs.
struct Completion<T> {
    cell: Weak<Mutex<ResultCell<T>>>,
    result: Option<T>,
}

impl Pool {
    /// As [`Pool::run`], for a job with a result.
    pub fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Call<T> {
        let cell = Arc::new(Mutex::new(ResultCell { result: None, waker: None }));
        let completion = Completion { cell: Arc::downgrade(&cell), result: None };
        self.run(move || completion.run(job));
        Call(cell)
    }
}

impl<T> Completion<T> {
    fn run(mut self, job: impl FnOnce() -> T) {
        let is_awaited = self.cell.strong_count() > 0;
        if is_awaited {
            self.result = Some(job());
        }
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        let Some(cell) = self.cell.upgrade() else { return };
        let mut cell = lock(&cell);
        cell.result = Some(self.result.take());
        let waker = cell.waker.take();
        drop(cell);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Future for Call<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut cell = lock(&self.0);
        cell.waker = Some(context.waker().clone());
        cell.result.take().map_or(Poll::Pending, Poll::Ready)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::threads::Kind;

    fn poll<T>(call: &mut Call<T>) -> Poll<Option<T>> {
        Pin::new(call).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_call_ends_with_its_job_and_a_dropped_one_does_not_run() {
        let pool = Pool::new(Kind::Job, 1);
        let (release, held) = channel();
        let (ran, runs) = channel();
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
