//! Opens, renames and removes the files of a directory through its descriptor.
//!
//! These calls need neither the directory's path nor `/proc`, so they also work after `chroot`. They take the paths that
//! messages show, which begin with [`Directory::path`]. Any other path is used as it is.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

use super::{Directory, Identity};
use crate::io::{Unavailable, system};
use crate::sync::lock;

const ROOT_USER: u32 = 0;
const OWNER_READ_WRITE: u32 = 0o600;

/// The first two arguments of `openat` and its relatives.
struct Location<'a> {
    dir: BorrowedFd<'a>,
    path: PathBuf,
}

impl Directory {
    /// Opens a file, which must not be a symbolic link. A new one has the mode 0600.
    pub fn open_file(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let file = self.open_at(path, flags)?;
        if !self.keeps_owner || !flags.contains(OFlags::CREATE) {
            return Ok(file);
        }
        let is_usable = self.give_to_owner(&file).is_ok() || rustix::process::geteuid().is_root();
        if is_usable || file.metadata()?.len() > 0 {
            return Ok(file);
        }

        // The process has given up root since it created the file, and could not open it again.
        self.remove_file(path)?;
        self.open_at(path, flags)
    }

    /// Creates a file without a name, for reading and writing. Its space is freed when it is closed, or by a crash.
    pub fn create_unlinked_file(&self) -> io::Result<File> {
        static COUNTER: AtomicU64 = AtomicU64::new(0);

        if let Some(unnamed) = system::UNNAMED_FILE
            && let Ok(file) = self.open_at(&self.path, unnamed | OFlags::RDWR)
        {
            return Ok(file);
        }
        // Not every file system has unnamed files. With its dot, this one is no part of a member's state.
        loop {
            let number = COUNTER.fetch_add(1, Ordering::Relaxed);
            let path = self.path.join(format!(".temporary-{number}"));
            match self.open_at(&path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL) {
                Ok(file) => return self.remove_file(&path).map(|()| file),
                // A crash has left it.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.remove_file(&path)?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Removes a file's name.
    pub fn remove_file(&self, path: &Path) -> io::Result<()> {
        let file = self.locate(path)?;
        self.convert(rustix::fs::unlinkat(file.dir, &file.path, AtFlags::empty()))
    }

    pub(in crate::io) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.locate(from)?;
        let to = self.locate(to)?;
        self.convert(rustix::fs::renameat(from.dir, &from.path, to.dir, &to.path))
    }

    /// Opens this directory again, or one below it.
    pub(in crate::io) fn open_directory(&self, path: &Path) -> io::Result<File> {
        let dir = self.locate(path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = base::files::open_above_stdio(|| {
            retry_on_intr(|| rustix::fs::openat(dir.dir, &dir.path, flags, Mode::empty()))
        });
        self.convert(opened)
    }

    /// Whether a file exists. A symbolic link must lead to one, unless the process has changed its root directory.
    pub fn has_file(&self, path: &Path) -> io::Result<bool> {
        let file = self.locate(path)?;
        let mut found = rustix::fs::statat(file.dir, &file.path, AtFlags::empty());
        if found.is_err() && !self.has_same_root() {
            found = rustix::fs::statat(file.dir, &file.path, AtFlags::SYMLINK_NOFOLLOW);
        }
        match found {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// From now on, a lack of permission is [`Unavailable`], and so does not poison a log. A program may give up its
    /// privileges after it has opened a store.
    pub fn tolerate_lost_permissions(&self) {
        self.tolerates_lost_permissions.store(true, Ordering::Relaxed);
    }

    /// The last such failure of a call of this directory, unless it was before `since`.
    pub fn unavailable_since(&self, since: Instant) -> Option<Unavailable> {
        let (at, unavailable) = (*lock(&self.last_unavailable))?;
        (at >= since).then_some(unavailable)
    }

    fn open_at(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let file = self.locate(path)?;
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let opened = base::files::open_above_stdio(|| {
            retry_on_intr(|| rustix::fs::openat(file.dir, &file.path, flags, Mode::RUSR | Mode::WUSR))
        });
        self.convert(opened)
    }

    /// Lets the directory's owner open a new file again, whatever the umask is, and also if root has created it.
    fn give_to_owner(&self, file: &File) -> io::Result<()> {
        let Ok(found) = file.metadata() else { return Ok(()) };
        if found.mode() & OWNER_READ_WRITE != OWNER_READ_WRITE {
            // A file system without modes rejects this.
            let _ = file.set_permissions(Permissions::from_mode(OWNER_READ_WRITE));
        }
        // A file with a second name may be any file of root's.
        if found.uid() != ROOT_USER || found.nlink() > 1 {
            return Ok(());
        }
        // The owner is read each time, because a program may change it before it gives up root.
        match self.file.metadata() {
            Ok(dir) if dir.uid() != ROOT_USER => fchown(file, Some(dir.uid()), Some(dir.gid())),
            _ => Ok(()),
        }
    }

    fn locate(&self, path: &Path) -> io::Result<Location<'_>> {
        let Ok(rest) = path.strip_prefix(&self.path) else {
            return Ok(Location { dir: CWD, path: path.to_owned() });
        };
        let Some(child) = &self.child else {
            return Ok(Location { dir: self.file.as_fd(), path: Path::new(".").join(rest) });
        };
        // Another directory may have taken the name.
        if !self.convert(self.is_in_parent(&child.name, child.identity))? {
            return Err(self.gone());
        }
        Ok(Location { dir: self.file.as_fd(), path: child.name.join(rest) })
    }

    /// Whether the entry `name` of the directory that `self.file` refers to has this identity.
    pub(super) fn is_in_parent(&self, name: &Path, identity: Identity) -> Result<bool, Errno> {
        match rustix::fs::statat(&*self.file, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(found) => Ok(Identity::of(&found) == identity),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Converts the error of a system call, and remembers it if it is [`Unavailable`].
    fn convert<T>(&self, result: Result<T, Errno>) -> io::Result<T> {
        result.map_err(|errno| {
            let is_lost_permission =
                errno == Errno::ACCESS && self.tolerates_lost_permissions.load(Ordering::Relaxed);
            let error = if is_lost_permission { Unavailable::lost_permission(errno) } else { errno.into() };
            if let Some(unavailable) = Unavailable::of(&error) {
                *lock(&self.last_unavailable) = Some((Instant::now(), unavailable));
            }
            error
        })
    }
}
