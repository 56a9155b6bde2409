//! Temporary data directories, and the removal of those whose process has ended.
//!
//! A value in a `static` is never dropped, and neither is one of a killed process. So the owner locks its directory, and
//! each new one removes those that are not locked. An open store locks `member/` anyway, so that lock can take over.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::{open_above_stdio, open_to_read};

const PREFIX: &str = "graven-temporary-";
/// An empty file that the owner creates after it has locked the directory. Its name ends with that of the directory, so
/// a copy under another name is never removed.
const MARKER_PREFIX: &str = ".remove-";
/// The marker of a directory whose lock is that of its `member/`. Earlier releases leave such a directory alone.
const STORE_MARKER_PREFIX: &str = ".remove-store-";

/// A private directory that is removed when this is dropped.
#[derive(Debug)]
pub struct TemporaryDir {
    path: PathBuf,
    lock: Option<File>,
    /// The child of a `fork` has another id, and must leave the directory to its parent.
    process: u32,
}

impl TemporaryDir {
    /// Creates a directory in `parent`, and removes the abandoned ones of the same user there.
    pub fn new_in(parent: &Path) -> io::Result<TemporaryDir> {
        let process = std::process::id();
        let parent = std::path::absolute(parent)?;
        let random = RandomState::new().hash_one(process);
        let path = parent.join(format!("{PREFIX}{random:016x}"));
        DirBuilder::new().mode(0o700).create(&path)?;
        let lock = open_to_read(&path).inspect_err(|_| {
            let _ = fs::remove_dir(&path);
        })?;
        let user = lock.metadata().map(|own| own.uid());
        let is_locked = lock.try_lock().is_ok();
        let dir = TemporaryDir { path, lock: Some(lock), process };
        // On a file system that cannot lock a directory, only dropping removes it.
        if is_locked {
            open_above_stdio(|| File::create_new(marker(&dir.path, MARKER_PREFIX)))?;
            remove_abandoned(&parent, user?);
        }
        Ok(dir)
    }

    /// Closes the descriptor of the directory's own lock, if a store has locked `member/`. The caller keeps that lock.
    pub fn rely_on_store_lock(&mut self) {
        let is_locked = |member: File| matches!(member.try_lock(), Err(TryLockError::WouldBlock));
        if !open_to_read(crate::files::member(&self.path)).is_ok_and(is_locked) {
            return;
        }
        let own_marker = marker(&self.path, MARKER_PREFIX);
        let store_marker = marker(&self.path, STORE_MARKER_PREFIX);
        if fs::rename(own_marker, store_marker).is_ok() {
            self.lock = None;
        }
    }

    /// An absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if self.process == std::process::id() {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

fn marker(dir: &Path, prefix: &str) -> PathBuf {
    dir.join(format!("{prefix}{}", dir.file_name().unwrap_or_default().display()))
}

/// Errors are ignored, because the caller does not depend on this.
fn remove_abandoned(parent: &Path, user: u32) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.filter_map(Result::ok) {
        // The metadata is that of a symbolic link itself.
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
            && is_abandoned(&entry.path())
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn is_abandoned(dir: &Path) -> bool {
    is_marked_and_unlocked(&marker(dir, MARKER_PREFIX), dir)
        || is_marked_and_unlocked(&marker(dir, STORE_MARKER_PREFIX), &crate::files::member(dir))
}

fn is_marked_and_unlocked(marker: &Path, locked_dir: &Path) -> bool {
    if !marker.exists() {
        return false;
    }
    let Ok(lock) = open_to_read(locked_dir) else { return false };
    // The owner renames the marker before it releases the first lock, so the marker is checked again under the lock.
    lock.try_lock().is_ok() && marker.exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_its_own_directory_and_abandoned_ones_and_nothing_else() {
        let parent = tempfile::tempdir().unwrap();
        let new = || TemporaryDir::new_in(parent.path()).unwrap();
        let used = new();
        let mut abandoned = new();
        let mut renamed = new();
        let paths = [&used, &abandoned, &renamed].map(|dir| dir.path().to_owned());
        let kept = parent.path().join(format!("{PREFIX}kept"));
        fs::rename(renamed.path(), &kept).unwrap();
        fs::write(abandoned.path().join("data"), "").unwrap();
        abandoned.process = 0;
        renamed.process = 0;
        drop((abandoned, renamed));
        assert!(paths[1].exists(), "the child of a fork has removed it");

        drop(new());
        assert!(paths[0].exists() && !paths[1].exists() && kept.exists());
        drop(used);
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 1);
    }

    #[test]
    fn the_lock_of_a_store_takes_over() {
        let parent = tempfile::tempdir().unwrap();
        let mut dir = TemporaryDir::new_in(parent.path()).unwrap();
        fs::create_dir(crate::files::member(dir.path())).unwrap();
        dir.rely_on_store_lock();
        assert!(dir.lock.is_some(), "no store has locked it");
        let store = File::open(crate::files::member(dir.path())).unwrap();
        store.try_lock().unwrap();
        dir.rely_on_store_lock();
        assert!(dir.lock.is_none() && !is_abandoned(dir.path()));
        drop(store);
        assert!(is_abandoned(dir.path()));
    }
}
