//! The background thread that writes checkpoints and extents.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::pacer::{CHECKPOINT_RATE, Pacer};
use crate::error::Error;
use crate::mvcc::{BackgroundWrite, BackgroundWriteDone};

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
    name: String,
    jobs: Option<Sender<BackgroundWrite>>,
    done: Receiver<Result<BackgroundWriteDone, Error>>,
    /// Bytes per second.
    rate: Arc<AtomicU64>,
    /// `None` once the thread has it.
    worker: Option<Worker>,
    thread: Option<JoinHandle<()>>,
    running: bool,
    on_done: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
}

/// What the thread owns.
struct Worker {
    work: Receiver<BackgroundWrite>,
    report: Sender<Result<BackgroundWriteDone, Error>>,
    rate: Arc<AtomicU64>,
    prepare: Option<Box<dyn FnOnce() + Send>>,
    notify: Box<dyn Fn(WriterEvent) + Send>,
    on_done: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
}

impl Worker {
    fn run(mut self) {
        while let Ok(writing) = self.work.recv() {
            // `prepare` may lower the priority. On a busy machine, a drop would then wait long for an unused thread.
            if let Some(prepare) = self.prepare.take() {
                prepare();
            }
            self.run_one(writing);
        }
    }

    fn run_one(&self, writing: BackgroundWrite) {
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
        let mut writer = BackgroundWriter::on_demand(name, rate, prepare, notify);
        writer.start_thread()?;
        Ok(writer)
    }

    /// Like [`BackgroundWriter::start`], but the first write starts the thread. While that fails, writes run on the
    /// thread that begins them.
    #[doc(hidden)]
    pub fn on_demand(
        name: &str,
        rate: Arc<AtomicU64>,
        prepare: impl FnOnce() + Send + 'static,
        notify: impl Fn(WriterEvent) + Send + 'static,
    ) -> BackgroundWriter {
        let ((jobs, work), (report, done), on_done) = (channel(), channel(), Arc::default());
        let worker = Worker {
            work,
            report,
            rate: Arc::clone(&rate),
            prepare: Some(Box::new(prepare)),
            notify: Box::new(notify),
            on_done: Arc::clone(&on_done),
        };
        let (name, jobs, worker) = (name.to_owned(), Some(jobs), Some(worker));
        BackgroundWriter { name, jobs, done, rate, worker, thread: None, running: false, on_done }
    }

    /// Starts the thread, unless it exists.
    #[doc(hidden)]
    pub fn start_thread(&mut self) -> io::Result<()> {
        if self.worker.is_none() {
            return Ok(());
        }
        // A failed spawn drops its closure, so the worker is sent afterward.
        let (sender, receiver) = channel::<Worker>();
        let run = move || receiver.into_iter().for_each(Worker::run);
        self.thread = Some(thread::Builder::new().name(self.name.clone()).spawn(run)?);
        self.worker.take().into_iter().try_for_each(|worker| sender.send(worker)).expect("the thread waits");
        Ok(())
    }

    /// Has the thread call `wake` whenever [`BackgroundWriter::finished`] has a new result. Only the first call counts.
    #[doc(hidden)]
    pub fn on_done(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.on_done.get_or_init(|| Box::new(wake));
    }

    /// Starts a write that a maintenance step has returned.
    pub fn begin(&mut self, writing: BackgroundWrite) {
        self.running = true;
        if let (Err(_), Some(worker)) = (self.start_thread(), &self.worker) {
            return worker.run_one(writing);
        }
        let jobs = self.jobs.as_ref().expect("the queue exists until drop");
        jobs.send(writing).expect("the writer thread runs until its queue is dropped");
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
        if let Some(thread) = self.thread.take() {
            // The thread has already reported its own panic.
            let _ = thread.join();
        }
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
