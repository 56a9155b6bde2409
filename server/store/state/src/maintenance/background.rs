//! A low-priority thread for long reads: compaction hashes, read-ahead for maintenance slices, and scrubbing.
//!
//! It is separate from the writer thread, so that a long hash never delays a checkpoint. A member that computes no
//! hashes may run the [`Worker`] on a thread that it has anyway.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use engine::{READ_AHEAD_BYTES, ReadAhead, Reader, View};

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
    Warm(Result<ReadAhead, engine::Error>),
    Damaged(Corruption, Box<Scrubber>),
}

/// The handle to the thread. The thread only reads, and exits some time after this is dropped.
pub(super) struct Background {
    jobs: Sender<Job>,
    done: Receiver<Done>,
    hashing: bool,
    /// The hash to compute next.
    waiting: Option<Job>,
    /// Since when compacted records have been waiting for their removal.
    pending_since: Option<Instant>,
    skips_hashes: bool,
    thread: Option<JoinHandle<()>>,
    /// The thread calls it after each job.
    pub(super) on_done: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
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

/// Longer than any member runs.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

impl Background {
    pub(super) fn start() -> io::Result<Background> {
        let (background, mut worker) = Background::without_thread();
        let on_done = Arc::clone(&background.on_done);
        let thread = thread::Builder::new().name("graven-background".into()).spawn(move || {
            priority::lower(priority::BACKGROUND);
            while let Some(had_job) = worker.run_one(worker.wait().unwrap_or(FOREVER)) {
                if let Some(wake) = on_done.get().filter(|_| had_job) {
                    wake();
                }
            }
        })?;
        Ok(Background { thread: Some(thread), ..background })
    }

    pub(super) fn without_thread() -> (Background, Worker) {
        let (jobs, work) = channel();
        let (report, done) = channel();
        (Background::with(jobs, done), Worker { work, report, scrubber: None, seen_revision: 0 })
    }

    /// Waits until the thread has ended, which may take as long as a hash.
    pub(super) fn join(self) {
        let Background { jobs, done, thread, .. } = self;
        drop((jobs, done));
        // The thread only reads, so its panic changes nothing at a stop.
        thread.map(JoinHandle::join);
    }

    pub(super) fn take_thread(&mut self) -> Option<JoinHandle<()>> {
        self.thread.take()
    }

    fn with(jobs: Sender<Job>, done: Receiver<Done>) -> Background {
        Background {
            jobs,
            done,
            hashing: false,
            waiting: None,
            pending_since: None,
            skips_hashes: false,
            thread: None,
            on_done: Arc::default(),
        }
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
    pub(super) fn warm(&self, ahead: ReadAhead, reader: Reader) {
        self.submit(Job::Warm { ahead, reader });
    }

    /// Starts scrubbing, which continues until it finds corruption.
    pub(super) fn scrub(&self, scrubber: Box<Scrubber>) {
        self.submit(Job::Scrub(scrubber));
    }

    fn submit(&self, job: Job) {
        self.jobs.send(job).unwrap_or_else(|_| panic!("the background thread panicked"));
    }

    pub(super) fn is_hashing(&self) -> bool {
        self.hashing
    }

    /// Collects finished jobs, up to the first that the caller must handle.
    pub(super) fn collect(&mut self) -> Result<Option<Completion>, engine::Error> {
        loop {
            match self.done.try_recv() {
                Ok(Done::Hash(done)) => {
                    done?;
                    match self.waiting.take() {
                        Some(job) => self.submit(job),
                        None => self.hashing = false,
                    }
                }
                Ok(Done::Warm(ahead)) => return Ok(Some(Completion::Warmed(ahead?))),
                Ok(Done::Damaged(corruption, scrubber)) => {
                    return Ok(Some(Completion::Damaged(corruption, scrubber)));
                }
                Err(TryRecvError::Empty) => return Ok(None),
                Err(TryRecvError::Disconnected) => panic!("the background thread panicked"),
            }
        }
    }
}

/// Runs the jobs, and scrubs while there is none.
pub(crate) struct Worker {
    work: Receiver<Job>,
    report: Sender<Done>,
    scrubber: Option<Box<Scrubber>>,
    /// The store's revision at the last read-ahead of a compaction.
    seen_revision: i64,
}

impl Worker {
    /// The time until the next slice of scrubbing.
    pub(crate) fn wait(&self) -> Option<Duration> {
        self.scrubber.as_deref().map(Scrubber::wait)
    }

