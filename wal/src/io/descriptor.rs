//! An open file of the log: the lock that covers its writes through io_uring, and the check that it is not deleted.

use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;

use rustix::fs::{AtFlags, FlockOperation, StatxFlags, flock, statx};

use super::file_system;

pub(super) struct Descriptor {
    fd: OwnedFd,
    /// Set at the first attempt to lock the file.
    is_locked: OnceLock<bool>,
    detects_deletion: bool,
}

impl Descriptor {
    pub(super) fn new(fd: OwnedFd) -> Self {
        Self { fd, is_locked: OnceLock::new(), detects_deletion: false }
    }

    /// Turns on [`Descriptor::check_not_deleted`], unless the file system has no link counts. In memory nothing is
    /// durable, and the check would be a noticeable part of a write.
    pub(super) fn detect_deletion(&mut self) {
        self.detects_deletion =
            !file_system::is_in_memory(&self.fd) && self.links().is_some_and(|links| links > 0);
    }

    /// Fails if the file was deleted. Call it after a durable write, which no start would find.
    pub(super) fn check_not_deleted(&self) -> io::Result<()> {
        if self.detects_deletion && self.links() == Some(0) {
            return Err(io::Error::other("the file was deleted while it was in use: restore the data"));
        }
        Ok(())
    }

    /// `fstat` would also read the file's times, after which each write must update them precisely.
    fn links(&self) -> Option<u32> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        statx(&self.fd, c"", flags, StatxFlags::NLINK).ok().map(|found| found.stx_nlink)
    }

    /// Takes a shared lock until this value is dropped, and returns whether the file is locked. Only then may it be
    /// written through io_uring: see `earlier_writes.rs`. Only the first call makes a system call.
    pub(super) fn lock(&self) -> bool {
        *self.is_locked.get_or_init(|| flock(&self.fd, FlockOperation::NonBlockingLockShared).is_ok())
    }
}

/// Closing is not enough, because a child process may have a copy of the descriptor.
impl Drop for Descriptor {
    fn drop(&mut self) {
        if self.is_locked.get() == Some(&true) {
            // If this fails, closing the last copy unlocks the file.
            let _ = flock(&self.fd, FlockOperation::Unlock);
        }
    }
}

impl Deref for Descriptor {
    type Target = OwnedFd;

    fn deref(&self) -> &OwnedFd {
        &self.fd
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
