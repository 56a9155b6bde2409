//! The operating system's directories: opens, renames and removes files. `os_file.rs` writes to them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use base::files::DirectAccess;
use base::thresholds::crossed;
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

use super::descriptor::Descriptor;
use super::os_file::{OsFile, WriteMethod};
use super::ring::{self, IdleRing, Ring};
use super::unsynced_file::OsUnsyncedFile;
use super::{Access, Directory, File, Io, Method, Unavailable, UnsyncedFile, system};
use crate::sync::lock;
use crate::thresholds::REMOVE_STEP_BYTES;

/// The pause between the steps in which a file is truncated. Unlinking 64 MiB at once stalls commits for 10 ms on a mount with `discard`.
const REMOVE_PAUSE: Duration = Duration::from_millis(2);

/// The operating system's files. With [`Method::Ring`] they share one ring.
#[derive(Clone, Default)]
pub struct OsIo {
    ring: Arc<Mutex<RingState>>,
    /// The ring for asynchronous writes.
    idle_ring: IdleRing,
    /// The last synced directory, kept open so that a sync works when file descriptors run out.
    synced_dir: Arc<Mutex<Option<SyncedDirectory>>>,
    /// Paths below it go through its descriptor.
    root: Option<Arc<Directory>>,
}

struct SyncedDirectory {
    path: PathBuf,
    file: Arc<fs::File>,
}

#[derive(Default)]
enum RingState {
    #[default]
    Untried,
    Ready(Arc<Mutex<Ring>>),
    Denied(String),
}

impl OsIo {
    /// Makes no system calls.
    pub fn new() -> Self {
        Self::default()
    }

    /// Behaves as if io_uring were denied for `reason`, without trying it.
    pub fn without_io_uring(reason: &str) -> Self {
        let ring = Arc::new(Mutex::new(RingState::Denied(format!("io_uring: {reason}"))));
        Self { ring, idle_ring: IdleRing::unavailable(), ..Self::default() }
    }

    /// Makes the system calls of io_uring once, to see whether the process survives them.
    pub fn try_io_uring() -> io::Result<()> {
        ring::try_calls()
    }

    /// Reaches the files of `directory` through its descriptor, whatever its path leads to later. A durable write to a
    /// file that was deleted from a disk fails.
    pub fn with_directory(self, directory: Arc<Directory>) -> Self {
        Self { root: Some(directory), synced_dir: Arc::default(), ..self }
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        match &self.root {
            Some(root) => root.resolve(path),
            None => Ok(path.to_owned()),
        }
    }

    /// Opens a file, which must not be a symbolic link.
    pub(super) fn open_file(&self, path: &Path, flags: OFlags) -> io::Result<fs::File> {
        if let Some(root) = &self.root {
            return root.open_file(path, flags);
        }
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        Ok(base::files::open_above_stdio(|| {
            retry_on_intr(|| rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR))
        })?)
    }

    /// Gives a file the mode that the directory has for its files, if it has one.
    pub(super) fn set_file_mode(&self, file: &fs::File) {
        if let Some(root) = &self.root
            && let Some(mode) = root.file_mode()
        {
            // The owner of the directory reports a file system without modes.
            let _ = rustix::fs::fchmod(file, Mode::from_raw_mode(mode as _));
        }
    }

    pub(super) fn unlink(&self, path: &Path) -> io::Result<()> {
        match &self.root {
            Some(root) => root.remove_file(path),
            None => fs::remove_file(path),
        }
    }

    /// Opens a file for direct I/O. Returns `None` if the system or the file system does not allow that with `flags`.
    fn open_direct(&self, path: &Path, flags: OFlags) -> io::Result<Option<(fs::File, DirectAccess)>> {
        let Some(direct) = system::DIRECT else { return Ok(None) };
        match self.open_file(path, flags | direct) {
            Ok(file) => {
                let access = DirectAccess::of(&file);
                Ok((flags == OFlags::RDONLY || access.allows_writes()).then_some((file, access)))
            }
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::INVAL | Errno::OPNOTSUPP)) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Sets up the ring at the first call. A failure is remembered and not retried.
    fn ring(&self) -> Result<Arc<Mutex<Ring>>, String> {
        let mut state = lock(&self.ring);
        if matches!(*state, RingState::Untried) {
            *state = match Ring::new() {
                Ok(ring) => RingState::Ready(Arc::new(Mutex::new(ring))),
                Err(error) => RingState::Denied(format!("io_uring: {error}")),
            };
        }
        match &*state {
            RingState::Ready(ring) => Ok(Arc::clone(ring)),
            RingState::Denied(why) => Err(why.clone()),
            RingState::Untried => unreachable!("the ring was set up above"),
        }
    }

    /// Opens a directory, or returns the cached one.
    fn directory(&self, path: &Path) -> io::Result<Arc<fs::File>> {
        let mut kept = lock(&self.synced_dir);
        if let Some(dir) = &*kept
            && dir.path == path
            && is_at(&dir.file, path)
        {
            return Ok(Arc::clone(&dir.file));
        }
        let file = Arc::new(base::files::open_to_read(path)?);
        *kept = Some(SyncedDirectory { path: path.to_path_buf(), file: Arc::clone(&file) });
        Ok(file)
    }
}

/// Whether `path` still refers to the open directory.
fn is_at(dir: &fs::File, path: &Path) -> bool {
    let Ok(open) = rustix::fs::fstat(dir) else { return false };
    let Ok(named) = rustix::fs::stat(path) else { return false };
    open.st_dev == named.st_dev && open.st_ino == named.st_ino
}

