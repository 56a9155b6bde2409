//! Runs the loads on files. It has the threads and the clock of a load, and the limits that end it: a count, a time,
//! the first error and Ctrl-C. A load only says what one operation does.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Condvar, Mutex};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use base::threads::lock;
use bench::measure::{AlignedBuffer, BLOCK, Error, Latencies, Result, Stop};

/// How often a thread that waits for its next operation looks at the limits.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// One run of a load. Its threads share only a counter, so that they do not wait for each other.
pub(crate) struct Runner<'a> {
    stop: &'a Stop,
    started: Instant,
    time: Duration,
    /// Operations a second. `None` is full speed.
    pub(crate) rate: Option<f64>,
    next: AtomicU64,
    limit: AtomicU64,
    ended: AtomicBool,
    sleepers: (Mutex<()>, Condvar),
}

impl<'a> Runner<'a> {
    /// At most so many `operations` begin, and none after `time`.
    pub(crate) fn new(stop: &'a Stop, operations: u64, time: Duration) -> Runner<'a> {
        let (next, ended, sleepers) = Default::default();
        let (started, limit) = (Instant::now(), operations.into());
        Runner { stop, started, time, rate: None, next, limit, ended, sleepers }
    }

    pub(crate) fn endless(stop: &'a Stop) -> Runner<'a> {
        Runner::new(stop, u64::MAX, Duration::MAX)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// The operations that have begun, or wait for their time.
    pub(crate) fn begun(&self) -> u64 {
        self.next.load(Relaxed)
    }

    pub(crate) fn lower_limit(&self, operations: u64) {
        self.limit.fetch_min(operations, Relaxed);
    }

    pub(crate) fn end(&self) {
        let _held = lock(&self.sleepers.0);
        self.ended.store(true, Relaxed);
        self.sleepers.1.notify_all();
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.ended.load(Relaxed) && self.stop.check().is_ok() && self.elapsed() < self.time
    }

    /// Returns false, and at once, after [`Runner::end`].
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        let (held, woken) = &self.sleepers;
        drop(woken.wait_timeout_while(lock(held), time, |()| !self.ended.load(Relaxed)));
        !self.ended.load(Relaxed)
    }

    /// Waits until the next operation is due, and returns its number.
    fn next(&self) -> Option<u64> {
        let number = self.next.fetch_add(1, Relaxed);
        while self.is_running() && number < self.limit.load(Relaxed) {
            let wait = self.rate.map(|rate| number as f64 / rate - self.elapsed().as_secs_f64());
            let Some(seconds) = wait.filter(|seconds| *seconds > 0.0) else { return Some(number) };
            thread::sleep(Duration::from_secs_f64(seconds.min(POLL_INTERVAL.as_secs_f64())));
        }
        None
    }

    /// Calls `operation` with each number that this thread draws, and returns how often. Ctrl-C is no error here.
    pub(crate) fn repeat(&self, mut operation: impl FnMut(u64) -> io::Result<()>) -> io::Result<u64> {
        std::iter::from_fn(|| self.next()).map(|number| operation(number).map(|()| 1)).sum()
    }

    /// Gives each worker a thread, and adds up their counts. The first error ends the run.
    pub(crate) fn in_threads<W: Send>(
        &self,
        workers: impl IntoIterator<Item = W>,
        work: impl Fn(W) -> io::Result<u64> + Sync,
    ) -> io::Result<u64> {
        let work = &|worker| work(worker).inspect_err(|_| self.end());
        thread::scope(|scope| {
            let start = |worker| thread::Builder::new().spawn_scoped(scope, move || work(worker));
            let threads =
                workers.into_iter().map(start).collect::<io::Result<Vec<_>>>().map_err(|error| {
                    self.end();
                    io::Error::new(error.kind(), format!("cannot start a thread: {error}"))
                })?;
            threads.into_iter().map(join).sum()
        })
    }

    /// Calls `own` while `other` has a second thread. The first that returns ends the run.
    pub(crate) fn beside<T, U: Send>(
        &self,
        other: impl FnOnce() -> U + Send,
        own: impl FnOnce() -> T,
    ) -> Result<(T, U)> {
        thread::scope(|scope| {
            let other = thread::Builder::new().spawn_scoped(scope, || self.until_return(other));
            let other = other.map_err(|error| Error::Wrong(format!("cannot start a thread: {error}")))?;
            Ok((self.until_return(own), join(other)))
        })
    }

    fn until_return<T>(&self, call: impl FnOnce() -> T) -> T {
        let result = call();
        self.end();
        result
    }

    /// Like [`Runner::repeat`], but fails after Ctrl-C, and returns the latencies. `what` and `path` are for errors.
    pub(crate) fn measure(
        &self,
        what: &'static str,
        path: &Path,
        mut operation: impl FnMut(u64) -> io::Result<()>,
    ) -> Result<Latencies> {
        let mut latencies = Latencies::new();
        self.repeat(|number| timed(&mut latencies, || operation(number))).map_err(Error::io(what, path))?;
        self.stop.check().map(|()| latencies)
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) fn timed(latencies: &mut Latencies, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let started = Instant::now();
    call().map(|()| latencies.record(started.elapsed()))
}

/// A short write means a full disk.
pub(crate) fn check_full_write(written: usize, length: usize) -> io::Result<()> {
    if written == length { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
}

pub(crate) fn sync_file_system(dir: &Path) -> Result<()> {
    File::open(dir)
        .and_then(|dir| Ok(rustix::fs::syncfs(dir)?))
        .map_err(Error::io("sync the file system of", dir))
}

/// Fills `bytes` with noise that differs for each `number`. No file system or device can compress it.
pub(crate) fn scramble(bytes: &mut [u8], number: u64) {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    for chunk in bytes.chunks_mut(8) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
    }
}

/// So many bytes of [`scramble`].
pub(crate) fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    scramble(&mut bytes, 1);
    bytes
}

/// Random bytes for one writer. They are drawn beforehand, because a drive can be faster than the generator.
pub(crate) struct Data {
    buffer: AlignedBuffer,
    write_bytes: usize,
    writes: u64,
}

impl Data {
    /// The writes take turns in a buffer of about `bytes`, in case the device compresses several of them together.
    pub(crate) fn new(bytes: usize, write_bytes: usize) -> Result<Data> {
        let (mut buffer, source) =
            (AlignedBuffer::new(bytes.next_multiple_of(write_bytes)), Path::new("/dev/urandom"));
        File::open(source)
            .and_then(|mut file| file.read_exact(buffer.as_mut_slice()))
            .map_err(Error::io("read", source))?;
        Ok(Data { buffer, write_bytes, writes: 0 })
    }

    pub(crate) fn next_write(&mut self) -> &[u8] {
        let buffer = self.buffer.as_mut_slice();
        let start = (self.writes * self.write_bytes as u64 % buffer.len() as u64) as usize;
        let bytes = &mut buffer[start..start + self.write_bytes];
        // No two blocks are equal, in case the device deduplicates.
        for block in bytes.chunks_mut(BLOCK) {
            block[..8].copy_from_slice(&self.writes.to_le_bytes());
        }
        self.writes += 1;
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_draw_each_number_once_and_an_error_ends_them_all() {
        let (stop, sum) = (Stop::default(), AtomicU64::new(0));
        let runner = Runner::new(&stop, 1_000, Duration::MAX);
        let add = |number| {
            sum.fetch_add(number, Relaxed);
            Ok(())
        };
        assert_eq!(runner.in_threads(0..4, |_| runner.repeat(add)).unwrap(), 1_000);
        assert_eq!(sum.into_inner(), 999 * 500);

        let runner = Runner::endless(&stop);
        let fail_first = |worker| runner.repeat(|_| check_full_write(usize::from(worker > 0), 1));
        assert_eq!(runner.in_threads(0..4, fail_first).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn the_time_a_lower_limit_or_the_other_thread_ends_a_run() {
        let stop = Stop::default();
        assert_eq!(Runner::new(&stop, 5, Duration::ZERO).repeat(|_| Ok(())).unwrap(), 0);
        let runner = Runner::endless(&stop);
        let lower = |_| {
            runner.lower_limit(3);
            Ok(())
        };
        assert_eq!(runner.repeat(lower).unwrap(), 3);
        let [one, other] = [(); 2].map(|()| Runner::endless(&stop));
        assert_eq!(one.beside(|| one.sleep(Duration::MAX), || 1).unwrap(), (1, false));
        assert_eq!(other.beside(|| 1, || other.sleep(Duration::MAX)).unwrap(), (false, 1));
    }
}
