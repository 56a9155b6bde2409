//! A low-priority thread for long reads: compaction hashes, read-ahead for maintenance slices, and scrubbing.
//!
//! It is separate from the writer thread, so that a long hash never delays a checkpoint. A member that computes no
//! hashes may run the [`Worker`] on a thread that it has anyway.
//!
//! On busy cores a low priority may not keep up with the writes, and a thread cannot raise its priority again. So a
//! second thread, with the process's priority, takes the jobs that requests wait for. Both are required.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use engine::{READ_AHEAD_BYTES, ReadAhead, Reader, View};
use rustix::time::{ClockId, clock_gettime};
use threads::Kind;

use super::priority;
use super::scrub::{Corruption, Scrubber};
use crate::kv::CompactionHashes;

enum Job {
    Hash { before: View, reader: Reader, revision: i64, hashes: Arc<CompactionHashes> },
    Warm { ahead: ReadAhead, reader: Reader },
    Scrub(Box<Scrubber>),
}

enum Done {
    Hash(Result<(), engine::Error>),
    Other(Result<Completion, engine::Error>),
}

type OnDone = Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>;

/// The jobs and the results of one [`Worker`].
struct Queue {
    /// Each with whether it yields to requests.
    jobs: Sender<(Job, bool)>,
    done: Receiver<Done>,
    /// `None` if the owner runs the worker.
    thread: Option<JoinHandle<()>>,
}

/// The handle to the threads. They only read, and exit some time after this is dropped.
#[derive(Default)]
pub(super) struct Background {
    /// That of the low priority, and then that of the normal one.
    queues: Vec<Queue>,
    /// A request waits for the jobs, or writes soon will.
    pub(super) is_urgent: bool,
    /// Writes outrun the compaction, so its jobs do not yield to them.
    pub(super) is_overdue: bool,
    /// A drop waits until the threads have ended, which may take as long as a hash.
    pub(super) joins_on_drop: bool,
    hashing: bool,
    /// The hash to compute next.
    waiting: Option<Job>,
    /// Since when compacted records have been waiting for their removal.
    pending_since: Option<Instant>,
    skips_hashes: bool,
    /// A thread calls it after each job.
    pub(super) on_done: OnDone,
}

/// A finished job that the maintainer must handle.
pub(super) enum Completion {
    Warmed(ReadAhead),
    /// Scrubbing found corruption and stopped.
    Damaged(Corruption, Box<Scrubber>),
}

/// After this time without a complete removal, further compactions get no hash.
const MAX_REMOVAL_DELAY: Duration = Duration::from_secs(30);

/// The read-ahead of a compaction in a file that exceeds the memory. A write of the log may have to wait behind it.
const COLD_READ_AHEAD_BYTES: usize = 1 << 20;
/// A read that has stalled causes no longer pause than this.
const MAX_PAUSE: Duration = Duration::from_millis(100);

static URGENT_CPU_NANOS: AtomicU64 = AtomicU64::new(0);

/// The CPU time that this process has spent on the read-ahead and the hashes that requests wait for.
#[doc(hidden)]
pub fn urgent_cpu_time() -> Duration {
    Duration::from_nanos(URGENT_CPU_NANOS.load(Ordering::Relaxed))
}

fn thread_cpu_nanos() -> u64 {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default().as_nanos() as u64
}

impl Queue {
    fn without_thread() -> (Queue, Worker) {
        let ((jobs, work), (report, done)) = (channel(), channel());
        (
            Queue { jobs, done, thread: None },
            Worker { work, report, scrubber: None, seen_revision: 0, write: None },
        )
    }

    fn with_thread(kind: Kind, on_done: &OnDone) -> io::Result<Queue> {
        let ((queue, mut worker), on_done) = (Queue::without_thread(), Arc::clone(on_done));
        let thread = threads::spawn(kind, move || {
            let mut counted = thread_cpu_nanos();
            while let Some(has_result) = worker.run_one(worker.wait().unwrap_or(Duration::MAX)) {
                if kind != Kind::Background {
                    let before = std::mem::replace(&mut counted, thread_cpu_nanos());
                    URGENT_CPU_NANOS.fetch_add(counted - before, Ordering::Relaxed);
                }
                on_done.get().filter(|_| has_result).inspect(|wake| wake());
            }
        })?;
        Ok(Queue { thread: Some(thread), ..queue })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if self.joins_on_drop {
            // Dropping the queues ends the threads.
            let threads: Vec<_> = self.queues.drain(..).filter_map(|queue| queue.thread).collect();
            threads.into_iter().for_each(|thread| _ = thread.join());
        }
    }
}

impl Background {
    pub(super) fn with_threads() -> io::Result<Background> {
        priority::enable();
        let mut background = Background::default();
        for kind in [Kind::Background, Kind::Job] {
            background.queues.push(Queue::with_thread(kind, &background.on_done)?);
        }
        Ok(background)
    }

    pub(super) fn without_thread() -> (Background, Worker) {
        let (mut background, (queue, worker)) = (Background::default(), Queue::without_thread());
        background.queues.push(queue);
        (background, worker)
    }

    /// Computes the hash at a compaction. No record may be removed until it is done. At most one hash is queued: if
    /// compactions outpace hashing, the ones in between get no hash and their views are released.
    pub(super) fn hash(
        &mut self,
        before: View,
        reader: Reader,
        revision: i64,
        hashes: Arc<CompactionHashes>,
    ) {
        if self.skips_hashes {
            return;
        }
        let job = Job::Hash { before, reader, revision, hashes };
        if std::mem::replace(&mut self.hashing, true) {
            self.waiting = Some(job);
        } else {
            self.submit(job);
        }
    }

