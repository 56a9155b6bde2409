//! The background loads of the `disturbance` phase, each with its own files and its own pace.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use BackgroundLoad::{Checkpoint, Neighbor, Reader};
use bench::measure::{AlignedBuffer, Error, Result, Stop};
use bench::runner::Runner;
use rustix::fs::Advice;
use wal::{Access, Io, Method, OsIo};

/// The write size and rate of a checkpoint, as in the server.
const CHUNK_BYTES: usize = 256 << 10;
const CHECKPOINT_RATE: f64 = 100e6;
/// A good network sends a snapshot at this rate. A faster reader would mostly test memory.
const READ_RATE: f64 = 500e6;
/// The most that this phase writes between two syncs.
pub(crate) const CHECKPOINT_BYTES: u64 = 16 << 20;
const CHECKPOINT_CHUNKS: u64 = CHECKPOINT_BYTES / CHUNK_BYTES as u64;
/// After a delay by the disk, the pacer catches up by at most this much.
const MAX_CATCH_UP: Duration = Duration::from_millis(50);
pub(super) const READ_FILE_BYTES: u64 = 8 * CHECKPOINT_BYTES;
/// The size of the neighbor's appends, and the file size at which it starts over.
const APPEND_BYTES: usize = 4096;
pub(super) const NEIGHBOR_FILE_BYTES: u64 = 16 << 20;

/// The bytes written if each load runs for `time`.
pub(super) fn written(time: Duration) -> u64 {
    READ_FILE_BYTES + (time.as_secs_f64() * (CHECKPOINT_RATE + 50e6)) as u64
}

/// A background load has a file with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackgroundLoad {
    Checkpoint,
    Reader,
    Neighbor,
}

impl BackgroundLoad {
    pub(super) const ALL: [BackgroundLoad; 3] = [Checkpoint, Reader, Neighbor];

    pub(super) fn name(self) -> &'static str {
        ["checkpoint", "reader", "neighbor"][self as usize]
    }

    pub(super) fn prepare(dir: &Path, stop: &Stop) -> Result<()> {
        let chunk = AlignedBuffer::new(CHUNK_BYTES);
        for (load, size) in [(Checkpoint, CHECKPOINT_BYTES), (Reader, READ_FILE_BYTES)] {
            let path = &dir.join(load.name());
            let mut file =
                OsIo::new().open(path, Access::Create, Method::Auto).map_err(Error::io("write", path))?;
            file.allocate(size).map_err(Error::io("write", path))?;
            let runner = Runner::bounded(stop, size / CHUNK_BYTES as u64, Duration::MAX);
            runner.measure("write", path, |number| write_chunk(&mut *file, number, &chunk))?;
        }
        Ok(())
    }

    /// Calls `own` while the load is running. Also returns the load's bytes per second.
    pub(super) fn beside<T>(
        self,
        dir: &Path,
        runner: &Runner<'_>,
        own: impl FnOnce() -> T,
    ) -> Result<(T, f64)> {
        let path = &dir.join(self.name());
        let (result, bytes) = runner.beside(|| self.run(path, runner), own)?;
        Ok((result, bytes.map_err(Error::io("use", path))? as f64 / runner.elapsed().as_secs_f64()))
    }

    /// Returns the bytes that it has read or written.
    fn run(self, path: &Path, runner: &Runner<'_>) -> io::Result<u64> {
        let (mut chunk, mut due) = (AlignedBuffer::new(CHUNK_BYTES), Instant::now());
        chunk.as_mut_slice().fill(0x5a);
        let operations = match self {
            Checkpoint => {
                let mut file = OsIo::new().open(path, Access::Write, Method::Auto)?;
                runner.repeat(|number| {
                    write_chunk(&mut *file, number % CHECKPOINT_CHUNKS, &chunk)
                        .map(|()| pace(&mut due, CHECKPOINT_RATE))
                })
            }
            Reader => {
                let file = File::open(path)?;
                runner.repeat(|number| {
                    let offset = number * CHUNK_BYTES as u64 % READ_FILE_BYTES;
                    if offset == 0 {
                        // Evict the file, so that reads reach the disk. If it stays cached, the load is only lighter.
                        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
                    }
                    file.read_exact_at(chunk.as_mut_slice(), offset).map(|()| pace(&mut due, READ_RATE))
                })
            }
            Neighbor => {
                let file = File::create(path)?;
                runner.repeat(|number| {
                    let offset = number * APPEND_BYTES as u64 % NEIGHBOR_FILE_BYTES;
                    if offset == 0 {
                        file.set_len(0)?;
                    }
                    file.write_all_at(&chunk.as_slice()[..APPEND_BYTES], offset)
                        .and_then(|()| file.sync_all())
                })
            }
        };
        Ok(operations? * if self == Neighbor { APPEND_BYTES } else { CHUNK_BYTES } as u64)
    }
}

/// Syncs after the last chunk of each checkpoint.
fn write_chunk(file: &mut dyn wal::File, number: u64, chunk: &AlignedBuffer) -> io::Result<()> {
    file.write(number * CHUNK_BYTES as u64, chunk.as_slice())?;
    if (number + 1).is_multiple_of(CHECKPOINT_CHUNKS) { file.sync() } else { Ok(()) }
}

/// Sleeps between chunks to keep to `rate` bytes per second.
fn pace(due: &mut Instant, rate: f64) {
    let now = Instant::now();
    let earliest = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
    *due = (*due).max(earliest) + Duration::from_secs_f64(CHUNK_BYTES as f64 / rate);
    thread::sleep(due.saturating_duration_since(now));
}

#[cfg(test)]
mod tests {
    use harness::test_support::{memory_dir, wait_until};

    use super::*;

    #[test]
    fn each_load_runs_until_stopped() {
        let (dir, stop) = (memory_dir(), Stop::default());
        BackgroundLoad::prepare(dir.path(), &stop).unwrap();
        for load in BackgroundLoad::ALL {
            let runner = Runner::endless(&stop);
            let first = || wait_until("the load makes progress", || runner.begun() > 1);
            assert!(load.beside(dir.path(), &runner, first).unwrap().1 > 0.0, "{load:?}");
        }
    }
}
