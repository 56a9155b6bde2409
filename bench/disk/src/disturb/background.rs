//! Background loads that compete with the log for the disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bench::measure::{AlignedBuffer, Error, Result, Stop};
use rustix::fs::Advice;
use wal::{Access, Io, Method, OsIo};

/// The write size and rate of a checkpoint, as in the server.
const CHUNK_BYTES: usize = 256 << 10;
const CHECKPOINT_RATE: f64 = 100e6;
/// A good network sends a snapshot at this rate. A faster reader would mostly test memory.
const READ_RATE: f64 = 500e6;
/// The most that this phase writes between two syncs.
pub(crate) const CHECKPOINT_BYTES: u64 = 16 << 20;
/// After a delay by the disk, the pacer catches up by at most this much.
const MAX_CATCH_UP: Duration = Duration::from_millis(50);
const READ_FILE_BYTES: u64 = 8 * CHECKPOINT_BYTES;
/// The size of the neighbor's appends, and the file size at which it starts over.
const APPEND_BYTES: usize = 4096;
const NEIGHBOR_FILE_BYTES: u64 = 16 << 20;
/// The total size of the files.
pub(super) const PEAK_BYTES: u64 = READ_FILE_BYTES + CHECKPOINT_BYTES + NEIGHBOR_FILE_BYTES;

/// The bytes written if each load runs for `time`.
pub(super) fn written(time: Duration) -> u64 {
    READ_FILE_BYTES + (time.as_secs_f64() * (CHECKPOINT_RATE + 50e6)) as u64
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Checkpoint,
    Reader,
    Neighbor,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Checkpoint => "checkpoint",
            Kind::Reader => "reader",
            Kind::Neighbor => "neighbor",
        }
    }
}

pub(super) struct BackgroundLoad {
    pub(super) kind: Kind,
    path: PathBuf,
}

impl BackgroundLoad {
    pub(super) const ALL: [Kind; 3] = [Kind::Checkpoint, Kind::Reader, Kind::Neighbor];

    pub(super) fn prepare(dir: &Path, stop: &Stop) -> Result<Vec<BackgroundLoad>> {
        let all = BackgroundLoad::ALL.map(|kind| BackgroundLoad { kind, path: dir.join(kind.name()) });
        let sizes = [CHECKPOINT_BYTES, READ_FILE_BYTES, 0];
        let io = OsIo::new();
        let chunk = AlignedBuffer::new(CHUNK_BYTES);
        for (load, size) in all.iter().zip(sizes).filter(|(_, size)| *size > 0) {
            let failed = |error| Error::io("write", &load.path)(error);
            let mut file = io.open(&load.path, Access::Create, Method::Auto).map_err(failed)?;
            file.allocate(size).map_err(failed)?;
            for offset in (0..size).step_by(CHUNK_BYTES) {
                stop.check()?;
                file.write(offset, chunk.as_slice()).map_err(failed)?;
                if (offset + CHUNK_BYTES as u64).is_multiple_of(CHECKPOINT_BYTES) {
                    file.sync().map_err(failed)?;
                }
            }
        }
        Ok(all.into())
    }

    /// Calls `run` with the load's byte counter while the load is running. Also returns its bytes per second.
    pub(super) fn beside<T>(&mut self, run: impl FnOnce(&AtomicU64) -> T) -> Result<(T, f64)> {
        let work = LoadState::default();
        let started = Instant::now();
        let (result, worked) = thread::scope(|scope| {
            let working = scope.spawn(|| self.work(&work));
            let result = run(&work.moved);
            work.ended.store(true, Ordering::Relaxed);
            (result, working.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        worked.map_err(Error::io("use", &self.path))?;
        Ok((result, work.moved.into_inner() as f64 / started.elapsed().as_secs_f64()))
    }

    fn work(&self, work: &LoadState) -> io::Result<()> {
        match self.kind {
            Kind::Checkpoint => checkpoint(&self.path, work),
            Kind::Reader => read(&self.path, work),
            Kind::Neighbor => append_and_sync(&self.path, work),
        }
    }
}

#[derive(Default)]
struct LoadState {
    ended: AtomicBool,
    /// Bytes read or written.
    moved: AtomicU64,
}

impl LoadState {
    fn is_running(&self) -> bool {
        !self.ended.load(Ordering::Relaxed)
    }

    /// Adds `bytes` and returns the previous total.
    fn moved(&self, bytes: usize) -> u64 {
        self.moved.fetch_add(bytes as u64, Ordering::Relaxed)
    }
}

fn checkpoint(path: &Path, work: &LoadState) -> io::Result<()> {
    let mut file = OsIo::new().open(path, Access::Write, Method::Auto)?;
    let mut chunk = AlignedBuffer::new(CHUNK_BYTES);
    chunk.as_mut_slice().fill(0x5a);
    let (mut written, mut due) = (0, Instant::now());
    while work.is_running() {
        file.write(written % CHECKPOINT_BYTES, chunk.as_slice())?;
        written = work.moved(CHUNK_BYTES) + CHUNK_BYTES as u64;
        if written.is_multiple_of(CHECKPOINT_BYTES) {
            file.sync()?;
        }
        pace(&mut due, CHECKPOINT_RATE);
    }
    Ok(())
}

/// Sleeps between chunks to keep to `rate` bytes per second.
fn pace(due: &mut Instant, rate: f64) {
    let now = Instant::now();
    let earliest = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
    *due = (*due).max(earliest) + Duration::from_secs_f64(CHUNK_BYTES as f64 / rate);
    thread::sleep(due.saturating_duration_since(now));
}

fn read(path: &Path, work: &LoadState) -> io::Result<()> {
    let file = File::open(path)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let (mut read, mut due) = (0, Instant::now());
    while work.is_running() {
        if read % READ_FILE_BYTES == 0 {
            // Evict the file, so that reads reach the disk. If the kernel keeps it cached, the load is only lighter.
            let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
        }
        match file.read_at(&mut chunk, read % READ_FILE_BYTES)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => read = work.moved(bytes) + bytes as u64,
        }
        pace(&mut due, READ_RATE);
    }
    Ok(())
}

fn append_and_sync(path: &Path, work: &LoadState) -> io::Result<()> {
    let mut file = File::create(path)?;
    let chunk = [0x5a; APPEND_BYTES];
    let mut length = 0;
    while work.is_running() {
        file.write_all(&chunk)?;
        file.sync_all()?;
        work.moved(APPEND_BYTES);
        length += APPEND_BYTES as u64;
        if length >= NEIGHBOR_FILE_BYTES {
            file = File::create(path)?;
            length = 0;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_load_runs_until_stopped() {
        let dir = harness::test_support::memory_dir();
        for mut load in BackgroundLoad::prepare(dir.path(), &Stop::default()).unwrap() {
            let first = |moved: &AtomicU64| {
                harness::test_support::wait_until("the load makes progress", || {
                    moved.load(Ordering::Relaxed) > 0
                });
            };
            let ((), moved) = load.beside(first).unwrap();
            assert!(moved > 0.0, "{:?}", load.kind);
        }
    }

    #[test]
    fn the_error_names_a_missing_file() {
        let dir = harness::test_support::memory_dir();
        let mut loads = BackgroundLoad::prepare(dir.path(), &Stop::default()).unwrap();
        std::fs::remove_file(dir.path().join("reader")).unwrap();
        let error = loads[1].beside(|_| ()).unwrap_err().to_string();
        assert!(error.contains("reader"), "{error}");
    }
}
