//! Takes the file locks that a running member holds, with a timeout.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::data_dir::path_error;
use crate::cli::tree::Invocation;

pub(crate) const SHARED: FlockOperation = FlockOperation::NonBlockingLockShared;
pub(crate) const EXCLUSIVE: FlockOperation = FlockOperation::NonBlockingLockExclusive;

/// flock has no timeout, so the lock is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) struct LockTimeout(Duration);

impl LockTimeout {
    pub(crate) const NONE: LockTimeout = LockTimeout(Duration::ZERO);

    pub(crate) fn of(invocation: &Invocation<'_>) -> LockTimeout {
        match invocation.flags.duration("timeout") {
            0 => LockTimeout(Duration::MAX),
            nanos => LockTimeout(Duration::from_nanos(nanos.max(0).unsigned_abs())),
        }
    }

    /// Locks `file`, which is at `path`. `resource` is the file or directory that the lock protects.
    pub(crate) fn lock(
        self,
        resource: &Path,
        file: &File,
        path: &Path,
        how: FlockOperation,
    ) -> Result<(), String> {
        let started = Instant::now();
        loop {
            match flock(file, how) {
                Err(Errno::WOULDBLOCK) if started.elapsed() < self.0 => std::thread::sleep(POLL_INTERVAL),
                Err(Errno::WOULDBLOCK) => break,
                locked => return locked.map_err(|error| path_error(path, &error.into())),
            }
        }
        Err(format!(
            "{} is in use by {}: it holds the lock on {}; stop the member first",
            resource.display(),
            lock_holder(file).unwrap_or_else(|| "another process".to_owned()),
            path.display()
        ))
    }
}

/// The process that holds the lock, such as `process 123 (graven)`, if `/proc/locks` lists it.
fn lock_holder(file: &File) -> Option<String> {
    let inode = file.metadata().ok()?.ino().to_string();
    let locks = fs::read_to_string("/proc/locks").ok()?;
    for line in locks.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let Some(flock) = words.iter().position(|word| *word == "FLOCK") else { continue };
        let (Some(pid), Some(file_id)) = (words.get(flock + 3), words.get(flock + 4)) else { continue };
        if file_id.rsplit(':').next() == Some(inode.as_str()) {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            return Some(format!("process {pid} ({})", name.trim_end()));
        }
    }
    None
}
