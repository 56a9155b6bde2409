//! Opens every descriptor above those of stdin, stdout and stderr.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, IntoRawFd as _, OwnedFd, RawFd};
use std::path::Path;

use rustix::io::{Errno, fcntl_dupfd_cloexec, fcntl_getfd};

/// The lowest descriptor that is not stdin, stdout or stderr.
const FIRST_OWN_DESCRIPTOR: RawFd = 3;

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
