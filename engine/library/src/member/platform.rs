//! Rejects the systems on which a store would not be safe, before any file is created.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::Error;

/// Fails if this system cannot keep a store in `dir`, which need not exist. On Linux it makes no system call.
pub(crate) fn check_platform(dir: &Path, is_read_only: bool) -> Result<(), Error> {
    let open_nearest = || {
        let nearest = dir.ancestors().find(|dir| dir.is_dir());
        File::open(nearest.unwrap_or(Path::new(".")))
    };
    let sync = || open_nearest()?.sync_all();
    let lock = || match open_nearest()?.try_lock_shared() {
        Err(TryLockError::Error(error)) => Err(error),
        Ok(()) | Err(TryLockError::WouldBlock) => Ok(()),
    };
    match problem(std::env::consts::OS, is_read_only, sync, lock) {
        Some(reason) => Err(Error::Unusable { path: dir.to_owned(), reason: reason.to_owned() }),
        None => Ok(()),
    }
}

/// Why `system` cannot keep a store, if it cannot. Other errors of `sync` and `lock` are left to the opening.
fn problem(
    system: &str,
    is_read_only: bool,
    sync: impl Fn() -> io::Result<()>,
    lock: impl Fn() -> io::Result<()>,
) -> Option<&'static str> {
    let writes = !is_read_only;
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

fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported || Errno::from_io_error(error) == Some(Errno::NOTSUP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_that_lacks_a_call_is_rejected_with_the_reason() {
        for (system, is_read_only, errno, expected) in [
            ("openbsd", false, None, Some("memory map")),
            ("openbsd", true, None, None),
            ("macos", false, Some(Errno::NOTSUP), Some("F_FULLFSYNC")),
            ("macos", true, Some(Errno::NOTSUP), None),
            ("macos", false, Some(Errno::ACCESS), None),
            ("android", true, Some(Errno::NOSYS), Some("locked")),
            ("android", false, None, None),
            ("linux", false, Some(Errno::NOTSUP), None),
        ] {
            let call = || errno.map_or(Ok(()), |errno| Err(errno.into()));
            let found = problem(system, is_read_only, call, call);
            let names_it =
                found.zip(expected).map_or(found == expected, |(found, word)| found.contains(word));
            assert!(names_it, "{system} {is_read_only} {errno:?}: {found:?}");
        }
    }
}
