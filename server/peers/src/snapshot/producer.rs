//! Writes a snapshot on the shared threads for long jobs, and holds none of them while the connection is full.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use base::threads;
use tokio::sync::mpsc;

use super::MAX_BUFFERED_CHUNKS;
use crate::body::Chunk;
use crate::error::Error;

/// The capacity of the channel to the connection. A step cannot pause, so it must find room for the largest value. No
/// step starts while [`MAX_BUFFERED_CHUNKS`] wait.
pub(super) const CHANNEL_CHUNKS: usize = 1 << 16;

/// Steps start again when only this many chunks wait, so that each job runs several of them.
const RESUME_CHUNKS: usize = MAX_BUFFERED_CHUNKS * 3 / 4;

/// Runs `steps` to its end. Each poll of it must run one step, which writes to `chunks` and waits for nothing.
pub(super) async fn produce<T: Send + 'static>(
    steps: impl Future<Output = T> + Send + 'static,
    chunks: &mpsc::Sender<Chunk>,
) -> Result<T, Error> {
    let mut steps = Box::pin(steps);
    loop {
        let output = chunks.clone();
        let job = move || (run_steps(steps.as_mut(), &output), steps);
        match threads::jobs().call(job).await.ok_or(Error::Stopped)? {
            (Poll::Ready(result), _) => return Ok(result),
            (Poll::Pending, rest) => steps = rest,
        }
        // This only waits for room. It fails when the transfer has ended.
        if chunks.reserve_many(CHANNEL_CHUNKS - RESUME_CHUNKS).await.is_err() {
            // The steps may have the last view of a replaced database, and freeing that takes long.
            threads::jobs().call(move || drop(steps)).await;
            return Err(Error::Stopped);
        }
    }
}

/// Returns when enough chunks wait, or another job needs the thread.
fn run_steps<F: Future>(mut steps: Pin<&mut F>, chunks: &mpsc::Sender<Chunk>) -> Poll<F::Output> {
    loop {
        let result = steps.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let is_full = CHANNEL_CHUNKS - chunks.capacity() >= MAX_BUFFERED_CHUNKS;
        if result.is_ready() || is_full || threads::jobs().has_waiting_jobs() {
            return result;
        }
    }
}
