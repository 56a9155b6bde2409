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
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::threads;
use base::threads::Kind;
use engine::{READ_AHEAD_BYTES, ReadAhead, Reader, View};
use rustix::time::{ClockId, clock_gettime};

use super::scrub::{ScrubError, Scrubber};
use crate::kv::CompactionHashes;

enum Job {
    Hash { before: View, reader: Reader, revision: i64, hashes: Arc<CompactionHashes> },
    Read { ahead: ReadAhead, reader: Reader },
    Scrub(Box<Scrubber>),
}

struct Submitted {
    job: Job,
    /// Whether the job gives its core to requests.
    yields: bool,
}

type Done = Result<Completion, engine::Error>;
type OnDone = Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>;

/// The jobs and the results of one [`Worker`].
struct Queue {
    jobs: Sender<Submitted>,
    done: Receiver<Done>,
    /// `None` if the owner runs the worker.
    thread: Option<JoinHandle<()>>,
}

/// The handle to the threads. They only read, and exit some time after this is dropped.
#[derive(Default)]
pub(super) struct Background {
    /// The first has a low priority, and the last has the normal one. Without threads there is only one.
    queues: Vec<Queue>,
    /// A request waits for the jobs, or writes soon will.
    pub(super) is_urgent: bool,
    /// Writes wait for the sweep, and that may wait for a hash. So the jobs do not yield to requests.
    pub(super) blocks_writes: bool,
    /// A drop waits until the threads have ended, which may take as long as a hash.
    pub(super) joins_on_drop: bool,
    is_hashing: bool,
    /// The hash to compute next.
    next_hash: Option<Job>,
    /// Since when compacted records have been waiting for their removal.
    pending_since: Option<Instant>,
    skips_hashes: bool,
    /// A thread calls it after each job.
    pub(super) on_done: OnDone,
}

/// A finished job.
pub(super) enum Completion {
    Hashed,
    Read(ReadAhead),
    /// Scrubbing found corruption and stopped.
    Corrupt(ScrubError, Box<Scrubber>),
}

/// After this time without a complete removal, further compactions get no hash.
const MAX_REMOVAL_DELAY: Duration = Duration::from_secs(30);

static URGENT_CPU_NANOS: AtomicU64 = AtomicU64::new(0);

/// The CPU time that this process has spent on the read-ahead and the hashes that requests wait for.
pub fn urgent_cpu_time() -> Duration {
    Duration::from_nanos(URGENT_CPU_NANOS.load(Ordering::Relaxed))
}

fn thread_cpu_nanos() -> u64 {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default().as_nanos() as u64
}

/// Once set, no thread lowers its priority. Other tests in the same process would starve it.
#[cfg(feature = "testing")]
pub static HAS_FIXED_PRIORITIES: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// Call it before a background thread starts.
pub fn enable_low_priorities() {
    base::threads::lower_priorities_if(|| {
        #[cfg(feature = "testing")]
        if HAS_FIXED_PRIORITIES.load(Ordering::Relaxed) {
            return false;
        }
        // Other systems would lower the whole process.
        cfg!(all(target_os = "linux", not(feature = "portable")))
            && base::files::OptionalCall::SetPriority.is_safe()
    });
}

impl Queue {
    fn without_thread() -> (Queue, Worker) {
        let (jobs, work) = channel();
        let (report, done) = channel();
        let queue = Queue { jobs, done, thread: None };
        let worker = Worker { work, report, scrubber: None, fallback_write: None };
        (queue, worker)
    }

    fn with_thread(kind: Kind, on_done: &OnDone) -> io::Result<Queue> {
        let (queue, worker) = Queue::without_thread();
        let on_done = Arc::clone(on_done);
        let thread = threads::spawn(kind, move || run_thread(kind, worker, &on_done))?;
        Ok(Queue { thread: Some(thread), ..queue })
    }
}