/// Truncates a long file to at most one step.
fn shrink_in_steps(file: &fs::File) -> io::Result<()> {
    let mut length = file.metadata()?.len();
    while length > REMOVE_STEP_BYTES.get() {
        crossed!(REMOVE_STEP_BYTES);
        length -= REMOVE_STEP_BYTES.get();
        file.set_len(length)?;
        thread::sleep(REMOVE_PAUSE);
    }
    Ok(())
}

impl Io for OsIo {
    fn wall_time(&self) -> Option<SystemTime> {
        Some(SystemTime::now())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let dir = match &self.root {
            Some(root) => root.open_directory(dir)?,
            None => base::files::open_above_stdio(|| {
                rustix::fs::open(dir, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            })?,
        };
        let mut names = Vec::new();
        for entry in rustix::fs::Dir::new(dir)? {
            if let Ok(name) = entry?.file_name().to_str()
                && !matches!(name, "." | "..")
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    fn open(&self, path: &Path, access: Access, requested: Method) -> io::Result<Box<dyn File>> {
        let flags = match access {
            Access::Read => OFlags::RDONLY,
            Access::Write => OFlags::RDWR,
            Access::Create => OFlags::RDWR | OFlags::CREATE,
        };
        let is_written = access != Access::Read;

        // Begins with the requested method. Each later step may replace it by one that needs less of the system.
        let mut chosen = WriteMethod { method: requested, refused: None, ring: None };
        if requested == Method::Ring && is_written {
            match self.ring() {
                Ok(ring) => chosen.ring = Some(ring),
                Err(why) => chosen.refused = Some(why),
            }
        }
        let open_buffered = || self.open_file(path, flags).map(|file| (file, DirectAccess::default()));
        let (fd, direct_access) = match requested {
            Method::Dsync | Method::Fdatasync => open_buffered()?,
            Method::Auto | Method::Ring | Method::DirectDsync => match self.open_direct(path, flags)? {
                Some(opened) => {
                    chosen.method = if chosen.ring.is_some() { Method::Ring } else { Method::DirectDsync };
                    opened
                }
                None => {
                    chosen.fall_back(Method::Dsync, || {
                        "O_DIRECT: refused by the file system, or unsafe on it".to_owned()
                    });
                    open_buffered()?
                }
            },
        };

        if is_written {
            self.set_file_mode(&fd);
        }

        let mut fd = Descriptor::new(fd.into());
        let relies_on_dsync = is_written && chosen.method != Method::Fdatasync;
        if relies_on_dsync && !system::has_durable_writes(&fd) {
            let refused = Some("RWF_DSYNC: not known to flush on this file system".to_owned());
            chosen = WriteMethod { method: Method::Fdatasync, refused, ring: None };
        }
        if self.root.is_some() {
            fd.detect_deletion();
        }
        // An explicitly requested method other than `Ring` never uses io_uring.
        let allows_async = matches!(requested, Method::Auto | Method::Ring);
        let idle_ring = allows_async.then(|| self.idle_ring.clone());
        Ok(Box::new(OsFile::new(fd, direct_access, chosen, idle_ring)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match &self.root {
            Some(root) => root.rename(from, to),
            None => fs::rename(from, to),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if let Some(root) = &self.root
            && root.saves_descriptors()
            && root.path() == dir
        {
            return root.sync();
        }
        // Syncs outside the lock, because it may take long.
        let dir = self.directory(&self.resolve(dir)?)?;
        dir.sync_all()
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        match self.open_file(path, OFlags::WRONLY) {
            Ok(file) => shrink_in_steps(&file)?,
            // The removal itself needs no descriptor, and no right to the file.
            Err(error) if Unavailable::of(&error).is_some() => {}
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ACCESS | Errno::LOOP)) => {}
            Err(error) => return Err(error),
        }
        self.unlink(path)
    }

    fn await_earlier_writes(&self, dir: &Path) -> io::Result<()> {
        if self.root.as_ref().is_some_and(|root| root.take_awaited_writes(dir)) {
            return Ok(());
        }
        super::await_earlier_writes(&self.resolve(dir)?, &|_, _| Ok(()))
    }

    fn for_directory(&self, directory: &Arc<Directory>) -> Option<Arc<dyn Io>> {
        Some(Arc::new(self.clone().with_directory(Arc::clone(directory))))
    }

    fn close_idle_descriptors(&self) {
        self.idle_ring.close();
    }

    fn unsynced_file(&self, path: &Path) -> Option<Box<dyn UnsyncedFile>> {
        let file = OsUnsyncedFile::new(self.clone(), path.to_owned());
        if let Some(root) = &self.root {
            root.watch_unsynced_file(&file);
        }
        Some(Box::new(file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hard link shows the file's length at the time of the unlink.
    #[test]
    fn truncates_a_large_file_before_removing_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        let other = dir.path().join("other");
        fs::write(&path, vec![1; 5 * REMOVE_STEP_BYTES.get() as usize + 1]).unwrap();
        fs::hard_link(&path, &other).unwrap();
        OsIo::new().remove(&path).unwrap();
        assert!(!path.exists());
        let left = fs::metadata(&other).unwrap().len();
        assert!(left > 0 && left <= REMOVE_STEP_BYTES.get(), "{left} bytes at once");
    }

    #[test]
    fn caches_a_directory_until_it_is_renamed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("log");
        let other = parent.path().join("other");
        let io = OsIo::new();
        fs::create_dir(&dir).unwrap();
        io.sync_dir(&dir).unwrap();
        let first = io.directory(&dir).unwrap();
        assert!(Arc::ptr_eq(&first, &io.directory(&dir).unwrap()));
        fs::rename(&dir, &other).unwrap();
        io.sync_dir(&dir).unwrap_err();
        fs::create_dir(&dir).unwrap();
        assert!(!Arc::ptr_eq(&first, &io.directory(&dir).unwrap()));
    }
}
