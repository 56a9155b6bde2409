//! The interface between durable file operations and the operating system, the opening of every descriptor, and the
//! limit on the length of files.

use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, IntoRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::panic::RefUnwindSafe;
use std::path::Path;

use rustix::io::{Errno, fcntl_dupfd_cloexec, fcntl_getfd};
use rustix::process::{Resource, getrlimit};

/// The lowest descriptor that is not stdin, stdout or stderr.
const FIRST_OWN_DESCRIPTOR: RawFd = 3;

/// The system calls that change small files and directories. Tests record them, and cut the power at each one. Reads
/// and locks change nothing, so they use the standard library directly.
pub trait Disk: Debug + Send + Sync + RefUnwindSafe {
    /// Opens a file, which may create or truncate it.
    fn open(&self, path: &Path, options: &OpenOptions) -> io::Result<File>;
    /// Writes all bytes. They are durable after [`Disk::sync`].
    fn write_at(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Sets a file's length to 0.
    fn truncate(&self, file: &File) -> io::Result<()>;
    /// Makes a file's contents durable, but not its name.
    fn sync(&self, file: &File) -> io::Result<()>;
    /// Creates one directory with mode 0700.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Renames a file or directory, and replaces `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the creations, renames and removals in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Syncs the directory that contains `path`.
    fn sync_parent(&self, path: &Path) -> io::Result<()> {
        match path.parent() {
            Some(dir) if !dir.as_os_str().is_empty() => self.sync_dir(dir),
            _ => self.sync_dir(Path::new(".")),
        }
    }
}

/// The files of the operating system.
#[derive(Clone, Copy, Debug)]
pub struct OsDisk;

impl Disk for OsDisk {
    fn open(&self, path: &Path, options: &OpenOptions) -> io::Result<File> {
        open_above_stdio(|| options.open(path))
    }

    fn write_at(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn truncate(&self, file: &File) -> io::Result<()> {
        file.set_len(0)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    /// Sets the mode at creation, because file systems without modes reject `chmod`.
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        open_to_read(dir)?.sync_all()
    }
}

/// Calls `open`, and returns its file with a number above those of stdin, stdout and stderr.
///
/// A daemon may have closed these. What it prints would then overwrite a file with such a number, and a later `dup2`
/// would close that file and release its lock.
pub fn open_above_stdio<T: Into<OwnedFd>, E: From<Errno>>(
    open: impl FnOnce() -> Result<T, E>,
) -> Result<File, E> {
    occupy_stdio();
    let opened: OwnedFd = open()?.into();
    if opened.as_raw_fd() >= FIRST_OWN_DESCRIPTOR {
        return Ok(opened.into());
    }
    // Another thread has just closed the number, or the process cannot create a pipe.
    Ok(fcntl_dupfd_cloexec(&opened, FIRST_OWN_DESCRIPTOR)?.into())
}

/// [`File::open`], through [`open_above_stdio`].
pub fn open_to_read(path: impl AsRef<Path>) -> io::Result<File> {
    open_above_stdio(|| File::open(path))
}

/// Gives each closed standard descriptor a placeholder. Moving a new file would leave a moment in which another thread
/// can print to it, and a ring of io_uring cannot be moved.
///
/// The placeholder is the reading end of a closed pipe, since a process may have no `/dev/null`. A write to it fails as it
/// did before, and a program that the process starts does not inherit it. It is never closed here, because the process
/// may have replaced it with `dup2`.
pub fn occupy_stdio() {
    for standard in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        if fcntl_getfd(standard) == Err(Errno::BADF)
            && let Ok((placeholder, _)) = io::pipe()
            && placeholder.as_raw_fd() < FIRST_OWN_DESCRIPTOR
        {
            let _ = placeholder.into_raw_fd();
        }
    }
}

/// The longest file that this process may write (`ulimit -f`). A program can change that at any time.
///
/// The kernel ends a process with `SIGXFSZ` if it writes beyond the limit, also within a file that is longer already. A
/// library may not handle signals, so it asks first.
pub fn max_file_bytes() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}

/// Fails with `EFBIG` if a write or a growth up to the offset `end` would exceed the limit.
pub fn check_file_size(end: u64) -> io::Result<()> {
    if end > max_file_bytes() { Err(Errno::FBIG.into()) } else { Ok(()) }
}

/// Writes a new file from its start, and fails as [`check_file_size`] does.
pub struct LimitedWriter<W> {
    file: W,
    written_bytes: u64,
}

impl<W> LimitedWriter<W> {
    /// `file` must be empty.
    pub fn new(file: W) -> LimitedWriter<W> {
        LimitedWriter { file, written_bytes: 0 }
    }
}

impl<W: io::Write> io::Write for LimitedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_file_size(self.written_bytes + bytes.len() as u64)?;
        let written = self.file.write(bytes)?;
        self.written_bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
