//! An open directory. Its files are reached through its descriptor, so that a process never changes another directory
//! that has taken its path.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use super::system;

/// An open directory, with the path at which it was opened.
#[doc(hidden)]
#[derive(Debug)]
pub struct Directory {
    file: File,
    path: PathBuf,
    /// The working directory may change.
    absolute: PathBuf,
    /// The descriptor's entry in `/proc`, if that is mounted.
    link: Option<PathBuf>,
    /// The writes of earlier processes have ended, and no log has been opened since.
    has_awaited_writes: AtomicBool,
}

impl Directory {
    /// Opens an existing directory.
    pub fn open(path: &Path) -> io::Result<Directory> {
        let file = File::open(path)?;
        let own = file.metadata()?;
        let link =
            system::path_of(&file).filter(|link| fs::metadata(link).is_ok_and(|found| is_same(&found, &own)));
        let (absolute, has_awaited_writes) = (path::absolute(path)?, AtomicBool::new(false));
        Ok(Directory { file, path: path.to_owned(), absolute, link, has_awaited_writes })
    }

    /// Like [`await_earlier_writes`](super::await_earlier_writes). The caller has locked the directory and keeps it
    /// locked, so the next opening of a log through this value need not wait again.
    pub fn await_earlier_writes(&self, on_wait: &dyn Fn(&Path, u64) -> io::Result<()>) -> io::Result<()> {
        let with_given_path =
            |file: &Path, seconds| on_wait(&self.path.join(file.file_name().unwrap_or_default()), seconds);
        super::await_earlier_writes(&self.resolve(&self.path)?, &with_given_path)?;
        // Without a descriptor's path, the wait may have been for another directory.
        self.has_awaited_writes.store(self.link.is_some() || self.check().is_ok(), Ordering::Relaxed);
        Ok(())
    }

    /// Whether [`Directory::await_earlier_writes`] has returned for `dir` since the last call.
    pub(super) fn take_awaited_writes(&self, dir: &Path) -> bool {
        dir == self.path && self.has_awaited_writes.swap(false, Ordering::Relaxed)
    }

    /// The path that was given.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The descriptor, for a lock.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Turns a path below [`Directory::path`] into one that leads through the descriptor, and is valid while this value
    /// lives. Other paths are unchanged. Without `/proc`, it can only check that the directory is still at its path.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        match (path.strip_prefix(&self.path), &self.link) {
            (Ok(rest), Some(link)) => Ok(link.join(rest)),
            (Ok(rest), None) => self.check().map(|()| self.absolute.join(rest)),
            (Err(_), _) => Ok(path.to_owned()),
        }
    }

    /// Fails if the directory was deleted, or if its path leads elsewhere. An error of the disk proves neither.
    pub fn check(&self) -> io::Result<()> {
        use ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let own = self.file.metadata();
        let is_gone = match (fs::metadata(&self.absolute), &own) {
            (Ok(found), Ok(own)) => !is_same(&found, own),
            (Ok(_), Err(error)) => error.kind() == StaleNetworkFileHandle,
            (Err(error), _) => matches!(error.kind(), NotFound | NotADirectory),
        };
        if !is_gone {
            return Ok(());
        }
        let path = self.path.display();
        let moved_to = self.link.as_ref().and_then(|link| fs::read_link(link).ok());
        let moved_to = moved_to.filter(|to| {
            fs::metadata(to).is_ok_and(|found| own.as_ref().is_ok_and(|own| is_same(&found, own)))
        });
        Err(io::Error::other(match moved_to {
            Some(to) => format!(
                "{path} was moved to {} while it was in use; it has every acknowledged write: move it back, or use it \
                 there",
                to.display()
            ),
            None => format!(
                "{path} was deleted, replaced or unmounted while it was in use: put it back, or restore the data"
            ),
        }))
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod tests {
    use super::*;

    #[test]
    fn reports_a_moved_replaced_or_deleted_directory() {
        let parent = tempfile::tempdir().unwrap();
        let [path, moved] = ["data", "moved"].map(|name| parent.path().join(name));
        fs::create_dir(&path).unwrap();
        let dir = Directory::open(&path).unwrap();
        let message = || dir.check().unwrap_err().to_string();
        dir.check().unwrap();
        fs::rename(&path, &moved).unwrap();
        assert!(message().contains("data was moved to ") && message().contains("/moved while"));
        fs::create_dir(&path).unwrap();
        assert!(message().contains("data was moved to "));
        fs::remove_dir(&moved).unwrap();
        assert!(message().contains("data was deleted"));
    }

    #[test]
    fn never_resolves_to_another_directory() {
        let parent = tempfile::tempdir().unwrap();
        let [path, moved] = ["data", "moved"].map(|name| parent.path().join(name));
        fs::create_dir(&path).unwrap();
        let with_proc = Directory::open(&path).unwrap();
        let without_proc = Directory { link: None, ..Directory::open(&path).unwrap() };
        let file = path.join("file");
        assert_eq!(without_proc.resolve(&file).unwrap(), file);
        fs::rename(&path, &moved).unwrap();
        fs::create_dir(&path).unwrap();
        fs::write(with_proc.resolve(&file).unwrap(), "").unwrap();
        assert!(moved.join("file").exists() && !file.exists());
        without_proc.resolve(&file).unwrap_err();
        assert_eq!(with_proc.resolve(&moved).unwrap(), moved);
    }
}
