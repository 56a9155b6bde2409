//! A thread that exists only while it has work.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

static BEFORE_END: OnceLock<fn()> = OnceLock::new();

/// The work of an [`OnDemandThread`]. It owns the receiving end of a queue.
#[doc(hidden)]
pub trait ThreadWork: Send + 'static {
    /// Runs jobs until none has arrived for `max_idle`, or until the queue is closed.
    fn run(&mut self, max_idle: Duration);

    /// Whether a job is waiting. It must not block.
    fn has_job(&mut self) -> bool;
}

/// The receiving end of a queue, for a [`ThreadWork`].
#[doc(hidden)]
pub struct JobReceiver<J> {
    queue: Receiver<J>,
    /// A job that [`JobReceiver::has_job`] has taken from the queue.
    next: Option<J>,
}

impl<J> JobReceiver<J> {
    /// Wraps the queue.
    pub fn new(queue: Receiver<J>) -> JobReceiver<J> {
        JobReceiver { queue, next: None }
    }

    /// See [`Receiver::recv_timeout`].
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<J, RecvTimeoutError> {
        self.next.take().map_or_else(|| self.queue.recv_timeout(timeout), Ok)
    }

    /// See [`ThreadWork::has_job`].
    pub fn has_job(&mut self) -> bool {
        self.next = self.next.take().or_else(|| self.queue.try_recv().ok());
        self.next.is_some()
    }
}

/// Starts a thread for queued jobs, which ends when it has been idle for a while.
///
/// The owner queues a job and then calls [`OnDemandThread::start`]. The thread looks at the queue for the last time
/// under the lock that this call takes, so no job is left without a thread.
#[doc(hidden)]
pub struct OnDemandThread<W> {
    name: String,
    max_idle: Duration,
    state: Arc<Mutex<State<W>>>,
    on_end: Arc<dyn Fn() + Send + Sync>,
    thread: Option<JoinHandle<()>>,
}

struct State<W> {
    /// `None` while the thread has it.
    work: Option<W>,
    is_running: bool,
}

impl OnDemandThread<()> {
    /// Every such thread of the process calls `hook` just before it ends. Only the first hook is kept.
    pub fn before_each_ends(hook: fn()) {
        BEFORE_END.get_or_init(|| hook);
    }
}

fn lock<W>(state: &Mutex<State<W>>) -> MutexGuard<'_, State<W>> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<W: ThreadWork> OnDemandThread<W> {
    /// Starts nothing yet. Each thread calls `on_end` after it has given the work back.
    pub fn new(name: &str, max_idle: Duration, work: W, on_end: impl Fn() + Send + Sync + 'static) -> Self {
        let state = Arc::new(Mutex::new(State { work: Some(work), is_running: false }));
        OnDemandThread { name: name.to_owned(), max_idle, state, on_end: Arc::new(on_end), thread: None }
    }

    /// Starts the thread, unless it is running.
    pub fn start(&mut self) -> io::Result<()> {
        let mut state = lock(&self.state);
        if state.is_running {
            return Ok(());
        }
        let (shared, on_end, max_idle) = (Arc::clone(&self.state), Arc::clone(&self.on_end), self.max_idle);
        let previous = self.thread.take();
        self.thread = Some(thread::Builder::new().name(self.name.clone()).spawn(move || {
            // So a join of this thread covers all earlier ones.
            previous.map(JoinHandle::join);
            run(&shared, max_idle);
            on_end();
            BEFORE_END.get().into_iter().for_each(|hook| hook());
        })?);
        state.is_running = true;
        Ok(())
    }

    /// Calls `action` on this thread, unless the other one is running.
    pub fn if_stopped<T>(&self, action: impl FnOnce(&mut W) -> T) -> Option<T> {
        let mut state = lock(&self.state);
        if state.is_running { None } else { state.work.as_mut().map(action) }
    }

    /// Waits until the thread has ended. Close the queue first.
    pub fn join(&mut self) {
        // The thread has already reported its own panic.
        self.thread.take().map(JoinHandle::join);
    }
}

fn run<W: ThreadWork>(state: &Mutex<State<W>>, max_idle: Duration) {
    let mut work = lock(state).work.take().expect("no other thread has the work");
    loop {
        work.run(max_idle);
        let mut state = lock(state);
        if !work.has_job() {
            *state = State { work: Some(work), is_running: false };
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    /// Reports each job. It becomes idle only when the test says so.
    struct Echo {
        jobs: JobReceiver<u32>,
        done: Sender<u32>,
        may_end: Receiver<()>,
    }

    impl ThreadWork for Echo {
        fn run(&mut self, _: Duration) {
            self.done.send(self.jobs.recv_timeout(Duration::ZERO).unwrap()).unwrap();
            self.may_end.recv().unwrap();
        }

        fn has_job(&mut self) -> bool {
            self.jobs.has_job()
        }
    }

    #[test]
    fn a_thread_ends_when_it_is_idle_and_leaves_no_job_behind() {
        let ((submit, jobs), (done, results)) = (channel(), channel());
        let ((allow_end, may_end), (ended, ends)) = (channel(), channel());
        let echo = Echo { jobs: JobReceiver::new(jobs), done, may_end };
        let mut thread = OnDemandThread::new("echo", Duration::ZERO, echo, move || ended.send(()).unwrap());
        for first in [0, 2] {
            assert_eq!(thread.if_stopped(|_| ()), Some(()));
            // The second job arrives after the last wait of the thread.
            for job in [first, first + 1] {
                submit.send(job).unwrap();
                thread.start().unwrap();
                if job > first {
                    allow_end.send(()).unwrap();
                }
                assert_eq!((results.recv(), thread.if_stopped(|_| ())), (Ok(job), None));
            }
            allow_end.send(()).unwrap();
            ends.recv().unwrap();
        }
        thread.join();
        assert_eq!(ends.try_iter().count(), 0);
    }
}
