//! The load of a control plane: group commit of its requests, and files that are written as each program does.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::threads::lock;
use bench::measure::{PauseMonitor, Progress, Stop};
use bench::runner::Runner;

use super::files::{Files, MAX_BATCH_BYTES, Writer};
use super::summary::Span;
use super::write_slots::WriteSlots;

/// etcd's `--backend-batch-interval`, in seconds. It counts from the end of the previous commit.
pub(super) const COMMIT_INTERVAL: f64 = 0.1;
/// A backlog gets this many seconds after the last arrival. The rest then counts with the time that it has waited.
const DRAIN_TIME: f64 = 0.3;

/// Times are seconds since `started`.
pub(super) struct Clock<'a> {
    pub(super) started: Instant,
    pub(super) pauses: PauseMonitor,
    pub(super) stop: &'a Stop,
}

impl Clock<'_> {
    pub(super) fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    /// False after Ctrl-C too.
    pub(super) fn is_before(&self, time: f64) -> bool {
        self.now() < time && self.stop.check().is_ok()
    }

    pub(super) fn sleep_until(&self, time: f64) {
        // The caller notices Ctrl-C by `is_before`.
        let _ = self.stop.sleep(Duration::from_secs_f64((time - self.now()).max(0.0)));
    }

    /// Shows the progress of `work`, which takes about `seconds`.
    pub(super) fn with_progress<T: Send>(
        &self,
        stage: &str,
        seconds: f64,
        work: impl FnOnce() -> bench::measure::Result<T> + Send,
    ) -> bench::measure::Result<T> {
        let (from, mut progress) = (self.now(), Progress::new(1));
        let runner = Runner::endless(self.stop);
        // A blocked terminal must not delay the work, where it would look like a slow disk.
        let show = || {
            progress.stage(stage);
            while runner.sleep(Duration::from_millis(50)) {
                progress.update_text((self.now() - from) / seconds, String::new);
            }
        };
        runner.beside(work, show)?.1
    }

    /// The span that ends now. A pause of the machine that explains most of it does not count against the disk.
    pub(super) fn since(&self, from: f64, bytes: usize) -> Span {
        let to = self.now();
        let paused = self.pauses.paused_since(self.started + Duration::from_secs_f64(from)).as_secs_f64();
        Span { from, to, paused: if paused > (to - from) / 2.0 { paused } else { 0.0 }, bytes }
    }

    /// Each writer writes `bytes` at a time until `end`, and all together at most `count` times.
    pub(super) fn closed_loop(
        &self,
        writers: Vec<Writer<'_>>,
        bytes: usize,
        count: usize,
        end: f64,
    ) -> io::Result<Vec<Span>> {
        let time = Duration::try_from_secs_f64((end - self.now()).max(0.0)).unwrap_or(Duration::MAX);
        let (runner, spans) = (Runner::bounded(self.stop, count as u64, time), Mutex::new(Vec::new()));
        runner.in_threads(writers, |mut write| {
            runner.repeat(|_| {
                let from = self.now();
                write(bytes).map(|()| lock(&spans).push(self.since(from, bytes)))
            })
        })?;
        Ok(spans.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// A writer with a slot takes all due `requests` (due time, bytes). Returns their spans, and those of the syncs.
    pub(super) fn open_loop(
        &self,
        writers: Vec<Writer<'_>>,
        slots: &WriteSlots,
        requests: &[(f64, usize)],
    ) -> io::Result<(Vec<Span>, Vec<Span>)> {
        let end = requests.last().map_or(0.0, |(due, _)| due + DRAIN_TIME);
        let (pending, spans) = (Mutex::new(requests), Mutex::new((Vec::new(), Vec::new())));
        let next_batch = || {
            let mut pending = lock(&pending);
            self.sleep_until(pending.first()?.0);
            let slot = slots.acquire();
            let (now, mut total) = (self.now(), 0);
            let count = pending.iter().take_while(|(due, bytes)| {
                total += bytes;
                *due <= now && total <= MAX_BATCH_BYTES
            });
            let count = count.count().max(1);
            if !self.is_before(end) {
                return None;
            }
            Some((pending.split_off(..count)?, slot))
        };
        let record = |batch: &[(f64, usize)]| {
            lock(&spans).0.extend(batch.iter().map(|&(due, bytes)| self.since(due, bytes)))
        };
        Runner::endless(self.stop).in_threads(writers, |mut write| {
            while let Some((batch, slot)) = next_batch() {
                let (from, bytes) = (self.now(), batch.iter().map(|(_, bytes)| bytes).sum());
                write(bytes)?;
                let sync = self.since(from, bytes);
                slot.finish(sync.duration());
                lock(&spans).1.push(sync);
                record(batch);
            }
            Ok(0)
        })?;
        record(*lock(&pending));
        Ok(spans.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs `load` on etcd's log while its backend commits. Also returns the commits. The mutex is held during each.
    pub(super) fn with_backend<T>(
        &self,
        files: &Files,
        load: impl FnOnce(Writer<'_>, &Mutex<()>) -> io::Result<T>,
    ) -> io::Result<(T, Vec<Span>)> {
        let (uncommitted, committing) = (AtomicUsize::new(0), Mutex::new(()));
        let (runner, mut append, mut commits) = (Runner::endless(self.stop), files.etcd_log(), Vec::new());
        let backend = || -> io::Result<()> {
            while runner.sleep(Duration::from_secs_f64(COMMIT_INTERVAL)) {
                if let bytes @ 1.. = uncommitted.swap(0, Relaxed) {
                    let (_held, from) = (lock(&committing), self.now());
                    files.etcd_commit(commits.len(), bytes)?;
                    commits.push(self.since(from, bytes));
                }
            }
            Ok(())
        };
        let writer = |bytes| append(bytes).map(|()| _ = uncommitted.fetch_add(bytes, Relaxed));
        let (result, committed) =
            runner.beside(backend, || load(Box::new(writer), &committing)).map_err(io::Error::other)?;
        Ok((result?, committed.map(|()| commits)?))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn requests_wait_for_a_slot_although_writers_are_free() {
        let clock = Clock { started: Instant::now(), pauses: PauseMonitor::start(), stop: &Stop::default() };
        let writer = |_| -> Writer<'_> {
            Box::new(|_| {
                std::thread::sleep(Duration::from_millis(2));
                Ok(())
            })
        };
        let slots = WriteSlots::new(wal::WriteDepth::Fixed(1));
        let requests = [(0.0, MAX_BATCH_BYTES); 8];
        let (writes, mut syncs) = clock.open_loop((0..4).map(writer).collect(), &slots, &requests).unwrap();
        syncs.sort_by(|one, other| one.from.total_cmp(&other.from));
        assert_eq!(writes.len(), requests.len());
        assert!(syncs.windows(2).all(|pair| pair[0].to <= pair[1].from), "{syncs:?}");
    }

    #[test]
    fn requests_that_were_never_written_count_from_their_due_time() {
        let started = Instant::now() - Duration::from_secs(10);
        let clock = Clock { started, pauses: PauseMonitor::start(), stop: &Stop::default() };
        let slots = WriteSlots::new(wal::WriteDepth::Fixed(1));
        let (writes, syncs) =
            clock.open_loop(vec![Box::new(|_| Ok(()))], &slots, &[(1.0, 9), (2.0, 9)]).unwrap();
        assert_eq!((writes.len(), syncs.len()), (2, 0));
        assert!(writes[0].from == 1.0 && writes[0].to >= 10.0);
    }
}
