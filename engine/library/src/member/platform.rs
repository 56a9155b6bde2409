//! Rejects the systems on which a store would not be safe, before any file is created.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::{Error, OpenMode};

/// Fails if this system cannot keep a store in `dir`, which need not exist. On Linux it makes no system call.
pub fn check_platform(dir: &Path, mode: OpenMode) -> Result<(), Error> {
    let open_nearest = || {
        let nearest = dir.ancestors().find(|dir| dir.is_dir());
        File::open(nearest.unwrap_or(Path::new(".")))
    };
    let sync = || open_nearest()?.sync_all();
    let lock = || match open_nearest()?.try_lock_shared() {
        Err(TryLockError::Error(error)) => Err(error),
        Ok(()) | Err(TryLockError::WouldBlock) => Ok(()),
    };
    match problem(std::env::consts::OS, mode, sync, lock) {
        Some(reason) => Err(Error::Unusable { path: dir.to_owned(), reason: reason.to_owned() }),
        None => Ok(()),
    }
}

/// Why `system` cannot keep a store, if it cannot. Other errors of `sync` and `lock` are left to the opening.
fn problem(
    system: &str,
    mode: OpenMode,
    sync: impl Fn() -> io::Result<()>,
    lock: impl Fn() -> io::Result<()>,
) -> Option<&'static str> {
    let writes = mode != OpenMode::ReadOnly;
    match system {
        "openbsd" if writes => Some(
            "on OpenBSD a memory map may not show what is written to its file, so a store can only be opened read-only",
        ),
        "macos" | "ios" if writes && sync().is_err_and(|error| is_unsupported(&error)) => Some(
            "its file system rejects F_FULLFSYNC, as SMB does, so no write would be durable; use a local disk",
        ),
        "android" if lock().is_err_and(|error| is_unsupported(&error)) => Some(
            "files cannot be locked on Android with this version of Rust or this file system, so a second process \
             could corrupt the store",
        ),
        _ => None,
    }
}

pub(super) fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported || Errno::from_io_error(error) == Some(Errno::NOTSUP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_that_lacks_a_call_is_rejected_with_the_reason() {
        use OpenMode::{Create, ReadOnly};
        for (system, mode, errno, expected) in [
            ("openbsd", Create, None, Some("memory map")),
            ("openbsd", ReadOnly, None, None),
            ("macos", Create, Some(Errno::NOTSUP), Some("F_FULLFSYNC")),
            ("macos", ReadOnly, Some(Errno::NOTSUP), None),
            ("macos", Create, Some(Errno::ACCESS), None),
            ("android", ReadOnly, Some(Errno::NOSYS), Some("locked")),
            ("android", Create, None, None),
            ("linux", Create, Some(Errno::NOTSUP), None),
        ] {
            let call = || errno.map_or(Ok(()), |errno| Err(errno.into()));
            let found = problem(system, mode, call, call);
            let names_it =
                found.zip(expected).map_or(found == expected, |(found, word)| found.contains(word));
            assert!(names_it, "{system} {mode:?} {errno:?}: {found:?}");
        }
    }
}
