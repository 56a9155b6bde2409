//! An open directory. Its files are reached through its descriptor (`directory/files.rs`). So a process never changes
//! another directory that has taken its path, and may change its root directory.

mod files;

use std::fs::{self, File};
use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use rustix::fs::Stat;
use rustix::io::Errno;

use super::earlier_writes::{EarlierWriters, await_writes_of};
use super::unsynced_file::OsUnsyncedFile;
use super::{Unavailable, system};
use crate::sync::lock;

/// An open directory, with the path at which it was opened.
#[derive(Debug)]
pub struct Directory {
    /// The directory's descriptor, or that of its parent if `child` is set.
    file: Arc<File>,
    /// Set for a directory that is reached through the descriptor of its parent.
    child: Option<Child>,
    path: PathBuf,
    /// The working directory may change.
    absolute: PathBuf,
    /// Where `absolute` began when the directory was opened.
    root: Root,
    /// The descriptor's entry in `/proc`, if that is mounted.
    link: Option<PathBuf>,
    /// Some file systems report no link counts.
    has_link_count: bool,
    /// The writes of earlier processes have ended, and no log has been opened since.
    has_awaited_writes: AtomicBool,
    saves_descriptors: bool,
    /// 0 if there is none.
    file_mode: AtomicU32,
    /// See [`Directory::keep_owner`].
    keeps_owner: bool,
    tolerates_lost_permissions: AtomicBool,
    last_unavailable: Mutex<Option<(Instant, Unavailable)>>,
    unsynced_file: Mutex<Weak<OsUnsyncedFile>>,
}

/// A directory as an entry of its parent.
#[derive(Debug)]
struct Child {
    name: PathBuf,
    identity: Identity,
}

/// Tells a directory from any other that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    device: i128,
    inode: i128,
}

impl Identity {
    /// The types of these numbers differ between systems.
    fn of(found: &Stat) -> Identity {
        Identity { device: found.st_dev.into(), inode: found.st_ino.into() }
    }

    fn at(path: &Path) -> Result<Identity, Errno> {
        rustix::fs::stat(path).map(|found| Identity::of(&found))
    }
}

/// What decides where an absolute path leads.
#[derive(Debug, PartialEq, Eq)]
struct Root {
    directory: Option<Identity>,
    /// Only Linux has it.
    mount_namespace: Option<Identity>,
}

impl Root {
    fn current() -> Root {
        Root {
            directory: Identity::at(Path::new("/")).ok(),
            mount_namespace: Identity::at(Path::new("/proc/thread-self/ns/mnt")).ok(),
        }
    }
}

impl Directory {
    /// Opens an existing directory.
    pub fn open(path: &Path) -> io::Result<Directory> {
        let file = base::files::open_to_read(path)?;
        let found = rustix::fs::fstat(&file)?;
        let leads_here = |link: &PathBuf| Identity::at(link) == Ok(Identity::of(&found));
        let link = system::path_of(&file).filter(leads_here);
        Ok(Directory {
            file: Arc::new(file),
            child: None,
            path: path.to_owned(),
            absolute: path::absolute(path)?,
            root: Root::current(),
            link,
            has_link_count: found.st_nlink > 0,
            has_awaited_writes: AtomicBool::new(false),
            saves_descriptors: false,
            file_mode: AtomicU32::new(0),
            keeps_owner: false,
            tolerates_lost_permissions: AtomicBool::new(false),
            last_unavailable: Mutex::default(),
            unsynced_file: Mutex::default(),
        })
    }

    /// For a process with many logs: no descriptor is kept for syncs. If `parent` is the directory above, this one closes
    /// its own too, unless its inode number could then change. It then fails as soon as it is moved out of `parent`.
    pub fn save_descriptors(&mut self, parent: &Directory) -> io::Result<()> {
        self.saves_descriptors = true;
        if !system::has_persistent_inode_numbers(&self.file) {
            return Ok(());
        }
        let Some(name) = self.path.file_name() else { return Ok(()) };
        let child = Child { name: name.into(), identity: self.own_identity()? };
        // This is false for a symbolic link, which may lead elsewhere after `chroot`.
        let is_child =
            self.path.parent() == Some(&parent.path) && parent.is_in_parent(&child.name, child.identity)?;
        if is_child {
            self.link = parent.link.as_ref().map(|link| link.join(&child.name));
            self.file = Arc::clone(&parent.file);
            self.child = Some(child);
        }
        Ok(())
    }

    /// From now on, the files that root creates get the directory's owner, and the umask takes no right from the owner.
    pub fn keep_owner(&mut self) {
        self.keeps_owner = true;
    }

    pub(super) fn saves_descriptors(&self) -> bool {
        self.saves_descriptors
    }

    /// Sets the mode of the log's files, which each gets when it is opened for writing.
    pub fn set_file_mode(&self, mode: Option<u32>) {
        self.file_mode.store(mode.unwrap_or(0), Ordering::Relaxed);
    }

    pub(super) fn file_mode(&self) -> Option<u32> {
        Some(self.file_mode.load(Ordering::Relaxed)).filter(|mode| *mode != 0)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        if self.child.is_some() { self.open_directory(&self.path)?.sync_all() } else { self.file.sync_all() }
    }

