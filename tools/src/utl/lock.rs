//! Takes the file locks that a running member holds, with a timeout.
//!
//! For a single file, it takes the locks of the member that the file belongs to. A running member overwrites free pages
//! and recycles segments, so its sound files would look corrupt to a reader. It locks its directories, and not these
//! files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base::files;
use base::files::{MARKER, WAL_LOCK};
use base::host::{self, LockType, Locks};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::data_dir::{lock_markers, open_regular, path_error};
use crate::cli::{Invocation, write_err};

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

    /// `resource` is as in `lock`.
    pub(crate) fn open_and_lock(
        self,
        resource: &Path,
        path: &Path,
        how: FlockOperation,
    ) -> Result<File, String> {
        let file = open_regular(path).map_err(|error| path_error(path, &error))?;
        self.lock(resource, &file, path, how).map(|()| file)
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

/// If `path` is a member's database or segment, returns the locks that keep members from starting on it. Does not
/// validate the marker, because a corrupt directory is a reason to read its files.
pub(super) fn lock_member_of(path: &Path, timeout: LockTimeout) -> Result<Vec<File>, String> {
    if let Some(data_dir) = data_dir_of_database(path) {
        return lock_markers(&data_dir, timeout, SHARED);
    }
    for file in full_paths(path) {
        let Some(dir) = file.parent() else { continue };
        let is_segment = file.extension().is_some_and(|ending| ending == "wal");
        // A separate log directory has its own lock.
        if is_segment && dir.join(WAL_LOCK).is_file() {
            return Ok(vec![timeout.open_and_lock(dir, &dir.join(WAL_LOCK), SHARED)?]);
        }
        let member = match dir.parent() {
            Some(member) if is_segment && dir.ends_with("wal") => member,
            _ if file.ends_with("db") => dir,
            _ => continue,
        };
        if let Some(data_dir) = data_dir_of(member) {
            return lock_markers(data_dir, timeout, SHARED);
        }
        // It has another name if `member` is a symlink to it, or if it is mounted there.
        if member.join(MARKER).is_file() {
            let mut locks = vec![timeout.open_and_lock(member, &member.join(MARKER), SHARED)?];
            locks.extend(timeout.lock_member(member, member)?);
            return Ok(locks);
        }
    }
    Ok(Vec::new())
}

/// The data directory whose `member/db` is `path`.
pub(super) fn data_dir_of_database(path: &Path) -> Option<PathBuf> {
    let mut databases = full_paths(path).filter(|file| file.ends_with("db"));
    databases.find_map(|database| data_dir_of(database.parent()?).map(Path::to_owned))
}

/// The unresolved path is first, because the file or its directory may be a symlink to another disk.
pub(super) fn full_paths(path: &Path) -> impl Iterator<Item = PathBuf> {
    [std::path::absolute(path), fs::canonicalize(path)].into_iter().flatten()
}

fn data_dir_of(member: &Path) -> Option<&Path> {
    let has_marker = |dir: &Path| files::markers(dir).iter().any(|marker| marker.is_file());
    member.parent().filter(|dir| files::member(dir) == member && has_marker(dir))
}
