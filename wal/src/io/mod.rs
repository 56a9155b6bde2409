//! The log's interface to the disk. All file access goes through [`Io`] and [`File`]. [`OsIo`] is the real
//! implementation.

mod buffer;
mod descriptor;
mod directory;
mod earlier_writes;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod os;
mod os_file;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod unix;
#[expect(unsafe_code, reason = "a memory map; each block has its safety argument")]
mod unsynced_file;
#[cfg(target_os = "linux")]
#[cfg_attr(feature = "portable", expect(dead_code, reason = "only `RingWriter` is left, which is public"))]
#[expect(unsafe_code, reason = "the kernel reads buffers by address; each block has its safety argument")]
mod uring;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

pub use buffer::AlignedBuffer;
pub use directory::Directory;
pub use earlier_writes::{EarlierWriters, await_earlier_writes};
pub use os::OsIo;
use rustix::io::Errno;
#[cfg(target_os = "linux")]
pub use uring::{RingSync, RingWriter};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use {linux as system, uring as ring};
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use {unix as system, unix as ring};

/// How an append is made durable, in one call of [`File::write_durable`]. The first two methods also allow asynchronous
/// writes, with [`File::begin_durable`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Method {
    /// [`Method::DirectDsync`], or [`Method::Dsync`] if the file system rejects `O_DIRECT`, and on btrfs.
    #[default]
    Auto,
    /// One `O_DIRECT` write with `RWF_DSYNC` through io_uring. Behaves like `Auto` if io_uring is denied, and for
    /// further writes in flight.
    Ring,
    /// `pwritev2` with `O_DIRECT` and `RWF_DSYNC`.
    DirectDsync,
    /// `pwritev2` with `RWF_DSYNC` through the page cache.
    Dsync,
    /// `pwrite`, then `fdatasync`, or `F_FULLFSYNC` on macOS. Other systems than Linux, and the feature `portable`, have
    /// only this method.
    Fdatasync,
}

impl Method {
    /// The methods by their names in flags, reports and metrics.
    pub const NAMES: [(&'static str, Method); 5] = [
        ("auto", Method::Auto),
        ("ring", Method::Ring),
        ("direct-dsync", Method::DirectDsync),
        ("dsync", Method::Dsync),
        ("fdatasync", Method::Fdatasync),
    ];

    /// The method's name.
    pub fn name(self) -> &'static str {
        let row = Method::NAMES.iter().find(|(_, method)| *method == self);
        row.map_or("auto", |(name, _)| name)
    }

    /// Looks up a method by its name.
    pub fn from_name(name: &str) -> Option<Method> {
        let (_, method) = Method::NAMES.iter().find(|(known, _)| *known == name)?;
        Some(*method)
    }
}

/// The method that a file uses, and why it differs from the requested one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveMethod {
    /// Never [`Method::Auto`].
    pub method: Method,
    /// The feature that the system rejected, with its error.
    pub refused: Option<String>,
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It exists and is only read.
    Read,
    /// It exists and is written.
    Write,
    /// It is written, and created if it does not exist. Its content is kept.
    Create,
}

/// Where a file system puts the bytes that overwrite others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwriting {
    /// In the same blocks, so that overwriting needs no space.
    InPlace,
    /// In new blocks, which can fail for lack of space; a new file would not have this problem. Either this file shares
    /// blocks and there is no space to copy them, or it was created with copy-on-write enabled.
    Elsewhere,
    /// In new blocks, as for every file of this file system.
    AlwaysElsewhere,
}

/// Directory operations.
pub trait Io: Send + Sync + 'static {
    /// Names of the files in a directory, in any order. Names that are not UTF-8 may be left out.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens a file whose durable writes use `method`, or the closest available one.
    fn open(&self, path: &Path, access: Access, method: Method) -> io::Result<Box<dyn File>>;
    /// Renames within a directory, replacing `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes creations and renames in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Removes a file. It may be slow: large files shrink in steps, so that commits do not stall.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// The wall clock, which shows for how long the files were left alone. `None` if no other process can write them.
    fn wall_time(&self) -> Option<SystemTime> {
        None
    }
    /// Waits until no asynchronous write of an earlier process can change the directory's files any more.
    fn await_earlier_writes(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
    /// The same files, reached as by [`OsIo::with_directory`]. `None` if they are not the operating system's.
    fn for_directory(&self, _directory: &Arc<Directory>) -> Option<Arc<dyn Io>> {
        None
    }
    /// Closes the descriptors that it keeps only to be faster.
    fn close_idle_descriptors(&self) {}
    /// The [`UnsyncedFile`] at `path`, which need not exist. It makes no system call. `None` if there are no such files.
    fn unsynced_file(&self, _path: &Path) -> Option<Box<dyn UnsyncedFile>> {
        None
    }
}

/// A file of at most 4096 bytes that is never synced. It outlives the process, but a power cut may lose it.
pub trait UnsyncedFile: Send {
    /// The contents, which zeros may follow.
    fn read(&self) -> io::Result<Vec<u8>>;
    /// Creates the file if necessary, and replaces its first bytes. If the process ends meanwhile, any of them may be old.
    fn overwrite(&mut self, contents: &[u8]) -> io::Result<()>;
    /// Removes the file.
    fn remove(&mut self) -> io::Result<()>;
}