    fn own_identity(&self) -> Result<Identity, Errno> {
        match &self.child {
            Some(child) => Ok(child.identity),
            None => Ok(Identity::of(&rustix::fs::fstat(&*self.file)?)),
        }
    }

    /// Whether `path` leads to this directory.
    pub fn is_at(&self, path: &Path) -> bool {
        let Ok(found) = Identity::at(path) else { return false };
        self.own_identity() == Ok(found)
    }

    /// False after `chroot`, and in another mount namespace.
    fn has_same_root(&self) -> bool {
        Root::current() == self.root
    }

    /// Like [`await_earlier_writes`](super::await_earlier_writes). The caller has locked the directory and keeps it
    /// locked, so the next opening of a log through this value need not wait again.
    pub fn await_earlier_writes(
        &self,
        writers: EarlierWriters,
        on_wait: &dyn Fn(&Path, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let with_given_path =
            |file: &Path, seconds| on_wait(&self.path.join(file.file_name().unwrap_or_default()), seconds);
        await_writes_of(writers, &self.resolve(&self.path)?, &with_given_path)?;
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

    /// The total length of its regular files. A file that is renamed meanwhile may be missed.
    pub fn total_bytes(&self) -> io::Result<u64> {
        use rustix::fs::{AtFlags, Dir, FileType, statat};
        let mut dir = Dir::new(self.open_directory(&self.path)?)?;
        let mut bytes = 0;
        while let Some(entry) = dir.read() {
            match statat(dir.fd()?, entry?.file_name(), AtFlags::empty()) {
                Ok(file) if FileType::from_raw_mode(file.st_mode).is_file() => bytes += file.st_size as u64,
                Ok(_) | Err(Errno::NOENT) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(bytes)
    }

    /// The descriptor, for a lock.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Turns a path below [`Directory::path`] into one that leads through the descriptor, and is valid while this value
    /// lives. Other paths are unchanged. Without `/proc`, it can only check that the directory is still at its path.
    ///
    /// The result is not valid after `chroot`. So an open store uses [`Directory::open_file`] and its relatives.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let Ok(rest) = path.strip_prefix(&self.path) else { return Ok(path.to_owned()) };
        // A link through the parent's descriptor ends with a name, which another directory may have taken.
        if let Some(link) = &self.link
            && (self.child.is_none() || self.is_at(link))
        {
            return Ok(link.join(rest));
        }
        self.check()?;
        if !self.is_at(&self.absolute) && !self.has_same_root() {
            return Err(io::Error::other(format!("{} is outside the process's root", self.path.display())));
        }
        Ok(self.absolute.join(rest))
    }

    /// Fails if the directory was deleted, or if its path leads elsewhere. An error of the disk proves neither. If the
    /// process can no longer see the path, only a deletion counts.
    pub fn check(&self) -> io::Result<()> {
        let is_elsewhere = match (Identity::at(&self.absolute), self.own_identity()) {
            (Ok(found), Ok(own)) if found == own => return Ok(()),
            (Ok(_), Ok(_) | Err(Errno::STALE)) | (Err(Errno::NOENT | Errno::NOTDIR), _) => true,
            (Ok(_), Err(_)) | (Err(_), _) => false,
        };
        // The root is compared after the lookup, so that a `chroot` between the two cannot look like a deletion.
        if (is_elsewhere && self.has_same_root()) || self.is_deleted() {
            return Err(self.gone());
        }
        Ok(())
    }

    pub(super) fn watch_unsynced_file(&self, file: &Arc<OsUnsyncedFile>) {
        *lock(&self.unsynced_file) = Arc::downgrade(file);
    }

    /// Writes the directory's [`UnsyncedFile`](super::UnsyncedFile) again, if another program has deleted or truncated it.
    pub fn restore_unsynced_file(&self) {
        let file = lock(&self.unsynced_file).upgrade();
        if let Some(file) = file {
            file.restore();
        }
    }

    /// Needs only the descriptor.
    fn is_deleted(&self) -> bool {
        if let Some(child) = &self.child {
            return self.is_in_parent(&child.name, child.identity) == Ok(false);
        }
        match rustix::fs::fstat(&*self.file) {
            Ok(found) => self.has_link_count && found.st_nlink == 0,
            Err(errno) => errno == Errno::STALE,
        }
    }

    /// The error for a directory that is no longer at its path.
    fn gone(&self) -> io::Error {
        let path = self.path.display();
        io::Error::other(match self.current_path() {
            Some(to) => format!(
                "{path} was moved to {} while it was in use; it has every acknowledged write: move it back, or use it \
                 there",
                to.display()
            ),
            None => format!(
                "{path} was deleted, replaced or unmounted while it was in use: put it back, or restore the data"
            ),
        })
    }

    /// Where the directory is now, if the descriptor's link shows that.
    fn current_path(&self) -> Option<PathBuf> {
        let path = fs::canonicalize(self.link.as_ref()?).ok()?;
        self.is_at(&path).then_some(path)
    }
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
