//! The functions of `linux.rs` for any Unix, and for Linux with the feature `portable`.
//!
//! A durable write is `pwrite` through the page cache, then [`File::sync_data`]. On macOS the standard library makes that
//! an `fcntl` with `F_FULLFSYNC`, because `fsync` leaves the data in the drive's cache there. The same holds for the sync
//! of a directory. Only the zeros of the fill reserve a segment's space, and no write is asynchronous.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::OFlags;
use rustix::io::Errno;

use super::descriptor::Descriptor;
use super::{AlignedBuffer, AsyncWrite, Overwriting};

pub(super) const DIRECT: Option<OFlags> = None;

pub(super) const UNNAMED_FILE: Option<OFlags> = None;

pub(super) fn has_durable_writes(_: &File) -> bool {
    false
}

/// These systems have no reader that follows a log, and a writer's open segment keeps its directory in the cache.
pub(super) fn has_persistent_inode_numbers(_: &File) -> bool {
    true
}

/// On Linux, the earlier process may have been built without the feature `portable`.
pub(super) fn allows_ring_writes(_: &File) -> bool {
    cfg!(target_os = "linux")
}

pub(super) fn allows_mapped_writes(_: &File) -> bool {
    false
}

pub(super) fn await_direct_writes(_: &File) -> io::Result<()> {
    Ok(())
}

pub(super) fn write_dsync(_: &File, _offset: u64, _bytes: &[u8]) -> io::Result<usize> {
    Err(Errno::NOSYS.into())
}

pub(super) fn reserve(_: &File, _bytes: u64) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn unshare(_: &File, _from: u64, _bytes: u64) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn links(file: &File) -> Option<u64> {
    file.metadata().ok().map(|found| found.nlink())
}

pub(super) fn path_of(_: &File) -> Option<PathBuf> {
    None
}

pub(super) fn is_in_memory(_: &File) -> bool {
    false
}

pub(super) fn disable_copy_on_write(_: &File) -> io::Result<()> {
    Ok(())
}

/// If that is wrong, the log still handles a write that finds no space.
pub(super) fn overwriting(_: &File) -> io::Result<Overwriting> {
    Ok(Overwriting::InPlace)
}

pub(super) fn try_calls() -> io::Result<()> {
    Err(Errno::NOSYS.into())
}

/// There is no io_uring, so this type has no value.
pub(super) enum Ring {}

impl Ring {
    pub(super) fn new() -> io::Result<Self> {
        Err(Errno::NOSYS.into())
    }

    pub(super) fn write_durable(&mut self, _: &Descriptor, _offset: u64, _bytes: &[u8]) -> io::Result<usize> {
        match *self {}
    }
}

impl AsyncWrite for Ring {
    fn has_ended(&mut self) -> bool {
        match *self {}
    }

    fn finish(self: Box<Self>) -> (AlignedBuffer, io::Result<usize>) {
        match *self {}
    }
}

#[derive(Clone, Default)]
pub(super) struct IdleRing(());

impl IdleRing {
    pub(super) fn unavailable() -> Self {
        Self(())
    }

    pub(super) fn is_available(&self) -> bool {
        false
    }

    pub(super) fn close(&self) {}

    pub(super) fn begin(
        &self,
        _: Arc<Descriptor>,
        _offset: u64,
        buffer: AlignedBuffer,
        _bytes: usize,
    ) -> Result<Ring, AlignedBuffer> {
        Err(buffer)
    }
}
