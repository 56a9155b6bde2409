//! Keeps an output that does not accept lines, such as an unread pipe or a hung disk, from blocking the member.
//!
//! Another thread writes each line, and the caller waits for that. So a line normally reaches the output before the
//! caller goes on, also if the process then exits. If the wait times out, later lines are queued without waiting, until
//! the output has accepted them all. Lines that do not fit are dropped, and a warning then gives their number.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

use base::mutants::fault;
use base::threads::{self, Kind, Pool, lock};

use super::line::Line;
use super::sinks::Sink;

const MAX_WAIT: Duration = Duration::from_millis(400);
const MAX_QUEUED_BYTES: usize = 1 << 20;
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Those of the process's log.
static QUEUES: Mutex<Vec<Arc<Queue>>> = Mutex::new(Vec::new());

/// Until the member has its required threads, one job writes all lines. A job for each line could start a second
/// thread, which under a limit would take the place of a required one.
static START_WRITER: Mutex<Option<mpsc::Sender<Arc<Queue>>>> = Mutex::new(None);

type Output = Box<dyn FnMut(&Line) -> io::Result<()> + Send>;

/// While this lives, the log's outputs have queues. Dropping it waits a few seconds for their lines.
#[must_use]
pub struct QueuedLog(());

/// Call it before the member starts.
pub fn queue_log_lines() -> QueuedLog {
    fault!(FreezeFault::LogsOnCallersThread, return QueuedLog(()));
    let (writer, queues) = mpsc::channel::<Arc<Queue>>();
    if threads::io().try_run(move || queues.iter().for_each(|queue| queue.write_lines())) {
        *lock(&START_WRITER) = Some(writer);
    }
    for queue in &*lock(&QUEUES) {
        queue.is_enabled.store(true, Ordering::Relaxed);
    }
    QueuedLog(())
}

/// Returns the thread of [`START_WRITER`] to its pool.
pub(crate) fn release_start_writer() {
    *lock(&START_WRITER) = None;
}

impl Drop for QueuedLog {
    fn drop(&mut self) {
        for queue in &*lock(&QUEUES) {
            queue.is_enabled.store(false, Ordering::Relaxed);
        }
        flush();
    }
}

/// Waits a few seconds for the queued lines. Call it before the process exits or re-executes itself.
pub(crate) fn flush() {
    let queues = lock(&QUEUES).clone();
    for queue in queues {
        queue.wait_until_written(STOP_TIMEOUT);
    }
}

/// Puts a queue before an output. It has no effect until [`queue_log_lines`].
pub(super) fn wrap(mut sink: Sink) -> Arc<Queue> {
    let queue = Queue::new(Box::new(move |line| sink.write(line)), threads::io());
    lock(&QUEUES).push(Arc::clone(&queue));
    queue
}

pub(super) struct Queue {
    output: Mutex<Output>,
    shared_pool: &'static Pool,
    /// Used if `shared_pool` has no free thread, because its jobs may all wait for a hung disk.
    own_pool: Pool,
    is_enabled: AtomicBool,
    state: Mutex<State>,
    is_written: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The dropped lines that no warning has counted yet.
    dropped: u64,
    /// A job writes the lines.
    is_writing: bool,
}

impl Queue {
    fn new(output: Output, shared_pool: &'static Pool) -> Arc<Queue> {
        Arc::new(Queue {
            output: Mutex::new(output),
            shared_pool,
            own_pool: Pool::new(Kind::Io, 1),
            is_enabled: AtomicBool::new(false),
            state: Mutex::default(),
            is_written: Condvar::new(),
        })
    }

    /// The log's lock admits one caller at a time. So a job that still runs is one that has timed out.
    pub(super) fn push(self: &Arc<Self>, line: &Line) -> io::Result<()> {
        let mut state = lock(&self.state);
        let is_behind = state.is_writing;
        if !is_behind && !self.is_enabled.load(Ordering::Relaxed) {
            drop(state);
            return lock(&self.output)(line);
        }
        if state.bytes >= MAX_QUEUED_BYTES {
            state.dropped += 1;
            return Ok(());
        }
        state.bytes += line.text.len();
        state.lines.push_back(line.clone());
        state.is_writing = true;
        drop(state);
        if !is_behind {
            self.start_writing();
            self.wait_until_written(MAX_WAIT);
            if lock(&self.state).is_writing {
                // The other outputs must not wait for this one.
                release_start_writer();
            }
        }
        Ok(())
    }

    /// If no thread can start, the caller writes.
    fn start_writing(self: &Arc<Self>) {
        if lock(&START_WRITER).as_ref().is_some_and(|writer| writer.send(Arc::clone(self)).is_ok()) {
            return;
        }
        let queue = Arc::clone(self);
        if !self.shared_pool.try_run(move || queue.write_lines()) {
            let queue = Arc::clone(self);
            self.own_pool.run(move || queue.write_lines());
        }
    }

    fn write_lines(&self) {
        let mut state = lock(&self.state);
        while let Some(line) = state.lines.pop_front() {
            state.bytes -= line.text.len();
            drop(state);
            // A failure to log cannot be reported.
            let _ = lock(&self.output)(&line);
            state = lock(&self.state);
        }
        state.lines.shrink_to(1);
        state.is_writing = false;
        let dropped = state.dropped;
        // Not on this thread, which may be the caller's and then holds the log's lock.
        let warn =
            move || tracing::warn!(dropped, "dropped log lines, because an output did not accept them");
        if dropped > 0 && self.shared_pool.try_run(warn) {
            state.dropped = 0;
        }
        drop(state);
        self.is_written.notify_all();
    }

    fn wait_until_written(&self, timeout: Duration) {
        drop(self.is_written.wait_timeout_while(lock(&self.state), timeout, |state| state.is_writing));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::sync::mpsc::sync_channel;

    use super::*;

    /// Four of them fill a queue.
    fn line(number: u8) -> Line {
        let text = char::from(number).to_string().repeat(MAX_QUEUED_BYTES / 4);
        Line { level: tracing::Level::INFO, caller: String::new(), text }
    }

    #[test]
    fn a_blocked_output_gets_the_lines_that_fit_in_their_order() {
        // Each write blocks until its line is received.
        let (sender, written) = sync_channel(0);
        let output: Output =
            Box::new(move |line| sender.send(line.text.as_bytes()[0]).map_err(io::Error::other));
        let queue = Queue::new(output, threads::io());
        queue.is_enabled.store(true, Ordering::Relaxed);
        queue.push(&line(0)).unwrap();
        harness::test_support::wait_until("the first line is being written", || {
            lock(&queue.state).bytes == 0
        });
        for number in 1..8 {
            queue.push(&line(number)).unwrap();
        }
        assert_eq!(lock(&queue.state).dropped, 3);
        assert_eq!(Vec::from_iter(written.iter().take(5)), [0, 1, 2, 3, 4]);
        queue.push(&line(8)).unwrap();
        assert_eq!(written.recv(), Ok(8));
    }

    #[test]
    fn a_line_is_written_while_all_shared_threads_are_blocked() {
        static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(Kind::Io, 1));
        let (_release, blocked) = sync_channel::<()>(0);
        assert!(POOL.try_run(move || _ = blocked.recv()));
        let (sender, written) = sync_channel(1);
        let output: Output =
            Box::new(move |line| sender.send(line.text.as_bytes()[0]).map_err(io::Error::other));
        let queue = Queue::new(output, &POOL);
        queue.is_enabled.store(true, Ordering::Relaxed);
        queue.push(&line(7)).unwrap();
        assert_eq!(written.recv_timeout(Duration::from_secs(60)), Ok(7));
    }
}
