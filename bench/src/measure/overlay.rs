//! Finds the file system that stores the files of an overlay.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use crate::measure::mount::Mount;

/// How often two file systems are compared, since other processes change their free space.
const COMPARISONS: usize = 256;

/// A path on the file system of the upper directory. `path` is in the overlay. `None` for other kinds of mounts.
pub(crate) fn upper_file_system(root: &Path, overlay: &Mount, path: &Path) -> Option<PathBuf> {
    let named = unescape(&overlay.value("upperdir").filter(|_| overlay.kind == "overlay")?);
    // The kernel shows the path as it was given. It may be relative, or from another mount namespace.
    let named = Some(named).filter(|named| named.is_absolute()).and_then(|named| named.canonicalize().ok());
    // Only local file systems are asked, because a file server may not respond.
    let is_local = |mount: &Mount| {
        mount.kind == "tmpfs" || (mount.source.starts_with("/dev/") && !mount.kind.starts_with("fuse"))
    };
    let others = Mount::all(root).into_iter().filter(is_local).map(|mount| mount.point);
    named.into_iter().chain(others).find(|candidate| {
        has_same_usage(candidate, path)
            && Mount::of(root, candidate).is_some_and(|mount| mount.kind != "overlay")
    })
}

/// An overlay reports the blocks and inodes of its upper file system.
pub(crate) fn has_same_usage(one: &Path, other: &Path) -> bool {
    let usage = |path| statvfs(path).ok().map(|it| [it.f_blocks, it.f_bfree, it.f_files, it.f_ffree]);
    (0..COMPARISONS).any(|_| usage(one).is_some_and(|found| Some(found) == usage(other)))
}

/// In the paths of an overlay's options, a backslash escapes the next byte.
fn unescape(escaped: &[u8]) -> PathBuf {
    let mut bytes = escaped.iter().copied();
    let mut path = Vec::new();
    while let Some(byte) = bytes.next() {
        path.extend(if byte == b'\\' { bytes.next() } else { Some(byte) });
    }
    OsString::from_vec(path).into()
}
