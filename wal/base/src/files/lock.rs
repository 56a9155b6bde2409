//! The exclusive locks of a process that writes to a data directory, and the creation of the marker that has one.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::files::contents::{NEW_MARKER, exists};
use crate::files::durable::rename_synced_on;
use crate::files::{Disk, FORMAT, FORMAT_AT, OsDisk, WITNESS_FORMAT, is_witness_format};

/// A file could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process has the lock on this file.
    #[error("{0} is locked by another process")]
    Held(PathBuf),
    /// A system call failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// Its path.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LockError {
    move |source| LockError::Io { action, path: path.to_owned(), source }
}

/// Opens an existing file for reading and writing, and locks it until it is closed.
pub fn lock_existing(path: &Path) -> Result<File, LockError> {
    open_locked(&OsDisk, path, &mut OpenOptions::new())
}

/// Like [`lock_existing`], but creates a missing file.
pub fn lock_or_create(path: &Path) -> Result<File, LockError> {
    open_locked(&OsDisk, path, super::private().create(true))
}

fn open_locked(disk: &dyn Disk, path: &Path, options: &mut OpenOptions) -> Result<File, LockError> {
    let file = disk.open(path, options.read(true).write(true)).map_err(failed("open", path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(LockError::Held(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed("lock", path)(error)),
    }
}

/// The files to lock beside the markers, because another data directory may share the log or the database: a copy has
/// the same symbolic links. A writer creates those that are missing.
pub fn outside_locks(data_dir: &Path, wal_dir: Option<&Path>) -> Vec<PathBuf> {
    let lock_of = |path: PathBuf, own_lock: PathBuf| {
        if !leads_elsewhere(&path) {
            return None;
        }
        let target = path.canonicalize().ok()?;
        // A link may lead into another `member/`, whose user sees no link, and locks only its marker.
        let other_marker = target.with_file_name(super::MARKER);
        let is_of_other = other_marker.is_file() && !is_same_file(&other_marker, &super::marker(data_dir));
        Some(if is_of_other { other_marker } else { own_lock })
    };
    let of_log = match wal_dir {
        Some(wal_dir) => Some(wal_dir.join(super::WAL_LOCK)),
        None => lock_of(super::wal(data_dir), super::wal(data_dir).join(super::WAL_LOCK)),
    };
    let of_database = lock_of(super::database(data_dir), super::database(data_dir));
    let mut locks = Vec::from_iter(of_log.into_iter().chain(of_database));
    locks.dedup();
    locks
}

/// Whether `path` is a symbolic link or a mount point.
fn leads_elsewhere(path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
        let found = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        if found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
            return true;
        }
    }
    path.is_symlink()
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one) == identity(other)
}

/// Creates the marker in an existing `member/`, and returns it locked. A crash leaves no marker or a complete one. Of
/// several processes that try this at once, one succeeds.
pub fn create_marker(disk: &dyn Disk, data_dir: &Path, format: u32) -> Result<File, LockError> {
    let marker = crate::files::marker(data_dir);
    let temporary = marker.with_file_name(NEW_MARKER);
    let file = open_locked(disk, &temporary, super::private().create(true))?;
    let write = || {
        disk.truncate(&file)?;
        disk.write_at(&file, 0, crate::files::marker_text(format).as_bytes())?;
        disk.sync(&file)?;
        // The lock belongs to the file, not to its name.
        rename_synced_on(disk, &temporary, &marker)
    };
    // This check comes after the lock, because another process may have finished its marker until then.
    let created = if exists(&marker) {
        Err(LockError::Held(marker.clone()))
    } else {
        write().map_err(failed("write", &marker))
    };
    if created.is_err() {
        // A leftover is harmless: the next attempt overwrites it.
        let _ = disk.remove(&temporary);
    }
    created.map(|()| file)
}

/// Raises the format to that of this release. Only one byte changes, so a crash leaves the old or the new number. A file
/// that is not a valid marker is unchanged.
pub fn raise_marker(disk: &dyn Disk, marker: &File) -> io::Result<()> {
    change_marker(disk, marker, |old| old.max(format_for(is_witness_format(old))))
}

/// Raises the format for a witness, or lowers it again. Crashes are harmless, as in [`raise_marker`].
pub fn set_witness_format(disk: &dyn Disk, marker: &File, has_witness: bool) -> io::Result<()> {
    change_marker(disk, marker, |_| format_for(has_witness))
}

fn format_for(has_witness: bool) -> u32 {
    if has_witness { WITNESS_FORMAT } else { FORMAT }
}

fn change_marker(disk: &dyn Disk, mut marker: &File, change: impl Fn(u32) -> u32) -> io::Result<()> {
    let mut text = Vec::new();
    marker.rewind()?;
    marker.take(2 * FORMAT_AT).read_to_end(&mut text)?;
    let Ok(old) = crate::files::read_format(&text[..]) else { return Ok(()) };

    // An editor may have put a carriage return at the end of the first line.
    let has_carriage_return = text.iter().take(FORMAT_AT as usize).any(|byte| *byte == b'\r');
    let at = if has_carriage_return { FORMAT_AT + 1 } else { FORMAT_AT };
    let old_digit = b'0' + old as u8;
    let new_digit = b'0' + change(old) as u8;
    if new_digit != old_digit && text.get(at as usize) == Some(&old_digit) {
        disk.write_at(marker, at, &[new_digit])?;
    }
    // Also if the number is current: a killed process may have written it without a sync.
    disk.sync(marker)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_marker_is_created_once_and_locked() {
        let dir = tempfile::tempdir().unwrap();
        let marker = crate::files::marker(dir.path());
        let member = crate::files::member(dir.path());
        fs::create_dir(&member).unwrap();
        let other = lock_or_create(&member.join(NEW_MARKER)).unwrap();
        assert!(
            matches!(create_marker(&OsDisk, dir.path(), FORMAT), Err(LockError::Held(_))),
            "another process is creating it"
        );
        drop(other);
        let _first = create_marker(&OsDisk, dir.path(), FORMAT).unwrap();
        assert!(matches!(create_marker(&OsDisk, dir.path(), FORMAT), Err(LockError::Held(_))));
        assert!(matches!(lock_existing(&marker), Err(LockError::Held(_))));
        assert_eq!(fs::read_to_string(&marker).unwrap(), crate::files::new_marker());
        assert_eq!(fs::read_dir(member).unwrap().count(), 1);
    }
}
