//! The errors by which a process cannot reach a file although the file and its disk are fine.

use std::io;

use rustix::io::Errno;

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
    pub(super) fn lost_permission(errno: Errno) -> io::Error {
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
