//! Waits for the writes that an earlier process has left in flight.
//!
//! A process cannot end during a blocking write, but it can end during a write through io_uring. The kernel then closes
//! its descriptors, which releases the lock on its directory, while the device still has the write. That write would
//! overwrite what the next process has acknowledged.
//!
//! A write in flight keeps its own open file alive, and a lock lasts as long as the open file. So the log writes through
//! io_uring only to a file that it has locked (`descriptor.rs`), and the next process waits for that lock.
//!
//! Earlier releases take no such lock. For their writes, the next process calls `fallocate` on a block that the file
//! already has: on ext4 and XFS, that call first waits for the file's direct writes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::{Errno, retry_on_intr};

use super::{Io as _, OsIo, system};
use crate::segment::Name;

const POLLS_PER_SECOND: u64 = 200;

/// The releases that may have written to a log last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierWriters {
    /// The wait changes the files' metadata, so the next sync must commit the file system's journal.
    Any,
    /// Only those that lock their files.
    Locking,
}

/// Returns when no write of an earlier process can change the log in `dir` any more. Call it after locking the
/// directory, and before reading or changing anything there. It needs no permission to write, except for the writes of
/// earlier releases.
///
/// After each second of waiting for a lock, `on_wait` gets the file and the number of seconds. Its error ends the wait.
pub fn await_earlier_writes(dir: &Path, on_wait: &dyn Fn(&Path, u64) -> io::Result<()>) -> io::Result<()> {
    await_writes_of(EarlierWriters::Any, dir, on_wait)
}

pub(super) fn await_writes_of(
    writers: EarlierWriters,
    dir: &Path,
    on_wait: &dyn Fn(&Path, u64) -> io::Result<()>,
) -> io::Result<()> {
    let names = OsIo::new().list(dir).or_else(ignore_inaccessible)?;
    for name in names.iter().filter(|name| Name::parse(name) != Name::Other) {
        await_file(&dir.join(name), writers, on_wait).or_else(ignore_inaccessible)?;
    }
    Ok(())
}

/// The caller cannot use such a file either, and reports that.
fn ignore_inaccessible<T: Default>(error: io::Error) -> io::Result<T> {
    match Errno::from_io_error(&error) {
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::ACCESS) => Ok(T::default()),
        _ => Err(error),
    }
}

fn await_file(
    path: &Path,
    writers: EarlierWriters,
    on_wait: &dyn Fn(&Path, u64) -> io::Result<()>,
) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if !found.is_file() || found.len() == 0 {
        return Ok(());
    }
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    let mut options = File::options();
    options.read(true).custom_flags(flags);
    let readable = base::files::open_above_stdio(|| options.open(path))?;
    // On other file systems the log does not use io_uring.
    if !system::allows_ring_writes(&readable) {
        return Ok(());
    }
    // NFS grants an exclusive lock only to a writer.
    let file = base::files::open_above_stdio(|| options.write(true).open(path)).unwrap_or(readable);
    await_lock(&file, |seconds| on_wait(path, seconds))?;
    match writers {
        EarlierWriters::Any => system::await_direct_writes(&file),
        EarlierWriters::Locking => Ok(()),
    }
}

fn await_lock(file: &File, on_wait: impl Fn(u64) -> io::Result<()>) -> io::Result<()> {
    let mut polls = 0u64;
    // After any other error, the earlier process could not lock the file either.
    while retry_on_intr(|| flock(file, FlockOperation::NonBlockingLockExclusive)) == Err(Errno::WOULDBLOCK) {
        thread::sleep(Duration::from_millis(1000 / POLLS_PER_SECOND));
        polls += 1;
        if polls.is_multiple_of(POLLS_PER_SECOND) {
            on_wait(polls / POLLS_PER_SECOND)?;
        }
    }
    // A child process that is starting may have a copy of the descriptor.
    let _ = flock(file, FlockOperation::Unlock);
    Ok(())
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod tests;
