//! Finds the member that a single file belongs to, and takes its locks.
//!
//! A running member overwrites free pages and recycles segments, so its sound files would look corrupt to a reader. It
//! locks its directories, and not these files.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use base::files;
use base::files::{MARKER, WAL_LOCK};

use super::data_dir::{lock_markers, open_regular, path_error};
use super::lock::{LockTimeout, SHARED};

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
            return Ok(vec![lock_file(dir, WAL_LOCK, timeout)?]);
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
            let mut locks = vec![lock_file(member, MARKER, timeout)?];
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
fn full_paths(path: &Path) -> impl Iterator<Item = PathBuf> {
    [std::path::absolute(path), fs::canonicalize(path)].into_iter().flatten()
}

fn data_dir_of(member: &Path) -> Option<&Path> {
    let has_marker = |dir: &Path| files::markers(dir).iter().any(|marker| marker.is_file());
    member.parent().filter(|dir| files::member(dir) == member && has_marker(dir))
}

fn lock_file(dir: &Path, name: &str, timeout: LockTimeout) -> Result<File, String> {
    let path = dir.join(name);
    let file = open_regular(&path).map_err(|error| path_error(&path, &error))?;
    timeout.lock(dir, &file, &path, SHARED)?;
    Ok(file)
}
