//! The load of a control plane: group commit of its requests, and files that are written as each program does.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::threads::lock;
use bench::measure::{AlignedBuffer, BLOCK, PauseMonitor, Progress, Stop};
use bench::runner::Runner;
use rustix::fs::{FallocateFlags, fallocate};
use wal::{Access, DepthPolicy, Io, Method, OsIo, Overlap, Overwriting, WriteDepth};

use super::summary::Span;
use crate::writes::{check_full_write, scramble};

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

// Limits the writes in flight by the policy of Graven's log, which follows the disk's latencies.

pub(super) struct WriteSlots {
    state: Mutex<State>,
    freed: Condvar,
}

struct State {
    policy: DepthPolicy,
    in_flight: usize,
    /// The number of the write that began last.
    last_number: u64,
}

/// One write in flight. Dropping it frees the slot.
pub(super) struct Slot<'a> {
    slots: &'a WriteSlots,
    number: u64,
    began_alone: bool,
}

impl WriteSlots {
    pub(super) fn new(depth: WriteDepth) -> WriteSlots {
        let state = State { policy: DepthPolicy::new(depth), in_flight: 0, last_number: 0 };
        WriteSlots { state: Mutex::new(state), freed: Condvar::new() }
    }

    /// Waits until another write may begin.
    pub(super) fn acquire(&self) -> Slot<'_> {
        let mut state = lock(&self.state);
        if state.in_flight > 0 {
            state.policy.record_demand();
        }
        let is_full = |state: &mut State| state.in_flight >= state.policy.depth();
        let mut state = self.freed.wait_while(state, is_full).unwrap_or_else(PoisonError::into_inner);
        state.in_flight += 1;
        state.last_number += 1;
        Slot { slots: self, number: state.last_number, began_alone: state.in_flight == 1 }
    }

    pub(super) fn wants_padding(&self) -> bool {
        lock(&self.state).policy.wants_padding()
    }
}

impl Slot<'_> {
    /// Records a successful write.
    pub(super) fn finish(self, latency: Duration) {
        let mut state = lock(&self.slots.state);
        let overlap = match self.began_alone {
            true if state.last_number == self.number => Overlap::Exclusive,
            true => Overlap::Leading,
            false => Overlap::Following,
        };
        state.policy.record(latency, overlap);
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        lock(&self.slots.state).in_flight -= 1;
        self.slots.freed.notify_all();
    }
}

// Writes files as Graven and etcd do. The calls and sizes are those that strace shows under `graven-bench kubernetes`,
// for etcd 3.7.
//
// | | log | database |
// |---|---|---|
// | Graven | overwrites whole blocks with compressed records, several writes at a time if the disk allows it | direct writes of compressed values now and then, and a checkpoint a minute |
// | etcd | appends to allocated space that was never written, then `fdatasync` | every 100 ms: pages, `fdatasync`, the meta page, `fdatasync` |

/// It is named like a segment, because the simulated disk overlaps syncs only for such files.
const GRAVEN_LOG: &str = "log.wal";
/// Both programs limit a batch to about this size.
pub(super) const MAX_BATCH_BYTES: usize = 1 << 20;
pub(super) const SEGMENT_BYTES: usize = 64 << 20;
/// The factor by which Graven compresses a long batch.
pub(super) const COMPRESSION: usize = 4;
/// Stands in for Graven's recycled segments, which a slow disk would take the whole minute to fill.
const RECYCLED_BYTES: usize = 1 << 20;
/// The branch pages, the freelist and the bucket `meta`, which each commit of etcd writes to reused pages.
/// The commits take turns between two sets of pages, of which one is scattered.
const REUSED_PAGES: [[usize; 4]; 2] = [[3, 4, 5, 6], [8, 10, 12, 14]];

/// Makes a batch of that many bytes durable.
pub(super) type Writer<'a> = Box<dyn FnMut(usize) -> io::Result<()> + Send + 'a>;

pub(super) struct Files {
    dir: PathBuf,
    method: Method,
    noise: AlignedBuffer,
    graven_log_bytes: usize,
    etcd_log: File,
    etcd_database: File,
    /// The offset of the next write in each program's log, and in its database.
    log_ends: [AtomicUsize; 2],
    database_ends: [AtomicUsize; 2],
    /// In whole blocks.
    pub(super) written_bytes: AtomicUsize,
}

impl Files {
    /// etcd's files get at most `etcd_bytes` each.
    pub(super) fn create(dir: &Path, method: Method, etcd_bytes: u64) -> io::Result<Files> {
        let mut noise = AlignedBuffer::new(RECYCLED_BYTES);
        scramble(noise.as_mut_slice(), 1);
        let mut log = OsIo::new().open(&dir.join(GRAVEN_LOG), Access::Create, Method::DirectDsync)?;
        log.allocate(RECYCLED_BYTES as u64)?;
        // On a copy-on-write file system, Graven neither fills nor recycles its segments.
        let graven_log_bytes = match log.keep_space(0)? {
            Overwriting::Elsewhere => log.allocate(SEGMENT_BYTES as u64).map(|()| SEGMENT_BYTES)?,
            _ => {
                check_full_write(log.write(0, noise.as_slice())?, RECYCLED_BYTES).map(|()| RECYCLED_BYTES)?
            }
        };
        log.sync()?;
        File::create_new(dir.join("db"))?.set_len(etcd_bytes)?;
        let (etcd_log, etcd_database) =
            (File::create_new(dir.join("etcd-log"))?, File::create_new(dir.join("etcd-db"))?);
        fallocate(&etcd_log, FallocateFlags::empty(), 0, etcd_bytes)
            .or_else(|_| etcd_log.set_len(etcd_bytes))?;
        etcd_database.set_len(etcd_bytes)?;
        etcd_database.sync_all()?;
        let (log_ends, written_bytes) = Default::default();
        let (dir, database_ends) = (dir.to_owned(), [16 * BLOCK; 2].map(AtomicUsize::new));
        Ok(Files {
            dir,
            method,
            noise,
            graven_log_bytes,
            etcd_log,
            etcd_database,
            log_ends,
            database_ends,
            written_bytes,
        })
    }

