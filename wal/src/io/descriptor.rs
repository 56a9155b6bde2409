//! An open file of the log, and the lock that covers its writes through io_uring.

use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;

use rustix::fs::{FlockOperation, flock};

pub(super) struct Descriptor {
    fd: OwnedFd,
    /// Set at the first attempt to lock the file.
    is_locked: OnceLock<bool>,
}

impl Descriptor {
    pub(super) fn new(fd: OwnedFd) -> Self {
        Self { fd, is_locked: OnceLock::new() }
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
