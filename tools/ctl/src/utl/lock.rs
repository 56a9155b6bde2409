//! Locks on files that a running member holds, and how long they are waited for.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::data_dir::said;
use crate::cli::tree::Invocation;

/// Several may look at the same time.
pub(crate) const SHARED: FlockOperation = FlockOperation::NonBlockingLockShared;
pub(crate) const EXCLUSIVE: FlockOperation = FlockOperation::NonBlockingLockExclusive;

/// Between two attempts: the system has no lock with a deadline.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a lock is waited for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience(Duration);

impl Patience {
    pub(crate) const NONE: Patience = Patience(Duration::ZERO);

    /// What `--timeout` says.
    pub(crate) fn of(invocation: &Invocation<'_>) -> Patience {
        match invocation.flags.duration("timeout") {
            0 => Patience(Duration::MAX),
            nanos => Patience(Duration::from_nanos(nanos.max(0).unsigned_abs())),
        }
    }

    /// Locks `file`, which is at `path` and stands for `whole`.
    pub(crate) fn lock(
        self,
        whole: &Path,
        file: &File,
        path: &Path,
        how: FlockOperation,
    ) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            match flock(file, how) {
                Err(Errno::WOULDBLOCK) if begun.elapsed() < self.0 => std::thread::sleep(PAUSE),
                Err(Errno::WOULDBLOCK) => break,
                locked => return locked.map_err(|error| said(path, &error.into())),
            }
        }
        Err(format!(
            "{} is in use by {}: it holds the lock on {}; stop the member first",
            whole.display(),
            holder(file).unwrap_or_else(|| "another process".to_owned()),
            path.display()
        ))
    }
}

/// Who holds the lock, where the system tells: `process 123 (graven)`.
fn holder(file: &File) -> Option<String> {
    let inode = file.metadata().ok()?.ino().to_string();
    let locks = fs::read_to_string("/proc/locks").ok()?;
    for line in locks.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let Some(flock) = words.iter().position(|word| *word == "FLOCK") else { continue };
        let (Some(pid), Some(place)) = (words.get(flock + 3), words.get(flock + 4)) else { continue };
        if place.rsplit(':').next() == Some(inode.as_str()) {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            return Some(format!("process {pid} ({})", name.trim_end()));
        }
    }
    None
}
