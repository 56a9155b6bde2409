//! Locks on byte ranges that belong to an open file description (OFD locks). Only Linux has them.
//!
//! Unlike a POSIX lock, such a lock does not end when the process closes another descriptor of the file, and two
//! descriptors of one process see each other's locks. It ends when its file is closed, also by the end of the process.

use std::fs::File;
use std::io;
use std::ops::Range;

/// Whether this system has the locks. Otherwise all calls fail.
pub(crate) const HAS_RANGE_LOCKS: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

#[derive(Clone, Copy)]
enum Request {
    LockShared,
    Unlock,
    Find,
}

/// Takes a shared lock, without waiting. The range is not empty, and may lie beyond the end of the file.
pub(crate) fn lock_range(file: &File, range: Range<u64>) -> io::Result<()> {
    call(file, Request::LockShared, range).map(drop)
}

/// Removes all locks of this open file. Closing it is not enough, because a child process may have a copy.
pub(crate) fn unlock_ranges(file: &File) -> io::Result<()> {
    call(file, Request::Unlock, 0..i64::MAX as u64).map(drop)
}

/// The parts of `range` that other open files have locked. The system names any one lock, so the search continues on
/// both sides of it.
pub(crate) fn find_range_locks(file: &File, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    let mut unsearched = vec![range];
    while let Some(range) = unsearched.pop() {
        if range.is_empty() {
            continue;
        }
        let Some(lock) = find_range_lock(file, range.clone())? else { continue };
        let lock = lock.start.max(range.start)..lock.end.min(range.end);
        unsearched.push(range.start..lock.start);
        unsearched.push(lock.end..range.end);
        found.push(lock);
    }
    Ok(found)
}

/// The whole range of any lock of another open file that overlaps `range`, which is not empty.
pub(crate) fn find_range_lock(file: &File, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    call(file, Request::Find, range)
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn call(file: &File, request: Request, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    use std::os::fd::AsRawFd as _;

    let (command, kind) = match request {
        Request::LockShared => (libc::F_OFD_SETLK, libc::F_RDLCK),
        Request::Unlock => (libc::F_OFD_SETLK, libc::F_UNLCK),
        // Every lock conflicts with an exclusive one.
        Request::Find => (libc::F_OFD_GETLK, libc::F_WRLCK),
    };
    // SAFETY: the struct has only integers, for which zero is a valid value.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    lock.l_start = range.start.cast_signed();
    lock.l_len = (range.end - range.start).cast_signed();

    // SAFETY: the descriptor is open, and both commands take a pointer to a `flock`, which outlives the call.
    if unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } == -1 {
        return Err(io::Error::last_os_error());
    }
    if lock.l_type == libc::F_UNLCK as libc::c_short {
        return Ok(None);
    }
    let start = lock.l_start.cast_unsigned();
    // A length of zero means that the lock has no end.
    let end = if lock.l_len == 0 { u64::MAX } else { start + lock.l_len.cast_unsigned() };
    Ok(Some(start..end))
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn call(_file: &File, _request: Request, _range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    Err(io::ErrorKind::Unsupported.into())
}
