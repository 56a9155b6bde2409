//! A background thread that loads the indexes and then the newest values into the page cache after a start.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Instant;

use base::threads;
use engine::{Reader, WarmUp};
use tracing::info;

use crate::tasks::StopOnDrop;

/// It fills at most this fraction of the member's memory.
const MEMORY_DIVISOR: u64 = 3;
/// After each step it pauses for this many times the step's duration, so it slows down when the disk is busy.
const INDEX_PAUSE: u32 = 1;
const VALUE_PAUSE: u32 = 3;

/// Stops the thread when dropped.
pub(super) type WarmUpThread = StopOnDrop<Sender<()>, Option<()>>;

impl WarmUpThread {
    /// A member works without the thread, so a failure to start it is ignored.
    pub(super) fn start(reader: Reader) -> WarmUpThread {
        let (stop, stopped) = channel();
        // A thread with a result does not take the reserved one of its kind.
        let thread = threads::spawn(threads::Kind::Background, move || warm_up(&reader, &stopped));
        StopOnDrop(thread.ok().map(|thread| (stop, thread)))
    }
}

/// `None` if it was stopped.
fn warm_up(reader: &Reader, stopped: &Receiver<()>) -> Option<()> {
    let load = |mut pages: WarmUp, pause: u32| {
        let bytes = pages.bytes();
        loop {
            let started = Instant::now();
            if !reader.view().warm_up(&mut pages) {
                return Some(bytes);
            }
            if stopped.recv_timeout(started.elapsed() * pause) != Err(RecvTimeoutError::Timeout) {
                return None;
            }
        }
    };
    let (started, max_bytes) = (Instant::now(), state::memory::bytes() / MEMORY_DIVISOR);
    let pages = reader.view().index_pages(max_bytes);
    let index_bytes = load(pages, INDEX_PAUSE)?;
    let pages = reader.view().value_pages(max_bytes - index_bytes);
    let value_bytes = load(pages, VALUE_PAUSE)?;
    if reader.view().device_reads().0 > 0 {
        info!(index_bytes, value_bytes, took = ?started.elapsed(), "loaded the database into the page cache");
    } else {
        info!("the warm-up had nothing to load into the page cache");
    }
    Some(())
}