    /// Call it in each step. If each hash took until the next compaction, no record would ever be removed, and the hashes
    /// would take ever longer. So hashes are skipped while the removal is late.
    pub(super) fn observe_removal(&mut self, is_pending: bool, clock: impl FnOnce() -> Instant) {
        let now = is_pending.then(clock);
        self.pending_since = now.and(self.pending_since.or(now));
        self.skips_hashes =
            now.zip(self.pending_since).is_some_and(|(now, since)| now - since >= MAX_REMOVAL_DELAY);
        if self.skips_hashes {
            self.waiting = None;
        }
    }

    /// Reads ahead the pages that the next slices need, one range at a time.
    pub(super) fn warm(&mut self, ahead: ReadAhead, reader: Reader) {
        self.submit(Job::Warm { ahead, reader });
    }

    /// Starts scrubbing, which continues until it finds corruption.
    pub(super) fn scrub(&mut self, scrubber: Box<Scrubber>) {
        self.submit(Job::Scrub(scrubber));
    }

    fn submit(&mut self, job: Job) {
        let is_urgent = self.is_urgent && !matches!(job, Job::Scrub(_));
        let index = if is_urgent { self.queues.len() - 1 } else { 0 };
        self.queues[index]
            .jobs
            .send((job, !(is_urgent && self.is_overdue)))
            .unwrap_or_else(|_| panic!("the background thread panicked"));
    }

    pub(super) fn is_hashing(&self) -> bool {
        self.hashing
    }

    /// Collects finished jobs, up to the first that the caller must handle.
    pub(super) fn collect(&mut self) -> Result<Option<Completion>, engine::Error> {
        loop {
            let mut results = self.queues.iter().map(|queue| queue.done.try_recv());
            let result = results.find(|result| !matches!(result, Err(TryRecvError::Empty)));
            match result.unwrap_or(Err(TryRecvError::Empty)) {
                Ok(Done::Hash(done)) => {
                    done?;
                    match self.waiting.take() {
                        Some(job) => self.submit(job),
                        None => self.hashing = false,
                    }
                }
                Ok(Done::Other(completion)) => return completion.map(Some),
                Err(TryRecvError::Empty) => return Ok(None),
                Err(TryRecvError::Disconnected) => panic!("the background thread panicked"),
            }
        }
    }
}

/// Runs the jobs, and scrubs while there is none.
pub(crate) struct Worker {
    work: Receiver<(Job, bool)>,
    report: Sender<Done>,
    scrubber: Option<Box<Scrubber>>,
    /// The store's revision at the last read-ahead of a compaction.
    seen_revision: i64,
    /// See [`engine::BackgroundWriter::fallback`].
    pub(super) write: Option<Box<dyn Fn() + Send>>,
}

impl Worker {
    /// The time until the next slice of scrubbing.
    pub(crate) fn wait(&self) -> Option<Duration> {
        self.scrubber.as_deref().map(Scrubber::wait)
    }

    /// Runs a job that arrives within `timeout`, or else a slice that is due. Returns whether it has taken a job or has a
    /// result for the maintainer, and `None` once that is dropped.
    pub(crate) fn run_one(&mut self, timeout: Duration) -> Option<bool> {
        self.write.iter().for_each(|write| write());
        let received = self.work.recv_timeout(timeout);
        threads::set_paced(!matches!(received, Ok((_, false))));
        let done = match received.map(|(job, _)| job) {
            Ok(Job::Hash { before, reader, revision, hashes }) => {
                Done::Hash(hashes.compute(before, &reader, revision))
            }
            Ok(Job::Warm { ahead, reader }) => {
                let ((max_bytes, pauses), began) = (self.pace(&ahead, &reader.view()), Instant::now());
                let read = ahead.read(&reader.view(), max_bytes);
                if pauses {
                    thread::sleep(began.elapsed().min(MAX_PAUSE));
                }
                Done::Other(read.map(Completion::Warmed))
            }
            Ok(Job::Scrub(given)) => {
                self.scrubber = Some(given);
                return Some(true);
            }
            Err(RecvTimeoutError::Disconnected) => return None,
            Err(RecvTimeoutError::Timeout) => {
                let due = self.scrubber.take_if(|scrubber| scrubber.wait() <= timeout);
                let Some(mut running) = due else { return Some(false) };
                match running.slice() {
                    Ok(()) => {
                        self.scrubber = Some(running);
                        return Some(false);
                    }
                    // Stop scrubbing until the corruption is handled.
                    Err(corruption) => Done::Other(Ok(Completion::Damaged(corruption, running))),
                }
            }
        };
        self.report.send(done).ok().map(|()| true)
    }

    /// The size of a read-ahead, and whether a pause of its duration follows. While writes arrive, the compaction of a
    /// large file leaves them half of the disk's time.
    fn pace(&mut self, ahead: &ReadAhead, view: &View) -> (usize, bool) {
        if !ahead.is_for_compaction() || !view.contents().exceeds_memory() {
            return (READ_AHEAD_BYTES, false);
        }
        (
            COLD_READ_AHEAD_BYTES,
            std::mem::replace(&mut self.seen_revision, view.revision()) != view.revision(),
        )
    }
}

#[cfg(test)]
mod tests;