/// Runs the worker until its queue is dropped.
fn run_thread(kind: Kind, mut worker: Worker, on_done: &OnDone) {
    let mut counted_nanos = thread_cpu_nanos();
    loop {
        let timeout = worker.time_to_next_scrub().unwrap_or(Duration::MAX);
        let worked = worker.run_one(timeout);
        if worked == Worked::Ended {
            return;
        }

        // The thread with the normal priority runs only urgent jobs.
        if kind != Kind::Background {
            let nanos = thread_cpu_nanos();
            URGENT_CPU_NANOS.fetch_add(nanos - counted_nanos, Ordering::Relaxed);
            counted_nanos = nanos;
        }
        if worked == Worked::Progress
            && let Some(wake) = on_done.get()
        {
            wake();
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if self.joins_on_drop {
            // Dropping the queues ends the threads, so all are dropped before the first wait.
            let threads: Vec<_> = self.queues.drain(..).filter_map(|queue| queue.thread).collect();
            for thread in threads {
                let _ = thread.join();
            }
        }
    }
}

impl Background {
    pub(super) fn with_threads() -> io::Result<Background> {
        enable_low_priorities();
        let mut background = Background::default();
        for kind in [Kind::Background, Kind::Job] {
            background.queues.push(Queue::with_thread(kind, &background.on_done)?);
        }
        Ok(background)
    }

    pub(super) fn without_thread() -> (Background, Worker) {
        let mut background = Background::default();
        let (queue, worker) = Queue::without_thread();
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
        if self.is_hashing {
            self.next_hash = Some(job);
        } else {
            self.is_hashing = true;
            self.submit(job);
        }
    }

    /// Call it in each step. If each hash took until the next compaction, no record would ever be removed, and the hashes
    /// would take ever longer. So hashes are skipped while the removal is late.
    pub(super) fn observe_removal(&mut self, is_pending: bool, clock: impl FnOnce() -> Instant) {
        if !is_pending {
            self.pending_since = None;
            self.skips_hashes = false;
            return;
        }
        let now = clock();
        let since = *self.pending_since.get_or_insert(now);
        self.skips_hashes = now - since >= MAX_REMOVAL_DELAY;
        if self.skips_hashes {
            self.next_hash = None;
        }
    }

    /// A hash that has not begun is skipped if the store needs the pages of its view.
    pub(super) fn drop_expired_hash(&mut self) {
        self.next_hash.take_if(|job| matches!(job, Job::Hash { before, .. } if before.is_expired()));
    }

    /// Reads ahead the pages that the next slices need, one range at a time.
    pub(super) fn read_ahead(&mut self, ahead: ReadAhead, reader: Reader) {
        self.submit(Job::Read { ahead, reader });
    }

    /// Starts scrubbing, which continues until it finds corruption.
    pub(super) fn scrub(&mut self, scrubber: Box<Scrubber>) {
        self.submit(Job::Scrub(scrubber));
    }

    fn submit(&mut self, job: Job) {
        let is_urgent = self.is_urgent && !matches!(job, Job::Scrub(_));
        let index = if is_urgent { self.queues.len() - 1 } else { 0 };
        let yields = !(is_urgent && self.blocks_writes);
        let sent = self.queues[index].jobs.send(Submitted { job, yields });
        assert!(sent.is_ok(), "the background thread panicked");
    }

    pub(super) fn is_hashing(&self) -> bool {
        self.is_hashing
    }

    /// The next finished job. A hash is followed by the one that is queued.
    pub(super) fn collect(&mut self) -> Result<Option<Completion>, engine::Error> {
        let completion = self.next_done().transpose()?;
        if matches!(completion, Some(Completion::Hashed)) {
            match self.next_hash.take() {
                Some(job) => self.submit(job),
                None => self.is_hashing = false,
            }
        }
        Ok(completion)
    }

    fn next_done(&self) -> Option<Done> {
        for queue in &self.queues {
            match queue.done.try_recv() {
                Ok(done) => return Some(done),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => panic!("the background thread panicked"),
            }
        }
        None
    }
}

/// Runs the jobs, and scrubs while there is none.
pub struct Worker {
    work: Receiver<Submitted>,
    report: Sender<Done>,
    scrubber: Option<Box<Scrubber>>,
    /// See [`engine::BackgroundWriter::fallback`].
    pub(super) fallback_write: Option<Box<dyn Fn() + Send>>,
}

/// The result of [`Worker::run_one`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Worked {
    /// It has taken a job, or has a result for the maintainer.
    Progress,
    /// There was no job. It may have scrubbed a slice.
    NoJob,
    /// The maintainer is dropped.
    Ended,
}

impl Worker {
    pub fn time_to_next_scrub(&self) -> Option<Duration> {
        self.scrubber.as_deref().map(Scrubber::wait)
    }

    /// Runs a job that arrives within `timeout`, or else a slice of scrubbing that is due.
    pub fn run_one(&mut self, timeout: Duration) -> Worked {
        if let Some(write) = &self.fallback_write {
            write();
        }
        let received = self.work.recv_timeout(timeout);
        // Scrubbing always yields.
        threads::set_paced(!matches!(received, Ok(Submitted { yields: false, .. })));
        match received {
            Ok(submitted) => self.run_job(submitted.job),
            Err(RecvTimeoutError::Timeout) => self.scrub_if_due(timeout),
            Err(RecvTimeoutError::Disconnected) => Worked::Ended,
        }
    }

    fn run_job(&mut self, job: Job) -> Worked {
        let done = match job {
            Job::Hash { before, reader, revision, hashes } => {
                hashes.compute(before, &reader, revision).map(|()| Completion::Hashed)
            }
            Job::Read { ahead, reader } => ahead.read(&reader.view(), READ_AHEAD_BYTES).map(Completion::Read),
            Job::Scrub(scrubber) => {
                self.scrubber = Some(scrubber);
                return Worked::Progress;
            }
        };
        self.report(done)
    }

    /// `waited` is the time for which the worker has just waited for a job.
    fn scrub_if_due(&mut self, waited: Duration) -> Worked {
        let due = self.scrubber.take_if(|scrubber| scrubber.wait() <= waited);
        let Some(mut scrubber) = due else { return Worked::NoJob };
        match scrubber.slice() {
            Ok(()) => {
                self.scrubber = Some(scrubber);
                Worked::NoJob
            }
            // The maintainer gets the scrubber, so scrubbing stops until the corruption is handled.
            Err(corruption) => self.report(Ok(Completion::Corrupt(corruption, scrubber))),
        }
    }

    fn report(&self, done: Done) -> Worked {
        match self.report.send(done) {
            Ok(()) => Worked::Progress,
            Err(_) => Worked::Ended,
        }
    }
}

#[cfg(test)]
mod tests;
