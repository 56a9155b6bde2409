//! An open file of the log: the lock that covers its writes through io_uring, and the check that it is not deleted.

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use rustix::fs::{FlockOperation, flock};

use super::system;

pub(super) struct Descriptor {
    fd: File,
    /// Set at the first attempt to lock the file.
    is_locked: OnceLock<bool>,
    detects_deletion: bool,
    /// io_uring has canceled a write. The next segment tries it again.
    pub(super) avoids_ring: AtomicBool,
}

impl Descriptor {
    pub(super) fn new(fd: OwnedFd) -> Self {
        Self { fd: fd.into(), is_locked: OnceLock::new(), detects_deletion: false, avoids_ring: false.into() }
    }

    /// Turns on [`Descriptor::check_not_deleted`], unless the file system has no link counts. In memory nothing is
    /// durable, and the check would be a noticeable part of a write.
    pub(super) fn detect_deletion(&mut self) {
        self.detects_deletion =
            !system::is_in_memory(&self.fd) && system::links(&self.fd).is_some_and(|links| links > 0);
    }

    /// Fails if the file was deleted. Call it after a durable write: recovery would not find that write, so it must not
    /// be acknowledged.
    pub(super) fn check_not_deleted(&self) -> io::Result<()> {
        if self.detects_deletion && system::links(&self.fd) == Some(0) {
            return Err(io::Error::other("the file was deleted while it was in use: restore the data"));
        }
        Ok(())
    }

    /// Takes a shared lock until this value is dropped, and returns whether the file is locked. Only then may it be
    /// written through io_uring: see `earlier_writes.rs`. Only the first call makes a system call.
    #[cfg(target_os = "linux")]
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
    type Target = File;

    fn deref(&self) -> &File {
        &self.fd
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
