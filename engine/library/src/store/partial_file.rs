//! The file `NAME.PID-N.part` in which a snapshot is written before it gets its name.
//!
//! Its writer holds a lock on it. So a file whose lock is free belongs to a process that has died, and may be removed.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use base::files::open_above_stdio;

/// Creates and locks a file next to `target`.
pub(super) fn create_partial_file(target: &Path) -> io::Result<(PathBuf, File)> {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    loop {
        let number = COUNTER.fetch_add(1, Ordering::Relaxed);
        let mut name = target.as_os_str().to_owned();
        name.push(format!(".{}-{number}.part", std::process::id()));
        let file = match open_above_stdio(|| base::files::private().write(true).create_new(true).open(&name))
        {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            file => file?,
        };
        // Until it is locked, another snapshot may take it for a dead one's. A file system without locks removes none.
        let is_taken = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if !is_taken && is_at(&file, name.as_ref())? {
            return Ok((name.into(), file));
        }
    }
}

/// Removes the files that dead processes have left for `target`, as far as this process may.
pub(super) fn remove_abandoned(target: &Path) {
    let (Some(parent), Some(target)) = (target.parent(), target.file_name()) else { return };
    let Ok(entries) = fs::read_dir(Path::new(".").join(parent)) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let ending = name.as_encoded_bytes().strip_prefix(target.as_encoded_bytes());
        if ending.is_some_and(is_partial_ending)
            && entry.file_type().is_ok_and(|found| found.is_file())
            && let Ok(file) = open_above_stdio(|| File::options().write(true).open(entry.path()))
            && file.try_lock().is_ok()
            && is_at(&file, &entry.path()).unwrap_or(false)
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn is_partial_ending(ending: &[u8]) -> bool {
    let numbers = || str::from_utf8(ending).ok()?.strip_prefix('.')?.strip_suffix(".part")?.split_once('-');
    numbers().is_some_and(|(process, number)| process.parse::<u32>().is_ok() && number.parse::<u64>().is_ok())
}

fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => Ok(found?.ino() == file.metadata()?.ino()),
    }
}
