//! An open directory. Its files are reached through its descriptor, so that a process never changes another directory
//! that has taken its path.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::system;

/// An open directory, with the path at which it was opened.
#[doc(hidden)]
#[derive(Debug)]
pub struct Directory {
    /// The directory's descriptor, or that of its parent if `identity` is set.
    file: Arc<File>,
    /// Set for a directory that is reached through the descriptor of its parent.
    identity: Option<Identity>,
    path: PathBuf,
    /// The working directory may change.
    absolute: PathBuf,
    /// The descriptor's entry in `/proc`, if that is mounted.
    link: Option<PathBuf>,
    /// The writes of earlier processes have ended, and no log has been opened since.
    has_awaited_writes: AtomicBool,
    saves_descriptors: bool,
    file_mode: Option<u32>,
}

/// Tells a directory from any other that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
}

impl Directory {
    /// Opens an existing directory.
    pub fn open(path: &Path) -> io::Result<Directory> {
        let file = File::open(path)?;
        let own = identity(&file.metadata()?);
        let leads_here = |link: &PathBuf| fs::metadata(link).is_ok_and(|found| identity(&found) == own);
        let link = system::path_of(&file).filter(leads_here);
        let absolute = path::absolute(path)?;
        let has_awaited_writes = AtomicBool::new(false);
        Ok(Directory {
            file: Arc::new(file),
            identity: None,
            path: path.to_owned(),
            absolute,
            link,
            has_awaited_writes,
            saves_descriptors: false,
            file_mode: None,
        })
    }

    /// For a process with many logs: no descriptor is kept for syncs. If `parent` is the directory above, this one closes
    /// its own too. It then fails as soon as it is moved out of `parent`.
    pub fn save_descriptors(&mut self, parent: &Directory) -> io::Result<()> {
        self.saves_descriptors = true;
        if self.path.parent() == Some(&parent.path)
            && let Some(name) = self.path.file_name()
        {
            self.identity = Some(self.own_identity()?);
            self.link = parent.link.as_ref().map(|link| link.join(name));
            self.file = Arc::clone(&parent.file);
        }
        Ok(())
    }

    pub(super) fn saves_descriptors(&self) -> bool {
        self.saves_descriptors
    }

    /// Sets the mode of the log's files, which each gets when it is opened for writing.
    pub fn set_file_mode(&mut self, mode: Option<u32>) {
        self.file_mode = mode;
    }

    pub(super) fn file_mode(&self) -> Option<u32> {
        self.file_mode
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let path = self.resolve(&self.path)?;
        if self.identity.is_some() { File::open(path)?.sync_all() } else { self.file.sync_all() }
    }

    fn own_identity(&self) -> io::Result<Identity> {
        match self.identity {
            Some(own) => Ok(own),
            None => Ok(identity(&self.file.metadata()?)),
        }
    }

    fn is_at(&self, path: &Path) -> bool {
        let Ok(found) = fs::metadata(path) else { return false };
        self.own_identity().is_ok_and(|own| own == identity(&found))
    }

    /// Like [`await_earlier_writes`](super::await_earlier_writes). The caller has locked the directory and keeps it
    /// locked, so the next opening of a log through this value need not wait again.
    pub fn await_earlier_writes(&self, on_wait: &dyn Fn(&Path, u64) -> io::Result<()>) -> io::Result<()> {
        let with_given_path =
            |file: &Path, seconds| on_wait(&self.path.join(file.file_name().unwrap_or_default()), seconds);
        super::await_earlier_writes(&self.resolve(&self.path)?, &with_given_path)?;
        // Without a descriptor's path, the wait may have been for another directory.
        let was_this_directory = self.link.is_some() || self.check().is_ok();
        self.has_awaited_writes.store(was_this_directory, Ordering::Relaxed);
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
        let Ok(rest) = path.strip_prefix(&self.path) else { return Ok(path.to_owned()) };
        // A link through the parent's descriptor ends with a name, which another directory may have taken.
        if let Some(link) = &self.link
            && (self.identity.is_none() || self.is_at(link))
        {
            return Ok(link.join(rest));
        }
        self.check()?;
        Ok(self.absolute.join(rest))
    }

    /// Fails if the directory was deleted, or if its path leads elsewhere. An error of the disk proves neither.
    pub fn check(&self) -> io::Result<()> {
        use ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let own = self.own_identity();
        let is_gone = match (fs::metadata(&self.absolute), &own) {
            (Ok(found), Ok(own)) => identity(&found) != *own,
            (Ok(_), Err(error)) => error.kind() == StaleNetworkFileHandle,
            (Err(error), _) => matches!(error.kind(), NotFound | NotADirectory),
        };
        if !is_gone {
            return Ok(());
        }
        let path = self.path.display();
        Err(io::Error::other(match self.current_path() {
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

    /// Where the directory is now, if the descriptor's link shows that.
    fn current_path(&self) -> Option<PathBuf> {
        let path = fs::canonicalize(self.link.as_ref()?).ok()?;
        self.is_at(&path).then_some(path)
    }
}

fn identity(metadata: &Metadata) -> Identity {
    Identity { device: metadata.dev(), inode: metadata.ino() }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod tests {
    use super::*;

    #[test]
    fn reports_a_moved_replaced_or_deleted_directory() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let moved = parent.path().join("moved");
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
    fn without_its_descriptor_it_follows_its_parent_and_no_replacement() {
        let top = tempfile::tempdir().unwrap();
        let member = top.path().join("member");
        let moved = top.path().join("moved");
        fs::create_dir_all(member.join("wal")).unwrap();
        let mut log = Directory::open(&member.join("wal")).unwrap();
        log.save_descriptors(&Directory::open(&member).unwrap()).unwrap();
        fs::rename(&member, &moved).unwrap();
        fs::write(log.resolve(&member.join("wal/file")).unwrap(), "").unwrap();
        assert!(moved.join("wal/file").exists() && log.sync().is_ok());
        assert!(log.check().unwrap_err().to_string().contains("was moved to"));
        fs::rename(moved.join("wal"), moved.join("old")).unwrap();
        fs::create_dir(moved.join("wal")).unwrap();
        assert!(log.resolve(&member.join("wal/file")).is_err() && log.sync().is_err());
    }

    #[test]
    fn never_resolves_to_another_directory() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let moved = parent.path().join("moved");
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