    /// A writer for each of `depth` concurrent writes to Graven's log.
    pub(super) fn graven_log(&self, depth: usize) -> io::Result<Vec<Writer<'_>>> {
        (0..depth).map(|_| self.graven_writer(move || depth > 1)).collect()
    }

    /// The log pads its batches to whole blocks while they overlap.
    pub(super) fn graven_writer<'a>(
        &'a self,
        wants_padding: impl Fn() -> bool + Send + 'a,
    ) -> io::Result<Writer<'a>> {
        let mut file = OsIo::new().open(&self.dir.join(GRAVEN_LOG), Access::Write, self.method)?;
        Ok(Box::new(move |bytes: usize| {
            // Short batches are not compressed.
            let bytes = bytes.min(1024).max(bytes / COMPRESSION);
            let is_padded = wants_padding();
            let bytes = if is_padded { bytes.next_multiple_of(BLOCK) } else { bytes };
            let start = self.log_ends[0].fetch_add(bytes, Relaxed) % self.graven_log_bytes;
            let length = if is_padded { bytes } else { (start % BLOCK + bytes).next_multiple_of(BLOCK) };
            let offset = (start - start % BLOCK).min(self.graven_log_bytes - length);
            check_full_write(file.write_durable(offset as u64, self.data(offset, length))?, length)
        }))
    }

    /// Stores the values of `recent` bytes of requests. With `checkpoint`, also the tree for that many bytes.
    pub(super) fn graven_database(
        &self,
        recent: usize,
        checkpoint: Option<usize>,
        go_on: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let mut file = OsIo::new().open(&self.dir.join("db"), Access::Write, Method::Auto)?;
        for (bytes, chunk) in [(recent / 8, 32 << 10), (checkpoint.unwrap_or(0) / 8, 256 << 10)] {
            for done in (0..bytes).step_by(chunk).take_while(|_| go_on()) {
                let length = chunk.min(bytes - done).next_multiple_of(BLOCK);
                let offset = self.database_ends[0].fetch_add(length, Relaxed);
                check_full_write(file.write(offset as u64, self.data(offset, length))?, length)?;
            }
        }
        if checkpoint.is_some() {
            file.sync()?;
            check_full_write(file.write(0, self.data(0, BLOCK))?, BLOCK)?;
            file.sync()?;
        }
        Ok(())
    }

    pub(super) fn etcd_log(&self) -> Writer<'_> {
        Box::new(|bytes| {
            self.write(&self.etcd_log, self.log_ends[1].fetch_add(bytes, Relaxed), bytes)?;
            self.etcd_log.sync_data()
        })
    }

    /// The backend commit with this `number`, for that many bytes of requests.
    pub(super) fn etcd_commit(&self, number: usize, bytes: usize) -> io::Result<()> {
        let (file, leaves) = (&self.etcd_database, bytes + bytes / 5);
        for page in REUSED_PAGES[number % 2] {
            self.write(file, page * BLOCK, BLOCK)?;
        }
        self.write(file, self.database_ends[1].fetch_add(leaves, Relaxed), leaves)?;
        file.sync_data()?;
        self.write(file, number % 2 * BLOCK, BLOCK)?;
        file.sync_data()
    }

    fn write(&self, file: &File, start: usize, bytes: usize) -> io::Result<()> {
        (start..start + bytes).step_by(RECYCLED_BYTES).try_for_each(|offset| {
            file.write_all_at(self.data(offset, RECYCLED_BYTES.min(start + bytes - offset)), offset as u64)
        })
    }

    /// Incompressible bytes for a write, which is counted.
    fn data(&self, offset: usize, length: usize) -> &[u8] {
        let before = self.written_bytes.fetch_add((offset % BLOCK + length).next_multiple_of(BLOCK), Relaxed);
        &self.noise.as_slice()[(before % RECYCLED_BYTES).min(RECYCLED_BYTES - length)..][..length]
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

    const ALONE: Duration = Duration::from_millis(4);

    #[test]
    fn writes_overlap_only_while_that_does_not_slow_them() {
        for (overlapped, depth) in [(ALONE, 4), (2 * ALONE, 1)] {
            let slots = WriteSlots::new(WriteDepth::Adaptive);
            for _ in 0..7 {
                slots.acquire().finish(ALONE);
            }
            assert!(!slots.wants_padding());
            for _ in 0..15 {
                assert_eq!(lock(&slots.state).policy.depth(), 2);
                let first = slots.acquire();
                slots.acquire().finish(overlapped);
                // This write did not run alone, so it must not raise the baseline.
                first.finish(overlapped);
            }
            assert_eq!(lock(&slots.state).policy.depth(), depth);
            assert_eq!(slots.wants_padding(), depth > 1);
        }
    }

    #[test]
    fn a_failed_write_frees_its_slot() {
        let slots = WriteSlots::new(WriteDepth::Fixed(1));
        let failed = slots.acquire();
        std::thread::scope(|scope| {
            let next = scope.spawn(|| slots.acquire().began_alone);
            drop(failed);
            assert!(next.join().unwrap());
        });
    }
}
