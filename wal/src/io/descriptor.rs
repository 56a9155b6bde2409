//! An open file of the log: the lock that covers its writes through io_uring, the check that it is not deleted, and
//! its change from direct I/O to the page cache.

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use rustix::fs::{FlockOperation, Mode, OFlags, fcntl_getfl, fcntl_setfl, flock};
use rustix::io::retry_on_intr;

use super::system;

pub(super) struct Descriptor {
    fd: File,
    /// The same file without `O_DIRECT`. Once it is set, it replaces `fd` for all I/O.
    reopened: OnceLock<File>,
    /// Set at the first attempt to lock the file.
    is_locked: OnceLock<bool>,
    detects_deletion: bool,
    /// io_uring has canceled a write. The next segment tries it again.
    pub(super) avoids_ring: AtomicBool,
}

impl Descriptor {
    pub(super) fn new(fd: OwnedFd) -> Self {
        Self {
            fd: fd.into(),
            reopened: OnceLock::new(),
            is_locked: OnceLock::new(),
            detects_deletion: false,
            avoids_ring: false.into(),
        }
    }

    pub(super) fn is_direct(&self) -> bool {
        system::DIRECT.is_some_and(|direct| fcntl_getfl(self).is_ok_and(|flags| flags.contains(direct)))
    }

    /// Switches the file to the page cache, and returns whether that is a change. A device with blocks larger than the
    /// log's rejects direct I/O with `EINVAL`, before it does anything. So does a FUSE process with unaligned buffers.
    pub(super) fn switch_to_page_cache(&self) -> bool {
        let (Some(direct), Ok(flags)) = (system::DIRECT, fcntl_getfl(self)) else { return false };
        if !flags.contains(direct) {
            return false;
        }
        // A FUSE process has opened its own file with `O_DIRECT`, and does not learn of a later change of the flags.
        if !system::allows_ring_writes(&self.fd)
            && let Some(path) = system::path_of(&self.fd)
            && let flags = (flags & OFlags::RWMODE) | OFlags::CLOEXEC
            && let Ok(reopened) = base::files::open_above_stdio(|| {
                retry_on_intr(|| rustix::fs::open(&path, flags, Mode::empty()))
            })
        {
            self.reopened.get_or_init(|| reopened);
            return true;
        }
        fcntl_setfl(&self.fd, flags - direct).is_ok()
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
        self.reopened.get().unwrap_or(&self.fd)
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        File::as_fd(self)
    }
}