/// One open file. Offsets, lengths and addresses given to `read_at`, `write` and `write_durable` are multiples of 4096.
pub trait File: Send {
    /// Length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Reads until the buffer is full or the file ends; returns the bytes read. The rest of the buffer may change.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;
    /// Writes, and returns once the bytes are durable. A short count is a failure.
    fn write_durable(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize>;
    /// Starts an asynchronous `write_durable` of the buffer's first `bytes`. If that is not possible, writes nothing
    /// and returns the buffer.
    fn begin_durable(
        &mut self,
        _offset: u64,
        buffer: AlignedBuffer,
        _bytes: usize,
    ) -> Result<Box<dyn AsyncWrite>, AlignedBuffer> {
        Err(buffer)
    }
    /// Whether `begin_durable` is expected to start a write.
    fn can_begin_durable(&self) -> bool {
        false
    }
    /// Writes; durable after the next `sync`.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize>;
    /// Whether writes bypass the page cache.
    fn is_direct(&self) -> bool {
        matches!(self.chosen().method, Method::DirectDsync | Method::Ring)
    }
    /// Makes everything written durable.
    fn sync(&mut self) -> io::Result<()>;
    /// Sets the length and reserves the space. Unwritten parts read as zeros.
    fn allocate(&mut self, bytes: u64) -> io::Result<()>;
    /// Whether `allocate` has reserved the space. If not, writes can fail for lack of it.
    fn takes_space(&self) -> bool {
        true
    }
    /// Tries to ensure that overwriting from offset `from` on needs no new space, by copying shared blocks now.
    fn keep_space(&mut self, _from: u64) -> io::Result<Overwriting> {
        Ok(Overwriting::InPlace)
    }
    /// The method in use.
    fn chosen(&self) -> EffectiveMethod;
}

/// An asynchronous durable write, which owns its buffer while in flight. Dropping it waits for completion.
pub trait AsyncWrite: Send {
    /// Whether it has completed. Does not block.
    fn has_ended(&mut self) -> bool;
    /// Waits for completion. Returns the buffer, and the result as [`File::write_durable`] would.
    fn finish(self: Box<Self>) -> (AlignedBuffer, io::Result<usize>);
}

/// The errors by which a process cannot reach a file although the file and its disk are fine.
///
/// The process has no free descriptor, or has lost the permission to use an open store's directory. The call that
/// failed has changed nothing, and may succeed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", .0, self.remedy())]
pub struct Unavailable(Errno);

impl Unavailable {
    /// `None` for other errors. A lack of permission counts only after
    /// [`Directory::tolerate_lost_permissions`](super::Directory::tolerate_lost_permissions).
    pub fn of(error: &io::Error) -> Option<Unavailable> {
        if let Some(errno @ (Errno::MFILE | Errno::NFILE)) = Errno::from_io_error(error) {
            return Some(Unavailable(errno));
        }
        error.get_ref()?.downcast_ref().copied()
    }

    /// An error that [`Unavailable::of`] recognizes.
    fn lost_permission(errno: Errno) -> io::Error {
        io::Error::new(errno.kind(), Unavailable(errno))
    }

    /// The kind of the system's error.
    pub fn kind(self) -> io::ErrorKind {
        self.0.kind()
    }

    fn remedy(self) -> &'static str {
        match self.0 {
            Errno::MFILE => {
                "the process has no free file descriptor; close files, or raise its limit (ulimit -n)"
            }
            Errno::NFILE => "the system has no free file descriptor; close files, or raise its limit",
            _ => "the process has lost its access to the store's directory; make its user the owner of that",
        }
    }
}

/// Continues short writes. A file system that fills up first accepts part of a write, and reports `ENOSPC` only for the
/// rest.
///
/// Calls `write` with the count written so far, until all `bytes` are written or it makes no progress. Returns the
/// count.
fn write_all(bytes: usize, mut write: impl FnMut(usize) -> io::Result<usize>) -> io::Result<usize> {
    let mut written = 0;
    while written < bytes {
        match write(written)? {
            0 => break,
            more => written += more,
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts `at_once` bytes a call, and `space` bytes in total.
    fn write_on(space: usize, at_once: usize, bytes: usize) -> io::Result<usize> {
        let mut taken = 0;
        let result = write_all(bytes, |from| {
            assert_eq!(from, taken, "continues after the written bytes");
            let more = at_once.min(bytes - from).min(space - taken);
            taken += more;
            if more == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(more) }
        });
        assert!(result.is_err() || taken == bytes);
        result
    }

    #[test]
    fn continues_a_short_write_until_an_error() {
        assert_eq!(write_on(100, 100, 100).unwrap(), 100);
        assert_eq!(write_on(100, 30, 100).unwrap(), 100);
        assert_eq!(write_on(60, 30, 100).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(
            write_all(100, |from| Ok(50 - from.min(50))).unwrap(),
            50,
            "stops when there is no progress"
        );
    }
}