    /// Runs a job that arrives within `timeout`, or else a slice that is due. Returns whether it has taken a job or has a
    /// result for the maintainer, and `None` once that is dropped.
    pub(crate) fn run_one(&mut self, timeout: Duration) -> Option<bool> {
        let done = match self.work.recv_timeout(timeout) {
            Ok(Job::Hash { before, reader, revision, hashes }) => {
                Done::Hash(hashes.compute(before, &reader, revision))
            }
            Ok(Job::Warm { ahead, reader }) => {
                let ((max_bytes, pauses), began) = (self.pace(&ahead, &reader.view()), Instant::now());
                let read = ahead.read(&reader.view(), max_bytes);
                if pauses {
                    thread::sleep(began.elapsed().min(MAX_PAUSE));
                }
                Done::Warm(read)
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
                    Err(corruption) => Done::Damaged(corruption, running),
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
mod tests {
    use super::*;

    #[test]
    fn at_most_one_hash_is_queued() {
        let dir = tempfile::tempdir().unwrap();
        let file = engine::OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let (jobs, work) = channel();
        let (report, done) = channel();
        let mut background = Background::with(jobs, done);
        for revision in 1..=100 {
            let mut write = store.begin();
            write.put(b"key", b"value", 0).unwrap();
            write.finish().unwrap();
            store.publish();
            let reader = store.reader();
            background.hash(reader.view(), reader, revision, Arc::default());
        }
        assert!(store.held_views().count() <= 2);
        let submitted = || match work.try_recv() {
            Ok(Job::Hash { revision, .. }) => Some(revision),
            _ => None,
        };
        assert_eq!((submitted(), submitted()), (Some(1), None));
        for (expected, hashing) in [(Some(100), true), (None, false)] {
            report.send(Done::Hash(Ok(()))).unwrap();
            assert!(background.collect().unwrap().is_none());
            assert_eq!((submitted(), background.is_hashing()), (expected, hashing));
        }
    }

    #[test]
    fn only_the_compaction_of_a_large_file_beside_writes_pauses() {
        for (memory_bytes, beside_writes, alone) in [
            (1 << 30, (READ_AHEAD_BYTES, false), (READ_AHEAD_BYTES, false)),
            (4096, (COLD_READ_AHEAD_BYTES, true), (COLD_READ_AHEAD_BYTES, false)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let file = engine::OsFile::open(&dir.path().join("db")).unwrap().with_cache_checks(memory_bytes);
            let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
            let mut write = store.begin();
            write.put(b"key", b"value", 0).unwrap();
            write.finish().unwrap();
            store.require_read_ahead();
            store.compact(store.revision()).unwrap();
            store.publish();
            let (view, (_, mut worker)) = (store.reader().view(), Background::without_thread());
            let (compaction, repacking) =
                (store.compaction_read_ahead().unwrap(), store.repack_read_ahead(5).unwrap());
            assert_eq!(worker.pace(&repacking, &view), (READ_AHEAD_BYTES, false));
            assert_eq!(worker.pace(&compaction, &view), beside_writes);
            assert_eq!(worker.pace(&compaction, &view), alone);
        }
    }

    #[test]
    fn slow_hashes_do_not_delay_the_removal_forever() {
        let dir = tempfile::tempdir().unwrap();
        let file = engine::OsFile::open(&dir.path().join("db")).unwrap();
        let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let ((jobs, _work), (report, done)) = (channel(), channel());
        let (mut background, start) = (Background::with(jobs, done), Instant::now());
        let compact = |background: &mut Background, is_pending, elapsed: Duration| {
            background.observe_removal(is_pending, || start + elapsed);
            background.hash(store.reader().view(), store.reader(), 1, Arc::default());
        };
        for elapsed in [Duration::ZERO, MAX_REMOVAL_DELAY / 2, MAX_REMOVAL_DELAY] {
            compact(&mut background, true, elapsed);
        }
        report.send(Done::Hash(Ok(()))).unwrap();
        assert!(background.collect().unwrap().is_none() && !background.is_hashing());
        compact(&mut background, false, 2 * MAX_REMOVAL_DELAY);
        assert!(background.is_hashing());
    }
}
