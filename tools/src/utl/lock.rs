//! Takes the file locks that a running member holds, with a timeout.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use base::host::{self, LockType, Locks};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::data_dir::path_error;
use crate::cli::output::write_err;
use crate::cli::tree::Invocation;

pub(crate) const SHARED: FlockOperation = FlockOperation::NonBlockingLockShared;
pub(crate) const EXCLUSIVE: FlockOperation = FlockOperation::NonBlockingLockExclusive;

/// flock has no timeout, so the lock is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A write of a killed member usually ends within milliseconds, so even a command without a timeout waits for it.
const MIN_WRITE_TIMEOUT: Duration = Duration::from_secs(60);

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

    pub(crate) fn duration(self) -> Duration {
        self.0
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

    /// Locks `member/` against a program that shares its store with readers, which has only a shared lock on the
    /// markers. `None` if the directory cannot be locked. `resource` is as in `lock`.
    pub(crate) fn lock_member(self, resource: &Path, member: &Path) -> Result<Option<File>, String> {
        if !member.is_dir() {
            return Ok(None);
        }
        let Ok(file) = File::open(member) else { return Ok(None) };
        match flock(&file, SHARED) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => self.lock(resource, &file, member, SHARED)?,
            Err(_) => return Ok(None),
        }
        Ok(Some(file))
    }

    /// Waits for the writes that a killed member has left in flight. Call it once the directory is locked.
    pub(crate) fn await_earlier_writes(self, wal_dir: &Path) -> Result<(), String> {
        let on_wait = |file: &Path, seconds: u64| {
            let file = file.display();
            if seconds == 1 {
                write_err(&format!("waiting for a write of an earlier process to {file}\n"));
            }
            if Duration::from_secs(seconds) < self.0.max(MIN_WRITE_TIMEOUT) {
                return Ok(());
            }
            Err(io::Error::other(format!(
                "a write of another process to {file} has not ended after {seconds}s; stop the member if it runs, or check the disk"
            )))
        };
        wal::await_earlier_writes(wal_dir, &on_wait).map_err(|error| path_error(wal_dir, &error))
    }
}

/// The process that holds the lock, such as `process 123 (graven)`, if `/proc/locks` lists it.
fn lock_holder(file: &File) -> Option<String> {
    let inode = file.metadata().ok()?.ino();
    let Locks(locks) = host::read("/proc/locks")?;
    let pid = locks.iter().find(|lock| lock.lock_type == LockType::FLock && lock.inode == inode)?.pid?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Some(format!("process {pid} ({})", name.trim_end()))
}
