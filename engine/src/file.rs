//! The interface between the tree and the disk: all file operations go through [`File`].

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod os_file;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod unix;

use std::io;
use std::ops::Range;

pub use os_file::OsFile;

use crate::mmap::Map;

/// A database file. Writes are explicit, and reads go through the map. Only one checkpoint writes at a time.
///
/// While a store is open, only the store may write to its file or truncate it, because readers borrow the mapped bytes.
#[expect(clippy::len_without_is_empty, reason = "a file is not a collection")]
pub trait File: Send + Sync {
    /// Writes all of `bytes` at `offset`. A short write is an error. Not durable before [`File::sync`].
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like [`File::write_at`], but bypasses the page cache if possible.
    fn write_directly_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }
    /// Makes every completed write and the length durable.
    fn sync(&self) -> io::Result<()>;
    /// Current length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Grows the file with preallocated zeros, so that later writes do not run out of space, or truncates it. If
    /// growing fails, the length does not change.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Maps the file read-only over `reserve` bytes of address space. The file can grow within the map.
    fn map(&self, reserve: u64) -> io::Result<Map>;
    /// Whether a store reserves all address space that it may ever need when it opens this file.
    fn reserves_at_once(&self) -> bool {
        false
    }
    /// Reads whole pages from the device, bypassing the page cache if possible. An `Unsupported` error means that the
    /// file can only be read through its map.
    fn read_device_at(&self, _offset: u64, _bytes: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Whether writes bypass the page cache, so that a failure is reported immediately.
    fn writes_directly(&self) -> bool {
        true
    }
    /// Starts to pass buffered writes to the device. This makes nothing durable.
    fn start_write_back(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Like [`File::start_write_back`], and waits for the device. A later sync may not report its error again.
    fn finish_write_back(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Loads ranges of bytes into the page cache, with their reads in flight together, and waits for them. Returns false
    /// if it cannot. A read that fails is not reported: the access to the map repeats it.
    fn load_together(&self, _ranges: &[Range<u64>]) -> bool {
        false
    }
    /// Asks the system to remove the unmapped pages of a range from the page cache.
    fn evict(&self, _offset: u64, _bytes: u64) {}
    /// The least that the page cache loads or evicts: a page of the system, or a larger block of the file system.
    fn cache_unit_bytes(&self) -> u64 {
        rustix::param::page_size() as u64
    }
    /// The bytes by which the file can grow, within its file system and `ulimit -f`, if that is known.
    fn available_bytes(&self) -> Option<u64> {
        None
    }
    /// A new, empty file without a name on the same file system, for sorting. `None` if there can be none.
    fn temporary_file(&self) -> Option<std::fs::File> {
        None
    }
    /// The file's name in errors: its path, if it has one.
    fn describe(&self) -> String {
        "the database".into()
    }
}
