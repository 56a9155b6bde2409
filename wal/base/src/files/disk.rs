//! The interface between durable file operations and the operating system.

use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::panic::RefUnwindSafe;
use std::path::Path;

use super::descriptors::{open_above_stdio, open_to_read};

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
