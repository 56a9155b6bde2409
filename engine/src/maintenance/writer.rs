//! The background thread that writes checkpoints and extents.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use super::pacer::{CHECKPOINT_RATE, Pacer};
use super::{JobReceiver, OnDemandThread, ThreadWork};
use crate::error::Error;
use crate::mvcc::{BackgroundWrite, BackgroundWriteDone};

/// A thread that was started on demand ends after this time without a write.
const MAX_IDLE: Duration = Duration::from_secs(3);

/// A progress event from the background writer's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterEvent {
    /// The thread starts to wait for the device: for a chunk of at most 256 KiB, or for a sync.
    Waits(Instant),
    /// The wait has ended after this time.
    Waited(Duration),
    /// A checkpoint has ended after this time, including its pauses.
    Checkpoint(Duration),
}

/// Runs one background write at a time. On drop it finishes the current write without a rate limit, because the file
/// must not be reopened while it is being written.
pub struct BackgroundWriter {
    jobs: Option<Sender<BackgroundWrite>>,
    done: Receiver<Result<BackgroundWriteDone, Error>>,
    /// Bytes per second.
    rate: Arc<AtomicU64>,
    thread: OnDemandThread<Worker>,
    running: bool,
    on_done: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
}

/// What the thread owns.
struct Worker {
    work: JobReceiver<BackgroundWrite>,
    report: Sender<Result<BackgroundWriteDone, Error>>,
    rate: Arc<AtomicU64>,
    prepare: Box<dyn Fn() + Send>,
    /// The last thread that has called `prepare`.
    prepared: Option<ThreadId>,
    notify: Box<dyn Fn(WriterEvent) + Send>,
    on_done: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
}

impl ThreadWork for Worker {
    fn run(&mut self, max_idle: Duration) {
        while let Ok(writing) = self.work.recv_timeout(max_idle) {
            // `prepare` may lower the priority. On a busy machine, a drop would then wait long for an unused thread.
            let id = thread::current().id();
            if self.prepared.replace(id) != Some(id) {
                (self.prepare)();
            }
            self.run_one(writing);
        }
    }

    fn has_job(&mut self) -> bool {
        self.work.has_job()
    }
}

impl Worker {
    fn run_one(&self, mut writing: BackgroundWrite) {
        writing.allow_threads();
        let (begun, is_checkpoint) = (Instant::now(), matches!(writing, BackgroundWrite::Checkpoint(_)));
        let result = write(writing, &self.rate, &self.notify);
        if is_checkpoint {
            (self.notify)(WriterEvent::Checkpoint(begun.elapsed()));
        }
        if self.report.send(result).is_ok() {
            self.on_done.get().inspect(|wake| wake());
        }
    }
}

impl BackgroundWriter {
    /// Starts the thread, which writes at [`Maintainer::rate`](super::Maintainer::rate). The thread calls `prepare`
    /// before its first write, and `notify` for each event. It reads the system clock and sleeps.
    pub fn start(
        name: &str,
        rate: Arc<AtomicU64>,
        prepare: impl FnOnce() + Send + 'static,
        notify: impl Fn(WriterEvent) + Send + 'static,
    ) -> io::Result<BackgroundWriter> {
        let prepare = Mutex::new(Some(prepare));
        let prepare_once = move || {
            if let Some(prepare) = prepare.lock().unwrap_or_else(PoisonError::into_inner).take() {
                prepare();
            }
        };
        let mut writer = BackgroundWriter::new(name, Duration::MAX, rate, prepare_once, notify);
        writer.thread.start()?;
        Ok(writer)
    }

    /// Like [`BackgroundWriter::start`], but a write starts the thread, which ends when it is idle. Each new thread calls
    /// `prepare`. While no thread can be started, writes run on the thread that begins them.
    #[doc(hidden)]
    pub fn on_demand(
        name: &str,
        rate: Arc<AtomicU64>,
        prepare: impl Fn() + Send + 'static,
        notify: impl Fn(WriterEvent) + Send + 'static,
    ) -> BackgroundWriter {
        BackgroundWriter::new(name, MAX_IDLE, rate, prepare, notify)
    }

    fn new(
        name: &str,
        max_idle: Duration,
        rate: Arc<AtomicU64>,
        prepare: impl Fn() + Send + 'static,
        notify: impl Fn(WriterEvent) + Send + 'static,
    ) -> BackgroundWriter {
        let ((jobs, work), (report, done), on_done) = (channel(), channel(), Arc::default());
        let worker = Worker {
            work: JobReceiver::new(work),
            report,
            rate: Arc::clone(&rate),
            prepare: Box::new(prepare),
            prepared: None,
            notify: Box::new(notify),
            on_done: Arc::clone(&on_done),
        };
        let thread = OnDemandThread::new(name, max_idle, worker, || ());
        BackgroundWriter { jobs: Some(jobs), done, rate, thread, running: false, on_done }
    }

    /// Has the thread call `wake` whenever [`BackgroundWriter::finished`] has a new result. Only the first call counts.
    #[doc(hidden)]
    pub fn on_done(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.on_done.get_or_init(|| Box::new(wake));
    }

    /// Starts a write that a maintenance step has returned.
    pub fn begin(&mut self, writing: BackgroundWrite) {
        self.running = true;
        let jobs = self.jobs.as_ref().expect("the queue exists until drop");
        jobs.send(writing).expect("the writer panicked: nothing can be stored");
        if self.thread.start().is_err() {
            self.thread.if_stopped(|worker| {
                while let Ok(writing) = worker.work.recv_timeout(Duration::ZERO) {
                    worker.run_one(writing);
                }
            });
        }
    }

    /// The result of the write if it has finished, returned once.
    pub fn finished(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        match self.done.try_recv() {
            Ok(done) => {
                self.running = false;
                Some(done)
            }
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => panic!("the writer panicked: nothing can be stored"),
        }
    }

    /// Removes the rate limit and waits for the result of the write in progress, if there is one.
    pub fn wait(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        self.rate.store(u64::MAX, Ordering::Relaxed);
        std::mem::take(&mut self.running)
            .then(|| self.done.recv().expect("the writer panicked: nothing can be stored"))
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        self.rate.store(u64::MAX, Ordering::Relaxed);
        drop(self.jobs.take());
        self.thread.join();
    }
}

fn write(
    writing: BackgroundWrite,
    rate: &AtomicU64,
    notify: &dyn Fn(WriterEvent),
) -> Result<BackgroundWriteDone, Error> {
    let mut since = Instant::now();
    let (mut pace, factor) = (Pacer::new(CHECKPOINT_RATE, since), writing.rate(1));
    notify(WriterEvent::Waits(since));
    let written = writing.run(&mut |bytes| {
        let now = Instant::now();
        notify(WriterEvent::Waited(now - since));
        pace.set_rate(rate.load(Ordering::Relaxed).saturating_mul(factor));
        let pause = pace.pause(bytes, now);
        if !pause.is_zero() {
            thread::sleep(pause);
        }
        since = Instant::now();
        notify(WriterEvent::Waits(since));
    });
    notify(WriterEvent::Waited(since.elapsed()));
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_thread_is_not_prepared() {
        let (prepared, calls) = channel();
        let prepare = move || prepared.send(()).unwrap();
        drop(BackgroundWriter::start("writer", Arc::default(), prepare, |_| ()).unwrap());
        assert_eq!(calls.try_recv(), Err(TryRecvError::Disconnected));
    }
}
