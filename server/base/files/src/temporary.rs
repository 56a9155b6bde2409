//! Temporary data directories, and the removal of those whose process has ended.
//!
//! A value in a `static` is never dropped, and neither is one of a killed process. So the owner locks its directory, and
//! each new one removes those that are not locked.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

const PREFIX: &str = "graven-temporary-";
/// An empty file that the owner creates after it has locked the directory. Its name ends with that of the directory, so
/// a copy under another name is never removed.
const MARKER_PREFIX: &str = ".remove-";

/// A private directory that is removed when this is dropped.
#[derive(Debug)]
pub struct TemporaryDir {
    path: PathBuf,
    _lock: File,
    /// The child of a `fork` has another id, and must leave the directory to its parent.
    process: u32,
}

impl TemporaryDir {
    /// Creates a directory in `parent`, and removes the abandoned ones of the same user there.
    pub fn new_in(parent: &Path) -> io::Result<TemporaryDir> {
        let (process, parent) = (std::process::id(), std::path::absolute(parent)?);
        let path = parent.join(format!("{PREFIX}{:016x}", RandomState::new().hash_one(process)));
        DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::open(&path).inspect_err(|_| _ = fs::remove_dir(&path))?;
        let (user, is_locked) = (lock.metadata().map(|own| own.uid()), lock.try_lock().is_ok());
        let dir = TemporaryDir { path, _lock: lock, process };
        // On a file system that cannot lock a directory, only dropping removes it.
        if is_locked {
            File::create_new(marker(&dir.path))?;
            remove_abandoned(&parent, user?);
        }
        Ok(dir)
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

fn marker(dir: &Path) -> PathBuf {
    dir.join(format!("{MARKER_PREFIX}{}", dir.file_name().unwrap_or_default().display()))
}

/// Errors are ignored, because the caller does not depend on this.
fn remove_abandoned(parent: &Path, user: u32) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        // The metadata is that of a symbolic link itself.
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
            && marker(&entry.path()).exists()
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_its_own_directory_and_abandoned_ones_and_nothing_else() {
        let parent = tempfile::tempdir().unwrap();
        let new = || TemporaryDir::new_in(parent.path()).unwrap();
        let (used, mut abandoned, mut renamed) = (new(), new(), new());
        let paths = [&used, &abandoned, &renamed].map(|dir| dir.path().to_owned());
        let kept = parent.path().join(format!("{PREFIX}kept"));
        fs::rename(renamed.path(), &kept).unwrap();
        fs::write(abandoned.path().join("data"), "").unwrap();
        (abandoned.process, renamed.process) = (0, 0);
        drop((abandoned, renamed));
        assert!(paths[1].exists(), "the child of a fork has removed it");

        drop(new());
        assert!(paths[0].exists() && !paths[1].exists() && kept.exists());
        drop(used);
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 1);
    }
}
